"""Failures that a cluster survives without an error for clients, and the recovery after a power
failure of all nodes. (Random faults: test_hour_of_faults.py.)"""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import SHARDS
from history import BUCKET, FAILED
from home import wait_until
from homes import Homes
from samples import bytes_of
from variants import PAUSES, long

RECOVERY_TIMEOUT = 120


@pytest.mark.parametrize("pause", PAUSES)
@pytest.mark.parametrize("how", [long("killed"), "cut off"])
def test_loss_of_a_zone_causes_no_client_errors(how, pause, report):
    """The clients use botocore's default retries, and connect only to nodes outside the zone that
    will be lost."""
    with Homes.of(4, zones=3, at_most=4) as homes:
        # Each bucket is in a different shard, and the zone that leads most of the shards is lost.
        buckets = [f"{BUCKET}-{number}" for number in range(SHARDS - 1)]
        for bucket in buckets:
            homes[0].s3.create_bucket(Bucket=bucket)
        # Until a store knows that the move has finished, it requires copies on the first node, too.
        time.sleep(3)
        leads = {node["node"]: len(node["leads"]) for node in homes[0].cluster_status()["nodes"]}
        led, lost = max((sum(leads[homes[number].name] for number in zone), zone) for zone in ([0, 3], [1], [2]))
        survivors = [home for number, home in enumerate(homes) if number not in lost]
        done, failures, timings = threading.Event(), [], []

        def run_client(number):
            s3, bucket = survivors[number % len(survivors)].client(retries=None), buckets[number]
            objects_by_key = {}
            while not done.is_set():
                key, body = (
                    f"{number}/{len(objects_by_key)}",
                    bytes_of([500, 20_000, 200_000][len(objects_by_key) % 3], len(objects_by_key)),
                )
                for call in (
                    lambda: s3.put_object(Bucket=bucket, Key=key, Body=body),
                    lambda: (
                        s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body
                        or failures.append(f"{key}: wrong content")
                    ),
                    lambda: (
                        s3.list_objects_v2(Bucket=bucket, Prefix=f"{number}/", MaxKeys=5)["KeyCount"]
                        or failures.append("the listing is empty")
                    ),
                ):
                    begin = time.monotonic()
                    try:
                        call()
                    except FAILED as error:
                        failures.append(f"client {number}, {key}: {error}")
                    timings.append((begin, time.monotonic()))
                objects_by_key[key] = body
                time.sleep(pause)
            return s3, bucket, objects_by_key

        with ThreadPoolExecutor(len(buckets)) as threads:
            futures = [threads.submit(run_client, number) for number in range(len(buckets))]
            # Keep this short: after a few seconds, each shard's leader moves to a zone that uses
            # it.
            time.sleep(0.5)
            if how == "killed":
                for number in lost:
                    homes[number].launcher.kill()
            else:
                homes.cut_off(lost)
            time.sleep(15)
            done.set()
            objects_by_key = [user.result() for user in futures]
        longest = max(end - begin for begin, end in timings)
        report(
            f"a zone that led {led} of {SHARDS} shards is {how}: "
            f"{len(timings)} responses, the slowest took {longest:.1f} s"
        )
        assert not failures
        for s3, bucket, objects in objects_by_key:
            for key, body in objects.items():
                assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body


def test_first_node_after_a_power_failure_waits_for_a_quorum(report):
    """After a power failure of all nodes, one node alone cannot serve, and it keeps waiting."""
    with Homes.of(3) as homes:
        homes[0].put("kept", b"kept")
        for home in homes:
            home.kill_tree()
        first = homes[1]
        first.run(await_ready=False)
        wait_until(
            lambda: "its access key is not available yet" in first.log(),
            RECOVERY_TIMEOUT,
            "the log names the reason for the wait",
        )
        with pytest.raises(ClientError) as refused:
            homes[1].client().get_object(Bucket="home", Key="kept")
        assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503
        assert first.launcher.poll() is None
        start = time.monotonic()
        homes[2].run(await_ready=False)
        first.wait_until_serving(RECOVERY_TIMEOUT)
        report(f"two of three serve after {time.monotonic() - start:.1f} s")
        assert first.get("kept") == b"kept"
        homes[0].run()
        assert homes[0].get("kept") == b"kept"
