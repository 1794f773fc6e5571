"""`trousseau backup` and `restore` copy everything to another node, and `trousseau snapshot`
returns a bucket to an earlier point in time, while clients keep working."""

import json
import os
import subprocess
import time

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster, Writers
from home import Home, wait_until, wait_until_passes
from outside import Outside
from samples import bytes_of
from variants import UNPRIVILEGED_THEN_ROOT

PART = 5 << 20
VERSIONS = 16
"""The number of versions that `fill` writes, including a delete marker."""
PER_RESPONSE_HEADERS = {"date", "x-amz-request-id", "x-amz-id-2"}
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}


def fill(home):
    """Writes objects of each kind, to a versioned and an unversioned bucket."""
    s3 = home.s3
    s3.create_bucket(Bucket="plain")
    s3.create_bucket(Bucket="versioned", ObjectLockEnabledForBucket=True)
    for size in (0, 100, 9_000, 70_000, 4 << 20, (4 << 20) + 1):
        home.put(f"{size}", bytes_of(size), bucket="plain", Metadata={"size": str(size)}, ContentType="text/x")
    home.put("tagged", b"x", bucket="plain", Tagging="a=1&b=%C3%A4", CacheControl="no-cache")
    home.put("sealed", bytes_of(70_000), bucket="plain", ServerSideEncryption="AES256")
    home.put("own-key", bytes_of(9_000), bucket="plain", **CUSTOMER_KEY)
    upload = s3.create_multipart_upload(Bucket="plain", Key="parts", ServerSideEncryption="AES256")["UploadId"]
    parts = []
    for number, size in ((2, PART), (7, 12_345)):
        part = s3.upload_part(Bucket="plain", Key="parts", UploadId=upload, PartNumber=number, Body=bytes_of(size))
        parts.append({"PartNumber": number, "ETag": part["ETag"]})
    s3.complete_multipart_upload(Bucket="plain", Key="parts", UploadId=upload, MultipartUpload={"Parts": parts})
    for iteration in range(3):
        home.put("a", bytes_of(10_000 + iteration), bucket="versioned")
    home.put("held", b"x", bucket="versioned", ObjectLockLegalHoldStatus="ON")
    home.put("b", b"b", bucket="versioned")
    s3.delete_object(Bucket="versioned", Key="b")
    s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": [{"Key": "who", "Value": "me"}]})
    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 3}}
    s3.put_bucket_lifecycle_configuration(Bucket="plain", LifecycleConfiguration={"Rules": [rule]})
    home.run_json("bucket", "alias", "add", "plain", "simple")
    home.run_json("bucket", "quota", "plain", "--max-objects", "1000")


def contents(s3):
    """Everything that a client can see."""
    seen = {}
    for bucket in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]:
        response = s3.list_object_versions(Bucket=bucket)
        for version in response.get("Versions", []):
            target = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
            extra = CUSTOMER_KEY if version["Key"] == "own-key" else {}
            found = s3.get_object(**target, **extra)
            headers = found["ResponseMetadata"]["HTTPHeaders"]
            headers = {name: value for name, value in headers.items() if name not in PER_RESPONSE_HEADERS}
            tags = s3.get_object_tagging(**target)["TagSet"]
            seen[bucket, version["Key"], version["VersionId"]] = (found["Body"].read(), headers, tags, version)
        seen[bucket] = response.get("DeleteMarkers")
        for read in ("get_bucket_versioning", "get_bucket_tagging", "get_bucket_lifecycle_configuration"):
            try:
                setting = getattr(s3, read)(Bucket=bucket)
                setting.pop("ResponseMetadata")
            except ClientError as error:
                setting = error.response["Error"]["Code"]
            seen[bucket, read] = setting
    return seen


@pytest.mark.parametrize("user", UNPRIVILEGED_THEN_ROOT)
def test_restored_node_looks_the_same_to_clients(user, tmp_path):
    tmp_path.chmod(0o777)
    with Home.start(user=user) as home, Home.start(user=user) as other:
        fill(home)
        key = home.run_json("key", "create", "reader")
        home.run_json("key", "allow", "reader", "--bucket", "plain", "--read")
        chain, private = home.directory / "chain.pem", home.directory / "key.pem"
        with Outside() as outside:
            outside.write_certificate("own.example.test", chain, private)
        private.chmod(0o644)
        home.run_json("certificate", "add", "--file", chain, "--file", private)
        before = contents(home.s3)
        # The directory belongs to the user who runs the command.
        backup = home.directory / "backup"
        first = home.run_json("backup", backup)
        assert first["versions"] == VERSIONS and first["written_bytes"] > PART
        again = home.run_json("backup", backup)
        assert again["written_bytes"] == 0, "nothing has changed"
        assert home.run_json("snapshot", "list", "plain") == [], "its snapshots are removed"
        assert time.time() - wait_until_passes(lambda: home.run_json("status")["last_backup_ms"]) / 1000 < 60

        home.put("100", b"changed after the backup", bucket="plain")
        restored = other.run_json("restore", backup)
        assert (restored["versions"], restored["kept"]) == (VERSIONS, 0)
        # The original node's keys work on the restored node.
        s3 = other.client(home.ready)
        assert contents(s3) == before
        assert other.client(key).get_object(Bucket="plain", Key="tagged")["Body"].read() == b"x"
        with pytest.raises(ClientError):
            other.client(key).put_object(Bucket="plain", Key="tagged", Body=b"")
        assert other.run_json("certificate", "list") == home.run_json("certificate", "list") != []
        info = other.run_json("bucket", "info", "simple")
        assert (info["name"], info["max_objects"]) == ("plain", 1000)
        assert other.run_json("restore", backup)["kept"] == VERSIONS, "it can be repeated"
        assert contents(s3) == before

        # Restores one bucket under a new name, next to the current one.
        home.run_json("restore", backup, "--bucket", "plain", "--as", "plain-before")
        assert home.get("100", bucket="plain-before") == bytes_of(100)
        assert home.get("100", bucket="plain") == b"changed after the backup"


def test_remote_backup_is_encrypted_checked_and_pruned(home, bucket, tmp_path):
    secret = tmp_path / "passphrase"
    secret.write_text("\ufeffcorrect horse\r\n")
    target = f"s3://{bucket}/homes/one"
    store = {
        "AWS_ENDPOINT_URL": home.url, "AWS_REGION": home.ready["region"],
        "AWS_ACCESS_KEY_ID": home.ready["access_key"], "AWS_SECRET_ACCESS_KEY": home.ready["secret_key"],
    }

    def run(node, *args, passphrase=secret, fails=False):
        args = ["--data", node.data, *args, target, "--json"]
        args += ["--passphrase-file", passphrase] if passphrase else []
        result = subprocess.run(
            [node.program, *args], capture_output=True, text=True, timeout=120, env=os.environ | store
        )
        assert (result.returncode != 0) == fails, result.stderr
        return result.stderr if fails else json.loads(result.stdout)

    with Home.start() as node:
        node.put("stays", bytes_of(3 << 20))
        node.put("goes", bytes_of(9 << 20))
        run(node, "backup")
        node.s3.delete_object(Bucket="home", Key="goes")
        assert run(node, "backup", "--keep", "1")["freed_bytes"] >= 9 << 20
        assert [backup["versions"] for backup in run(node, "backup", "list")] == [1]
        assert run(node, "backup", "check")["wrong"] == []
        assert "--passphrase-file" in run(node, "backup", "list", passphrase=None, fails=True)
        wrong = tmp_path / "wrong"
        wrong.write_text("horse")
        assert "the passphrase is wrong" in run(node, "backup", "list", passphrase=wrong, fails=True)
    with Home.start() as other:
        run(other, "restore")
        assert other.get("stays") == bytes_of(3 << 20)
    for entry in home.s3.list_objects_v2(Bucket=bucket, Prefix="homes/one/packs/")["Contents"]:
        assert b"\0" * 100 not in home.get(entry["Key"], bucket=bucket)
        home.put(entry["Key"], b"damaged", bucket=bucket)
    assert "is damaged" in run(home, "backup", "check", fails=True)


def test_cluster_backup_is_consistent_while_clients_write(tmp_path):
    with Cluster.of(3) as cluster:
        # The gateway stores neither metadata nor blocks, like the workstation of an operator whose
        # nodes are appliances.
        gateway = cluster.add("office", capacity="0")
        s3 = cluster[0].s3
        s3.create_bucket(Bucket="pairs")
        acknowledged = [0, 0]

        def write(number, iteration):
            client = cluster[number].s3
            client.put_object(Bucket="pairs", Key=f"{number}/{iteration:06}/first", Body=bytes_of(20_000))
            client.put_object(Bucket="pairs", Key=f"{number}/{iteration:06}/second", Body=b"x")
            client.delete_object(Bucket="pairs", Key=f"{number}/{iteration - 5:06}/second")
            acknowledged[number] = iteration

        with Writers(2, write):
            wait_until(lambda: min(acknowledged) > 20, 60, "the clients write")
            known = list(acknowledged)
            gateway.run_json("backup", tmp_path / "backup")
    with Home.start() as new:
        new.run_json("restore", tmp_path / "backup")
        pages = new.s3.get_paginator("list_objects_v2").paginate(Bucket="pairs")
        keys = {entry["Key"] for page in pages for entry in page.get("Contents", [])}
        for number, iteration in enumerate(known):
            own_keys = [key.split("/")[1:] for key in keys if key.startswith(f"{number}/")]
            first, second = (
                {int(iteration) for iteration, name in own_keys if name == wanted} for wanted in ("first", "second")
            )
            last = max(first)
            assert last >= iteration and first == set(range(last + 1)), "an acknowledged write is missing"
            # The last pair may be incomplete, and the deletion that follows it may be missing.
            assert set(range(last - 4, last)) <= second <= set(range(last - 6, last + 1)), (last, second)
        assert new.get("0/000003/first", bucket="pairs") == bytes_of(20_000)


def test_bucket_is_restored_from_a_snapshot(home, s3, bucket):
    for key in ("changed", "deleted", "same", "dir/changed"):
        home.put(key, bytes_of(10_000), bucket=bucket)
    home.run_json("snapshot", "create", bucket, "--name", "monday", "--for", "7d")
    assert home.trousseau("snapshot", "create", bucket, "--name", "monday").returncode == 1
    for key in ("changed", "added", "dir/changed"):
        home.put(key, b"new", bucket=bucket)
    s3.delete_object(Bucket=bucket, Key="deleted")
    home.run_json("sweep")  # The blocks of the snapshot stay.

    def keys():
        return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]]

    assert home.run_json("snapshot", "restore", bucket, "monday", "--prefix", "dir/")["changed"] == 1
    assert home.get("dir/changed", bucket=bucket) == bytes_of(10_000)
    assert home.get("changed", bucket=bucket) == b"new"
    restored = home.run_json("snapshot", "restore", bucket, "monday")
    assert restored["changed"] == 3
    assert keys() == ["changed", "deleted", "dir/changed", "same"]
    assert all(home.get(key, bucket=bucket) == bytes_of(10_000) for key in keys())

    home.run_json("snapshot", "restore", bucket, restored["before"])
    assert keys() == ["added", "changed", "dir/changed", "same"]
    for key in keys():
        s3.delete_object(Bucket=bucket, Key=key)
    with pytest.raises(ClientError, match="has snapshots"):
        s3.delete_bucket(Bucket=bucket)
    for snapshot in home.run_json("snapshot", "list", bucket):
        home.run_json("snapshot", "delete", bucket, snapshot["name"])
    s3.delete_bucket(Bucket=bucket)
