"""Disaster recovery: the survivors continue after a majority is permanently lost, and nodes find
each other after all addresses have changed."""

import itertools

from cluster import SHARDS, Cluster
from home import wait_until
from samples import bytes_of, keys_of

TIMEOUT = 90
"""Seconds."""
OBJECTS = {f"object-{size}": bytes_of(size) for size in (100, 20_000, 200_000)}


def fill(home, buckets):
    for bucket in buckets:
        for key, body in OBJECTS.items():
            home.put(key, body, bucket)


def check_objects(home, buckets):
    for bucket in buckets:
        assert {key: home.get(key, bucket) for key in OBJECTS} == OBJECTS, bucket


def refusal(home, *args):
    result = home.trousseau("cluster", *args)
    assert result.returncode != 0, result.stdout
    return result.stderr


def wait_for_plan(home, *lost):
    """The text of the plan, as soon as the lost nodes are considered down."""
    result = None

    def is_planned():
        nonlocal result
        result = home.trousseau("cluster", "recover", *lost)
        return result.returncode == 0

    wait_until(is_planned, TIMEOUT, lambda: result.stderr)
    return result.stdout


def states(home):
    return {member["name"]: member["state"] for member in home.run_json("members")}


def wait_until_done(home):
    wait_until(lambda: home.cluster_status()["done"], TIMEOUT, lambda: home.trousseau("status").stdout)


def test_survivor_recovers_from_two_successive_majority_losses():
    buckets = [f"bucket-{number}" for number in range(SHARDS)]
    with Cluster.of(3) as cluster:
        first, second, survivor = cluster
        fill(survivor, buckets)
        cluster.wait_until_replicas_match()
        assert "usage" in refusal(survivor, "recover", "--confirm")
        assert "unknown node" in refusal(survivor, "recover", "n9", "--confirm")
        assert "is this node" in refusal(survivor, "recover", "n2", "--confirm")
        assert "n0 still responds" in refusal(survivor, "recover", "n0", "n1", "--confirm")
        first.kill_tree()
        wait_until(
            lambda: "alive" not in (states(survivor)["n0"], states(second)["n0"]), TIMEOUT, "n0 is reported as down"
        )
        assert "node revoke n0`" in refusal(survivor, "recover", "n0", "--confirm")
        second.kill_tree()
        assert "n1 does not respond" in refusal(survivor, "recover", "n0", "--confirm")

        plan = wait_for_plan(survivor, "n0", "n1")
        assert "Nothing was changed" in plan and "old data among themselves" in plan
        assert "left" not in states(survivor).values()
        advice = "cluster recover n0 n1`"
        wait_until(lambda: advice in survivor.trousseau("status").stdout, TIMEOUT, "status names the command")

        result = survivor.run_json("cluster", "recover", "n0", "n1", "--confirm")
        assert [(shard["source"], shard["node"]) for shard in result["shards"]] == [("replica", "n2")] * SHARDS
        assert (result["partitions_lost"], result["copies_after"]) == (0, 1)
        check_objects(survivor, buckets)
        fill(survivor, ["afterwards"])
        buckets.append("afterwards")
        assert "cluster recover n0 n1 --confirm" in survivor.trousseau("logs", "--audit").stdout
        assert survivor.run_json("cluster", "recover", "n0", "n1", "--confirm")["recovered"]

        # The lost nodes return with a quorum of their own, but do not affect the survivors.
        survivor.kill_tree()
        second.run(await_ready=False)
        cluster.restart(0)
        cluster.restart(2)
        first.s3.delete_object(Bucket=buckets[0], Key="object-100")
        assert states(survivor) == {"n0": "left", "n1": "left", "n2": "alive"}
        swept = survivor.run_json("sweep")
        assert swept["seen"] > 0 and (swept["removed"], swept["waiting"]) == (0, 0)
        check_objects(survivor, buckets)
        for home in (first, second):
            home.end()

        # A new node receives everything, and can be the survivor of the next loss.
        cluster.homes = [survivor]
        new = cluster.add(zone="new")
        cluster.apply_layout(2)
        for home in cluster:
            home.kill_tree()
        new.run(await_ready=False)
        wait_for_plan(new, "n2")
        new.run_json("cluster", "recover", "n2", "--confirm")
        check_objects(new, buckets)
        new.wait_until_serving()


def test_survivors_recover_from_lost_shards_and_partitions():
    buckets = [f"bucket-{number}" for number in range(SHARDS)]
    with Cluster.of(3, copies=1) as cluster:
        lost, *survivors = cluster
        fill(lost, buckets)
        # A third of these objects belong to the lost partitions.
        scattered = [f"scattered-{number}" for number in range(24)]
        for bucket, key in itertools.product(buckets, scattered):
            lost.put(key, bytes_of(70_000, key), bucket)
        lost.kill_tree()
        # The survivors have shard 0 only.
        plan = wait_for_plan(survivors[0], "n0")
        result = survivors[1].run_json("cluster", "recover", "n0", "--confirm")
        assert [shard["source"] for shard in result["shards"]] == ["replica"] + ["empty"] * (SHARDS - 1)
        assert f"in {result['partitions_lost']} of 256 partitions" in plan
        assert 80 <= result["partitions_lost"] <= 90
        (kept,) = result["shards"][0]["buckets"]
        assert survivors[0].get("object-100", kept) == OBJECTS["object-100"]
        for bucket in set(buckets) - {kept}:
            assert f"All objects of {bucket}," in plan
            assert keys_of(survivors[0].s3.list_objects_v2(Bucket=bucket)) == []

        def damaged():
            return {
                (item["bucket"], item["key"]) for item in survivors[0].cluster_status()["damaged_objects"]
            }

        wait_until(lambda: damaged() & {(kept, key) for key in scattered}, TIMEOUT, "lost objects are reported")
        survivors[0].s3.delete_objects(Bucket=kept, Delete={"Objects": [{"Key": key} for key in scattered]})
        # Some of these 16 blocks belong to the lost partitions.
        fill(survivors[0], buckets)
        check_objects(survivors[1], buckets)
        wait_until_done(survivors[0])


def test_one_command_reconnects_nodes_that_have_all_moved():
    with Cluster.of(3) as cluster:
        fill(cluster[0], ["home"])
        addresses = [cluster.mesh() for _ in cluster]
        for home in cluster:
            home.kill_tree()
        for home, address in zip(cluster, addresses, strict=True):
            home.arguments[home.arguments.index("--mesh") + 1] = address
            home.run(await_ready=False)
        for home in cluster:
            wait_until(lambda: home.trousseau("shards").returncode == 0, TIMEOUT, f"{home.name} runs")
        assert states(cluster[0]) == {"n0": "alive", "n1": "gone", "n2": "gone"}
        assert "usage" in refusal(cluster[0], "reconnect", addresses[1])
        assert "unknown node" in refusal(cluster[0], "reconnect", f"n9={addresses[1]}")

        result = cluster[0].run_json("cluster", "reconnect", f"n1={addresses[1]}", f"n2={addresses[2]}")
        assert result == {"connected": ["n1", "n2"], "silent": []}
        for home in cluster:
            wait_until(lambda: set(states(home).values()) == {"alive"}, TIMEOUT, f"{home.name} reaches all")
            check_objects(home, ["home"])

        # Once the nodes have stored the new addresses, the next start needs no command. Loopback
        # addresses are stored only in the roster, which each node updates in the background.
        wait_until_done(cluster[0])
        for home, address in itertools.product(cluster, addresses):
            roster = home.data / "roster"
            wait_until(lambda: address.encode() in roster.read_bytes(), TIMEOUT, f"{home.name} stores {address}")
        for home in cluster:
            home.kill_tree()
        cluster[1].run(await_ready=False)
        cluster.restart(2).wait_until_serving()
