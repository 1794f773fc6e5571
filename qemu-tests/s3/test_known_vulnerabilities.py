"""Requests that made other S3 servers leak or delete data, by advisory number."""

import json
import uuid
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit

import pytest

from samples import refused
from wire import Key, Request, send


@pytest.fixture
def app(home, bucket):
    """An access key that may read and write `bucket` and nothing else."""
    created = home.run_json("key", "create", f"app-{uuid.uuid4().hex[:8]}")
    home.run_json("key", "allow", created["access_key"], "--bucket", bucket, "--read", "--write")
    return created


@pytest.fixture
def secret(s3, bucket):
    """An object in another bucket, which `app` may not read."""
    s3.create_bucket(Bucket=f"{bucket}-private")
    s3.put_object(Bucket=f"{bucket}-private", Key="secret", Body=b"secret")
    return f"{bucket}-private/secret"


def key_of(home, created, **kwargs):
    return Key(created["access_key"], created["secret_key"], home.ready["region"], **kwargs)


def test_dots_in_a_copy_source_stay_in_its_bucket(home, s3, bucket, app, secret):
    """CVE-2026-55874."""
    for segment in ("..", "%2e%2e", "%2E%2E%2F..", "a/../..", "..%2f..", "./.."):
        headers = {"Host": "h", "x-amz-copy-source": f"/{bucket}/{segment}/{secret}"}
        response = send(home.address, Request("PUT", f"/{bucket}/copy", [], headers).sign(key_of(home, app)).bytes())
        assert (response.status, response.code) == (404, "NoSuchKey"), segment
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)


def test_presigned_upload_refuses_an_unsigned_copy_source(home, s3, bucket, app, secret):
    """GHSA-xm99-m3gq-83g8. The signer may read the secret, the sender of the request may not."""
    url = urlsplit(s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "upload"}))
    head = f"PUT {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: 0\r\n"
    response = send(home.address, f"{head}x-amz-copy-source: /{secret}\r\n\r\n".encode())
    assert (response.status, response.code) == (403, "AccessDenied")
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)


def test_bucket_with_locked_objects_cannot_be_deleted(home, s3, bucket, key):
    """GHSA-28w4-rp2p-636w: neither other servers' force-delete headers nor the CLI can delete the
    bucket."""
    locked = f"{bucket}-locked"
    s3.create_bucket(Bucket=locked, ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC) + timedelta(days=1)
    version = s3.put_object(
        Bucket=locked, Key="k", Body=b"x", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until
    )["VersionId"]
    s3.delete_object(Bucket=locked, Key="k")
    for name in ("x-minio-force-delete", "x-rustfs-force-delete", "x-amz-bypass-governance-retention"):
        request = Request("DELETE", f"/{locked}", [], {"Host": "h", name: "true"}).sign(key)
        response = send(home.address, request.bytes())
        assert response.status >= 400, name
    assert home.trousseau("bucket", "delete", locked).returncode != 0
    assert s3.get_object(Bucket=locked, Key="k", VersionId=version)["Body"].read() == b"x"


def test_dots_in_a_batch_deletion_stay_below_the_prefix(home, s3, bucket, app, tmp_path):
    """GHSA-g7fq-6xjm-mxf4."""
    for name in ("private", "mine/a", "mine/../private"):
        s3.put_object(Bucket=bucket, Key=name, Body=b"x")
    allow = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/mine/*"}
    policy = tmp_path / "policy.json"
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    home.run_json("key", "policy", app["access_key"], "--file", policy)
    client = home.client(app)
    names = ["mine/a", "mine/../private", "private", "./private"]
    result = client.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": name} for name in names]})
    assert sorted(entry["Key"] for entry in result["Deleted"]) == ["mine/../private", "mine/a"]
    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["private"]


def test_etag_with_a_customer_key_does_not_reveal_the_content(s3, bucket):
    """GHSA-wqmc-vjgv-jrpw."""
    secret = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    tags = {s3.put_object(Bucket=bucket, Key="k", Body=b"same", **secret)["ETag"] for _ in range(3)}
    assert len(tags) == 3


def test_signature_for_another_service_is_refused(home, bucket, app):
    """CVE-2026-55873."""
    for service in ("iam", "sts", "s3express", "execute-api", ""):
        signed = Request("GET", f"/{bucket}", [], {"Host": "h"}).sign(key_of(home, app, service=service))
        response = send(home.address, signed.bytes())
        assert response.status in (400, 403), service
        assert b"<Contents>" not in response.body


def test_application_key_cannot_create_keys(home, app):
    """CVE-2026-72920: no request to the S3 port reaches an admin API."""
    before = home.run_json("key", "list")
    for path in ("/", "/minio/admin/v3/add-user", "/rustfs/admin/v3/add-user", "/v1/key", "/iam/"):
        query = [("Action", "CreateUser"), ("UserName", "x"), ("accessKey", "x")]
        for method in ("POST", "PUT"):
            signed = Request(method, path, query, {"Host": "h"}, b"{}").sign(key_of(home, app))
            assert send(home.address, signed.bytes()).status >= 400, path
    assert home.run_json("key", "list") == before


def test_bucket_policy_applies_to_listings_and_copies(home, s3, bucket, app):
    """GHSA-rhg6-jrf2-29c4: a policy's denial cannot be bypassed."""
    s3.put_object(Bucket=bucket, Key="private/a", Body=b"x")
    deny = {
        "Effect": "Deny", "Principal": {"AWS": [app["access_key"]]}, "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{bucket}/private/*",
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    client = home.client(app)
    source = {"Bucket": bucket, "Key": "private/a"}
    upload = client.create_multipart_upload(Bucket=bucket, Key="b")["UploadId"]
    attempts = [
        lambda: client.get_object(**source),
        lambda: client.copy_object(Bucket=bucket, Key="b", CopySource=source),
        lambda: client.upload_part_copy(Bucket=bucket, Key="b", UploadId=upload, PartNumber=1, CopySource=source),
        lambda: client.rename_object(Bucket=bucket, Key="b", RenameSource="private/a"),
    ]
    for attempt in attempts:
        with refused("AccessDenied", 403):
            attempt()
