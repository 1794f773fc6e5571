"""Requests that real clients send, and that AWS or MinIO accept: other regions, dates with an
offset, empty headers, signature version 2, health checks."""

import json
import os
import signal
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from home import Home, s3_client
from samples import refused
from wire import Request, send


def send_request(home, key, method, path, query=(), headers=(), body=b""):
    request = Request(method, path, list(query), {"Host": "127.0.0.1", **dict(headers)}, body)
    return send(home.address, (request.sign(key) if key else request).bytes(), method)


def deny(s3, bucket, action, condition):
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": action,
        "Resource": f"arn:aws:s3:::{bucket}/*",
        "Condition": condition,
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statement}))


def test_listed_regions_are_accepted(home, key):
    for region in ("garage", "auto"):
        client = s3_client(home.url, key.access_key, key.secret_key, region)
        client.create_bucket(Bucket=region, CreateBucketConfiguration={"LocationConstraint": region})
        for signer in (replace(key, region=region), key):
            assert send_request(home, signer, "GET", f"/{region}").status == 200
    response = send_request(home, replace(key, region="eu-west-1"), "GET", "/garage")
    assert (response.status, response.xml().findtext("Region")) == (400, key.region)


def test_star_accepts_every_region(tmp_path, key):
    config = tmp_path / "node.toml"
    config.write_text('[s3]\nother_regions = ["*"]\n')
    with Home.start(options=["--config", config]) as home:
        signer = replace(key, access_key=home.ready["access_key"], secret_key=home.ready["secret_key"], region="mars")
        assert send_request(home, signer, "GET", "/").status == 200


def test_dates_may_have_an_offset(home, s3, key):
    s3.create_bucket(Bucket="dates", ObjectLockEnabledForBucket=True)
    lock = {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": "2099-01-01T08:30:00+02:00"}
    lock["x-amz-checksum-crc32"] = "AAAAAA=="
    assert send_request(home, key, "PUT", "/dates/k", headers=lock).status == 200
    assert s3.head_object(Bucket="dates", Key="k")["ObjectLockRetainUntilDate"] == datetime(
        2099, 1, 1, 6, 30, tzinfo=UTC
    )
    body = (
        b"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2099-01-01T22:00:00.5-03:00</RetainUntilDate></Retention>"
    )
    assert send_request(home, key, "PUT", "/dates/k", [("retention", "")], body=body).status == 200
    assert s3.head_object(Bucket="dates", Key="k")["ObjectLockRetainUntilDate"] == datetime(2099, 1, 2, 1, tzinfo=UTC)
    rule = (
        "<Rule><Status>Enabled</Status><Filter/><Expiration><Date>2099-01-01T02:00:00+02:00</Date></Expiration></Rule>"
    )
    body = f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()
    assert send_request(home, key, "PUT", "/dates", [("lifecycle", "")], body=body).status == 200
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket="dates")["Rules"]
    assert rule["Expiration"]["Date"] == datetime(2099, 1, 1, tzinfo=UTC)
    soon = (datetime.now(UTC) + timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M:%S")
    for offset, status in (("+02:00", 403), ("-02:00", 200)):
        deny(s3, "dates", "s3:GetObject", {"DateGreaterThan": {"aws:CurrentTime": soon + offset}})
        assert send_request(home, key, "GET", "/dates/k").status == status


def test_empty_optional_header_counts_as_absent(home, s3, bucket, key):
    names = """acl grant-read storage-class tagging tagging-directive metadata-directive website-redirect-location
        security-token request-payer expected-bucket-owner source-expected-bucket-owner checksum-algorithm
        sdk-checksum-algorithm checksum-crc32 checksum-type checksum-mode copy-source-range object-ownership mfa"""
    empty = {f"x-amz-{name}": "" for name in names.split()} | {"Content-MD5": "", "Content-Type": "", "Range": ""}
    for method, path, query, more in (
        ("PUT", "-new", [], {}),
        ("PUT", "/k", [], {"x-amz-meta-kept": ""}),
        ("PUT", "/copy", [], {"x-amz-copy-source": f"/{bucket}/k"}),
        ("POST", "/k", [("uploads", "")], {}),
        ("GET", "/k", [], {}),
        ("GET", "", [], {}),
    ):
        response = send_request(home, key, method, f"/{bucket}{path}", query, empty | more)
        assert response.status == 200, (method, path, response.body)
    assert s3.head_object(Bucket=bucket, Key="copy")["Metadata"] == {"kept": ""}


@pytest.mark.parametrize(
    "name", ["If-Match", "x-amz-server-side-encryption", "x-amz-object-lock-mode", "x-amz-copy-source"]
)
def test_empty_safety_header_is_refused(home, s3, bucket, key, name):
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    assert send_request(home, key, "PUT", f"/{bucket}/k", headers={name: ""}).status >= 400
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"kept"


def test_signature_version_2_in_the_header(home, bucket):
    old = home.client(signature_version="s3")
    target = {"Bucket": bucket, "Key": "a b/ü+"}
    old.put_object(**target, Body=b"x", ContentType="text/plain", Metadata={"by": "nas"})
    assert old.get_object(**target, ResponseContentType="a/b")["ContentType"] == "a/b"
    assert bucket in [item["Name"] for item in old.list_buckets()["Buckets"]]
    assert len(old.list_objects(Bucket=bucket, Prefix="a", MaxKeys=5)["Contents"]) == 1
    assert old.get_bucket_acl(Bucket=bucket)["Grants"]
    target["UploadId"] = old.create_multipart_upload(**target)["UploadId"]
    etag = old.upload_part(**target, PartNumber=1, Body=b"y")["ETag"]
    old.complete_multipart_upload(**target, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    with refused("SignatureDoesNotMatch", 403):
        home.client(home.ready | {"secret_key": "wrong"}, signature_version="s3").list_buckets()
    deny(
        home.s3, bucket, "s3:PutObject", {"StringEquals": {"s3:signatureversion": "AWS", "s3:authType": "REST-HEADER"}}
    )
    home.s3.put_object(Bucket=bucket, Key="k")
    with refused("AccessDenied"):
        old.put_object(Bucket=bucket, Key="k")


def test_policy_limits_the_retention(s3):
    s3.create_bucket(Bucket="limited", ObjectLockEnabledForBucket=True)
    deny(
        s3, "limited", "s3:PutObjectRetention", {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": 10}}
    )
    target = {"Bucket": "limited", "Key": "k"}
    for lock in (
        lambda end: s3.put_object(**target, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=end),
        lambda end: s3.put_object_retention(**target, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": end}),
    ):
        lock(datetime.now(UTC) + timedelta(days=10))
        with refused("AccessDenied"):
            lock(datetime.now(UTC) + timedelta(days=10, hours=1))


def test_health_needs_no_key(home, s3):
    for path in ("/_health", "/minio/health/live", "/minio/health/ready", "/minio/health/cluster"):
        assert [send_request(home, None, method, path).status for method in ("GET", "HEAD")] == [200, 200], path
    s3.create_bucket(Bucket="minio")
    s3.put_object(Bucket="minio", Key="health/live", Body=b"mine")
    assert s3.get_object(Bucket="minio", Key="health/live")["Body"].read() == b"mine"
    metadata = home.pid("metadata")
    os.kill(metadata, signal.SIGSTOP)
    try:
        assert [send_request(home, None, "GET", path).status for path in ("/_health", "/minio/health/live")] == [
            503,
            200,
        ]
    finally:
        os.kill(metadata, signal.SIGCONT)


def test_repeated_completion_returns_the_checksum(s3, bucket):
    target = {"Bucket": bucket, "Key": "k"}
    target["UploadId"] = s3.create_multipart_upload(**target, ChecksumAlgorithm="SHA256")["UploadId"]
    part = s3.upload_part(**target, PartNumber=1, Body=b"x", ChecksumAlgorithm="SHA256")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"], "ChecksumSHA256": part["ChecksumSHA256"]}]}
    first, second = (s3.complete_multipart_upload(**target, MultipartUpload=parts) for _ in range(2))
    assert (second["ChecksumSHA256"], second["ChecksumType"]) == (first["ChecksumSHA256"], "COMPOSITE")
