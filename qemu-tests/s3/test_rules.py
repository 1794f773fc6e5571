"""Rules that must not fail silently: quotas with unfinished uploads, policies with mistakes,
options given twice, and expiry after a clock jump. (The simulations in the metadata crate change
the clock itself.)"""

import json
from datetime import UTC, datetime, timedelta

import pytest
from botocore.exceptions import ClientError

from home import Home, program, wait_until
from mixed_cluster import MixedCluster
from samples import MIB, keys_of, refused
from stored import released_program

DAY_MS = 24 * 3_600_000
TODAY = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
EVERYTHING = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}


@pytest.fixture(scope="module")
def release_0_2():
    return released_program("ad8588a")


def upload_of(s3, bucket, key="parts"):
    return {"Bucket": bucket, "Key": key, "UploadId": s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]}


def unfinished(home, bucket):
    info = home.run_json("bucket", "info", bucket)
    return info["unfinished_uploads"], info["unfinished_upload_bytes"]


def findings(home, text):
    return [item for item in home.run_json("status").get("findings", []) if text in item["what"]]


def key_policy(path, resource):
    path.write_text(json.dumps({"Statement": [EVERYTHING, EVERYTHING | {"Effect": "Deny", "Resource": resource}]}))
    return path


def with_two_statements(bucket):
    statement = {"Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    deny, allow = (json.dumps(statement | {"Effect": effect}) for effect in ("Deny", "Allow"))
    return f'{{"Statement": {deny},\n"Statement": {allow}}}'


def test_unfinished_uploads_count_towards_the_quota(home, s3, bucket):
    home.run_json("bucket", "quota", bucket, "--max-size", "3MiB")
    s3.put_object(Bucket=bucket, Key="source", Body=bytes(MIB))
    upload, source = upload_of(s3, bucket), {"Bucket": bucket, "Key": "source"}
    for _ in range(3):
        s3.upload_part(**upload, PartNumber=1, Body=bytes(MIB))
    s3.upload_part_copy(**upload, PartNumber=2, CopySource=source)
    with refused("QuotaExceeded", 403):
        s3.upload_part(**upload, PartNumber=3, Body=b"x")
    with refused("QuotaExceeded"):
        s3.upload_part_copy(**upload, PartNumber=3, CopySource=source)
    with refused("QuotaExceeded", 403):
        s3.put_object(Bucket=bucket, Key="small", Body=b"x")
    assert unfinished(home, bucket) == (1, 2 * MIB)
    s3.abort_multipart_upload(**upload)
    assert unfinished(home, bucket) == (0, 0)
    s3.put_object(Bucket=bucket, Key="large", Body=bytes(2 * MIB))


@pytest.mark.long
def test_uploads_count_once_the_whole_cluster_is_upgraded(release_0_2):
    with MixedCluster([program(), release_0_2]) as cluster:
        new, old = cluster.add("z0"), cluster.add("z1")
        cluster.apply_layout(2)
        new.s3.create_bucket(Bucket="home")
        new.run_json("bucket", "quota", "home", "--max-size", "1KiB")
        upload = upload_of(new.s3, "home")
        for number, home in enumerate(cluster, 1):
            home.s3.upload_part(**upload, PartNumber=number, Body=bytes(1024))
        assert unfinished(new, "home") == (None, None)
        old.switch_program(program())

        def is_counted(home):
            try:
                home.s3.upload_part(**upload, PartNumber=1, Body=bytes(1024))
                home.s3.upload_part(**upload, PartNumber=3, Body=b"x")
            except ClientError as error:
                return error.response["Error"]["Code"] == "QuotaExceeded"
            home.s3.upload_part(**upload, PartNumber=3, Body=b"")
            return False

        for home in cluster:
            wait_until(lambda: is_counted(home), 60, "the parts count towards the quota")
            wait_until(lambda: unfinished(home, "home") == (1, 2048), 60, "`bucket info` shows them")


@pytest.mark.long
def test_downgrade_to_0_2_works_until_uploads_are_counted(release_0_2):
    with Home.start() as home:
        home.put("large", bytes(MIB))
        home.switch_program(release_0_2)
        assert home.get("large") == bytes(MIB)
        home.switch_program(program())
        home.run_json("bucket", "quota", "home", "--max-size", "5MiB")
        home.s3.upload_part(**upload_of(home.s3, "home"), PartNumber=1, Body=b"part")
        home.switch_program(release_0_2, await_ready=False)
        wait_until(lambda: "is of form 8" in home.log(), 30, home.log)
        home.kill_tree()
        home.program = program()
        assert home.run().get("large") == bytes(MIB)


def test_new_policy_with_a_mistake_is_refused(home, s3, bucket, tmp_path):
    with pytest.raises(ClientError, match=r'MalformedPolicy.*Duplicate member "Statement" at line 2'):
        s3.put_bucket_policy(Bucket=bucket, Policy=with_two_statements(bucket))
    home.run_json("bucket", "alias", "add", bucket, "nickname")
    key = home.run_json("key", "create", "limited")["access_key"]
    for resource in ("arn:aws:s3::x/*", "arn:aws:s3:::My_Photos/*", "arn:aws:s3:::nickname/*"):
        result = home.trousseau("key", "policy", key, "--file", key_policy(tmp_path / "policy", resource))
        assert result.returncode == 1 and "Statement 2" in result.stderr, resource


@pytest.mark.long
def test_stored_policy_with_a_mistake_works_and_is_reported(release_0_2, tmp_path):
    with Home.start(built=release_0_2) as home:
        home.put("k", b"data")
        key = home.run_json("key", "create", "limited")
        file = key_policy(tmp_path / "policy", "arn:aws:s3::home/*")
        home.run_json("key", "policy", key["access_key"], "--file", file)
        home.s3.put_bucket_policy(Bucket="home", Policy=with_two_statements("home"))
        home.switch_program(program())
        home.run_json("backup", tmp_path / "backup")
        with Home.start() as restored:
            restored.run_json("restore", tmp_path / "backup")
            for node in (home, restored):
                assert node.client(key).get_object(Bucket="home", Key="k")["Body"].read() == b"data"
                bucket_finding, key_finding = wait_until(
                    lambda: findings(node, "policy"), 30, "the policies are reported"
                )
                assert (
                    "Duplicate member" in bucket_finding["what"]
                    and "put-bucket-policy --bucket home" in bucket_finding["do"]
                )
                assert (
                    "arn:aws:s3::home/*" in key_finding["what"]
                    and f"key policy {key['access_key']}" in key_finding["do"]
                )
        home.run_json("key", "policy", key["access_key"], "--file", key_policy(file, "arn:aws:s3:::home/*"))
        home.s3.delete_bucket_policy(Bucket="home")
        wait_until(lambda: not findings(home, "policy"), 30, "the findings are cleared")


@pytest.mark.parametrize("args", [
    ["--data", "/nonexistent", "status"],
    ["logs", "--lines", "1", "--lines=2"],
    ["bucket", "quota", "none", "--max-size", "1G", "--max-size", "2G"],
    ["restore", "/nonexistent", "--backup", "2026", "--backup", "2027"],
])
def test_option_with_two_values_is_a_usage_error(home, args):
    result = home.trousseau(*args)
    assert result.returncode == 2 and "is given twice" in result.stderr, result.stderr


def test_clock_jump_is_reported_and_deletes_nothing():
    def restart_after(days):
        assert home.stop() == 0
        stored = json.loads(file.read_text())
        file.write_text(json.dumps(stored | {"expected_ms": stored["expected_ms"] - days * DAY_MS}))
        home.run()
        return wait_until(lambda: findings(home, "clock"), 30, "the clock is reported")[0]

    with Home.start() as home:
        file = home.data / "metadata/clock"
        home.put("k")
        rule = {"Filter": {}, "Status": "Enabled", "Expiration": {"Date": TODAY - timedelta(days=1)}}
        home.s3.put_bucket_lifecycle_configuration(Bucket="home", LifecycleConfiguration={"Rules": [rule]})
        wait_until(file.exists, 30, "the time is stored")
        finding = restart_after(30)
        assert "30 d ahead" in finding["what"] and "`trousseau node clock accept --downtime`" in finding["do"]
        assert home.run_json("lifecycle")["removed"] == 0 and keys_of(home.s3.list_objects_v2(Bucket="home")) == ["k"]
        assert home.run_json("clock", "accept", "--downtime")["changed"] and not findings(home, "clock")
        assert home.run_json("lifecycle")["removed"] == 1

        assert "behind" in restart_after(-30)["what"]
        wait_until(lambda: "behind the expected time" in home.log(), 30, "the log reports it")
        home.put("later")
        assert home.s3.head_object(Bucket="home", Key="later")["LastModified"] > TODAY + timedelta(days=29)
