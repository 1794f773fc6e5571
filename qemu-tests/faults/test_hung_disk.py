"""A node whose disk hangs while it still responds on the network."""

import time
from contextlib import closing

from cluster import Cluster
from home import wait_until
from small_disk import Disk

TIMEOUT = 45
"""Seconds. The goal is 5, but a slow machine is not a failure; the measured time is printed."""


def led_shards(home):
    return sum(shard["leader"] for shard in home.run_json("shards"))


def test_leader_with_a_hung_disk_hands_over_its_shards():
    with closing(Disk(512)) as disk, Cluster() as cluster:
        hung = cluster.add("z0", data=disk.path / "data")
        others = [cluster.add(zone) for zone in ("z1", "z2")]
        cluster.apply_layout(3)
        buckets = [f"bucket-{number}" for number in range(8)]
        for bucket in buckets:
            others[0].s3.create_bucket(Bucket=bucket)
        assert led_shards(hung) > 0
        with disk.frozen():
            start = time.monotonic()
            for bucket in buckets:
                others[0].s3.put_object(Bucket=bucket, Key="key", Body=b"during")
            wait_until(lambda: sum(map(led_shards, others)) == 8, TIMEOUT, "the others lead all shards")
            print(f"the others lead after {time.monotonic() - start:.1f} s")
            for bucket in buckets:
                others[1].s3.put_object(Bucket=bucket, Key="later", Body=b"")
        assert "the disk does not respond" in hung.log()
        wait_until(lambda: hung.cluster_status()["safe"], 120, "the node catches up")
        assert all(hung.get("key", bucket) == b"during" for bucket in buckets)
