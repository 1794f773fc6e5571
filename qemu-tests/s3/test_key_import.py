"""`key import` with the exports of a real Garage and a real MinIO."""

import json
import subprocess

import pytest
from botocore.exceptions import ClientError

from home import Home, s3_client
from other_stores import Garage, Minio
from samples import refused


@pytest.fixture
def home():
    with Home.start(web_domains=[]) as home:
        yield home


@pytest.fixture
def garage():
    """A function that calls the admin API of a new Garage, which has no keys yet."""
    with Garage() as store:
        store.api("DeleteKey", id=store.access_key)
        yield store.api


def import_secret(home, secret, *args):
    command = [home.program, "--data", home.data, "key", "import", *args]
    return subprocess.run(command, input=secret, capture_output=True, text=True, timeout=60)


def test_one_key_keeps_its_secret(home):
    key = {"access_key": "ann@example.org", "secret_key": "with spaces+and/ü"}
    args = [key["access_key"], "--name", "ann", "--create-buckets"]
    assert "Would import" in import_secret(home, key["secret_key"], *args, "--dry-run").stdout
    assert "Imported" in import_secret(home, f"\ufeff{key['secret_key']}\r\n", *args).stdout
    assert "already exists" in import_secret(home, key["secret_key"], *args).stdout
    for secret, other_args, message in (
        ("another secret", args, "another secret"),
        ("12345678", ["other", "--name", "ann"], "another key has this name"),
        ("", ["other", "--name", "other"], "8 to 255 bytes"),
        ("12345678", ["a,b", "--name", "other"], "no spaces or commas"),
    ):
        result = import_secret(home, secret, *other_args)
        assert result.returncode == 1 and message in result.stderr, result
    home.client(key).create_bucket(Bucket="anns")
    assert key["secret_key"] not in home.trousseau("logs", "--audit").stdout + home.log()


def test_garage_keys_are_imported_with_buckets_and_rights(home, garage, tmp_path):
    def new_key(name, **fields):
        created = garage("CreateKey", name=name, **fields)
        return {"access_key": created["accessKeyId"], "secret_key": created["secretAccessKey"]}

    def set_rights(call, bucket, key, *names):
        garage(call, bucketId=bucket, accessKeyId=key["access_key"], permissions=dict.fromkeys(names, True))

    def export():
        keys = [garage("GetKeyInfo", id=item["id"], showSecretKey=True) for item in garage("ListKeys")]
        buckets = [garage("GetBucketInfo", id=item["id"]) for item in garage("ListBuckets")]
        (tmp_path / "garage.json").write_text("".join(map(json.dumps, keys + buckets)))
        return ["key", "import", "--from", tmp_path / "garage.json"]

    writer, reader = new_key("same"), new_key("same", expiration="2099-01-01T00:00:00Z")
    expired = new_key("old", expiration="2020-01-01T00:00:00Z")
    blog, taken = (garage("CreateBucket", globalAlias=name)["id"] for name in ("blog", "taken"))
    garage("AddBucketAlias", bucketId=blog, globalAlias="www.example.org")
    garage("AddBucketAlias", bucketId=blog, localAlias="mine", accessKeyId=writer["access_key"])
    site = {"enabled": True, "indexDocument": "start.html", "errorDocument": "404.html"}
    for bucket in (blog, taken):
        garage("UpdateBucket", id=bucket, body={"websiteAccess": site, "quotas": {"maxObjects": 1}})
        set_rights("AllowBucketKey", bucket, writer, "read", "write")
    for key in (reader, expired):
        set_rights("AllowBucketKey", blog, key, "read")
    home.s3.create_bucket(Bucket="taken")
    home.s3.put_object(Bucket="taken", Key="start.html", Body=b"private")

    command = export()
    planned = json.loads(home.trousseau(*command, "--dry-run", "--json").stdout)
    assert len(home.run_json("key", "list")) == len(home.run_json("bucket", "list")) == 1
    done = home.trousseau(*command, "--json")
    result = json.loads(done.stdout)
    assert result == planned | {"dry_run": False} and len(result["changes"]) == 3
    assert done.returncode == 1 and [line.split(";")[0] for line in result["conflicts"]] == [
        "bucket taken: it is in use"
    ]
    assert any(expired["access_key"] in note and "expired" in note for note in result["notes"])
    assert json.loads(home.trousseau(*command, "--json").stdout)["changes"] == []

    writer_client, reader_client, expired_client = (
        s3_client(home.url, *key.values(), "garage") for key in (writer, reader, expired)
    )
    writer_client.put_object(Bucket="mine", Key="start.html", Body=b"hello")
    assert home.visit("www.example.org")[::2] == (200, b"hello") and home.visit("taken.localhost")[0] == 404
    assert reader_client.get_object(Bucket="www.example.org", Key="start.html")["Body"].read() == b"hello"
    for code, call in (
        ("QuotaExceeded", lambda: writer_client.put_object(Bucket="blog", Key="second")),
        ("AccessDenied", lambda: writer_client.get_object(Bucket="taken", Key="start.html")),
        ("AccessDenied", lambda: writer_client.delete_bucket_website(Bucket="blog")),
        ("AccessDenied", lambda: reader_client.delete_object(Bucket="blog", Key="start.html")),
        ("InvalidAccessKeyId", lambda: expired_client.list_objects_v2(Bucket="blog")),
    ):
        with refused(code):
            call()

    # A later export also revokes rights.
    set_rights("DenyBucketKey", blog, writer, "write")
    assert len(home.run_json(*export(), "--merge")["changes"]) == 2
    assert writer_client.get_object(Bucket="taken", Key="start.html")["Body"].read() == b"private"
    with refused("AccessDenied"):
        writer_client.delete_object(Bucket="blog", Key="start.html")


def statement(effect, actions, resource, **kwargs):
    return {"Effect": effect, "Action": actions.split(), "Resource": [f"arn:aws:s3:::{resource}"], **kwargs}


EVERYTHING = statement("Allow", "s3:*", "*")
POLICIES = {
    "objects": [statement("Allow", "s3:*", "photos/*")],
    "homes": [statement("Allow", "s3:GetObject s3:PutObject s3:DeleteObject", "photos/${aws:username}/*")],
    "denials": [EVERYTHING, statement("Deny", "s3:GetObject s3:DeleteObject", "photos/homes/*")],
    "network": [statement("Allow", "s3:*", "*", Condition={"IpAddress": {"aws:SourceIp": ["192.0.2.0/24"]}})],
    "prefix": [statement("Allow", "s3:ListBucket", "photos", Condition={"StringLike": {"s3:prefix": ["homes/*"]}})],
}
"""User name → the statements of that user's policy."""


def allowed_requests(client, admin):
    """The names of the requests that the store allows to this client."""
    target = {"Bucket": "photos", "Key": "homes/a"}
    version = {"VersionId": admin.put_object(**target)["VersionId"]}
    requests = {
        "get": lambda: client.get_object(**target),
        "get version": lambda: client.get_object(**target, **version),
        "get tags": lambda: client.get_object_tagging(**target, **version),
        "put": lambda: client.put_object(**target),
        "put elsewhere": lambda: client.put_object(Bucket="other", Key="a"),
        "list": lambda: client.list_objects_v2(Bucket="photos"),
        "list prefix": lambda: client.list_objects_v2(Bucket="photos", Prefix="homes/"),
        "list versions": lambda: client.list_object_versions(Bucket="photos"),
        "delete version": lambda: client.delete_object(**target, **version),
        "delete policy": lambda: client.delete_bucket_policy(Bucket="photos"),
    }
    allowed = set()
    for name, request in requests.items():
        try:
            request()
            allowed.add(name)
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 403, (name, error)
    return allowed


def test_imported_minio_keys_have_the_same_permissions(home, tmp_path):
    secret, archive = "a+secret/key", tmp_path / "iam.zip"
    with Minio() as minio:
        def admin(line, *more):
            minio.run("mc", "admin", *line.split(), *more)

        minio.tool_environment["MC_HOST_new"] = f"http://any:anything@{home.host}:{home.port}"
        assert "is ready" in minio.run("mc", "ready", "new")
        for name, statements in POLICIES.items():
            (tmp_path / name).write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
            admin(f"policy create old {name}", tmp_path / name)
        for name in (*POLICIES, "member", "banned"):
            admin(f"user add old {name} {secret}")
        for name in POLICIES:
            admin(f"policy attach old {name} --user {name}")
        admin("group add old team member banned")
        admin("policy attach old readonly --group team")
        admin("group add old gone banned")
        admin("group disable old gone")
        accounts = {
            "inherits": ["homes"],
            "narrower": ["denials", "--policy", tmp_path / "objects", "--name", "backup"],
            "of-root": ["admin"],
            "disabled": ["objects"],
        }
        for name, args in accounts.items():
            admin("user svcacct add old", *args, "--access-key", name, "--secret-key", secret)
        admin("user svcacct disable old disabled")
        admin("cluster iam export old --output", archive)

        command = ["key", "import", "--from", archive, "--minio-root", "admin"]
        result = home.run_json(*command)
        assert [note.split(" is left out")[0] for note in result["notes"]] == [
            "key banned",
            "key objects/disabled (disabled)",
        ]
        for client in minio.s3, home.s3:
            for bucket in ("photos", "other"):
                client.create_bucket(Bucket=bucket)
            client.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
        for name in (*POLICIES, "member", "banned", *accounts):
            # MinIO sometimes resets a connection after it has denied a request.
            retrying = s3_client(minio.url, name, secret, "us-east-1", retries={"total_max_attempts": 3})
            on_minio = allowed_requests(retrying, minio.s3)
            on_node = allowed_requests(s3_client(home.url, name, secret, "us-east-1"), home.s3)
            assert on_node == on_minio and bool(on_node) == (name not in ("network", "banned", "disabled")), name
    assert home.run_json(*command)["changes"] == []

    # A policy for all buckets would now grant access to buckets that are in use.
    home.run_json("key", "delete", "denials")
    done = home.trousseau(*command)
    assert done.returncode == 1 and "its policy covers bucket other" in done.stdout
    assert len(home.run_json(*command, "--merge")["changes"]) == 1
