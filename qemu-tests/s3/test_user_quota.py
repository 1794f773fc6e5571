"""One quota covers all buckets of a user."""

import itertools
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import SHARDS, Cluster
from console import command, console_options
from home import Home, wait_until
from logins import new_user
from samples import bytes_of, refused

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options()) as home:
        yield home


class Account:
    """A user with a key, and with buckets that the user has created."""

    def __init__(self, home, quota, buckets=2):
        self.home, self.name = home, f"user{next(NUMBERS)}"
        home.run_json("user", "invite", self.name, "--quota", quota)
        self.key = home.run_json("user", "key", "create", self.name, "laptop")
        self.s3 = home.client(self.key)
        self.buckets = [f"{self.name}-{number}" for number in range(buckets)]
        for bucket in self.buckets:
            self.s3.create_bucket(Bucket=bucket)

    def receive_buckets(self):
        """Gives the user as many of the operator's buckets as there are shards."""
        for number in range(SHARDS):
            self.buckets.append(f"{self.name}-given-{number}")
            self.home.s3.create_bucket(Bucket=self.buckets[-1])
            self.home.run_json("bucket", "owner", self.buckets[-1], self.name)

    def fits(self, bucket, key, size, s3=None):
        try:
            (s3 or self.s3).put_object(Bucket=bucket, Key=key, Body=bytes_of(size))
        except ClientError as error:
            assert error.response["Error"]["Code"] == "QuotaExceeded"
            return False
        return True

    def used(self):
        info = self.home.run_json("user", "info", self.name)
        return info["used_bytes"], info["used_objects"]


def test_quota_spans_buckets_and_survives_their_deletion(home):
    ana = Account(home, "100kB")
    first, second = ana.buckets
    assert ana.fits(first, "a", 60_000)
    with refused("QuotaExceeded") as caught:
        ana.s3.put_object(Bucket=second, Key="b", Body=bytes_of(40_001))
    assert "may store 100000 bytes in all buckets together. 60000 bytes are in use" in str(caught.value)
    ana.s3.delete_bucket(Bucket=second)
    ana.s3.create_bucket(Bucket=second)
    assert not ana.fits(second, "b", 40_001)
    with refused("QuotaExceeded"):
        ana.s3.copy_object(Bucket=second, Key="copy", CopySource=f"{first}/a")
    assert not ana.fits(second, "b", 40_001, home.s3), "it does not matter who writes"
    assert ana.fits(second, "b", 40_000)
    home.kill("metadata")
    home.wait_until_serving()
    assert not ana.fits(second, "c", 1)
    assert ana.used() == (100_000, 2)
    ana.s3.delete_object(Bucket=first, Key="a")
    assert ana.fits(second, "c", 60_000)


def test_only_the_operator_changes_the_quota(home):
    session = new_user(home, "ben", "--quota", "10kB")
    s3 = home.client(session)
    s3.create_bucket(Bucket="bens")
    s3.put_object(Bucket="bens", Key="a", Body=bytes_of(9_000))
    me = command(home, session, "whoami")["done"]["user"]
    assert (me["used_bytes"], me["quota_bytes"]) == (9_000, 10_000)
    assert (me["used_objects"], me["quota_objects"]) == (1, 1_000)
    for words in (["user", "quota", "ben", "1GB"], ["bucket", "owner", "bens", "--none"]):
        assert "denied" in command(home, session, *words)
    home.run_json("user", "quota", "ben", "1kB")
    with refused("QuotaExceeded"):
        s3.put_object(Bucket="bens", Key="b", Body=b"x")
    s3.put_object(Bucket="bens", Key="a", Body=bytes_of(8_000))
    home.run_json("user", "quota", "ben", "none")
    s3.put_object(Bucket="bens", Key="b", Body=bytes_of(20_000))
    (listed,) = home.run_json("user", "list", "--search", "ben")["users"]
    assert listed["used_bytes"] == 28_000


def test_versions_parts_and_snapshots_count(home):
    ana = Account(home, "100kB", buckets=3)
    s3, (versioned, uploads, kept) = ana.s3, ana.buckets
    s3.put_bucket_versioning(Bucket=versioned, VersioningConfiguration={"Status": "Enabled"})
    assert ana.fits(versioned, "a", 10_000) and ana.fits(versioned, "a", 10_000)
    s3.delete_object(Bucket=versioned, Key="a")
    upload = {"Bucket": uploads, "Key": "k"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=bytes_of(30_000))
    assert ana.fits(kept, "a", 40_000)
    home.run_json("snapshot", "create", kept, "--name", "before")
    s3.delete_object(Bucket=kept, Key="a")
    assert ana.used() == (90_000, 6)
    with refused("QuotaExceeded"):
        s3.upload_part(**upload, PartNumber=2, Body=bytes_of(10_001))
    s3.abort_multipart_upload(**upload)
    home.run_json("snapshot", "delete", kept, "before")
    wait_until(lambda: ana.used() == (20_000, 3), 60, ana.used)
    assert ana.fits(kept, "b", 80_000)


def test_users_own_snapshots_keep_nothing_for_free(home):
    session = new_user(home, "cleo", "--quota", "100kB")
    s3 = home.client(session)
    s3.create_bucket(Bucket="cleos")
    upload = {"Bucket": "cleos", "Key": "k"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=bytes_of(60_000))
    assert "done" in command(home, session, "snapshot", "create", "cleos", "--name", "empty")
    s3.upload_part(**upload, PartNumber=2, Body=bytes_of(30_000))
    s3.abort_multipart_upload(**upload)
    home.run_json("sweep")
    # The snapshot keeps the part that is older than itself, and only that one.
    assert home.run_json("user", "info", "cleo")["used_bytes"] == 60_000
    # Each key that has changed since a snapshot counts, too.
    s3.put_bucket_versioning(Bucket="cleos", VersioningConfiguration={"Status": "Enabled"})
    markers = s3.delete_objects(Bucket="cleos", Delete={"Objects": [{"Key": str(key)} for key in range(510)]})
    assert {error["Code"] for error in markers["Errors"]} == {"QuotaExceeded"}


def test_snapshot_restore_stays_within_the_quota(home):
    session = new_user(home, "dana", "--quota", "100kB")
    s3 = home.client(session)
    s3.create_bucket(Bucket="danas")
    s3.put_object(Bucket="danas", Key="a", Body=bytes_of(60_000))
    assert "done" in command(home, session, "snapshot", "create", "danas", "--name", "full")
    s3.delete_object(Bucket="danas", Key="a")
    failed = command(home, session, "snapshot", "restore", "danas", "full")["failed"]
    assert "may store 100000 bytes" in failed and "restore is incomplete" in failed
    assert home.run_json("user", "info", "dana")["used_bytes"] == 60_000
    home.run_json("user", "quota", "dana", "120kB")
    assert command(home, session, "snapshot", "restore", "danas", "full")["done"]["changed"] == 1
    assert home.run_json("user", "info", "dana")["used_bytes"] == 120_000


def test_deploy_over_the_quota_says_why(home, tmp_path):
    ana = Account(home, "10kB", buckets=1)
    home.run_json("bucket", "website", ana.buckets[0], "--public")
    (tmp_path / "index.html").write_bytes(bytes_of(50_000))
    keys = {"AWS_ACCESS_KEY_ID": ana.key["access_key"], "AWS_SECRET_ACCESS_KEY": ana.key["secret_key"]}
    deploy = [home.program, "site", "deploy", tmp_path, "--site", ana.buckets[0], "--endpoint", home.url]
    result = subprocess.run(deploy, env=keys, capture_output=True, text=True, check=False)
    assert result.returncode == 1 and "may store 10000 bytes" in result.stderr


def test_numbers_of_objects_and_buckets_are_limited(home):
    ana = Account(home, "1MB", buckets=100)
    with refused("QuotaExceeded"):
        ana.s3.create_bucket(Bucket="one-too-many")
    ana = Account(home, "1MB", buckets=1)
    (bucket,) = ana.buckets
    ana.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    # Delete markers count like empty objects, and one request creates many.
    markers = ana.s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": str(key)} for key in range(999)]})
    assert len(markers["Deleted"]) == 999
    assert ana.fits(bucket, "last", 0) and not ana.fits(bucket, "more", 0)
    with refused("QuotaExceeded"):
        ana.s3.create_multipart_upload(Bucket=bucket, Key="more")
    with refused("QuotaExceeded"):
        ana.s3.delete_object(Bucket=bucket, Key="absent")
    ana.s3.delete_object(Bucket=bucket, Key="last")


def test_usage_moves_with_the_owner_of_a_bucket(home):
    ana, ben = Account(home, "50kB", buckets=1), Account(home, "50kB", buckets=1)
    assert ana.fits(ana.buckets[0], "a", 45_000)
    home.run_json("bucket", "owner", ana.buckets[0], ben.name)
    assert (ana.used(), ben.used()) == ((0, 0), (45_000, 1))
    assert not ben.fits(ben.buckets[0], "b", 5_001)
    home.run_json("bucket", "owner", ana.buckets[0], "--none")
    assert ben.fits(ben.buckets[0], "b", 50_000)
    assert ben.fits(ana.buckets[0], "b", 60_000, home.s3)


def fill_concurrently(account, clients):
    """Writes objects of 10 kB to all buckets at once, with one request at a time for each, until
    they are refused. Returns the stored bytes."""
    def fill(bucket, s3):
        return next(count for count in itertools.count() if not account.fits(bucket, str(count), 10_000, s3))

    with ThreadPoolExecutor(len(account.buckets)) as pool:
        stored = 10_000 * sum(pool.map(fill, account.buckets, itertools.cycle(clients)))
    assert account.used()[0] == stored
    return stored


def test_concurrent_writes_to_own_buckets_never_exceed_the_quota(home):
    ana = Account(home, "205kB", buckets=SHARDS)
    assert fill_concurrently(ana, [ana.s3]) == 200_000


def check_bound_across_shards(homes):
    """Only the writes in progress can exceed the quota."""
    ana = Account(homes[0], "205kB", buckets=0)
    ana.receive_buckets()
    clients = [home.client(ana.key) for home in homes]
    assert 200_000 <= fill_concurrently(ana, clients) <= 205_000 + (SHARDS - 1) * 10_000
    homes[0].run_json("user", "quota", ana.name, f"{ana.used()[0] + 3}B")
    one_by_one = [ana.fits(bucket, "byte", 1, s3) for bucket, s3 in zip(ana.buckets, itertools.cycle(clients))]
    assert one_by_one == [True] * 3 + [False] * (SHARDS - 3)


def test_excess_across_shards_is_bounded(home):
    check_bound_across_shards([home])


@pytest.mark.long
def test_excess_across_nodes_is_bounded():
    with Cluster.of(3) as cluster:
        cluster.add(zone="z3")
        check_bound_across_shards(list(cluster))


def test_restore_exceeds_the_quota_and_then_keeps_it():
    with Home.start() as home, Home.start() as other:
        ana = Account(home, "100kB")
        first, second = ana.buckets
        assert ana.fits(first, "a", 50_000) and ana.fits(second, "a", 30_000)
        home.run_json("user", "quota", ana.name, "60kB")
        home.run_json("backup", home.directory / "backup")
        other.run_json("restore", home.directory / "backup", "--with-keys")
        ana.home, ana.s3 = other, other.client(ana.key)
        assert ana.used() == (80_000, 2)
        assert not ana.fits(second, "b", 1)
        ana.s3.delete_object(Bucket=second, Key="a")
        assert ana.fits(second, "b", 10_000) and not ana.fits(second, "c", 1)


def test_bucket_quota_binds_a_plain_key_that_cannot_create_buckets(home):
    creator = home.client(home.run_json("key", "create", "creator", "--create-buckets"))
    creator.create_bucket(Bucket="creators")
    assert "delete and recreate" in home.trousseau("bucket", "quota", "creators", "--max-size", "1kB").stdout
    home.run_json("bucket", "create", "tenants")
    tenant = home.client(home.run_json("key", "create", "tenant"))
    home.run_json("key", "allow", "tenant", "--bucket", "tenants", "--read", "--write", "--owner")
    assert "recreate" not in home.trousseau("bucket", "quota", "tenants", "--max-size", "1kB").stdout
    tenant.delete_bucket(Bucket="tenants")
    with refused("AccessDenied"):
        tenant.create_bucket(Bucket="tenants")
