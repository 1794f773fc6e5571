"""A cluster of several nodes, each with its own process tree: real clients, and the loss of any one
node."""

import json
import os
import re
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster, Writers
from home import Home, program, wait_until
from ports import free_port
from samples import MIB, bytes_of
from variants import PAUSES

SIZES = [0, 100, 20_000, MIB, 9 * MIB]
MESH_PORT_OFFSET = 100
"""The distance from a node's S3 port to its mesh port (init/trousseau/src/nodes.rs)."""


def test_every_node_serves_the_objects_of_all_nodes(cluster):
    objects = {}
    for number, home in enumerate(cluster):
        for size in SIZES:
            key, body = f"{number}/{size}", bytes_of(size, number)
            home.put(key, body)
            objects[key] = body
    for home in cluster:
        for key, body in objects.items():
            assert home.get(key) == body, (home.name, key)
        listed = home.s3.list_objects_v2(Bucket="home")["Contents"]
        assert {item["Key"] for item in listed} >= set(objects)
    cluster[1].s3.delete_object(Bucket="home", Key="0/100")
    for home in cluster:
        with pytest.raises(ClientError):
            home.get("0/100")
    cluster.wait_until_replicas_match()


def test_one_of_32_concurrent_creations_succeeds(cluster):
    cluster[0].put("first")
    for round in range(4):
        def create(number):
            try:
                cluster[number % 3].s3.put_object(
                    Bucket="home", Key=f"race-{round}", Body=str(number).encode(), IfNoneMatch="*"
                )
                return number
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (409, 412), error
                return None

        with ThreadPoolExecutor(32) as pool:
            winners = [number for number in pool.map(create, range(32)) if number is not None]
        assert len(winners) == 1
        assert all(home.get(f"race-{round}") == str(winners[0]).encode() for home in cluster)


def test_any_one_node_can_fail_and_return(cluster):
    expected = {}
    for lost in range(3):
        cluster[lost].kill_tree()
        start, slowest = time.monotonic(), 0
        survivors = [home for home in cluster if home is not cluster[lost]]
        for number in range(60):
            key, body = f"without-{lost}/{number}", bytes_of(30_000, number)
            step = time.monotonic()
            survivors[number % 2].put(key, body)
            assert survivors[1 - number % 2].get(key) == body
            slowest = max(slowest, time.monotonic() - step)
            expected[key] = body
        print(f"without n{lost}: 60 puts and gets in {time.monotonic() - start:.1f} s, the slowest {slowest:.1f} s")
        restarted = cluster.restart(lost)
        assert all(restarted.get(key) == body for key, body in expected.items())
        cluster.wait_until_replicas_match()


def test_revoked_permission_takes_effect_on_all_nodes(cluster):
    cluster[0].put("secret", b"x")
    key = cluster[0].run_json("key", "create", f"guest-{time.time_ns()}")
    cluster[0].trousseau("key", "allow", key["access_key"], "--bucket", "home", "--read")
    guests = [home.client(key) for home in cluster]
    for guest in guests:
        assert guest.get_object(Bucket="home", Key="secret")["Body"].read() == b"x"
    cluster[1].trousseau("key", "deny", key["access_key"], "--bucket", "home", "--read")
    for guest in guests:
        with pytest.raises(ClientError) as refused:
            guest.get_object(Bucket="home", Key="secret")
        assert refused.value.response["Error"]["Code"] == "AccessDenied"


@pytest.mark.parametrize("pause", PAUSES)
def test_joining_node_gets_its_share_during_writes(pause):
    with Cluster.of(3) as cluster:
        expected = {}

        def write(_, iteration):
            key, body = f"steady/{iteration}", bytes_of(70_000, iteration)
            cluster[iteration % 3].put(key, body)
            expected[key] = body

        first = cluster[0]
        first.put("begin")
        with Writers(1, write, pause):
            newcomer = cluster.add(zone="z3")
            cluster.assign(newcomer, 30)
            preview = first.run_json("layout", "preview")
            assert [item["node"] for item in preview["moves"]] == [newcomer.name]
            assert preview["moves"][0]["partitions"] == 192
            version = first.run_json("layout")["version"]
            assert first.trousseau("layout", "apply", "--version", str(version)).returncode == 0
            late = first.trousseau("layout", "apply", "--version", str(version))
            assert late.returncode == 1 and "has changed" in late.stderr
            first.wait_until_moved()
        shares = {item["node"]: item["partitions"] for item in first.run_json("layout")["present"]["nodes"]}
        assert shares == {home.name: 192 for home in cluster}
        assert expected
        for home in cluster:
            assert all(home.get(key) == body for key, body in expected.items())


def test_gateway_serves_and_stores_nothing():
    with Cluster.of(3) as cluster:
        gateway = cluster.add(zone="z0", capacity="0")
        gateway.put("via gateway", bytes_of(2 * MIB, 1))
        assert gateway.get("via gateway") == cluster[2].get("via gateway") == bytes_of(2 * MIB, 1)
        cluster.wait_until_replicated()
        wait_until(lambda: "incomplete" not in gateway.run_json("status"), 60, "all checks finish on a gateway")


def test_follower_can_issue_invitations():
    with Cluster.of(1) as cluster:
        follower = cluster.add(zone="z1")
        invitation = follower.run_json("invite")
        assert invitation["addresses"] == [follower.arguments[follower.arguments.index("--mesh") + 1]]
        assert len(cluster.add(zone="z2", join=invitation["token"]).run_json("members")) == 3


def test_node_without_a_valid_token_cannot_join():
    with Cluster.of(1) as cluster, Cluster.of(1) as other_cluster:
        token = cluster.invitation()
        cluster.add(zone="z1")
        used = cluster[1].arguments[cluster[1].arguments.index("--join") + 1]
        cases = [
            (used, 1, "has used this token; create a new one with `trousseau node invite`"),
            (token[:40] + "A" * 10 + token[50:], 2, "invalid token"),
        ]
        for join, status, reason in cases:
            with Home() as outsider:
                outsider.arguments += ["--join", join, "--mesh", f"127.0.0.1:{free_port()}", "--name", "stranger"]
                outsider.run(await_ready=False)
                assert outsider.launcher.wait(40) == status
                last = outsider.log().splitlines()[-1] if status == 1 else outsider.log()
                assert reason in last
        wait_until(lambda: any("not admitted" in home.log() for home in cluster), 30, "a member logs the refusal")
        assert other_cluster[0].run_json("members") and len(cluster[0].run_json("members")) == 2


def test_one_command_runs_a_cluster_on_one_machine(tmp_path):
    with Home(data=tmp_path / "all", port=free_port(1, 2, *range(MESH_PORT_OFFSET, MESH_PORT_OFFSET + 3))) as home:
        home.arguments += ["--nodes", "3", "--zones", "3", "--web", f"127.0.0.1:{free_port(1, 2)}"]
        home.run()
        nodes = home.ready["nodes"]
        assert [(node["name"], node["zone"]) for node in nodes] == [("n1", "z1"), ("n2", "z2"), ("n3", "z3")]
        for node in nodes:
            home.web_port = int(node["web"].rpartition(":")[2])
            assert home.visit("nobody.example")[0] == 404
        home.put("k", b"v")
        second = subprocess.run(
            [program(), "--data", home.data / "n2", "layout", "--json"], capture_output=True, text=True, timeout=60
        )
        layout = json.loads(second.stdout)
        assert 3 in (layout["present"]["copies"], layout.get("moving", {}).get("to", {}).get("copies"))

        os.kill(nodes[2]["pid"], signal.SIGTERM)
        command = re.compile(r"trousseau up --data (\S+) --s3 \S+:(\d+)$", re.M)
        command = wait_until(lambda: command.search(home.log()), 60, "the log says how to start the stopped node")
        with Home(data=command[1], port=int(command[2])) as third:
            third.run()
            assert third.get("k") == b"v", "it rejoins without a --mesh option"
        assert home.stop() == 0
