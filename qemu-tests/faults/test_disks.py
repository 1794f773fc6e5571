"""Extra disks: adding, draining and removing them, and a disk that dies on a single node and in a
cluster."""

import json
import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from io import BytesIO

import pytest

from cluster import Cluster, Writers
from home import NOBODY, Home, wait_until
from removable_disk import RemovableDisk
from samples import MIB, bytes_of, refused
from ssh import Keys, SshHome
from variants import long

TIMEOUT = 90


@pytest.fixture
def disks():
    with closing(RemovableDisk(256)) as first, closing(RemovableDisk(256)) as second:
        yield first, second


def listed(home, disk):
    return next(row for row in home.run_json("disk", "list") if row["path"] == str(disk.path))


def wait_for_state(home, disk, state):
    wait_until(lambda: listed(home, disk)["state"] == state, TIMEOUT, f"the disk is {state}")


def refusal(home, *args):
    result = home.trousseau("disk", *args)
    assert result.returncode == 1, result
    return result.stderr


def assert_removal_is_refused(home, disk, reason):
    """A busy node may not know the reason at once."""
    def text():
        return refusal(home, "remove", disk.path)

    wait_until(lambda: reason in text(), 30, text)


def fill(home, prefix, count):
    bodies = {f"{prefix}/{number}": bytes_of(100_000, f"{prefix}{number}") for number in range(count)}
    for key, body in bodies.items():
        home.put(key, body)
    return bodies


def assert_readable(home, bodies):
    for key, body in bodies.items():
        assert home.get(key) == body, key


def test_disks_are_added_drained_across_a_crash_and_removed(disks, tmp_path):
    first, second = disks
    with SshHome.start(keys=Keys(tmp_path)) as home:
        bodies = fill(home, "before", 4)
        assert "same file system" in refusal(home, "add", tmp_path)
        assert "only the node's owner" in home.ssh("disk", "add", str(first.path)).stderr
        capacity = home.run_json("status")["disk"]["capacity_bytes"]

        # The client does not retry, so the restarts of the block-store must not fail its uploads.
        with Writers(1, lambda _, number: bodies.update(fill(home, f"during{number}", 1)), pause=0.1):
            for disk in disks:
                assert home.run_json("disk", "add", disk.path)["state"] == "active"
        assert "already added" in refusal(home, "add", first.path)
        assert home.run_json("status")["disk"]["capacity_bytes"] > capacity
        wait_until(lambda: not home.blocks(), TIMEOUT, "the large blocks have left the data directory")
        bodies |= fill(home, "after", 20)
        assert min(len(first.blocks()), len(second.blocks())) >= 8 and not home.blocks()

        [store] = [row for row in home.run_json("caps") if row["name"] == "block-store"]
        assert str(first.path) in str(store["given"]) and not store["alarm"]
        descriptors = f"/proc/{home.pid('block-store')}/fd"
        for path in (f"{descriptors}/{number}" for number in os.listdir(descriptors)):
            assert not os.path.exists(f"{path}/../trousseau-disk"), "`..` leaves the store's directory"

        assert "still has" in refusal(home, "remove", first.path, "--accept-loss")
        count = len(first.blocks())
        assert home.ssh("disk", "drain", str(first.path)).returncode == 0
        wait_until(lambda: len(first.blocks()) < count, TIMEOUT, "the drain has begun", interval_max=0.02)
        home.kill_tree()
        home.run()
        assert_readable(home, bodies)
        wait_for_state(home, first, "drained")
        assert f"Disk {first.path} is drained" in home.trousseau("status").stdout
        assert not first.blocks() and len(second.blocks()) == len(bodies)
        home.run_json("disk", "remove", first.path)
        assert [row["path"] for row in home.run_json("disk", "list")] == [None, str(second.path)]
        assert_readable(home, bodies)


def test_restarts_of_the_block_store_fail_no_upload_of_a_busy_node():
    # A packed block, a file, and a file with a packed tail. The client does not retry.
    bodies = [bytes_of(size, "busy") for size in (20_000, 100_000, 4 * MIB + 20_000)]

    def restart():
        before = home.pid("block-store")
        home.run_json("restart", "block-store")
        done = sum(writers.done)
        wait_until(lambda: sum(writers.done) > done + 10, TIMEOUT, "the uploads continue")
        assert home.pid("block-store") != before

    with Home.start() as home:
        with Writers(len(bodies), lambda writer, _: home.put(str(writer), bodies[writer])) as writers:
            for _ in range(3):
                restart()
        assert_readable(home, {str(writer): body for writer, body in enumerate(bodies)})


def test_single_node_names_the_objects_of_a_dead_disk(disks):
    first, second = disks
    for disk in disks:
        os.chown(disk.path, NOBODY, NOBODY)
    with Home.start("nobody") as home:
        home.run_json("disk", "add", first.path)
        lost = fill(home, "lost", 2)
        home.run_json("disk", "add", second.path)

        first.die()
        kept = fill(home, "kept", 4)
        assert listed(home, first)["state"] in ("failed", "missing") and len(second.blocks()) == len(kept)
        first.unmount()
        wait_for_state(home, first, "missing")
        assert home.stop() == 0
        home.run()

        def named():
            return {item["key"] for item in home.run_json("status").get("damaged_objects", [])}

        wait_until(lambda: named() == set(lost), TIMEOUT, "status names the lost objects")
        assert f"Disk {first.path} is missing: it is not mounted" in str(home.run_json("findings"))
        assert 'trousseau_disks_failed{of="block-store"} 1' in home.trousseau("metrics", "--prometheus").stdout
        assert_removal_is_refused(home, first, "home/lost/0")
        with refused("InternalError"):
            home.get("lost/0")
        kept |= fill(home, "later", 2)
        assert not os.listdir(first.path), "the empty mount point was written to"

        first.mount()
        wait_for_state(home, first, "active")
        assert_readable(home, lost | kept)
        wait_until(lambda: not named(), TIMEOUT, "status names no object")


def test_hung_disk_is_named_and_returns_by_itself(disks):
    disk = disks[0]
    with Home.start() as home, ThreadPoolExecutor() as pool:
        home.run_json("disk", "add", disk.path)
        before = fill(home, "before", 2)
        wait_until(lambda: listed(home, disk)["blocks"] == 2, TIMEOUT, "the disk's blocks are counted")
        store = home.pid("block-store")
        with disk.frozen():
            waiting = pool.submit(fill, home, "waiting", 1)
            home.put("small", bytes_of(30_000))
            wait_for_state(home, disk, "failed")
            assert f"Disk {disk.path} has failed (it does not respond)" in home.trousseau("status").stdout
            during = waiting.result() | fill(home, "during", 2) | {"small": bytes_of(30_000)}
            assert_readable(home, during)
            assert home.pid("block-store") == store
        wait_for_state(home, disk, "active")
        assert_readable(home, before | during)


@pytest.mark.parametrize("trigger", ["reads", long("audit")])
def test_cluster_refills_a_dead_disk(disks, trigger):
    """The audit begins after a minute; a read repairs its block at once."""
    first, second = disks
    with Cluster.of(3) as cluster:
        home, other = cluster[1], cluster[0]
        for disk in disks:
            home.run_json("disk", "add", disk.path)
        bodies = fill(other, "before", 8)
        wait_until(lambda: first.blocks() | second.blocks() == set(other.blocks()), TIMEOUT, "all copies exist")
        assert first.blocks()

        first.die()
        bodies |= fill(home, "after", 4)
        assert listed(home, first)["state"] in ("failed", "missing")
        assert home.cluster_status()["state"] != "safe"
        if trigger == "reads":
            assert_readable(home, bodies)
        wait_until(lambda: second.blocks() == set(other.blocks()), 2 * TIMEOUT, "the other disk has all blocks")
        assert_removal_is_refused(home, first, "other nodes send its blocks again")
        home.run_json("disk", "remove", first.path, "--accept-loss")
        assert_readable(home, bodies)


def test_restore_repairs_the_objects_of_a_lost_disk(disks, tmp_path):
    disk, _ = disks
    with Home.start() as home:
        home.run_json("disk", "add", disk.path)
        bodies = fill(home, "lost", 2) | {"small": b"intact", "parts": bytes_of(9 << 20)}
        home.put("small", bodies["small"])
        home.s3.upload_fileobj(BytesIO(bodies["parts"]), "home", "parts")
        fill(home, "changed", 1)
        home.run_json("backup", tmp_path / "backups")
        restore = ["restore", tmp_path / "backups", "--json"]
        copy = [*restore, "--bucket", "home", "--as", "copy"]
        assert home.trousseau(*copy).returncode == 0
        home.put("changed/0", bytes_of(100_000, "other"))
        home.put("new", bytes_of(100_000, "new"))
        home.s3.create_bucket(Bucket="single")
        home.s3.put_object(Bucket="single", Key="only", Body=bytes_of(100_000))
        store = home.pid("block-store")
        disk.unmount()
        wait_for_state(home, disk, "missing")
        wait_until(lambda: home.pid("block-store") != store, TIMEOUT, "the block-store restarts without the disk")
        for _ in range(2):  # the second time, the store knows of the loss
            unsaved = home.trousseau("backup", tmp_path / "other", "--bucket", "single")
            assert unsaved.returncode == 1 and re.search(r"block \w{64}: it is missing", unsaved.stderr), unsaved.stderr
        home.run_json("disk", "remove", disk.path, "--accept-loss")

        def counts(*command, status):
            result = home.trousseau(*command)
            assert result.returncode == status, result
            facts = json.loads(result.stdout or result.stderr)
            return facts["repaired"], facts["kept"], [loss["key"] for loss in facts["lost"]]

        assert counts(*restore, "--dry-run", status=1) == (3, 1, ["changed/0"]) and not home.blocks()
        assert counts(*restore, status=1) == (3, 1, ["changed/0"])
        assert_readable(home, bodies)
        assert "if its disk or node will not return, delete it" in home.trousseau(*restore).stderr
        home.s3.delete_object(Bucket="home", Key="changed/0")
        assert counts(*restore, status=0) == (0, 4, [])
        assert "1 unreadable object version that this backup does not contain" in home.trousseau(*restore).stdout
        # The blocks of a restored bucket have other names than those in the backup.
        assert counts(*copy, status=0) == (4, 1, [])
        assert home.s3.get_object(Bucket="copy", Key="parts")["Body"].read() == bodies["parts"]


def test_lost_list_of_disks_is_reported_and_rebuilt(disks):
    disk, _ = disks
    with Home.start() as home:
        home.run_json("disk", "add", disk.path)
        bodies = fill(home, "kept", 4)
        assert len(disk.blocks()) == len(bodies)
        assert home.stop() == 0
        home.run()
        assert home.stop() == 0
        assert "disk-list" not in home.log()

        (home.data / "disk-list").unlink()
        home.run()
        wait_until(lambda: "disk-list is missing" in home.log(), TIMEOUT, "the log names the file")
        home.run_json("disk", "add", disk.path)
        wait_for_state(home, disk, "active")
        assert_readable(home, bodies)


def test_disk_is_named_by_any_path_to_it(tmp_path, monkeypatch):
    (tmp_path / "drain").mkdir()
    (tmp_path / "link").symlink_to("drain")
    with Home.start() as home:
        monkeypatch.chdir(tmp_path)
        path = home.run_json("disk", "add", "drain", "--force")["path"]
        for name in ("drain", "./drain/", "link", f"{path}/"):
            assert home.run_json("disk", "drain", name, "--cancel")["path"] == path
        assert "no extra disk" in refusal(home, "drain", ".")
        shutil.rmtree(path)
        wait_until(lambda: home.run_json("disk", "list")[1]["state"] == "missing", TIMEOUT, "the disk is missing")
        assert home.run_json("disk", "remove", "drain/", "--accept-loss")["path"] == path
