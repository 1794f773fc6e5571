"""Uploads, downloads and moves of blocks over slow uplinks."""

import io
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from home import wait_until
from homes import Homes
from other_stores import garage_cluster
from samples import MIB, bytes_of
from variants import long

MBIT = 1_000_000
TIMEOUT = 180


@pytest.mark.parametrize("mebibytes, mbit", [(4, 5), long(160, 10)])
def test_default_upload_does_not_starve_small_writes(mebibytes, mbit):
    """The long variant has ten parts in flight, whose responses take longer than the client's read
    timeout."""
    with Homes.of(3) as homes, ThreadPoolExecutor() as pool:
        writer = homes[0]
        writer.put("first", b"makes the bucket")
        homes.uplink(0, mbit * MBIT)
        body = bytes_of(mebibytes * MIB)
        client = writer.client(connect_timeout=60, read_timeout=60)
        upload = pool.submit(client.upload_fileobj, io.BytesIO(body), "home", "film")
        times = []
        while not upload.done():
            start = time.monotonic()
            writer.put("small", bytes_of(30_000, len(times)))
            times.append(time.monotonic() - start)
            time.sleep(0.5)
        upload.result()
        print(f"{len(times)} small writes, median {sorted(times)[len(times) // 2]:.2f} s, slowest {max(times):.2f} s")
        print(homes.traffic())
        # If they shared a queue with the upload, at most one small write would finish per block.
        assert len(times) > mebibytes / 2
        assert homes.traffic()["sent"][0] < 2.2 * len(body) + 70_000 * len(times) + MIB
        homes.uplink(0, 0)
        assert homes[2].get("film") == body


@pytest.mark.parametrize("count", [200, long(4_000)])
def test_backup_fetches_each_small_block_once(count, tmp_path, report):
    """Half of the blocks are only in the home that has uploaded them."""
    with Homes.of(2, copies=1) as homes, ThreadPoolExecutor(8) as pool:
        (node, uploader), size = homes, 20_000

        def uploader_keeps_a_block():
            """For up to a second after the move, its store also writes to the previous layout."""
            uploader.put("0", os.urandom(100_000))
            return uploader.blocks().keys() - node.blocks().keys()

        wait_until(uploader_keeps_a_block, TIMEOUT, "the uploader uses only the new layout")
        list(pool.map(lambda number: uploader.put(str(number), bytes_of(size, number)), range(count)))
        homes.fault_everywhere(delay=0.015)
        homes.uplink(1, 10 * MBIT)
        before, start = homes.traffic()["sent"][1], time.monotonic()
        saved = node.run_json("backup", "create", tmp_path / "usb", within=TIMEOUT)
        sent, seconds = homes.traffic()["sent"][1] - before, time.monotonic() - start
        report(f"{sent / count / size:.2f} bytes sent per byte, in {seconds:.1f} s")
        assert (saved["versions"], saved["unsaved"]) == (count, [])
        assert 0.3 * count * size < sent < 0.75 * count * size
        assert node.trousseau("backup", "check", tmp_path / "usb", within=TIMEOUT).returncode == 0


def measure_upload(homes, client, store, count, size):
    """Uploads objects over lines of 20 Mbit/s, 30 ms apart. Prints their share of the uplink, and
    returns the bytes that have left the home per byte."""
    rate, bodies = 20 * MBIT, {f"file{number}": io.BytesIO(bytes_of(size, number)) for number in range(count)}
    for number in range(3):
        homes.uplink(number, rate)
    homes.fault_everywhere(delay=0.015)
    before, start = homes.traffic()["sent"][0], time.monotonic()
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(lambda key: client.upload_fileobj(bodies[key], "home", key), bodies))
    share = count * size * 8 / (time.monotonic() - start) / rate
    sent = (homes.traffic()["sent"][0] - before) / (count * size)
    print(f"{store}, {count} x {size // MIB} MiB: {share:.0%} of the uplink, {sent:.2f} bytes sent per byte")
    return sent


@pytest.mark.long
@pytest.mark.parametrize("count, size", [(1, 64 * MIB), (48, MIB)])
def test_one_copy_leaves_the_home_unlike_with_garage(count, size):
    """`-s` shows the shares of the uplink."""
    with Homes.of(3) as homes:
        homes[0].put("first", b"makes the bucket")
        before = homes.traffic()["sent"][0]
        sent = measure_upload(homes, homes[0].client(), "Trousseau", count, size)
        homes.wait_until_replicas_match()
        assert homes.traffic()["sent"][0] - before < 1.2 * count * size
    with Homes() as homes, garage_cluster(homes, "home") as garage:
        assert measure_upload(homes, garage.s3, "Garage", count, size) > sent


@pytest.mark.long
def test_copy_and_download_outlast_the_read_timeout():
    with Homes.of(2, copies=1) as homes:
        body = bytes_of(96 * MIB)
        homes[0].put("film", body)
        client = homes[1].client(homes[0].ready, connect_timeout=60, read_timeout=60)
        client.create_bucket(Bucket="other")
        for number in range(2):
            homes.uplink(number, 4 * MBIT)
        client.copy_object(Bucket="other", Key="film", CopySource="home/film")
        received = io.BytesIO()
        homes[0].client(read_timeout=60).download_fileobj("other", "film", received)
        assert received.getvalue() == body


@pytest.mark.long
def test_move_sends_each_block_once_at_the_configured_rate(tmp_path):
    config = tmp_path / "node.toml"
    config.write_text('[cluster]\nrepair_rate = "4Mbit"\n')
    with Homes(at_most=3) as homes:
        for zone in ("z0", "z1"):
            homes.add(zone, config=config)
        homes.apply_layout(2)
        first = homes[0]
        for number in range(12):
            first.put(f"large/{number}", bytes_of(MIB, number))
        homes.wait_until_replicas_match()
        new = homes.add("z2")
        homes.assign(new)
        before, start = sum(homes.traffic()["sent"]), time.monotonic()
        for args in (("layout", "copies", "3"), ("layout", "apply")):
            assert first.trousseau(*args).returncode == 0

        def shows_time_left():
            findings = first.cluster_status()["findings"]
            return any(
                item["what"].startswith("n2 is missing") and item["what"].endswith(" left.") for item in findings
            )

        wait_until(shows_time_left, TIMEOUT, lambda: first.trousseau("status").stdout)
        wait_until(lambda: len(new.blocks()) == 12, TIMEOUT, "the new node has all blocks")
        assert time.monotonic() - start > 11, "two zones send 12 MiB at 4 Mbit/s each"
        assert sum(homes.traffic()["sent"]) - before < 18 * MIB
