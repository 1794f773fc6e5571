"""`key list` finds keys, and shows when each was last used on any node."""

import time

import pytest

from cluster import Cluster
from console import command, console_options
from home import Home, wait_until
from samples import refused
from temporary import assume_role, client, permanent


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options()) as home:
        yield home


def last_use(home, key):
    (listed,) = home.run_json("key", "list", "--search", key["access_key"])
    return listed["last_used_ms"]


def test_list_is_ordered_searched_and_paged(home):
    for name in ("x-b", "X-C", "x-a", "X-B"):
        home.run_json("key", "create", name)
    home.run_json("bucket", "create", "photos")
    home.run_json("key", "allow", "X-C", "--bucket", "photos", "--read")

    def names(*options):
        return [key["name"] for key in home.run_json("key", "list", *options)]

    assert names("--search", "x-") == ["x-a", "X-B", "x-b", "X-C"]
    assert names("--search", "x-", "--limit", "2") == ["x-a", "X-B"]
    assert names("--search", "x-", "--limit", "2", "--after", "X-B") == ["x-b", "X-C"]
    assert names("--after", "X-C") == []
    assert names("--search", "PHOTO") == ["X-C"]


def test_last_use_needs_a_signature_and_survives_a_restart(home):
    keys = in_s3, in_sts, in_console, unused = [home.run_json("key", "create", f"app-{n}") for n in range(4)]
    begin_ms, shards = int(time.time() * 1000), home.run_json("shards")
    with refused("SignatureDoesNotMatch"):
        home.client(unused | {"secret_key": "wrong"}).list_buckets()
    home.client(in_s3).list_buckets()
    assume_role(home, permanent(in_sts))
    command(home, in_console, "whoami")
    wait_until(lambda: last_use(home, in_s3) and last_use(home, in_sts), 30, "the uses are noted")
    times = [last_use(home, key) for key in keys]
    assert all(begin_ms <= at_ms <= time.time() * 1000 for at_ms in times[:3]) and times[3] is None
    assert home.run_json("shards") == shards, "a use writes no Raft command"
    assert " ago " in home.trousseau("key", "list", "--search", "app-0").stdout

    home.stop()
    home.run()
    assert [last_use(home, key) for key in keys] == times


@pytest.mark.long
def test_credentials_and_last_use_are_cluster_wide():
    with Cluster.of(3) as cluster:
        key = cluster[0].run_json("key", "create", "app")
        assert client(cluster[1], "s3", assume_role(cluster[2], permanent(key))).list_buckets()["Buckets"] == []

        other = cluster[0].run_json("key", "create", "other")
        cluster[2].client(other).list_buckets()
        file = cluster[0].data / "metadata/key-uses"
        wait_until(lambda: file.exists() and other["access_key"] in file.read_text(), 60, "the use is sent")

        # A node that has lost its file asks the others, of which one is down.
        cluster[1].stop()
        (cluster[1].data / "metadata/key-uses").write_text("{damaged")
        cluster.restart(1)
        cluster[2].kill_tree()
        wait_until(lambda: cluster[1].trousseau("key", "list").returncode == 0, 60, "a leader is elected")
        assert last_use(cluster[1], key) and last_use(cluster[1], other)
