"""Buckets and access key permissions, through S3 and the command line."""

import uuid
from datetime import UTC, datetime, timedelta

import pytest
from botocore.exceptions import ClientError
from botocore.handlers import validate_bucket_name

from samples import refused


@pytest.fixture
def name():
    return f"b-{uuid.uuid4().hex[:12]}"


@pytest.fixture
def new_key(home):
    """A key without permissions."""
    return home.run_json("key", "create", f"stranger-{uuid.uuid4().hex[:8]}")


def names(s3):
    return {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]}


# Buckets.

def test_bucket_is_created_listed_and_deleted(s3, name):
    with refused("404"):
        s3.head_bucket(Bucket=name)
    created = s3.create_bucket(Bucket=name)
    assert created["Location"] == f"/{name}"
    s3.head_bucket(Bucket=name)
    (entry,) = [bucket for bucket in s3.list_buckets()["Buckets"] if bucket["Name"] == name]
    assert abs(entry["CreationDate"] - datetime.now(UTC)) < timedelta(minutes=5)

    s3.put_object(Bucket=name, Key="k", Body=b"x")
    with refused("BucketNotEmpty", 409):
        s3.delete_bucket(Bucket=name)
    s3.delete_object(Bucket=name, Key="k")
    s3.delete_bucket(Bucket=name)
    assert name not in names(s3)
    for call in (
        lambda: s3.put_object(Bucket=name, Key="k", Body=b""),
        lambda: s3.delete_bucket(Bucket=name),
        lambda: s3.list_objects(Bucket=name),
    ):
        with refused("NoSuchBucket", 404):
            call()


def test_recreated_bucket_is_empty(s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=b"old")
    s3.delete_object(Bucket=name, Key="k")
    s3.delete_bucket(Bucket=name)
    s3.create_bucket(Bucket=name)
    with refused("NoSuchKey"):
        s3.get_object(Bucket=name, Key="k")


def test_existing_bucket_is_not_created_again(home, s3, name, new_key):
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k", Body=b"x")
    try:
        s3.create_bucket(Bucket=name)  # us-east-1 returns 200 to the owner, other regions 409.
    except ClientError as error:
        assert error.response["Error"]["Code"] == "BucketAlreadyOwnedByYou"
    assert s3.get_object(Bucket=name, Key="k")["Body"].read() == b"x"
    creator = home.run_json("key", "create", f"maker-{name}", "--create-buckets")
    with refused("BucketAlreadyExists", 409):
        home.client(creator).create_bucket(Bucket=name)


INVALID_NAMES = [
    "ab",
    "x" * 64,
    "Upper", "under_score", "-dash", "dash-", ".dot", "two..dots", "192.168.1.1", "xn--a",
    "a-s3alias", "ü-ber",
]


@pytest.mark.parametrize("invalid_name", INVALID_NAMES)
def test_invalid_bucket_names_are_refused(home, invalid_name):
    s3 = home.client()
    s3.meta.events.unregister("before-parameter-build.s3", validate_bucket_name)
    with refused("InvalidBucketName", 400):
        s3.create_bucket(Bucket=invalid_name)


def test_bucket_reports_its_region(home, s3, name):
    s3.create_bucket(Bucket=name)
    assert s3.get_bucket_location(Bucket=name)["LocationConstraint"] is None  # S3 writes us-east-1 as an empty value.
    assert s3.head_bucket(Bucket=name)["BucketRegion"] == home.ready["region"]
    with pytest.raises(ClientError) as caught:
        s3.create_bucket(Bucket=f"{name}-far", CreateBucketConfiguration={"LocationConstraint": "eu-central-1"})
    assert caught.value.response["Error"]["Code"] in {"InvalidLocationConstraint", "IllegalLocationConstraintException"}
    assert f"{name}-far" not in names(s3)


def test_bucket_is_deleted_with_its_unfinished_uploads(s3, name):
    s3.create_bucket(Bucket=name)
    upload = s3.create_multipart_upload(Bucket=name, Key="k")["UploadId"]
    s3.put_object(Bucket=name, Key="k", Body=b"x")
    with refused("BucketNotEmpty", 409):
        s3.delete_bucket(Bucket=name)
    # The refused deletion aborts nothing.
    s3.upload_part(Bucket=name, Key="k", UploadId=upload, PartNumber=1, Body=b"x")
    s3.delete_object(Bucket=name, Key="k")
    s3.delete_bucket(Bucket=name)
    with refused("NoSuchBucket"):
        s3.list_parts(Bucket=name, Key="k", UploadId=upload)


# Keys.

def operations(s3, bucket):
    """Name → the required right and a call of one operation, on a bucket that contains `k`."""
    return {
        "get": ("read", lambda: s3.get_object(Bucket=bucket, Key="k")),
        "head": ("read", lambda: s3.head_object(Bucket=bucket, Key="k")),
        "list": ("read", lambda: s3.list_objects(Bucket=bucket)),
        "list v2": ("read", lambda: s3.list_objects_v2(Bucket=bucket)),
        "uploads": ("write", lambda: s3.list_multipart_uploads(Bucket=bucket)),
        "location": ("read", lambda: s3.get_bucket_location(Bucket=bucket)),
        "head bucket": ("read", lambda: s3.head_bucket(Bucket=bucket)),
        "put": ("write", lambda: s3.put_object(Bucket=bucket, Key="new", Body=b"x")),
        "delete": ("write", lambda: s3.delete_object(Bucket=bucket, Key="new")),
        "delete many": ("write", lambda: s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "new"}]})),
        "begin": ("write", lambda: s3.create_multipart_upload(Bucket=bucket, Key="m")),
        "delete bucket": ("owner", lambda: s3.delete_bucket(Bucket=bucket)),
    }


def outcome(call):
    try:
        call()
        return "done"
    except ClientError as error:
        return error.response["Error"]["Code"]


@pytest.mark.parametrize(
    "rights", [(), ("read",), ("write",), ("read", "write"), ("read", "write", "owner")], ids=" ".join
)
def test_key_has_exactly_its_granted_rights(home, s3, bucket, new_key, rights):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    if rights:
        home.run_json("key", "allow", new_key["access_key"], "--bucket", bucket, *[f"--{right}" for right in rights])
    client = home.client(new_key)
    for name, (needed, call) in operations(client, bucket).items():
        result = outcome(call)
        if needed in rights:
            assert result not in {"AccessDenied", "403"}, name
        elif name in ("location", "head bucket"):
            assert result in {"AccessDenied", "403"} or rights, name
        else:
            assert result in {"AccessDenied", "403"}, name
    assert (bucket in names(client)) == bool(rights)
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"


def test_refused_put_stores_nothing(home, s3, bucket, new_key):
    for size in (10, 100_000, 6_000_000):
        with refused("AccessDenied", 403):
            home.client(new_key).put_object(Bucket=bucket, Key="k", Body=b"x" * size)
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)


def test_key_without_the_right_creates_no_bucket(home, s3, name, new_key):
    with refused("AccessDenied", 403):
        home.client(new_key).create_bucket(Bucket=name)
    assert name not in names(s3)
    creator = home.run_json("key", "create", f"maker-{name}", "--create-buckets")
    client = home.client(creator)
    client.create_bucket(Bucket=name)
    client.put_object(Bucket=name, Key="k", Body=b"mine")
    assert names(client) == {name}
    with refused("AccessDenied", 403):
        home.client(new_key).get_object(Bucket=name, Key="k")


def test_copy_needs_read_at_source_and_write_at_target(home, s3, bucket, new_key):
    s3.put_object(Bucket=bucket, Key="secret", Body=b"x")
    own = f"{bucket}-own"
    home.run_json("bucket", "create", own)
    home.run_json("key", "allow", new_key["access_key"], "--bucket", own, "--read", "--write")
    client = home.client(new_key)
    with refused("AccessDenied", 403):
        client.copy_object(Bucket=own, Key="stolen", CopySource={"Bucket": bucket, "Key": "secret"})
    upload = client.create_multipart_upload(Bucket=own, Key="stolen")["UploadId"]
    with refused("AccessDenied", 403):
        client.upload_part_copy(
            Bucket=own, Key="stolen", UploadId=upload, PartNumber=1, CopySource={"Bucket": bucket, "Key": "secret"}
        )
    home.run_json("key", "allow", new_key["access_key"], "--bucket", bucket, "--read")
    client.copy_object(Bucket=own, Key="copied", CopySource={"Bucket": bucket, "Key": "secret"})
    with refused("AccessDenied", 403):
        client.copy_object(Bucket=bucket, Key="planted", CopySource={"Bucket": own, "Key": "copied"})


def test_revoked_permission_takes_effect_immediately(home, bucket, new_key):
    client = home.client(new_key)
    for _ in range(5):
        home.run_json("key", "allow", new_key["access_key"], "--bucket", bucket, "--read", "--write")
        client.put_object(Bucket=bucket, Key="k", Body=b"x")
        home.run_json("key", "deny", new_key["access_key"], "--bucket", bucket, "--write")
        with refused("AccessDenied", 403):
            client.put_object(Bucket=bucket, Key="k", Body=b"x")
        client.get_object(Bucket=bucket, Key="k")
        home.run_json("key", "deny", new_key["access_key"], "--bucket", bucket, "--read")
        with refused("AccessDenied", 403):
            client.get_object(Bucket=bucket, Key="k")


def test_deleted_key_is_refused_immediately(home, bucket, new_key):
    home.run_json("key", "allow", new_key["access_key"], "--bucket", bucket, "--read")
    client = home.client(new_key)
    client.list_objects_v2(Bucket=bucket)
    home.run_json("key", "delete", new_key["access_key"])
    with refused("InvalidAccessKeyId", 403):
        client.list_objects_v2(Bucket=bucket)
    assert new_key["access_key"] not in {key["access_key"] for key in home.run_json("key", "list")}


def test_keys_are_listed_without_their_secrets(home, new_key):
    listed = {key["access_key"]: key for key in home.run_json("key", "list")}
    assert {new_key["access_key"], home.ready["access_key"]} <= set(listed)
    assert new_key["secret_key"] not in home.trousseau("key", "list").stdout
    assert new_key["secret_key"] not in home.log()
    assert home.ready["secret_key"] not in home.log()


# The command line.

def test_command_line_manages_buckets(home, s3, name):
    home.run_json("bucket", "create", name)
    assert name in {bucket["name"] for bucket in home.run_json("bucket", "list")}
    assert name in names(s3), "the first key may use every bucket"
    s3.put_object(Bucket=name, Key="k", Body=b"x")
    refusal = home.trousseau("bucket", "delete", name)
    assert refusal.returncode == 1 and refusal.stderr.strip()
    s3.delete_object(Bucket=name, Key="k")
    home.run_json("bucket", "delete", name)
    assert name not in names(s3)


@pytest.mark.parametrize(
    "args, status",
    [
        (["bucket", "create", "Not A Bucket"], 1),
        (["bucket", "delete", "nobody-made-this"], 1),
        (["key", "delete", "AKNOSUCHKEY"], 1),
        (["key", "allow", "AKNOSUCHKEY", "--bucket", "nobody-made-this", "--read"], 1),
        (["bucket"], 2),
        (["key", "create"], 2),
        (["nonsense"], 2),
        (["status", "--nonsense"], 2),
        (["key", "allow", "X", "--bucket"], 2),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else None,
)
def test_command_line_errors_have_a_reason(home, args, status):
    result = home.trousseau(*args)
    assert result.returncode == status, result
    assert result.stderr.strip(), "a refusal has a reason"
    assert "panicked" not in result.stderr


def test_first_key_cannot_be_deleted(home, s3):
    assert home.trousseau("key", "delete", home.ready["access_key"]).returncode == 1
    s3.list_buckets()
