"""Damage after the first read: a block file is changed, truncated, deleted or replaced while the
node runs. In a cluster, the reader gets the right bytes at once, and the disk gets an intact copy.
A single node reports the loss and never sends wrong bytes."""

import os
import shutil
import socket
import time

import pytest
from botocore.exceptions import ClientError

from home import Home, wait_until, wait_until_passes
from samples import BLOCK_MAX, MIB, bytes_of, refused

REPAIR_TIMEOUT = 20
"""Seconds. The read itself repairs the file; the counters are updated later."""


def change_a_byte(path):
    with path.open("r+b") as file:
        file.seek(100_000)
        byte = file.read(1)[0]
        file.seek(100_000)
        file.write(bytes([byte ^ 16]))


DAMAGES = {
    "a changed byte": change_a_byte,
    "a shorter file": lambda path: os.truncate(path, 100_000),
    "no bytes": lambda path: os.truncate(path, 0),
    "no file": lambda path: path.unlink(),
}


def new_blocks(home, before):
    return {name: path for name, path in home.blocks().items() if name not in before}


def no_damage_is_reported(home):
    status = home.run_json("status").get("cluster", {})
    return status.get("done") and {node["damaged"] for node in status["nodes"]} == {0}


def test_damaged_block_is_read_and_repaired_from_a_replica(cluster, report):
    home, other = cluster[1], cluster[0]
    for number, (damage, apply_damage) in enumerate(DAMAGES.items()):
        key, body = f"damage/{number}", bytes_of(300_000, number)
        before = cluster.wait_until_replicas_match()
        other.put(key, body)
        cluster.wait_until_replicas_match()
        [(name, path)] = new_blocks(home, before).items()
        for _ in range(3):  # Repeated reads also put it in the frontend's cache.
            assert home.get(key) == body
        apply_damage(path)
        start = time.monotonic()
        assert home.get(key) == body, damage
        report(f"{damage}: read correctly after {1000 * (time.monotonic() - start):.0f} ms")
        intact = other.blocks()[name].read_bytes()
        wait_until(
            lambda: path.is_file() and path.read_bytes() == intact, REPAIR_TIMEOUT, f"{damage}: the file is repaired"
        )
    wait_until(lambda: no_damage_is_reported(home), REPAIR_TIMEOUT, "no node reports damage")
    assert {item.restarts()["block-store"] for item in cluster} == {0}


def find(home, sample):
    """The file and offset of these bytes on the disk of a node, or None."""
    for path in (home.data / "blocks").rglob("*"):
        offset = path.read_bytes().find(sample) if path.is_file() else -1
        if offset >= 0:
            return path, offset
    return None


def all_found(home, samples):
    found = [find(home, sample) for sample in samples]
    return None not in found and found


def test_damaged_packed_blocks_are_repaired(cluster):
    """First corrupts one block, then deletes the whole pack and restarts the block-store."""
    home, other = cluster[1], cluster[2]
    objects = {f"small/{number}": bytes_of(20_000, number) for number in range(20)}
    for key, body in objects.items():
        other.put(key, body)

    def sample(body):
        return body[9_000:9_100]

    locations = wait_until(
        lambda: all_found(home, map(sample, objects.values())), REPAIR_TIMEOUT, "all blocks are on disk"
    )
    key, body = next(iter(objects.items()))
    assert home.get(key) == body
    path, offset = locations[0]
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"other bytes")
    assert home.get(key) == body
    wait_until(lambda: find(home, sample(body)), REPAIR_TIMEOUT, "the block is repaired")
    for path in {path for path, _ in locations}:
        path.unlink()
    home.kill("block-store")
    home.wait_until_serving()
    assert all(home.get(key) == body for key, body in objects.items())

    def assert_undamaged():
        # Blocks that were not read may still be in transfer; those that were read are local.
        assert {node["damaged"] for node in home.cluster_status()["nodes"]} == {0}

    wait_until_passes(assert_undamaged)
    other.kill_tree()
    assert all(home.get(key) == body for key, body in objects.items())
    cluster.restart(2).wait_until_serving()


def test_block_is_readable_if_a_directory_has_its_name(cluster):
    home, body = cluster[1], bytes_of(300_000, 77)
    before = cluster.wait_until_replicas_match()
    cluster[0].put("barred", body)
    cluster.wait_until_replicas_match()
    [path] = new_blocks(home, before).values()
    path.unlink()
    path.mkdir()  # The block-store runs as another user, so it cannot move this directory.
    (path / "other").write_bytes(b"?")
    assert home.get("barred") == home.get("barred") == body
    shutil.rmtree(path)
    wait_until(lambda: home.get("barred") == body and path.is_file(), REPAIR_TIMEOUT, "the file is restored")


def test_block_damaged_while_it_is_sent_arrives_intact(cluster):
    home = cluster[2]
    body = bytes_of(4 * BLOCK_MAX)
    before = cluster.wait_until_replicas_match()
    home.put("sent", body)
    cluster.wait_until_replicas_match()
    blocks = new_blocks(home, before)
    url = home.s3.generate_presigned_url("get_object", Params={"Bucket": "home", "Key": "sent"})
    with socket.socket() as client:
        # The buffer is so small that most of the object is still to be sent.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        client.connect(home.address)
        client.sendall(
            f"GET {url.partition(str(home.port))[2]} HTTP/1.1\r\n"
            f"host: {home.host}:{home.port}\r\nconnection: close\r\n\r\n".encode()
        )
        received = client.recv(4_096)
        time.sleep(0.5)
        for path in blocks.values():
            os.truncate(path, 0)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * MIB)
        while sample := client.recv(MIB):
            received += sample
    head, _, content = received.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200"), head
    assert len(content) == len(body) and content == body


@pytest.mark.parametrize("damage", ["a changed byte", "no file"])
def test_single_node_reports_a_lost_block_and_heals_on_upload(damage):
    with Home.start() as home:
        body = bytes_of(300_000)
        home.put("lost", body)
        home.put("kept", bytes_of(200_000))
        [path] = [path for path in home.blocks().values() if path.stat().st_size > 300_000]
        assert home.get("lost") == body
        DAMAGES[damage](path)
        for _ in range(2):
            with refused("InternalError", 500):
                home.get("lost")
        wait_until(lambda: "home/lost" in home.log(), 30, "the log names the object")

        def damaged():
            return [row["value"] for row in home.run_json("metrics") if row["metric"] == "blocks_damaged"]

        assert damaged() == [1]
        assert home.get("kept") == bytes_of(200_000)
        home.put("again", body)
        assert home.get("lost") == body, "the same bytes are the same block"
        assert damaged() == [0]
        assert home.restarts()["block-store"] == 0


def test_missing_block_directory_is_repaired(cluster):
    home = cluster[1]
    body = bytes_of(300_000, 99)
    before = cluster.wait_until_replicas_match()
    home.put("gone", body)
    cluster.wait_until_replicas_match()
    [path] = new_blocks(home, before).values()
    assert home.get("gone") == body
    path.parent.rename(home.data / "gone")

    def is_readable():
        try:
            return home.get("gone") == body
        except ClientError:
            return False

    wait_until(is_readable, REPAIR_TIMEOUT, "the object is read")
    wait_until(path.is_file, REPAIR_TIMEOUT, "its file is restored")
