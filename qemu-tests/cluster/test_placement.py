"""Services that run on some nodes only, drained nodes, and rolling restarts: three real nodes, a
real service, and a count of its real processes."""

import json
import os
import random
import threading
import time

import pytest

from cluster import Cluster, Writers
from home import Home, hostile_manifest, wait_until
from samples import bytes_of
from variants import PAUSES

MOVE_TIMEOUT = 30
"""Seconds until a dead node's service runs elsewhere: the lease expires (11 s on the leader), shard
0 elects a new leader (5 s), that leader waits out another lease, and the service starts."""
LEASE_TIMEOUT = 14
"""Seconds until an isolated node has stopped its services: the 10 s lease, plus a margin for a busy
machine."""
NAME = f"one-{random.randrange(10**6)}"
"""The name of the service: no other test on this machine has processes with this name."""


def count_processes():
    """The number of processes of the service on this machine, on all nodes."""
    def name(pid):
        try:
            with open(f"/proc/{pid}/cmdline", "rb", buffering=0) as file:
                return file.read(100).split(b"\0")[0].decode(errors="replace")
        except OSError:
            return None

    return sum(name(pid) == NAME for pid in os.listdir("/proc") if pid.isdigit())


class ProcessCounter:
    """Counts the processes continuously; `peak` is the highest count."""

    def __enter__(self):
        self.peak, self.stopped = 0, threading.Event()
        self.thread = threading.Thread(target=self.count)
        self.thread.start()
        return self

    def count(self):
        while not self.stopped.wait(0.05):
            self.peak = max(self.peak, count_processes())

    def __exit__(self, *failure):
        self.stopped.set()
        self.thread.join()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    top = 'placement = { count = 1, zones = "distinct" }'
    path = hostile_manifest(tmp_path_factory.mktemp("placed"), NAME, 0, "", "membership", top=top)
    with Cluster() as cluster:
        for number in range(3):
            cluster.add(zone=f"z{number}", service=path)
        cluster.apply_layout(3)
        yield cluster


def state(home):
    return home.services()[NAME]["state"]


def hosting_node(cluster, nodes=None):
    """The number of the node that runs the service, if exactly one does and the others report it;
    otherwise None."""
    states = {number: state(cluster[number]) for number in nodes or range(len(cluster))}
    ready = [number for number, reported in states.items() if reported == "ready"]
    others = {reported for reported in states.values() if reported != "ready"}
    return ready[0] if len(ready) == 1 and others <= {f"on n{ready[0]}"} else None


def wait_for_placement(cluster, nodes=None, within=MOVE_TIMEOUT):
    found = wait_until(
        lambda: (index := hosting_node(cluster, nodes)) is not None and [index],
        within,
        "the service runs on one node, and the others report that node",
    )
    return found[0]


def led_shards(home):
    return sum(shard["leader"] for shard in home.run_json("shards"))


def test_placed_service_starts_on_a_running_node_that_had_none(tmp_path):
    path = hostile_manifest(tmp_path, "late", 0, "", "membership", top='placement = { count = 1, zones = "any" }')
    with Home.start() as home:
        time.sleep(3)  # the node has reported that it offers nothing
        home.run_json("run", path)
        assert home.services()["late"]["state"] == "ready"


def test_service_with_a_count_of_one_runs_on_one_node(cluster):
    index = wait_for_placement(cluster)
    assert count_processes() == 1
    for home in cluster:
        assert wait_until(lambda: home.services()[NAME]["runs_on"], 30, "the schedule is read") == [f"n{index}"]
        assert home.services()["metadata"]["runs_on"] == []
        assert home.run_json("status")["ready"], "a service on another node does not count as missing"


def test_service_of_a_dead_node_moves_and_never_runs_twice(cluster):
    index = wait_for_placement(cluster)
    survivors = [number for number in range(3) if number != index]
    with ProcessCounter() as counter:
        cluster[index].kill_tree()
        killed_at = time.monotonic()
        new_host = wait_for_placement(cluster, survivors)
        print(f"on n{new_host} {time.monotonic() - killed_at:.1f} s after n{index} was killed")
        cluster.restart(index)
        wait_until(lambda: hosting_node(cluster) == new_host, MOVE_TIMEOUT, "the restarted node reports the new host")
        time.sleep(12)  # Longer than a lease: the result must not change later.
        assert hosting_node(cluster) == new_host
    assert counter.peak == 1


def test_isolated_node_stops_its_service_in_time(cluster):
    index = wait_for_placement(cluster)
    others = [number for number in range(3) if number != index]
    with ProcessCounter() as counter:
        for number in others:
            cluster[number].kill_tree()
        start = time.monotonic()
        wait_until(lambda: count_processes() == 0, LEASE_TIMEOUT, "the service stops when its lease expires")
        print(f"stopped {time.monotonic() - start:.1f} s after the others were killed")
        for number in others:
            cluster.restart(number)
        wait_for_placement(cluster, within=2 * MOVE_TIMEOUT)
    assert counter.peak == 1


def test_drained_node_leads_no_shard_and_still_serves(cluster):
    index = wait_for_placement(cluster)
    drained = cluster[index]
    with ProcessCounter() as counter:
        result = cluster[(index + 1) % 3].trousseau("node", "drain", drained.name)
        assert result.returncode == 0, result.stderr
        new_host = wait_until(
            lambda: {hosting_node(cluster)} - {None, index}, MOVE_TIMEOUT, "the service runs on another node"
        ).pop()
    assert counter.peak == 1
    expected = {home.name: home is drained for home in cluster}
    wait_until(
        lambda: {item["name"]: item["draining"] for item in cluster[new_host].run_json("members")} == expected,
        30,
        "the drain is shown",
    )
    wait_until(lambda: led_shards(drained) == 0, 90, "other nodes lead its shards")
    drained.put("while drained", b"x")
    assert cluster[new_host].get("while drained") == b"x"
    # From now on the node may lead shards again, if requests come through it; nothing moves until
    # there is a reason.
    assert drained.trousseau("node", "undrain", drained.name).returncode == 0
    wait_until(
        lambda: not any(item["draining"] for item in cluster[new_host].run_json("members")), 60, "no node is drained"
    )
    assert hosting_node(cluster) == new_host
    refused = drained.trousseau("node", "drain", "nobody")
    assert refused.returncode == 1 and "unknown node" in refused.stderr


@pytest.mark.parametrize("pause", PAUSES)
def test_rolling_restart_causes_no_client_errors(cluster, pause):
    before = [home.restarts() for home in cluster]
    expected = {}

    def write(number, iteration):
        key, body = f"rolling/{number}/{iteration}", bytes_of(20_000 * (1 + iteration % 3), iteration)
        cluster[number].put(key, body)
        expected[key] = body
        assert cluster[(number + 1) % 3].get(key) == body, key

    start = time.monotonic()
    with Writers(3, write, pause):  # Clients would see any failed call of a writer.
        started = wait_until(lambda: start_rolling_restart(cluster[0]), 60, "the rolling restart begins")
        assert started["rolling"] is not None
        seen = []

        def has_finished():
            # The `console` service restarts too, and may not respond now.
            result = cluster[0].trousseau("status", "--json")
            reported = json.loads(result.stdout).get("rolling_restart") if result.returncode == 0 else "no answer"
            seen.extend([] if reported in seen else [reported])
            return reported is None and len(seen) > 1

        wait_until(has_finished, 300, "all nodes are back")
        print(f"three nodes in {time.monotonic() - start:.1f} s, {len(expected)} objects meanwhile:", *seen, sep="\n  ")
    assert expected
    for home, restarts in zip(cluster, before, strict=True):
        for name, count in home.restarts().items():
            if name in ("block-store", "metadata", "s3-frontend", "console"):
                assert count > restarts[name], f"{name} of {home.name} was not restarted"
    assert all(cluster[number % 3].get(key) == body for number, (key, body) in enumerate(expected.items()))


def start_rolling_restart(home):
    result = home.trousseau("restart", "--rolling", "--json")
    if result.returncode:
        # The cluster may still be recovering; the refusal has to name the reason.
        assert "shard" in result.stderr or "leads" in result.stderr, result.stderr
        return None
    return json.loads(result.stdout)


def test_rolling_restart_needs_a_majority_in_each_shard(cluster):
    cluster[2].kill_tree()
    wait_until(lambda: not cluster[0].trousseau("shards").returncode, 30, "`shards` responds")
    time.sleep(6)  # Until the leaders have noticed.
    refused = cluster[0].trousseau("restart", "--rolling")
    assert refused.returncode == 1
    assert "no majority without" in refused.stderr or "has no leader" in refused.stderr, refused.stderr
    cluster.restart(2)
