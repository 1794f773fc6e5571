"""Damaged metadata files: no acknowledged write is lost silently, and the remedy that the node
suggests works."""

import re
import shutil
import subprocess

import pytest

from cluster import SHARDS, Cluster
from home import START_TIMEOUT, DidNotStart, Home, wait_until
from samples import bytes_of, keys_of

PAGE = 4096
OBJECTS = 300


def files(root):
    """All non-empty files below a directory."""
    return sorted(path.relative_to(root) for path in root.rglob("*") if path.is_file() and path.stat().st_size)


def kind(path):
    """Maps all files of one kind to the same name."""
    return re.sub(r"\d+", "N", str(path))


def zero_page(path):
    """Overwrites a page in the middle of the written part with zeros."""
    data = path.read_bytes()
    pages = [offset for offset in range(0, len(data), PAGE) if any(data[offset:offset + PAGE])]
    offset = pages[len(pages) // 2]
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes(len(data[offset:offset + PAGE])))


def stored_numbers(home):
    """The numbers of the objects that are listed; a sample of them is read and compared."""
    listed = [key for page in home.s3.get_paginator("list_objects_v2").paginate(Bucket="home") for key in keys_of(page)]
    for key in listed[::20]:
        assert home.get(key) == bytes_of(2_000, int(key)), key
    return {int(key) for key in listed}


def test_damaged_metadata_page_loses_no_object_silently(report):
    with Home.start() as home:
        for number in range(OBJECTS):
            home.put(f"{number:03}", bytes_of(2_000, number))
        assert home.stop() == 0
        original = home.directory / "whole"
        home.data.rename(original)
        examples = {kind(path): path for path in files(original / "metadata") if path.name != "encryption-keys"}
        assert any("log/" in name for name in examples) and any("tables" in name for name in examples)
        for name, path in examples.items():
            shutil.rmtree(home.data, ignore_errors=True)
            subprocess.run(["cp", "-a", original, home.data], check=True)
            zero_page(home.data / "metadata" / path)
            log_before = len(home.log())
            try:
                home.run()
            except DidNotStart:
                messages = home.log()[log_before:]
                assert "damaged" in messages and "--accept-loss" in messages, messages[-2000:]
                home.arguments.append("--accept-loss")
                home.run()
                home.arguments.remove("--accept-loss")
                report(f"{name}: {len(stored_numbers(home))} of {OBJECTS} after --accept-loss")
            else:
                assert stored_numbers(home) == set(range(OBJECTS)), name
                report(f"{name}: nothing lost")
            home.put("999", bytes_of(2_000, 999))
            assert home.stop() == 0


def test_damaged_log_is_repaired_from_other_nodes():
    with Cluster.of(3) as cluster:
        for number in range(OBJECTS):
            cluster[number % 3].put(f"{number:03}", bytes_of(2_000, number))
        damaged = cluster[1]
        damaged.kill_tree()
        for path in (damaged.data / "metadata/log").glob("0*"):
            zero_page(path)
        restarted = cluster.restart(1)
        assert "copies its metadata from the other nodes" in restarted.log()
        wait_until(lambda: restarted.cluster_status()["done"], START_TIMEOUT * 2, "it has caught up")
        cluster[2].kill_tree()
        assert stored_numbers(restarted) == set(range(OBJECTS))


@pytest.mark.parametrize("are_tables_lost", [False, True])
def test_only_voter_stops_until_the_loss_is_accepted(are_tables_lost):
    buckets = [f"bucket-{number}" for number in range(SHARDS)]
    with Cluster.of(2, copies=1) as cluster:
        damaged, other = cluster
        for bucket in buckets:
            other.s3.create_bucket(Bucket=bucket)
        for number in range(10):
            for bucket in buckets:
                other.s3.put_object(Bucket=bucket, Key=str(number), Body=bytes_of(4_000, number))
        damaged.kill_tree()
        for path in (damaged.data / "metadata/log").glob("0*"):
            zero_page(path)
        if are_tables_lost:
            shutil.rmtree(damaged.data / "metadata/db")
        damaged.run(await_ready=False)
        wait_until(lambda: "metadata ended: failed" in damaged.log(), START_TIMEOUT, "metadata refuses to start")
        assert "is the only voter of" in damaged.log() and "--accept-loss" in damaged.log()
        damaged.kill_tree()

        damaged.arguments.append("--accept-loss")
        cluster.restart(0)
        damaged.arguments.remove("--accept-loss")
        wait_until(lambda: "recovery: complete" in damaged.log(), START_TIMEOUT * 2, "the shards have leaders")
        for bucket in buckets:
            damaged.s3.put_object(Bucket=bucket, Key="new", Body=b"new")

        # The other node must not take the shorter log for an old disk.
        assert damaged.stop() == 0
        cluster.restart(0)
        wait_until(lambda: other.cluster_status()["done"], START_TIMEOUT * 2, "all shards are in place")
        for home in cluster:
            listings = [set(keys_of(home.s3.list_objects_v2(Bucket=bucket))) for bucket in buckets]
            assert all("new" in keys and (are_tables_lost or "0" in keys) for keys in listings), listings
            assert max(map(len, listings)) == 11, "the other node has a complete replica of shard 0"
