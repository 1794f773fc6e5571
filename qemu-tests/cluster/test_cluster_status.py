"""A cluster's `status`: whether the cluster is safe, the impact of losing a node, and the advice.
These tests also cover the progress of a move, the number of copies, and which nodes can leave."""

import time

import pytest

from cluster import SHARDS, Cluster, Writers
from home import Home, wait_until, wait_until_passes
from ports import free_port
from samples import MIB, bytes_of
from variants import LONGER_PAUSES, long

RECOVERY_TIMEOUT = 90
"""Seconds until a cluster is healthy again after a fault."""
WRITE_DURATION_S = 40
"""Seconds: longer than the interval between two sweeps."""
LEADER_MOVE_TIMEOUT = 300
"""Seconds. A new leader keeps its shard for half a minute, and past requests lose their weight
slowly (services/store/metadata/src/cluster/voter_changes.rs)."""


def cluster_status(home):
    """The node's view of its cluster, which it must return within seconds even if other nodes are
    down. A busy node has no view while its own services respond late."""
    def view():
        start = time.monotonic()
        cluster = home.run_json("status").get("cluster", {})
        assert time.monotonic() - start < 10, "status does not wait for nodes that are down"
        return "state" in cluster and cluster

    return wait_until(view, 10, "the node knows the state of its cluster")


def is_healthy(home):
    """Returns the status if so. The next one can differ, because a busy node may report late."""
    status = cluster_status(home)
    return status["safe"] and status["done"] and status


def has_stable_leaders(home):
    """The first node of a new cluster hands shards over to other leaders, so each is briefly
    leaderless."""
    def leaders():
        return {node["node"]: sorted(node["leads"]) for node in cluster_status(home)["nodes"]}

    before = leaders()
    time.sleep(5)
    return leaders() == before


def has_finding(cluster, text):
    return any(text in finding["what"] for finding in cluster["findings"])


def wait_for_finding(home, text):
    """Returns the first status that has the finding."""
    return wait_until(lambda: has_finding(status := cluster_status(home), text) and status, 30, f"status says: {text}")


def advice(cluster, text):
    return [finding["do"] for finding in cluster["findings"] if text in finding["what"]]


def states(cluster):
    return {node["node"]: node["state"] for node in cluster["nodes"]}


@pytest.mark.long
def test_node_whose_membership_hangs_is_not_taken_for_standalone():
    with Cluster.of(2) as cluster, cluster[1].paused("membership"):
        status = cluster[1].run_json("status")
    assert "membership of this node does not answer" in status["cluster"]["unknown"] and status["incomplete"]


def test_status_shows_the_effect_of_a_lost_node():
    with Cluster.of(3) as cluster:
        for number in range(6):
            cluster[number % 3].put(f"before/{number}", bytes_of(100_000, number))

        def is_alive_and_healthy(home):
            status = is_healthy(home)
            return status and states(status) == {"n0": "alive", "n1": "alive", "n2": "alive"} and status

        for home in cluster:
            status = wait_until(lambda: is_alive_and_healthy(home), RECOVERY_TIMEOUT, "three nodes are alive and safe")
            assert status["copies"] == 3 and len(status["shards"]) == SHARDS
            assert all(sorted(shard["voters"]) == ["n0", "n1", "n2"] for shard in status["shards"])
            assert all(node["behind"] == 0 and node["links"] in ("kernel TLS", "relay") for node in status["nodes"])
            assert "Any one zone may be lost" in status["summary"]
            assert sum(len(node["leads"]) for node in status["nodes"]) == SHARDS
        cluster[1].kill_tree()
        first = cluster[0]
        wait_for_finding(first, "n1 in zone z1 does not answer")
        for number in range(6):
            first.put(f"during/{number}", bytes_of(100_000, 100 + number))
        verdict = "No single failure would lose data"
        wait_until(lambda: verdict in cluster_status(cluster[2])["summary"], 30, "two copies are left")

        def assert_degraded():
            for home in (first, cluster[2]):
                status = cluster_status(home)
                assert (status["state"], status["safe"]) == ("degraded", False)
                assert has_finding(status, "n1 in zone z1 does not answer"), status["findings"]
                assert has_finding(status, "is on 2 of 3 voters; missing: n1"), status["findings"]
                assert "Losing zone z0 or z2 would stop the store" in status["summary"]
                assert "layout remove n1" in advice(status, "n1 in zone z1 does not answer")[0]
            text = first.trousseau("status").stdout
            assert text.startswith("The cluster is degraded."), text
            assert "-> Start it again" in text, text

        wait_until_passes(assert_degraded)
        # The last known state of the node is shown.
        lost = next(node for node in cluster_status(first)["nodes"] if node["node"] == "n1")
        assert lost["state"] in ("no answer", "suspect", "gone") and lost["heard"] != "now", lost
        cluster.restart(1)
        wait_until(lambda: all(is_healthy(home) for home in cluster), RECOVERY_TIMEOUT, "safe again")


def follow_advice(home, advice):
    """Runs the suggested commands verbatim; each must succeed."""
    commands = advice.split("`")[1::2]
    assert commands, advice
    for command in commands:
        program, *args = command.split()
        result = home.trousseau(*args)
        assert program == "trousseau" and result.returncode == 0, (command, result.stderr)


@pytest.mark.parametrize("pause", LONGER_PAUSES)
def test_writes_raise_no_alarm_and_node_loss_advice_works(pause):
    with Cluster.of(3) as cluster:
        cluster[0].put("first", b"makes the bucket")
        wait_until(lambda: has_stable_leaders(cluster[0]), RECOVERY_TIMEOUT, "the leaders are stable")
        wait_until(lambda: is_healthy(cluster[0]), RECOVERY_TIMEOUT, "three nodes are safe")

        def write(number, iteration):
            """Writes new objects, and replaces older ones, whose blocks become garbage."""
            cluster[number].s3.put_object(
                Bucket="home", Key=f"{number}/{iteration % 20}", Body=bytes_of(MIB, 1_000 * number + iteration)
            )

        with Writers(3, write, pause) as writers:
            deadline, polls = time.monotonic() + WRITE_DURATION_S, 0
            while time.monotonic() < deadline:
                status = cluster_status(cluster[polls % 3])
                assert "Any one zone may be lost" in status["summary"] and status["safe"], (
                    polls,
                    status["summary"],
                    status["findings"],
                )
                polls += 1
                time.sleep(pause / 4)
        print(f"{polls} status polls during {sum(writers.done)} writes")
        cluster[2].kill_tree()
        first, missing = cluster[0], "n2 in zone z2 does not answer"
        # A revocation is advised only while shard 0 has a leader.
        wait_for_finding(first, missing)
        steps = wait_until(
            lambda: [do for do in advice(cluster_status(first), missing) if "node revoke" in do], 30, "status advises"
        )
        revoke, *alternatives = steps[0].split("; then ")
        follow_advice(first, revoke)
        # No other node can take its place.
        follow_advice(first, alternatives[-1].split(" Or ")[1])
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "two nodes have two copies")
        assert cluster_status(first)["copies"] == 2


@pytest.mark.parametrize("writers", [pytest.param([2], id="once"), long([2, 1], id="twice")])
def test_shard_leaders_move_to_the_zone_that_writes(writers, report):
    with Cluster.of(3) as cluster:
        # These shards hold a store's second to seventh buckets (`shard_of` in
        # services/store/metadata/src/proposer.rs), so they are used whether or not `home` was
        # created first. Shard 0 holds one of these buckets but is excluded, because it also gets
        # other requests. The leadership of unused shards rotates.
        buckets, shards = [f"used-{number}" for number in range(7)], {1, 2, 3, 5, 6}
        for bucket in buckets:
            cluster[0].s3.create_bucket(Bucket=bucket)

        def led_shards(home):
            return {
                shard
                for node in cluster_status(cluster[0])["nodes"]
                if node["node"] == home.name
                for shard in node["leads"]
            }

        for home in (cluster[number] for number in writers):
            def write(number, iteration):
                home.s3.put_object(Bucket=buckets[number], Key=f"{iteration % 50}", Body=b"used")

            with Writers(len(buckets), write, pause=0.25):
                start = time.monotonic()
                wait_until(
                    lambda: led_shards(home) >= shards, LEADER_MOVE_TIMEOUT, f"{home.name} leads the shards it uses"
                )
                report(f"{home.name} leads the shards it uses after {time.monotonic() - start:.0f} s")


def test_with_two_copies_a_second_loss_loses_data():
    with Cluster() as cluster:
        cluster.add(zone="z0", copies="2")
        for zone in ("z1", "z2"):
            cluster.add(zone=zone)
        first = cluster[0]
        for home in cluster:
            cluster.assign(home, 60)
        preview = first.run_json("layout", "preview")
        assert preview["to"]["copies"] == 2, "the first layout has the value of --copies"
        assert {zone["zone"] for zone in preview["zones"]} == {"z0", "z1", "z2"}
        assert preview["usable_bytes_before"] > 0
        assert first.trousseau("layout", "apply").returncode == 0
        status = wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "three nodes keep two copies")
        assert status["copies"] == 2 and all(len(shard["voters"]) == 2 for shard in status["shards"])
        assert "No single failure would lose data" in status["summary"] and "would stop the store" in status["summary"]
        for number in range(20):
            first.put(f"k/{number}", bytes_of(70_000, number))
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "all copies are made")
        cluster[2].kill_tree()

        def assert_at_risk():
            status = cluster_status(first)
            assert has_finding(status, "have only one reachable copy")
            assert has_finding(status, "Losing zone z0 would lose data") and has_finding(
                status, "Losing zone z1 would lose data"
            )
            assert status["state"] in ("at risk", "out of reach")

        wait_until_passes(assert_at_risk)
        cluster.restart(2)
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "safe again")


def test_remaining_nodes_replace_a_lost_node():
    with Cluster.of(4, copies=3) as cluster:
        first = cluster[0]
        for number in range(12):
            first.put(f"k/{number}", bytes_of(200_000, number))
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "four nodes are safe")
        cluster[3].kill_tree()
        wait_for_finding(first, "n3 in zone z3 does not answer")
        assert first.trousseau("node", "revoke", "n3").returncode == 0
        status = wait_for_finding(first, "n3 was revoked")
        assert "`trousseau layout remove n3`" in advice(status, "n3 was revoked")[0]
        for args in (("remove", "n3"), ("apply",)):
            result = first.trousseau("layout", *args)
            assert result.returncode == 0, result.stderr
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "three nodes have three copies")
        for number in range(12):
            assert cluster[1].get(f"k/{number}") == bytes_of(200_000, number)


def test_node_can_leave_only_after_its_data_has_moved():
    with Cluster.of(3, copies=2) as cluster:
        first = cluster[0]
        first.put("k", bytes_of(MIB, 1))
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "safe")
        early = first.trousseau("node", "leave", "n2")
        assert early.returncode == 1 and "stores copies of" in early.stderr and "layout remove n2" in early.stderr
        for args in (("remove", "n2"), ("apply",)):
            assert first.trousseau("layout", *args).returncode == 0
        first.wait_until_moved(RECOVERY_TIMEOUT)
        wait_until(lambda: first.trousseau("node", "leave", "n2").returncode == 0, RECOVERY_TIMEOUT, "n2 leaves")
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "two nodes are safe")
        wait_until(lambda: states(cluster_status(first))["n1"] == "alive", 30, "n1 is alive")
        assert cluster[1].get("k") == bytes_of(MIB, 1)


def test_returning_node_finds_a_leader_that_joined_meanwhile():
    with Cluster.of(2, copies=1) as cluster:
        first, absent = cluster

        def leads_registry(home):
            return any(node["node"] == home.name and 0 in node["leads"] for node in cluster_status(home)["nodes"])

        def remove_from_layout(home):
            for args in (("remove", home.name), ("apply",)):
                wait_until(lambda: first.trousseau("layout", *args).returncode == 0, RECOVERY_TIMEOUT, args[0])

        remove_from_layout(absent)
        first.wait_until_moved(RECOVERY_TIMEOUT)
        wait_until(lambda: len(cluster_status(first)["nodes"][0]["leads"]) == SHARDS, RECOVERY_TIMEOUT, "n0 leads")
        absent.kill_tree()
        newcomer = cluster.add(zone="z2")
        cluster.assign(newcomer, 60)
        remove_from_layout(first)
        wait_until(lambda: leads_registry(newcomer), RECOVERY_TIMEOUT, "the new node leads shard 0")
        cluster.restart(1)
        wait_until(lambda: absent.trousseau("layout").returncode == 0, RECOVERY_TIMEOUT, "n1 reaches the leader")
        assert newcomer.name in [member["name"] for member in absent.run_json("members")]


def test_layout_shows_the_progress_of_a_move():
    with Cluster.of(3) as cluster:
        first = cluster[0]
        for number in range(40):
            cluster[number % 3].put(f"k/{number}", bytes_of(2 * MIB, number))
        wait_until(lambda: is_healthy(first), RECOVERY_TIMEOUT, "all copies are made")
        newcomer = cluster.add(zone="z3")
        cluster.assign(newcomer, 60)
        assert first.trousseau("layout", "apply").returncode == 0
        reports, deadline = [], time.monotonic() + RECOVERY_TIMEOUT
        while time.monotonic() < deadline:
            layout = first.run_json("layout")
            if "moving" not in layout:
                break
            progress = {item["node"]: item for item in layout["moving"].get("progress", [])}
            if newcomer.name in progress and progress[newcomer.name]["blocks"] is not None:
                reports.append(progress[newcomer.name])
                time.sleep(0.2)  # Polls often enough to catch the first report.
        assert "moving" not in first.run_json("layout"), "the move has finished"
        assert reports and reports[0]["blocks"] > 0, "the remaining work is shown from the start"
        assert reports[0]["blocks"] >= reports[-1]["blocks"], "the remaining work decreases"
        moving = [item for item in reports if item["bytes_per_second"] > 0 and item["blocks"] > 0]
        assert all(item["bytes"] > 0 and item["seconds_left"] >= 0 for item in moving)
        status = wait_until(
            lambda: all(map(is_healthy, cluster[1:])) and is_healthy(first), RECOVERY_TIMEOUT, "four nodes are safe"
        )
        assert [node["behind"] for node in status["nodes"]] == [0] * 4


@pytest.mark.parametrize(
    "args, message", [(["--copies", "4"], "expected 1, 2, 3 or 5"), (["--copies", "three"], "expected 1, 2, 3 or 5")]
)
def test_invalid_number_of_copies_is_refused(args, message):
    with Home() as home:
        result = home.trousseau("up", *args)
    assert result.returncode == 2 and message in result.stderr, result.stderr


def test_joining_node_cannot_set_the_number_of_copies():
    with Cluster.of(1) as cluster:
        token = cluster.invitation()
        with Home() as joiner:
            result = joiner.trousseau("up", "--mesh", f"127.0.0.1:{free_port()}", "--join", token, "--copies", "3")
        assert result.returncode == 2 and "applies only to a new cluster" in result.stderr, result.stderr
