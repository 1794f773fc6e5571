"""How `status` reports pending copies, full nodes and damaged objects. These tests also cover
`--capacity`, and starting a node whose disk is not mounted."""

import shutil

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster
from home import DidNotStart, Home, wait_until, wait_until_passes
from homes import Homes
from samples import MIB, bytes_of, refused

TIMEOUT = 120
"""Seconds. Copies, sweeps and comparisons take a few seconds each."""


def wait_for_cluster(home, condition):
    """Returns the first state of the cluster that meets the condition."""
    def state():
        found = home.run_json("status").get("cluster", {})
        return "state" in found and condition(found) and found

    return wait_until(state, TIMEOUT, lambda: home.trousseau("status").stdout)


def is_healthy(cluster):
    return cluster["safe"] and cluster["done"]


def blocks_behind(cluster):
    return [node["behind"] for node in sorted(cluster["nodes"], key=lambda node: node["node"])]


def bytes_on_disk(directory):
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*") if path.is_file())


def damage(home, body):
    """Overwrites a part of this object on the disk, in a file or in a pack."""
    files = (path for path in (home.data / "blocks").rglob("*") if path.is_file())
    [(path, offset)] = [(path, offset) for path in files if (offset := path.read_bytes().find(body[-100:])) >= 0]
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"other bytes")


def damaged_objects(status):
    return sorted(f"{item['bucket']}/{item['key']}" for item in status.get("damaged_objects", []))


def assert_refuses_to_start(home, message):
    before = len(home.log())
    with pytest.raises(DidNotStart) as failure:
        home.run()
    assert failure.value.status == 1 and message in home.log()[before:]


def test_replication_lag_is_reported_without_an_alert():
    with Homes.of(3, zones=2) as homes:
        writer, far, near = homes
        writer.put("first", b"makes the bucket")
        wait_for_cluster(near, is_healthy)
        for source in (0, 2):  # An audit would fetch the blocks from either node.
            homes.fault(source, 1, rate=4_000_000)
        for number in range(8):
            writer.put(f"large/{number}", bytes_of(4 * MIB, number))
        writer.put("small", bytes_of(20_000))
        for home in (writer, near):
            cluster = wait_for_cluster(home, lambda _: True)
            assert len(far.blocks()) < 8
            assert not cluster["safe"] and "No single failure" not in cluster["summary"], cluster["summary"]
        # The small block overtakes the large ones. Either replica can be the last to store it.
        cluster = wait_for_cluster(
            near,
            lambda cluster: cluster["state"] == "catching up"
            and blocks_behind(cluster)[2] == 0
            and all(lag["bytes"] % (4 * MIB) == 0 for lag in cluster["in_one_zone"]),
        )
        assert "MiB written in the last" in cluster["summary"] and "in zone z0 only" in cluster["summary"]
        [lag] = cluster["in_one_zone"]
        assert lag["zone"] == "z0" and cluster["losses"]["data"] == ["z0"]
        assert blocks_behind(cluster) == [0, lag["blocks"], 0] and lag["bytes"] == lag["blocks"] * 4 * MIB
        assert {item["level"] for item in cluster["findings"]} == {"note"}
        homes.heal()
        cluster = wait_for_cluster(near, is_healthy)
        assert len(far.blocks()) == 8 and "No single failure would lose data" in cluster["summary"]


@pytest.fixture(scope="module")
def cluster():
    with Cluster.of(3) as cluster:
        cluster[0].put("first", bytes_of(MIB, 100))
        yield cluster


def test_full_replica_respects_its_capacity_and_is_reported(cluster):
    first, full = cluster[0], cluster[2]
    assert full.stop() == 0
    full.arguments += ["--capacity", "12MiB"]
    cluster.restart(2)
    wait_for_cluster(first, is_healthy)
    for number in range(6):
        first.put(f"large/{number}", bytes_of(4 * MIB, number))
    found = wait_for_cluster(first, lambda found: blocks_behind(found) == [0, 0, 4] and len(full.blocks()) == 3)
    assert bytes_on_disk(full.data / "blocks") <= 12 * MIB
    assert found["state"] == "degraded" and "Losing zone z0 or z1 would make uploads fail" in found["summary"]
    assert any("free of its capacity of 12 MiB. It is full" in item["what"] for item in found["findings"])
    assert all(full.get(f"large/{number}") == bytes_of(4 * MIB, number) for number in range(6))
    assert full.stop() == 0
    full.arguments[-1] = "1GB"
    cluster.restart(2)
    wait_for_cluster(first, is_healthy)
    assert len(full.blocks()) == 7


def test_object_damaged_on_all_nodes_is_reported(cluster):
    body = bytes_of(200_000, 101)
    cluster[0].put("lost", body)
    cluster.wait_until_replicas_match()
    for home in cluster:
        damage(home, body)
    with pytest.raises(ClientError):
        cluster[1].client(cluster[0].ready).get_object(Bucket="home", Key="lost")
    found = wait_for_cluster(cluster[1], damaged_objects)
    assert damaged_objects(found) == ["home/lost"] and found["state"] == "out of reach"
    cluster[0].s3.delete_object(Bucket="home", Key="lost")
    wait_for_cluster(cluster[1], lambda found: not damaged_objects(found) and found["safe"])


def test_removed_only_copies_are_reported_without_a_reader():
    with Cluster.of(2, copies=1) as cluster:
        first, second = cluster
        lost = {}
        for number in range(20):  # They are in the shards of both nodes.
            bucket, before = f"bucket-{number}", set(second.blocks())
            second.put("key", bytes_of(100_000, number), bucket=bucket)
            for block in set(second.blocks()) - before - set(first.blocks()):
                lost[f"{bucket}/key"] = second.blocks()[block]
        assert lost and second.stop() == 0
        for path in lost.values():
            path.unlink()
        cluster.restart(1)
        wait_for_cluster(first, lambda found: damaged_objects(found) == sorted(lost))


def test_replaced_disk_is_filled_after_a_confirmation(cluster):
    home = cluster[1]
    blocks = cluster.wait_until_replicas_match()
    assert home.stop() == 0
    shutil.rmtree(home.data / "blocks")
    assert_refuses_to_start(home, "start once with `--accept-loss`")
    home.arguments.append("--accept-loss")
    cluster.restart(1)
    assert home.get("first") == bytes_of(MIB, 100)
    wait_until(lambda: set(home.blocks()) == blocks, TIMEOUT, "the other nodes fill the disk")


def test_single_node_respects_its_capacity():
    with Home.start(options=["--capacity", "16896KiB"]) as home:
        for number in range(4):
            home.put(f"{number}", bytes_of(4 * MIB, number))
        with refused("InsufficientStorage", 507):
            home.put("4", bytes_of(4 * MIB, 4))
        home.wait_for_status("free of its capacity of 16.5 MiB. It is full")
        home.s3.delete_object(Bucket="home", Key="0")
        wait_until(lambda: len(home.blocks()) == 3, TIMEOUT, "the block is removed")
        home.put("4", bytes_of(4 * MIB, 4))
        assert home.get("4") == bytes_of(4 * MIB, 4)


def test_single_node_reports_damaged_and_missing_objects():
    with Home.start() as home:
        home.put("missing", bytes_of(300_000, 1))
        [path] = home.blocks().values()
        home.stop()  # The references are checked once, shortly after a start.
        path.unlink()
        home.run()
        bodies = {"large\n": bytes_of(5 * MIB, 2), "packed": bytes_of(20_000, 3)}
        for key, body in {**bodies, "intact": bytes_of(20_000, 4)}.items():
            home.put(key, body)
        for body in bodies.values():
            damage(home, body)
        with refused("InternalError", 500):
            home.get("packed")
        # The other two are never read: the scrub and the reference check find them.
        expected = ["home/large\n", "home/missing", "home/packed"]
        wait_until(
            lambda: damaged_objects(home.run_json("status")) == expected,
            TIMEOUT,
            lambda: home.trousseau("status").stdout,
        )

        def assert_named():
            for text in (home.trousseau("status").stdout, home.log()):
                assert all(name in text for name in (r'"home/large\n"', '"home/missing"', '"home/packed"')), text

        wait_until_passes(assert_named)
        with home.paused("block-store"):
            assert damaged_objects(home.run_json("status")) == expected, "a late block-store hides no damage"
        home.put("packed", bytes_of(20_000, 5))
        home.s3.delete_object(Bucket="home", Key="missing")
        # A status whose check is late repeats the last result.
        wait_until(lambda: damaged_objects(home.run_json("status")) == ["home/large\n"], 5, "two objects are dropped")
        home.s3.delete_object(Bucket="home", Key="large\n")
        wait_until(lambda: "findings" not in home.run_json("status"), 5, "the last object is dropped")


def test_node_refuses_an_unmounted_or_foreign_disk():
    with Home.start() as home, Home.start() as other:
        home.put("kept", bytes_of(MIB))
        assert home.stop() == other.stop() == 0
        for part in ("blocks", "metadata"):
            mount_point, disk = home.data / part, home.directory / "disk"
            mount_point.rename(disk)
            mount_point.mkdir()
            assert_refuses_to_start(home, f"{mount_point} is empty or missing")
            assert list(mount_point.iterdir()) == []
            (other.data / part).replace(mount_point)
            assert_refuses_to_start(home, f"{mount_point} belongs to a node with another key")
            shutil.rmtree(mount_point)
            disk.rename(mount_point)
        assert home.run().get("kept") == bytes_of(MIB)
