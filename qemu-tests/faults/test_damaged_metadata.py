"""Damaged metadata files: no acknowledged write is lost silently, and the remedy that the node
suggests works."""

import re
import shutil
import subprocess

from cluster import Cluster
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
        wait_until(lambda: restarted.run_json("status")["cluster"]["done"], START_TIMEOUT * 2, "it has caught up")
        cluster[2].kill_tree()
        assert stored_numbers(restarted) == set(range(OBJECTS))
