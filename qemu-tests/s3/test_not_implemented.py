"""Unsupported features return NotImplemented. A header that changes the meaning of a request is
never ignored."""

import pytest

from samples import refused
from wire import Request, send

UNSUPPORTED_HEADERS = {
    "x-amz-server-side-encryption": ["aws:kms:dsse"],
    "x-amz-server-side-encryption-aws-kms-key-id": ["a"],
    "x-amz-acl": ["public-read", "public-read-write", "authenticated-read", "nonsense"],
    "x-amz-grant-read": ['uri="http://acs.amazonaws.com/groups/global/AllUsers"'],
    "x-amz-grant-full-control": ["id=1"],
    "x-amz-storage-class": ["GLACIER", "DEEP_ARCHIVE", "nonsense"],
    "x-amz-write-offset-bytes": ["5"],
    "x-amz-expected-bucket-owner": ["111122223333"],
}
"""Header → values that would change the meaning of the put."""

OTHER_CODES = {
    "x-amz-server-side-encryption-aws-kms-key-id": {"InvalidArgument"},  # without aws:kms
    "x-amz-storage-class": {"InvalidStorageClass"},
    "x-amz-acl": {"AccessControlListNotSupported", "InvalidArgument"},
    "x-amz-grant-read": {"AccessControlListNotSupported"},
    "x-amz-grant-full-control": {"AccessControlListNotSupported"},
    "x-amz-expected-bucket-owner": {"AccessDenied"},
}
"""Header → other AWS error codes that are also acceptable."""


@pytest.mark.parametrize("header", UNSUPPORTED_HEADERS)
def test_header_that_changes_the_meaning_is_refused(home, s3, bucket, key, header):
    s3.put_object(Bucket=bucket, Key="source", Body=b"x")
    for value in UNSUPPORTED_HEADERS[header]:
        for more in ({}, {"x-amz-copy-source": f"/{bucket}/source"}):
            request = Request(
                "PUT", f"/{bucket}/k", headers={"Host": "h", header: value, **more}, body=b"" if more else b"x"
            )
            response = send(home.address, request.sign(key).bytes())
            assert response.code in {"NotImplemented"} | OTHER_CODES.get(header, set()), (
                value,
                more,
                response.status,
                response.body,
            )
        upload = Request("POST", f"/{bucket}/k", [("uploads", "")], {"Host": "h", header: value})
        if header != "x-amz-write-offset-bytes":
            assert send(home.address, upload.sign(key).bytes()).status >= 400, value
    with refused("404"):
        s3.head_object(Bucket=bucket, Key="k")


def test_headers_without_effect_are_accepted(s3, bucket):
    """Headers that clients send by default, and headers that request the default behaviour."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="private", StorageClass="STANDARD")
    s3.copy_object(
        Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "k"}, ACL="private", TaggingDirective="COPY"
    )


BUCKET_SETTINGS = [
    "accelerate", "acl", "analytics", "cors", "encryption", "inventory", "lifecycle", "logging",
    "metrics", "notification", "ownershipControls", "policy", "policyStatus", "publicAccessBlock",
    "replication", "requestPayment", "tagging", "website", "intelligent-tiering", "metadataTable",
    "metadataConfiguration", "abac", "session",
]
OBJECT_SETTINGS = ["acl", "torrent", "restore", "select", "encryption", "annotation", "invented-tomorrow"]


DELETABLE_SETTINGS = [
    "cors", "encryption", "lifecycle", "ownershipControls", "policy", "publicAccessBlock", "replication", "tagging",
    "website",
]
"""Settings whose deletion succeeds, even if there is nothing to delete."""


@pytest.mark.parametrize("setting", BUCKET_SETTINGS)
def test_bucket_settings_are_not_mistaken_for_other_calls(home, s3, bucket, key, setting):
    """`PUT /bucket?acl` is not CreateBucket, and `DELETE /bucket?policy` must not delete the
    bucket."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    for method in ("GET", "PUT", "DELETE", "POST"):
        request = Request(method, f"/{bucket}", [(setting, "")], {"Host": "h"})
        response = send(home.address, request.sign(key).bytes())
        refusals = (501, "NotImplemented"), (405, "MethodNotAllowed")
        if method == "GET":
            # AWS's response for "was never set", or the value that every bucket has.
            accepted = response.status in (200, 404) or (response.status, response.code) in refusals
        elif method == "DELETE" and setting in DELETABLE_SETTINGS:
            accepted = response.status == 204
        elif method == "PUT":
            # A setting without a document is invalid.
            accepted = 400 <= response.status < 500 or (response.status, response.code) in refusals
        else:
            accepted = (response.status, response.code) in refusals
        assert accepted, (method, response.status, response.body)
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"


@pytest.mark.parametrize("setting", OBJECT_SETTINGS)
def test_object_settings_are_not_mistaken_for_other_calls(home, s3, bucket, key, setting):
    s3.put_object(Bucket=bucket, Key="k", Body=b"body")
    for method in ("GET", "PUT", "DELETE", "POST"):
        request = Request(
            method, f"/{bucket}/k", [(setting, "")], {"Host": "h"}, b"x" if method in ("PUT", "POST") else b""
        )
        response = send(home.address, request.sign(key).bytes())
        accepted = (setting, method) == ("acl", "GET") and response.status == 200
        accepted |= setting == "acl" and response.code == "MalformedXML"
        # A read ignores unknown parameters: some proxies and browsers add their own.
        accepted |= (setting, method) == ("invented-tomorrow", "GET") and response.body == b"body"
        assert accepted or (response.status, response.code) in ((501, "NotImplemented"), (405, "MethodNotAllowed")), (
            method,
            response.status,
            response.body,
        )
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"body"


def test_version_ids_of_an_object_are_not_ignored(s3, bucket):
    """Deleting a specific version must never delete the current object."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"body")
    for call in (s3.get_object, s3.head_object, s3.delete_object):
        with pytest.raises(s3.exceptions.ClientError) as caught:
            call(Bucket=bucket, Key="k", VersionId="3sL4kqtJlcpXroDTDmJ.rmSpXd3dIbrHY")
        assert caught.value.response["ResponseMetadata"]["HTTPStatusCode"] in {400, 404, 501}
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"body"


def test_version_ids_in_delete_objects_are_not_ignored(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"body")
    try:
        result = s3.delete_objects(
            Bucket=bucket, Delete={"Objects": [{"Key": "k", "VersionId": "3sL4kqtJlcpXroDTDmJ.rmSpXd3dIbrHY"}]}
        )
        assert [entry["Code"] for entry in result["Errors"]] in (
            ["NoSuchVersion"],
            ["NotImplemented"],
            ["InvalidArgument"],
        )
    except s3.exceptions.ClientError as error:
        assert error.response["Error"]["Code"] == "NotImplemented"
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"body"


def test_unknown_methods_are_refused(home, bucket, key):
    for method in ("PATCH", "OPTIONS", "TRACE", "CONNECT", "BREW"):
        target = f"/{bucket}/k" if method != "CONNECT" else "h:1"
        request = Request(method, target, headers={"Host": "h"}).sign(key)
        response = send(home.address, request.bytes())
        assert 400 <= response.status <= 501, (method, response.status)
