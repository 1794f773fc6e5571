"""Object lock: no user can delete a version that is under retention or legal hold, by any
means."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from botocore.exceptions import ClientError

from samples import bytes_of, refused
from wire import Request, send


def from_now(**kwargs):
    """The current time plus this offset, in whole seconds."""
    return (datetime.now(UTC) + timedelta(**kwargs)).replace(microsecond=0)


@pytest.fixture
def locked(s3, bucket):
    """A bucket that was created with object lock."""
    name = f"{bucket}-locked"
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    return name


def put(s3, bucket, key="k", **kwargs):
    return s3.put_object(Bucket=bucket, Key=key, Body=b"x", **kwargs)["VersionId"]


def test_versioning_of_a_locked_bucket_cannot_be_suspended(s3, locked):
    assert s3.get_bucket_versioning(Bucket=locked)["Status"] == "Enabled"
    assert s3.get_object_lock_configuration(Bucket=locked)["ObjectLockConfiguration"] == {
        "ObjectLockEnabled": "Enabled"
    }
    with refused("InvalidBucketState", 409):
        s3.put_bucket_versioning(Bucket=locked, VersioningConfiguration={"Status": "Suspended"})


def test_only_a_versioned_bucket_can_get_object_lock_later(s3, bucket):
    with refused("ObjectLockConfigurationNotFoundError", 404):
        s3.get_object_lock_configuration(Bucket=bucket)
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 2}}}
    with refused("InvalidBucketState", 409):
        s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    assert s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"] == configuration
    for wrong, code in (
        ({"Mode": "GOVERNANCE", "Days": 0}, "InvalidArgument"),
        ({"Mode": "GOVERNANCE", "Days": -1}, "InvalidArgument"),
        ({"Mode": "GOVERNANCE", "Days": 1, "Years": 1}, "MalformedXML"),
        ({"Mode": "governance", "Days": 1}, "MalformedXML"),
        ({"Days": 1}, "MalformedXML"),
    ):
        with refused(code, 400):
            s3.put_object_lock_configuration(
                Bucket=bucket,
                ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": wrong}},
            )


def test_default_retention_applies_to_every_kind_of_write(s3, locked):
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 3}}
    s3.put_object_lock_configuration(
        Bucket=locked, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    put(s3, locked, "put")
    s3.copy_object(Bucket=locked, Key="copy", CopySource={"Bucket": locked, "Key": "put"})
    upload = s3.create_multipart_upload(Bucket=locked, Key="parts")["UploadId"]
    part = s3.upload_part(Bucket=locked, Key="parts", UploadId=upload, PartNumber=1, Body=b"x")
    s3.complete_multipart_upload(
        Bucket=locked,
        Key="parts",
        UploadId=upload,
        MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]},
    )
    for key in ("put", "copy", "parts"):
        head = s3.head_object(Bucket=locked, Key=key)
        assert head["ObjectLockMode"] == "GOVERNANCE"
        assert from_now(days=2) < head["ObjectLockRetainUntilDate"] <= from_now(days=3, minutes=1)
        with refused("AccessDenied", 403):
            s3.delete_object(Bucket=locked, Key=key, VersionId=head["VersionId"])
        # Adding a delete marker is allowed, because it keeps the version.
        assert s3.delete_object(Bucket=locked, Key=key)["DeleteMarker"] is True
    explicit = from_now(hours=1)
    put(s3, locked, "explicit", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=explicit)
    head = s3.head_object(Bucket=locked, Key="explicit")
    assert (head["ObjectLockMode"], head["ObjectLockRetainUntilDate"]) == ("COMPLIANCE", explicit)


def test_governance_retention_can_be_bypassed(s3, locked):
    version = put(s3, locked, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=from_now(days=1))
    with refused("AccessDenied", 403):
        s3.delete_object(Bucket=locked, Key="k", VersionId=version)
    result = s3.delete_objects(Bucket=locked, Delete={"Objects": [{"Key": "k", "VersionId": version}]})
    assert [entry["Code"] for entry in result["Errors"]] == ["AccessDenied"]
    s3.head_object(Bucket=locked, Key="k", VersionId=version)
    s3.delete_object(Bucket=locked, Key="k", VersionId=version, BypassGovernanceRetention=True)
    with refused("404"):
        s3.head_object(Bucket=locked, Key="k", VersionId=version)
    version = put(s3, locked, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=from_now(days=1))
    result = s3.delete_objects(
        Bucket=locked, Delete={"Objects": [{"Key": "k", "VersionId": version}]}, BypassGovernanceRetention=True,
    )
    assert "Errors" not in result


def test_only_bucket_owners_can_bypass_governance(home, s3, locked):
    writer = home.run_json("key", "create", f"writer-{locked}")
    home.run_json("key", "allow", writer["access_key"], "--bucket", locked, "--read", "--write")
    writer_client = home.client(writer)
    version = put(writer_client, locked, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=from_now(days=1))
    with refused("AccessDenied", 403):
        writer_client.delete_object(Bucket=locked, Key="k", VersionId=version, BypassGovernanceRetention=True)
    with refused("AccessDenied", 403):
        writer_client.put_object_lock_configuration(
            Bucket=locked, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"}
        )
    s3.head_object(Bucket=locked, Key="k", VersionId=version)


def test_compliance_retention_cannot_be_bypassed(s3, locked):
    version = put(s3, locked, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=from_now(days=1))
    for bypass in (False, True):
        with refused("AccessDenied", 403):
            s3.delete_object(Bucket=locked, Key="k", VersionId=version, BypassGovernanceRetention=bypass)
        for retention in (
            {"Mode": "COMPLIANCE", "RetainUntilDate": from_now(hours=1)},
            {"Mode": "GOVERNANCE", "RetainUntilDate": from_now(days=2)},
            {},
        ):
            with refused("AccessDenied", 403):
                s3.put_object_retention(Bucket=locked, Key="k", Retention=retention, BypassGovernanceRetention=bypass)
    later = from_now(days=2)
    s3.put_object_retention(Bucket=locked, Key="k", Retention={"Mode": "COMPLIANCE", "RetainUntilDate": later})
    assert s3.get_object_retention(Bucket=locked, Key="k")["Retention"] == {
        "Mode": "COMPLIANCE",
        "RetainUntilDate": later,
    }


def test_governance_retention_is_shortened_only_by_bypass(s3, locked):
    version = put(s3, locked)
    with refused("NoSuchObjectLockConfiguration", 404):
        s3.get_object_retention(Bucket=locked, Key="k")

    def retain(mode, when, **kwargs):
        s3.put_object_retention(
            Bucket=locked, Key="k", VersionId=version, Retention={"Mode": mode, "RetainUntilDate": when}, **kwargs
        )

    retain("GOVERNANCE", from_now(days=1))
    retain("GOVERNANCE", from_now(days=2))
    for mode, when in (("GOVERNANCE", from_now(hours=1)), ("COMPLIANCE", from_now(days=3))):
        with refused("AccessDenied", 403):
            retain(mode, when)
    retain("GOVERNANCE", from_now(hours=1), BypassGovernanceRetention=True)
    with refused("InvalidArgument", 400):
        retain("GOVERNANCE", from_now(hours=-1), BypassGovernanceRetention=True)
    s3.put_object_retention(Bucket=locked, Key="k", Retention={}, BypassGovernanceRetention=True)
    s3.delete_object(Bucket=locked, Key="k", VersionId=version)


def test_version_can_be_deleted_after_its_retention(s3, locked):
    with refused("AccessDenied", 403):
        # On a busy computer, a short retention can end before one of the requests arrives.
        for seconds in 2, 8, 32:
            end = from_now(seconds=seconds)
            try:
                version = put(s3, locked, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=end)
            except ClientError as error:
                assert error.response["Error"]["Code"] == "InvalidArgument"
            else:
                s3.delete_object(Bucket=locked, Key="k", VersionId=version)
            assert datetime.now(UTC) >= end, "the retention was refused or ignored"
    time.sleep(max(0, end.timestamp() + 1 - time.time()))
    s3.delete_object(Bucket=locked, Key="k", VersionId=version)


def test_legal_hold_prevents_deletion_until_it_is_released(s3, locked):
    version = put(s3, locked)
    with refused("NoSuchObjectLockConfiguration", 404):
        s3.get_object_legal_hold(Bucket=locked, Key="k")
    s3.put_object_legal_hold(Bucket=locked, Key="k", LegalHold={"Status": "ON"})
    assert s3.get_object_legal_hold(Bucket=locked, Key="k", VersionId=version)["LegalHold"] == {"Status": "ON"}
    assert s3.head_object(Bucket=locked, Key="k")["ObjectLockLegalHoldStatus"] == "ON"
    for bypass in (False, True):
        with refused("AccessDenied", 403):
            s3.delete_object(Bucket=locked, Key="k", VersionId=version, BypassGovernanceRetention=bypass)
    s3.put_object_legal_hold(Bucket=locked, Key="k", LegalHold={"Status": "OFF"})
    assert s3.get_object_legal_hold(Bucket=locked, Key="k")["LegalHold"] == {"Status": "OFF"}
    s3.delete_object(Bucket=locked, Key="k", VersionId=version)
    held = put(s3, locked, ObjectLockLegalHoldStatus="ON")
    with refused("AccessDenied", 403):
        s3.delete_object(Bucket=locked, Key="k", VersionId=held)
    with refused("MalformedXML", 400):
        s3.put_object_legal_hold(Bucket=locked, Key="k", LegalHold={"Status": "on"})


def test_lock_headers_apply_to_copies_and_uploads(s3, locked):
    later = from_now(days=5)
    lock_options = {
        "ObjectLockMode": "GOVERNANCE",
        "ObjectLockRetainUntilDate": later,
        "ObjectLockLegalHoldStatus": "ON",
    }
    put(s3, locked, "source", **lock_options)
    s3.copy_object(Bucket=locked, Key="plain", CopySource={"Bucket": locked, "Key": "source"})
    assert "ObjectLockMode" not in s3.head_object(Bucket=locked, Key="plain"), "protection is not copied"
    s3.copy_object(Bucket=locked, Key="copy", CopySource={"Bucket": locked, "Key": "source"}, **lock_options)
    upload = s3.create_multipart_upload(Bucket=locked, Key="parts", **lock_options)["UploadId"]
    part = s3.upload_part(Bucket=locked, Key="parts", UploadId=upload, PartNumber=1, Body=b"x")
    s3.complete_multipart_upload(
        Bucket=locked,
        Key="parts",
        UploadId=upload,
        MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]},
    )
    for key in ("copy", "parts"):
        head = s3.head_object(Bucket=locked, Key=key)
        assert (head["ObjectLockMode"], head["ObjectLockRetainUntilDate"], head["ObjectLockLegalHoldStatus"]) == (
            "GOVERNANCE",
            later,
            "ON",
        )
        with refused("AccessDenied", 403):
            s3.delete_object(Bucket=locked, Key=key, VersionId=head["VersionId"], BypassGovernanceRetention=True)


def test_overwrite_keeps_the_protected_version(s3, locked):
    version = put(s3, locked, ObjectLockLegalHoldStatus="ON")
    newer = s3.put_object(Bucket=locked, Key="k", Body=bytes_of(100_000))["VersionId"]
    s3.delete_object(Bucket=locked, Key="k", VersionId=newer)
    assert s3.get_object(Bucket=locked, Key="k")["VersionId"] == version
    with refused("AccessDenied", 403):
        s3.delete_object(Bucket=locked, Key="k", VersionId=version)
    with refused("InvalidBucketState", 409):
        s3.rename_object(Bucket=locked, Key="elsewhere", RenameSource="k")


def test_bucket_without_object_lock_refuses_lock_headers(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    later = from_now(days=1)
    for lock_options in (
        {"ObjectLockLegalHoldStatus": "ON"},
        {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": later},
    ):
        with refused("InvalidRequest", 400):
            s3.put_object(Bucket=bucket, Key="new", Body=b"x", **lock_options)
        with refused("InvalidRequest", 400):
            s3.copy_object(Bucket=bucket, Key="new", CopySource={"Bucket": bucket, "Key": "k"}, **lock_options)
        with refused("InvalidRequest", 400):
            s3.create_multipart_upload(Bucket=bucket, Key="new", **lock_options)
    for call in (
        lambda: s3.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold={"Status": "ON"}),
        lambda: s3.get_object_legal_hold(Bucket=bucket, Key="k"),
        lambda: s3.put_object_retention(
            Bucket=bucket, Key="k", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": later}
        ),
        lambda: s3.get_object_retention(Bucket=bucket, Key="k"),
    ):
        with refused("InvalidRequest", 400):
            call()
    with refused("404"):
        s3.head_object(Bucket=bucket, Key="new")


def test_lock_headers_are_checked(home, locked, key):
    mode, date = "x-amz-object-lock-mode", "x-amz-object-lock-retain-until-date"
    later = from_now(days=1).strftime("%Y-%m-%dT%H:%M:%SZ")
    digest = {"Content-MD5": "ndTkYSaMgDT1yFZOFVxnpg=="}  # of b"x"

    def check(headers, code):
        request = Request("PUT", f"/{locked}/k", headers={"Host": "h", **headers}, body=b"x").sign(key)
        response = send(home.address, request.bytes())
        assert (response.status, response.code) == ((400, code) if code else (200, None)), (headers, response.body)

    check({mode: "GOVERNANCE", **digest}, "InvalidArgument")
    check({date: later, **digest}, "InvalidArgument")
    check({mode: "governance", date: later, **digest}, "InvalidArgument")
    check({mode: "GOVERNANCE", date: "tomorrow", **digest}, "InvalidArgument")
    check({mode: "GOVERNANCE", date: "2001-01-01T00:00:00Z", **digest}, "InvalidArgument")
    check({"x-amz-object-lock-legal-hold": "yes", **digest}, "InvalidArgument")
    check({mode: "GOVERNANCE", date: later}, "InvalidRequest")
    check({mode: "GOVERNANCE", date: later, **digest}, None)
