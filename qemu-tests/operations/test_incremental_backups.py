"""A backup reads only what has changed since the previous one, and still has everything."""

import json
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import Cluster
from home import Home
from samples import bytes_of
from variants import long

JOURNAL_ITEMS_MIN = 500
"""Backups of fewer objects always read everything."""


def fill(home, count, size):
    def put(number):
        home.put(f"k{number:05}", bytes_of(size, f"{number}"), bucket="many")

    home.s3.create_bucket(Bucket="many")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(put, range(count)))


def received_bytes(cluster):
    """The bytes that each end of each connection between the nodes has received."""
    addresses = [home.arguments[home.arguments.index("--mesh") + 1] for home in cluster]
    ends = " or ".join(f"{end} {address}" for address in addresses for end in ("src", "dst"))
    sockets = subprocess.run(["ss", "-tinHO", ends], capture_output=True, text=True, check=True).stdout
    return {name: int(count) for name, count in re.findall(r"(127\S+\s+127\S+).*bytes_received:(\d+)", sockets)}


def check_equals_full_backup(home, target, backup):
    """The first backup of another selection reads everything. It writes no data only if the target
    already has the same lists and blocks."""
    buckets = [bucket["name"] for bucket in home.run_json("bucket", "list")]
    full = home.run_json("backup", target, *(f"--bucket={bucket}" for bucket in buckets))
    assert (full["versions"], full["bytes"], full["written_bytes"]) == (backup["versions"], backup["bytes"], 0)
    home.run_json("backup", "delete", target, "--backup", full["backup"])


@pytest.mark.parametrize("count", [JOURNAL_ITEMS_MIN, long(10 * JOURNAL_ITEMS_MIN)])
def test_bytes_between_homes_follow_the_change(tmp_path, count):
    def back_up():
        before = received_bytes(cluster)
        backup = gateway.run_json("backup", tmp_path)
        return backup, sum(after - before.get(name, 0) for name, after in received_bytes(cluster).items())

    with Cluster.of(1) as cluster:
        home, s3 = cluster[0], cluster[0].s3
        fill(home, count, 8_000)
        s3.put_bucket_versioning(Bucket="many", VersioningConfiguration={"Status": "Enabled"})
        # More than one list of objects can hold.
        versions = [home.put("k00200", bytes_of(8_000), bucket="many")["VersionId"] for _ in range(140)]
        upload = {"Bucket": "many", "Key": "k00300-parts"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=bytes_of(20_000))["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        gateway = cluster.add("office", capacity="0")
        gateway.wait_until_serving()
        assert back_up()[1] > count * 8_000
        backup, moved = back_up()
        assert backup["written_bytes"] == 0 and moved < 200_000

        for key in ("a", "k00300", "k00400-new", "z"):
            home.put(key, bytes_of(10_000, key), bucket="many")
        s3.delete_object(Bucket="many", Key="k00010")
        s3.delete_object(Bucket="many", Key="k00020", VersionId="null")
        s3.put_object_tagging(Bucket="many", Key="k00450", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        backup, moved = back_up()
        assert moved < 300_000
        check_equals_full_backup(home, tmp_path, backup)

        s3.delete_object(Bucket="many", Key="k00200", VersionId=versions[0])
        backup, moved = back_up()
        assert moved < 140 * 8_000 + 300_000
        check_equals_full_backup(home, tmp_path, backup)


def test_backup_is_complete_after_losses_and_many_changes(tmp_path):
    target, pages = tmp_path / "backup", tmp_path / "pages"

    def deploys(node):
        return [(one["id"], one["state"]) for one in node.run_json("site", "list", "--site", "blog")["deploys"]]

    def deploy(text):
        (pages / "index.html").write_text(text)
        home.run_json("site", "deploy", pages, "--site", "blog")

    def back_up():
        backup = home.run_json("backup", target, "--keep", 1)
        check_equals_full_backup(home, target, backup)

    with Home.start() as home:
        pages.mkdir()
        fill(home, JOURNAL_ITEMS_MIN, 100)
        home.put("large", bytes_of(500_000), bucket="many")
        deploy("first")
        home.run_json("backup", target)
        for loses_index in (False, True):
            max(target.glob("packs/*/*"), key=lambda file: file.stat().st_size).unlink()
            if loses_index:
                shutil.rmtree(target / "index")
                shutil.rmtree(target / "copies/index")
            back_up()

        # More changes than the journal holds.
        home.s3.delete_objects(Bucket="many", Delete={"Objects": [{"Key": f"k{one:05}"} for one in range(450)]})
        deploy("second")
        back_up()
        back_up()
        expected = deploys(home)
    with Home.start() as new:
        new.run_json("restore", target)
        assert new.s3.list_objects_v2(Bucket="many")["KeyCount"] == 51
        assert new.get("large", bucket="many") == bytes_of(500_000)
        assert len(expected) == 2 and deploys(new) == expected


def test_large_record_is_written_once(tmp_path):
    def policy(name):
        resources = [f"arn:aws:s3:::{name}/{bytes_of(100, f'{name} {number}').hex()}" for number in range(80)]
        statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": resources}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]})

    names = [f"site-{number}" for number in range(64)]
    with Home.start() as home:
        fill(home, JOURNAL_ITEMS_MIN, 100)
        key = home.run_json("key", "create", "reader")
        home.run_json("key", "allow", "reader", "--bucket", "many", "--read")
        for name in names:
            home.s3.create_bucket(Bucket=name)
            home.s3.put_bucket_policy(Bucket=name, Policy=policy(name))
        assert home.run_json("backup", tmp_path)["written_bytes"] > 1_000_000
        for _ in range(2):
            assert home.run_json("backup", tmp_path)["written_bytes"] == 0
        assert all(record.stat().st_size < 10_000 for record in tmp_path.glob("backups/*"))
        home.put("new", b"new", bucket=names[0])
        assert home.run_json("backup", tmp_path, "--keep", 1)["removed_backups"] == 3
        assert set(names) < set(home.run_json("backup", "list", tmp_path)[0]["buckets"])
        assert home.run_json("backup", "check", tmp_path)["wrong"] == []
    with Home.start() as new:
        new.run_json("restore", tmp_path)
        assert new.get("new", bucket=names[0]) == b"new"
        assert new.client(key).list_objects_v2(Bucket="many")["KeyCount"] == JOURNAL_ITEMS_MIN
        for name in names:
            assert json.loads(new.s3.get_bucket_policy(Bucket=name)["Policy"]) == json.loads(policy(name))


@pytest.mark.long
def test_key_keeps_its_rights_on_over_a_thousand_buckets(tmp_path):
    names = [f"site-{number:04}" for number in range(1_100)]
    with Home.start() as home, Home.start() as new:
        key = home.run_json("key", "create", "reader")
        for name in names:
            home.s3.create_bucket(Bucket=name)
            home.run_json("key", "allow", "reader", "--bucket", name, "--read")
        home.run_json("backup", tmp_path)
        assert new.trousseau("restore", tmp_path, within=600).returncode == 0
        assert [bucket["name"] for bucket in new.run_json("bucket", "list")] == names
        assert [bucket["Name"] for bucket in new.client(key).list_buckets()["Buckets"]] == names
