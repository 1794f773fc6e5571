"""Bucket aliases, and bucket quotas on objects and bytes."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from samples import KIB, PART_MIN, refused


def bucket_row(home, name):
    return next(row for row in home.run_json("bucket", "list") if row["name"] == name)


def test_bucket_is_reachable_by_its_alias(home, s3, bucket):
    alias = f"{bucket}-alias"
    with refused("NoSuchBucket", 404):
        s3.list_objects_v2(Bucket=alias)
    home.run_json("bucket", "alias", "add", bucket, alias)
    s3.put_object(Bucket=alias, Key="k", Body=b"by alias")
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"by alias"
    assert s3.list_objects_v2(Bucket=alias)["Name"] == alias
    s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": alias, "Key": "k"})
    s3.put_bucket_versioning(Bucket=alias, VersioningConfiguration={"Status": "Enabled"})
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    assert bucket_row(home, bucket)["aliases"] == [alias]
    assert alias not in {item["Name"] for item in s3.list_buckets()["Buckets"]}
    home.run_json("bucket", "alias", "remove", bucket, alias)
    with refused("NoSuchBucket", 404):
        s3.get_object(Bucket=alias, Key="k")


def test_rights_and_policies_apply_to_every_alias(home, s3, bucket):
    alias = f"{bucket}-alias"
    home.run_json("bucket", "alias", "add", bucket, alias)
    key = home.run_json("key", "create", f"of {bucket}")
    app = home.client(key)
    with refused("AccessDenied", 403):
        app.list_objects_v2(Bucket=alias)
    home.run_json("key", "allow", key["access_key"], "--bucket", alias, "--read")
    for name in (bucket, alias):
        app.list_objects_v2(Bucket=name)
        with refused("AccessDenied", 403):
            app.put_object(Bucket=name, Key="k", Body=b"")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    s3.put_bucket_policy(Bucket=alias, Policy=json.dumps({"Statement": deny}))
    for name in (bucket, alias):
        with refused("AccessDenied", 403):
            s3.put_object(Bucket=name, Key="k", Body=b"")


def test_alias_is_unique_and_free_after_bucket_deletion(home, s3, bucket):
    alias, other = f"{bucket}-alias", f"{bucket}-other"
    s3.create_bucket(Bucket=other)
    home.run_json("bucket", "alias", "add", bucket, alias)
    for name, new_alias in (
        (other, alias),
        (other, bucket),
        (bucket, bucket),
        (bucket, "No_Name"),
        (f"{bucket}-none", "free-name"),
    ):
        assert home.trousseau("bucket", "alias", "add", name, new_alias).returncode == 1, (name, new_alias)
    with pytest.raises(ClientError) as failure:
        s3.create_bucket(Bucket=alias)
    assert failure.value.response["Error"]["Code"] in ("BucketAlreadyExists", "BucketAlreadyOwnedByYou")
    s3.delete_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=alias)
    assert bucket_row(home, alias)["aliases"] == []


def test_byte_quota_applies_to_every_kind_of_write(home, s3, bucket):
    home.run_json("bucket", "quota", bucket, "--max-size", "6MiB")
    assert home.run_json("bucket", "info", bucket)["max_bytes"] == 6 << 20

    def exceeded():
        return refused("QuotaExceeded", 403)

    s3.put_object(Bucket=bucket, Key="a", Body=bytes(3 << 20))
    with exceeded():
        s3.put_object(Bucket=bucket, Key="b", Body=bytes((3 << 20) + 1))
    with exceeded():
        s3.copy_object(Bucket=bucket, Key="b", CopySource={"Bucket": bucket, "Key": "a"}) and s3.copy_object(
            Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "a"})
    s3.delete_object(Bucket=bucket, Key="b")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
    home.run_json("bucket", "quota", bucket, "--none")
    part = s3.upload_part(Bucket=bucket, Key="parts", UploadId=upload, PartNumber=1, Body=bytes(PART_MIN))
    home.run_json("bucket", "quota", bucket, "--max-size", "6MiB")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    with exceeded():
        s3.complete_multipart_upload(Bucket=bucket, Key="parts", UploadId=upload, MultipartUpload=parts)
    assert bucket_row(home, bucket)["bytes"] == 3 << 20
    s3.delete_object(Bucket=bucket, Key="a")
    s3.complete_multipart_upload(Bucket=bucket, Key="parts", UploadId=upload, MultipartUpload=parts)
    s3.rename_object(Bucket=bucket, Key="renamed", RenameSource="parts")
    s3.put_object(Bucket=bucket, Key="renamed", Body=bytes(6 << 20))
    home.run_json("bucket", "quota", bucket, "--none")
    s3.put_object(Bucket=bucket, Key="more", Body=bytes(1 << 20))


def test_noncurrent_versions_count_towards_the_quota(home, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    home.run_json("bucket", "quota", bucket, "--max-objects", "2")
    versions = [s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"] for _ in range(2)]
    with refused("QuotaExceeded", 403):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.delete_object(Bucket=bucket, Key="k", VersionId=versions[0])
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")


def test_quota_is_exact_under_concurrent_writes(home, s3, bucket):
    home.run_json("bucket", "quota", bucket, "--max-objects", "20", "--max-size", "100KiB")

    def put(number):
        try:
            s3.put_object(Bucket=bucket, Key=f"k{number}", Body=bytes(KIB))
            return 1
        except ClientError as error:
            assert error.response["Error"]["Code"] == "QuotaExceeded"
            return 0

    with ThreadPoolExecutor(16) as pool:
        assert sum(pool.map(put, range(60))) == 20
    row = bucket_row(home, bucket)
    assert (row["objects"], row["bytes"], row["max_objects"], row["max_bytes"]) == (20, 20 * KIB, 20, 100 * KIB)


@pytest.mark.parametrize(
    "args",
    [
        ["bucket", "quota", "b", "--max-size"],
        ["bucket", "quota", "b", "--max-size", "much"],
        ["bucket", "quota", "b", "--max-objects", "-1"],
        ["bucket", "alias", "b"],
        ["bucket", "website", "b", "--indexx", "x"],
    ],
)
def test_usage_errors_are_reported(home, args):
    result = home.trousseau(*args)
    assert result.returncode in (1, 2) and result.stderr.startswith("trousseau: "), result
