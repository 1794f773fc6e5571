"""A full disk: writes get a clear error, reads and deletions work, and deletions free the space."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster
from home import NOBODY, Home, wait_until
from samples import MIB, bytes_of, keys_of, refused
from small_disk import DISK_MIB, small_disk
from variants import UNPRIVILEGED_THEN_ROOT


@pytest.fixture(params=UNPRIVILEGED_THEN_ROOT)
def home_on_a_small_disk(request):
    """A node whose data is on a separate file system."""
    with small_disk() as disk:
        if request.param == "nobody":
            os.chown(disk, NOBODY, NOBODY)
        with Home.start(user=request.param, data=disk / "data") as home:
            yield home


def put_until_refused(home, prefix, size, limit):
    """Puts objects from eight threads until one is refused; returns the acknowledged keys and the
    error responses."""
    stored, refusals, numbers = [], [], iter(range(limit))

    def put_next_ones():
        while not refusals and (number := next(numbers, None)) is not None:
            key = f"{prefix}/{number}"
            try:
                home.s3.put_object(Bucket="home", Key=key, Body=bytes_of(size, number))
                stored.append((key, number))
            except ClientError as error:
                refusals.append(error.response)

    # Returns right after the refusal, before a sweep can free the blocks of refused uploads.
    with ThreadPoolExecutor(8) as threads:
        for thread in [threads.submit(put_next_ones) for _ in range(8)]:
            thread.result()
    return stored, refusals


def delete_within(home, keys, within):
    """Deletes all keys with eight threads, within this time."""
    start = time.monotonic()
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda key: home.s3.delete_object(Bucket="home", Key=key), keys))
    assert time.monotonic() - start < within


def test_disk_without_free_inodes_is_a_full_disk():
    """The file system has few inodes: they run out before a fifth of its space is used."""
    with small_disk(inodes=1_024) as disk, Home.start(data=disk / "data") as home:
        home.put("before", b"was here first")
        status = home.run_json("status")["disk"]
        assert status["inodes"] >= 1_024 and 0 < status["free_inodes"] < status["inodes"]
        restarts = home.restarts()

        stored, refusals = put_until_refused(home, "large", 70_000, 1_024)
        assert refusals, "the disk became full"
        for response in refusals:
            assert (response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]) == (
                "InsufficientStorage",
                507,
            ), response
        status = home.run_json("status")
        assert status["ready"] and status["disk"]["free_inodes"] == status["disk"]["free_bytes"] == 0
        metrics = {row["metric"]: row["value"] for row in home.run_json("metrics") if row["of"] == "block-store"}
        assert metrics["disk_free_inodes"] == 0 and metrics["disk_inodes"] == status["disk"]["inodes"]
        for key, number in stored[::10]:
            assert home.get(key) == bytes_of(70_000, number), key

        delete_within(home, [key for key, _ in stored], within=30)

        def fits_again():
            try:
                home.put("after", bytes_of(70_000))
                return True
            except ClientError as error:
                assert error.response["Error"]["Code"] == "InsufficientStorage"
                return False

        wait_until(fits_again, 120, "the inodes of deleted objects can be used again")
        assert home.get("before") == b"was here first"
        assert home.restarts() == restarts, "no process crashed for lack of inodes"


def test_small_objects_of_a_cluster_need_few_inodes():
    """Three nodes share a file system that has too few inodes to store each copy of each object in
    its own file."""
    objects, inodes = 800, 2_560
    with small_disk(inodes=inodes) as disk, Cluster() as cluster:
        for number in range(3):
            cluster.add(f"z{number}", data=disk / f"n{number}")
        cluster.apply_layout(3)
        home, restarts = cluster[0], [home.restarts() for home in cluster]

        def free_inodes():
            return home.run_json("status")["disk"]["free_inodes"]

        home.put("before", b"makes the bucket")
        before = free_inodes()
        assert 3 * objects > before
        stored, refusals = put_until_refused(home, "small", 9_000, objects)
        assert refusals == [] and len(stored) == objects
        # Each pending copy temporarily uses an inode for its marker file.
        wait_until(lambda: before - free_inodes() < 100, 60, "three copies of each object take few files")
        for key, number in stored[::40]:
            assert cluster[1].get(key) == cluster[2].get(key) == bytes_of(9_000, number), key
        delete_within(home, [key for key, _ in stored], within=60)
        assert [home.restarts() for home in cluster] == restarts


def test_full_disk_refuses_writes_and_recovers(home_on_a_small_disk):
    home = home_on_a_small_disk
    home.put("before", b"was here first")
    home.put("versioned", b"kept", bucket="versions")
    home.s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    before = home.restarts()

    large, refusals = put_until_refused(home, "large", 6 * MIB, DISK_MIB)
    assert refusals, "the disk became full"
    medium, new_refusals = put_until_refused(home, "middle", 40_000, DISK_MIB * 25)
    refusals += new_refusals
    # Small objects are stored in metadata. They may use its reserve, but must leave enough for
    # deletions.
    small, new_refusals = put_until_refused(home, "small", 8_000, 20_000)
    refusals += new_refusals
    for response in refusals:
        assert (response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]) == (
            "InsufficientStorage",
            507,
        ), response

    if new_refusals:
        # A delete marker needs space, too; the deletion of a version frees space.
        with refused("InsufficientStorage", 507):
            home.s3.delete_object(Bucket="versions", Key="versioned")
        home.s3.delete_object(Bucket="versions", Key="versioned", VersionId="null")

    stored = [(key, number, 6 * MIB) for key, number in large]
    stored += [(key, number, 40_000) for key, number in medium] + [(key, number, 8_000) for key, number in small[::50]]
    for key, number, size in stored:
        assert home.get(key) == bytes_of(size, number), key
    listed = [
        key for page in home.s3.get_paginator("list_objects_v2").paginate(Bucket="home") for key in keys_of(page)
    ]
    assert len(listed) == len(large) + len(medium) + len(small) + 1, "nothing that was refused is visible"
    assert home.run_json("status")["ready"] is True

    # A full node can be stopped and started, too.
    assert home.stop() == 0
    home.run()
    before = home.restarts()
    assert home.get("before") == b"was here first"

    for key, _ in large:
        home.s3.delete_object(Bucket="home", Key=key)
    assert "Contents" not in home.s3.list_objects_v2(Bucket="home", Prefix="large/")

    def fits_again():
        try:
            home.put("after/large", bytes_of(20 * MIB))
            home.put("after/small", b"x")
            return True
        except ClientError as error:
            assert error.response["Error"]["Code"] == "InsufficientStorage"
            return False

    wait_until(fits_again, 120, "the space of deleted objects can be used again")
    assert home.get("after/large") == bytes_of(20 * MIB)
    assert home.restarts() == before, "no process crashed because the disk was full"
