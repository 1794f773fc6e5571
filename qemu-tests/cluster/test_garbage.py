"""Deleted blocks are freed on every disk of a cluster, even while other clients write the same
bytes, and even on a disk that was offline. No referenced block is lost."""

import time
from contextlib import ExitStack

import pytest

from cluster import MEMBERSHIP_TIMEOUT, Cluster, Writers
from home import wait_until
from samples import MIB, bytes_of
from variants import LONGER_PAUSES

SWEEP_TIMEOUT = 300
SWEEP_INTERVAL = 30
"""Seconds. The sweep runs twice a minute, and skips garbage that is less than a minute old
(services/store/metadata/src/garbage/sweep/shared.rs)."""
REPLICATION_TIMEOUT = 120
CATCH_UP_TIMEOUT = 90
"""Seconds: a store compares its blocks a few seconds after it starts, and sweeps twice a minute."""

BODIES = [bytes_of(size, number) for number, size in enumerate((20_000, 70_000, MIB, 5 * MIB))]


def blocks(home):
    return set(home.blocks())


def wait_until_swept(homes, is_free, what):
    """Waits until `is_free` is true. Triggers sweeps on these nodes instead of waiting for the
    scheduled ones."""
    def swept():
        for home in homes:
            result = home.trousseau("sweep")
            assert result.returncode == 0, result.stderr
        time.sleep(5)
        return is_free()

    wait_until(swept, SWEEP_TIMEOUT, what)


@pytest.mark.parametrize("pause", LONGER_PAUSES)
def test_deleted_blocks_are_freed_on_all_disks_during_writes(pause):
    with Cluster.of(3) as cluster:
        cluster[0].put("stays", bytes_of(3 * MIB, 99))
        before = cluster.wait_until_replicas_match(REPLICATION_TIMEOUT)
        to_delete = [f"doomed/{number}" for number in range(12)]
        for number, key in enumerate(to_delete):
            cluster[number % 3].put(key, bytes_of(MIB + number, 1_000 + number))
        upload = cluster[1].s3.create_multipart_upload(Bucket="home", Key="never")["UploadId"]
        cluster[1].s3.upload_part(
            Bucket="home", Key="never", UploadId=upload, PartNumber=1, Body=bytes_of(6 * MIB, 2_000)
        )
        garbage = cluster.wait_until_replicas_match(REPLICATION_TIMEOUT) - before
        assert len(garbage) >= 14
        expected = {}

        def write(number, iteration):
            """Writes the same few contents repeatedly, and deletes some of the objects."""
            key, body = f"busy-{number}/{iteration % 7}", BODIES[(iteration + number) % len(BODIES)]
            cluster[number].s3.put_object(Bucket="home", Key=key, Body=body)
            expected[key] = body
            if iteration % 3 == 0:
                cluster[number].s3.delete_object(Bucket="home", Key=key)
                del expected[key]

        with Writers(3, write, pause) as writers:
            for key in to_delete:
                cluster[2].s3.delete_object(Bucket="home", Key=key)
            cluster[0].s3.abort_multipart_upload(Bucket="home", Key="never", UploadId=upload)
            start = time.monotonic()
            wait_until(
                lambda: not any(blocks(home) & garbage for home in cluster),
                SWEEP_TIMEOUT,
                "the garbage is gone from every disk",
            )
            print(f"freed on all disks after {time.monotonic() - start:.0f} s, {sum(writers.done)} writes meanwhile")
            # The writers continue for one more sweep, which covers what they have replaced.
            time.sleep(SWEEP_INTERVAL)
        assert expected
        for home in cluster:
            assert home.get("stays") == bytes_of(3 * MIB, 99)
            for key, body in expected.items():
                assert home.get(key) == body, (home.name, key)
        for key in [*expected, "stays"]:
            cluster[0].s3.delete_object(Bucket="home", Key=key)
        wait_until_swept(cluster, lambda: not any(blocks(home) for home in cluster), "nothing is left on any disk")


def leave_garbage_on_an_offline_node(cluster):
    """Returns the blocks that only the last of three nodes still has."""
    cluster[0].put("stays", bytes_of(MIB, 1))
    before = cluster.wait_until_replicas_match(REPLICATION_TIMEOUT)
    cluster[0].put("doomed", bytes_of(9 * MIB, 2))
    garbage = cluster.wait_until_replicas_match(REPLICATION_TIMEOUT) - before
    cluster[2].kill_tree()
    survivors = [cluster[0], cluster[1]]
    cluster[1].s3.delete_object(Bucket="home", Key="doomed")
    wait_until(
        lambda: not any(home.trousseau("sweep").returncode for home in survivors),
        MEMBERSHIP_TIMEOUT,
        "the survivors lead all shards",
    )
    wait_until_swept(
        survivors, lambda: not any(blocks(home) & garbage for home in survivors), "the survivors free it"
    )
    return garbage


def test_returning_disk_drops_deleted_blocks():
    with Cluster.of(3) as cluster:
        garbage, survivors = leave_garbage_on_an_offline_node(cluster), [cluster[0], cluster[1]]
        restarted = cluster.restart(2)
        assert blocks(restarted) >= garbage

        def is_clean():
            """The scheduled sweep must remove the garbage. Meanwhile `status` must not report
            garbage as data at risk."""
            status = cluster[0].cluster_status()
            assert status["state"] in ("safe", "degraded", "not known yet"), status
            assert not any(blocks(home) & garbage for home in survivors), "no deleted block returns"
            return not blocks(restarted) & garbage

        start = time.monotonic()
        wait_until(is_clean, CATCH_UP_TIMEOUT, "the returned node has dropped the garbage")
        print(f"dropped {time.monotonic() - start:.0f} s after the node's return")
        wait_until(
            lambda: cluster[0].cluster_status()["done"], CATCH_UP_TIMEOUT, "all three nodes are in sync"
        )
        assert all(home.get("stays") == bytes_of(MIB, 1) for home in cluster)


@pytest.mark.long
def test_garbage_raises_no_lasting_alarm_after_a_time_without_a_quorum():
    with Cluster.of(3) as cluster:
        garbage = leave_garbage_on_an_offline_node(cluster)
        with ExitStack() as pauses:
            def pause_metadata():
                """A supervisor replaces a hung service, and the new one votes only after 2 s."""
                for number in (0, 1):
                    pauses.enter_context(cluster[number].paused("metadata"))

            pause_metadata()
            restarted = cluster.restart(2)
            wait_until(
                lambda: pause_metadata() or "did not report which blocks" in restarted.log(),
                120, "its inquiry times out", interval_max=0.2,
            )
        wait_until(
            lambda: not blocks(restarted) & garbage and cluster[0].cluster_status()["done"],
            2 * CATCH_UP_TIMEOUT,
            cluster[0].cluster_status,
        )
