"""Failures of one node that the others compensate for: a crash of any process, a long outage, a
full disk, damaged blocks, a damaged database."""

import os
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from cluster import SHARDS, Cluster
from faults import PROCESSES
from home import START_TIMEOUT, STOP_TIMEOUT, wait_until, wait_until_passes
from samples import MIB, bytes_of, keys_of
from small_disk import fill_until_free, small_disk

RECOVERY_TIMEOUT = 120
LOG_BYTES_RETAINED = 3 * MIB
"""How much of its log a small shard keeps for offline nodes, at most
(services/store/libraries/metadata-raft/src/retention.rs)."""


@pytest.mark.parametrize("name", PROCESSES)
def test_cluster_survives_the_kill_of_each_process(cluster, name):
    """The node exits when its init does. Any other process is restarted, and the node continues."""
    home = cluster[1]
    home.put("before", name.encode())
    home.kill(name)
    if name == "init":
        home.launcher.wait(STOP_TIMEOUT)
        cluster.restart(1)
    home.wait_until_serving()
    assert home.launcher.poll() is None
    assert home.get("before") == cluster[0].get("before") == name.encode()
    wait_until(
        lambda: all(service["state"] in ("ready", "idle") for service in home.services().values()),
        START_TIMEOUT,
        "all of its processes run",
    )


def test_node_catches_up_after_a_long_outage(cluster, report):
    """The other nodes do not keep the log that long, so the node receives a snapshot."""
    cluster[0].put("kept/before", b"before")
    cluster[0].put("gone/before", b"before")
    cluster[2].kill_tree()
    cluster[0].s3.delete_object(Bucket="home", Key="gone/before")

    def write(number):
        home = cluster[number % 2]
        home.put(f"kept/{number:05}", bytes_of(8_000, number))
        if number % 100 == 0:
            home.put(f"large/{number:05}", bytes_of(100_000, number))

    count = LOG_BYTES_RETAINED * 2 // 8_000
    start = time.monotonic()
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(write, range(count)))
    report(f"{count} puts without it: {time.monotonic() - start:.1f} s")
    start = time.monotonic()
    restarted = cluster.restart(2)
    restarted.wait_until_serving()
    report(f"it serves again after {time.monotonic() - start:.1f} s")
    # The node is a voter again and has all rows, so either of the others can fail.
    for other in (1, 0):
        cluster.wait_until_replicas_match(RECOVERY_TIMEOUT)
        cluster[other].kill_tree()
        listed = [
            key
            for page in restarted.s3.get_paginator("list_objects_v2").paginate(Bucket="home", Prefix="kept/")
            for key in keys_of(page)
        ]
        assert listed == [*(f"kept/{number:05}" for number in range(count)), "kept/before"]
        assert keys_of(restarted.s3.list_objects_v2(Bucket="home", Prefix="gone/")) == []
        assert restarted.get("kept/00123") == bytes_of(8_000, 123)
        for number in range(0, count, 100):
            assert restarted.get(f"large/{number:05}") == bytes_of(100_000, number)
        cluster.restart(other).wait_until_serving()


def test_damaged_blocks_are_repaired_from_other_nodes(cluster, rng, report):
    objects = {
        f"blocks/{number}": bytes_of(size, number)
        for number, size in enumerate([20_000, 70_000, MIB, 5 * MIB, 9 * MIB, 60_000])
    }
    before = cluster.wait_until_replicas_match(RECOVERY_TIMEOUT)
    for number, (key, body) in enumerate(objects.items()):
        cluster[number % 3].put(key, body)
    cluster.wait_until_replicas_match(RECOVERY_TIMEOUT)
    damaged = cluster[1]
    damaged.kill_tree()
    damages = {}
    files = [(name, path) for name, path in sorted(damaged.blocks().items()) if name not in before]
    for number, (name, path) in enumerate(files):
        kind = ["a changed byte", "a shorter file", "no bytes", "no file"][number % 4]
        damages[name] = kind
        size = path.stat().st_size
        if kind == "a changed byte":
            with path.open("r+b") as file:
                offset = rng.randrange(size)
                file.seek(offset)
                byte = file.read(1)[0]
                file.seek(offset)
                file.write(bytes([byte ^ 1 << rng.randrange(8)]))
        elif kind == "no file":
            path.unlink()
        else:
            os.truncate(path, size // 2 if kind == "a shorter file" else 0)
    report(f"{len(damages)} blocks were damaged")
    restarted = cluster.restart(1)
    for key, body in objects.items():
        assert restarted.get(key) == body, key

    def is_repaired(name):
        try:
            return restarted.blocks()[name].read_bytes() == cluster[0].blocks()[name].read_bytes()
        except (KeyError, FileNotFoundError):
            return False

    wait_until(lambda: all(map(is_repaired, damages)), RECOVERY_TIMEOUT, "the blocks on disk are repaired")


def test_node_with_a_destroyed_database_serves_nothing(rng):
    """The node cannot even tell whether other nodes have the same data, so they cannot repair
    it."""
    with Cluster.of(3) as cluster:
        expected = {f"kept/{number}": bytes_of(3_000, number) for number in range(200)}
        for number, (key, body) in enumerate(expected.items()):
            cluster[number % 3].put(key, body)
        damaged = cluster[1]
        damaged.kill_tree()
        files = [
            path for path in (damaged.data / "metadata").rglob("*") if path.is_file() and path.stat().st_size > 1_000
        ]
        for path in files:
            with path.open("r+b") as file:
                for offset in range(500, path.stat().st_size, 1_500):
                    file.seek(offset)
                    file.write(rng.randbytes(4))
        memory = damaged.data / "metadata" / "memory"
        memory.write_bytes(rng.randbytes(memory.stat().st_size))
        damaged.run(await_ready=False)
        wait_until(
            lambda: "metadata/db in the data directory is damaged, so this node serves no metadata" in damaged.log(),
            START_TIMEOUT,
            "the log reports the damage",
        )
        with pytest.raises((ClientError, BotoCoreError)):
            damaged.client(read_timeout=5).get_object(Bucket="home", Key="kept/0")
        for home in (cluster[0], cluster[2]):
            assert all(home.get(key) == body for key, body in expected.items())
        # This follows the advice in the message.
        damaged.kill_tree()
        assert cluster[0].trousseau("node", "revoke", "n1").returncode == 0
        replacement = cluster.add(zone="z1")
        cluster.assign(replacement, RECOVERY_TIMEOUT)
        for args in (("remove", "n1"), ("apply",)):
            wait_until(
                lambda: cluster[0].trousseau("layout", *args).returncode == 0, RECOVERY_TIMEOUT, f"layout {args}"
            )
        voters = re.compile(rf"shard (\d): the voters are .*\b{replacement.name}\b")
        wait_until(
            lambda: len({shard for home in cluster for shard in voters.findall(home.log())}) == SHARDS,
            RECOVERY_TIMEOUT,
            "it has a vote in each shard",
        )
        cluster[2].kill_tree()
        for key, body in expected.items():
            assert replacement.get(key) == body


def test_disk_rolled_back_to_an_old_copy_loses_nothing(report):
    """The copy is made while the node runs or is stopped, and a sweep may follow. Writes
    acknowledged only by the rolled-back node and one other must survive, whichever node fails
    next."""

    def is_healthy():
        status = cluster[0].cluster_status()
        return status["safe"] and status["done"]

    with Cluster.of(3) as cluster:
        first, offline, old = cluster
        for running, swept in [(True, False), (False, True)]:
            case = f"running-{running}-swept-{swept}"
            wait_until(is_healthy, RECOVERY_TIMEOUT, "the cluster is healthy")
            copy = old.directory / "copy"
            if running:
                with old.paused():
                    old.copy_data(copy)
            else:
                old.stop()
                old.copy_data(copy)
                cluster.restart(2).wait_until_serving()
                wait_until(is_healthy, RECOVERY_TIMEOUT, "the cluster is healthy again")
            if swept:
                assert old.trousseau("sweep").returncode == 0
            offline.kill_tree()
            expected = {
                f"{case}/{number}": bytes_of(size, number) for number, size in enumerate([10, 9_000, 70_000, MIB])
            }
            for key, body in expected.items():
                first.put(key, body)
            old.kill_tree()
            shutil.rmtree(old.data)
            copy.rename(old.data)
            before = len(old.log())
            start = time.monotonic()
            old.run(await_ready=False)
            wait_until(
                lambda: "disk is older than what the cluster has seen" in old.log()[before:],
                START_TIMEOUT,
                "the rollback is detected",
            )
            report(f"{case}: detected after {time.monotonic() - start:.1f} s")
            # Stops the node that has the missing writes, and starts the node that never had them.
            # The two remaining nodes must not form a quorum.
            first.kill_tree()
            offline.run(await_ready=False)
            time.sleep(5)
            with pytest.raises((ClientError, BotoCoreError)) as failure:
                offline.client(first.ready, url=offline.url, read_timeout=5).get_object(Bucket="home", Key=f"{case}/0")
            assert "NoSuchKey" not in str(failure.value)
            start = time.monotonic()
            cluster.restart(0).wait_until_serving()
            wait_until(is_healthy, RECOVERY_TIMEOUT, "the node is a voter again and has its blocks")
            report(f"{case}: healthy again after {time.monotonic() - start:.1f} s")
            first.kill_tree()
            assert all(old.get(key) == body for key, body in expected.items())
            cluster.restart(0).wait_until_serving()


def test_full_node_hands_over_its_votes_and_discards_its_shards():
    with small_disk() as disk, Cluster.of(2) as cluster:
        full = cluster.add(zone="z2", data=disk / "data")
        cluster.apply_layout(3)
        full.put("small", b"in the metadata")
        with full.without_restarts():
            fill_until_free(disk / "filler", 42 * MIB)  # Just under half of the reserve.
            wait_until(lambda: "replication is paused" in full.log(), RECOVERY_TIMEOUT, "the node protects its disk")
            cluster.assign(cluster.add(zone="z3"))
            assert cluster[0].trousseau("layout", "apply").returncode == 0
            wait_until(
                lambda: len(set(re.findall(r"shard (\d): discarded", full.log()))) == SHARDS - 1,
                RECOVERY_TIMEOUT,
                "it keeps only the registry",
            )

            def assert_replaced():
                shards = cluster[0].cluster_status()["shards"]
                assert all(len(shard["voters"]) == 3 and full.name not in shard["voters"] for shard in shards), shards

            wait_until_passes(assert_replaced)
            assert full.get("small") == b"in the metadata"


def test_full_disk_of_a_node_does_not_block_the_others(report):
    """The full node also serves reads of blocks that it could not store. One part of its reserve
    buffers these reads, and the rest is for metadata."""
    with small_disk() as disk, Cluster.of(2) as cluster:
        full = cluster.add(zone="z2", data=disk / "data")
        cluster.apply_layout(3)
        expected = {}

        def put(home, key, size):
            home.put(key, bytes_of(size, len(expected)))
            expected[key] = bytes_of(size, len(expected))

        for number in range(6):
            put(cluster[number % 3], f"before/{number}", 300_000)
        cluster.wait_until_replicas_match(RECOVERY_TIMEOUT)
        blocks_before = full.blocks().keys()
        filler = disk / "filler"
        reserve = shutil.disk_usage(disk).total // 8

        def free():
            return shutil.disk_usage(disk).free

        fill_until_free(filler, reserve * 3 // 4)
        for number in range(30):
            put(cluster[number % 2], f"during/{number}", [2_000, 40_000, MIB, 5 * MIB][number % 4])
        for size in (2_000, 40_000, MIB, 30 * MIB):
            put(full, f"through/{size}", size)
        free_before = free()
        report(f"{free_before >> 10} KiB are free on the full disk, {reserve >> 11} KiB are reserved for metadata")
        for home in cluster:
            assert all(home.get(key) == body for key, body in expected.items()), home.name
        # Concurrent readers must wait for each other's buffer space.
        large = [key for key, body in expected.items() if len(body) == 5 * MIB]
        with ThreadPoolExecutor(4) as threads:
            assert all(threads.map(lambda key: full.get(key) == expected[key], large))
        assert full.blocks().keys() == blocks_before, "the full node stores none of these blocks"
        assert free() > reserve // 2, "blocks do not use the metadata reserve"
        # A block that is read twice in a short time is kept for a third read.
        wait_until(lambda: free() > free_before - 4 * MIB, RECOVERY_TIMEOUT, "its space is free again")
        # If that part of the reserve is used up, too, large blocks pass through memory.
        fill_until_free(filler, 8 * MIB)
        put(full, "during/last", MIB)
        with ThreadPoolExecutor(len(large)) as threads:
            assert all(threads.map(lambda key: full.get(key) == expected[key], large))
        for home in cluster:
            assert all(home.get(key) == body for key, body in expected.items()), home.name
        filler.unlink()
        cluster.wait_until_replicas_match(RECOVERY_TIMEOUT)
        assert all(full.get(key) == body for key, body in expected.items())
        assert full.restarts()["metadata"] == full.restarts()["block-store"] == 0
        full.put("after", b"room again")
        for home in cluster:
            assert home.get("after") == b"room again"
