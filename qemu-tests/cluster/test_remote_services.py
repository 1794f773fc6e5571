"""A service runs on one of three nodes. Its clients on every node reach it, also after it has
moved.

The service and its clients run the qemu-tests/hostile program, which behaves normally here. The
greeter tells each client which node it called from, as verified by the bus, and each node's caller
logs every new response. All nodes run a caller. The third node also runs an intruder, which only
that node's manifests allow.
"""

import re
import time

import pytest

from cluster import Cluster
from home import DidNotStart, Home, guest_manifest, wait_until

MOVE_TIMEOUT = 60
"""Seconds until a dead node's service runs elsewhere (13 to 20 s, test_placement.py) and every
client has found it, which takes at most one more refused call (20 s)."""
RESPONSE_TIMEOUT = 60
"""Seconds until a request that involves two nodes is done, on a busy machine."""
ABOUT = "A well-behaved test service."


def greeter(directory, *clients, across="across = true"):
    tables = f"""
[[grant]]
name = "door"
kind = "door"
why = "Accepts clients."

[[serves]]
conversation = "greeting"
to = [{", ".join(f'"{client}"' for client in clients)}]
{across}
why = "Sends each client its location."
"""
    path, top = directory / f"greeter-of-{len(clients)}.toml", 'placement = { count = 1, zones = "distinct" }'
    return guest_manifest(path, "greeter", 90, "console", tables, ABOUT, top, part="greeter")


def caller(directory, name="caller", rank=91, across="across = true"):
    tables = f"""
[[grant]]
name = "bus"
kind = "bus"
why = "Connections by name."

[[calls]]
service = "greeter"
conversation = "greeting"
{across}
why = "Requests its location."
"""
    return guest_manifest(directory / f"{name}.toml", name, rank, "console", tables, ABOUT, part="caller")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("neighbours")
    common = [greeter(directory, "caller"), caller(directory)]
    with_intruder = [greeter(directory, "caller", "intruder"), caller(directory), caller(directory, "intruder", 92)]
    with Cluster() as cluster:
        for number, manifests in enumerate([common, common, with_intruder]):
            cluster.add(zone=f"z{number}", service=manifests)
        cluster.apply_layout(3)
        cluster.service_args = [word for path in common for word in ("--service", path)]
        yield cluster


def last_response(home, client="caller"):
    """The last response that this node's client got: the responder's pid, and the client's location
    as the responder saw it. If the call failed, the third field is the reason."""
    lines = re.findall(rf"{client}\b.*?(?:greeted by (\d+): you are (.*)|not greeted: (.*))", home.log())
    return lines[-1] if lines else None


def hosting_node(cluster, nodes):
    """The number of the node that runs the service, if the same process has responded to the
    clients on all these nodes."""
    responses = {number: last_response(cluster[number]) for number in nodes}
    if (
        not all(response and response[0] for response in responses.values())
        or len({response[0] for response in responses.values()}) > 1
    ):
        return None
    local = [number for number, response in responses.items() if response[1] == "here"]
    others = {number: response[1] for number, response in responses.items() if response[1] != "here"}
    return (
        local[0]
        if len(local) == 1 and all(location == f"on n{number}" for number, location in others.items())
        else None
    )


def wait_for_host(cluster, nodes=range(3), excluding=None, within=MOVE_TIMEOUT):
    """Waits until one process responds to the clients on all these nodes. It must run on one of
    them other than `excluding`. Returns that node's number."""
    found = wait_until(
        lambda: (index := hosting_node(cluster, nodes)) not in (None, excluding) and [index],
        within,
        "one process serves all clients",
    )
    return found[0]


def responder_pid(cluster, index):
    return last_response(cluster[index])[0]


def test_one_service_answers_clients_on_every_node(cluster):
    index = wait_for_host(cluster)
    for home in cluster:
        assert wait_until(lambda: home.services()["greeter"]["runs_on"], 30, "the schedule is read") == [f"n{index}"]
        # This includes the processes of these services, and their streams to other nodes.
        home.wait_until_no_alarm(RESPONSE_TIMEOUT)


def test_manifests_show_who_can_reach_the_service(cluster):
    def can(one, other):
        return cluster[0].run_json(*cluster.service_args, "caps", "--can", one, other)["can"]

    assert can("caller", "elsewhere:greeter") and can("caller", "greeter")
    assert (
        not can("greeter", "elsewhere:greeter")
        and not can("s3-frontend", "elsewhere:greeter")
        and not can("caller", "metadata")
    )
    unknown = cluster[0].trousseau("caps", "--can", "caller", "greeter")
    assert unknown.returncode == 1 and 'no manifest mentions "caller"' in unknown.stderr, (
        "only their own manifests mention them"
    )


def test_clients_find_the_service_after_its_node_dies(cluster):
    index = wait_for_host(cluster)
    before = responder_pid(cluster, index)
    survivors = [number for number in range(3) if number != index]
    cluster[index].kill_tree()
    killed_at = time.monotonic()
    new_host = wait_for_host(cluster, survivors, excluding=index)
    print(f"served from n{new_host} to {len(survivors)} nodes {time.monotonic() - killed_at:.1f} s after the kill")
    assert responder_pid(cluster, new_host) != before
    cluster.restart(index)
    assert wait_for_host(cluster) == new_host


def test_clients_find_the_next_process_after_a_kill(cluster):
    index = wait_for_host(cluster)
    before = responder_pid(cluster, index)
    cluster[index].kill("greeter")
    killed_at = time.monotonic()
    wait_until(
        lambda: (
            (new_host := hosting_node(cluster, range(3))) is not None and responder_pid(cluster, new_host) != before
        ),
        MOVE_TIMEOUT,
        "a new process serves all clients",
    )
    print(f"served again on all nodes {time.monotonic() - killed_at:.1f} s after it was killed")


def test_serving_node_applies_its_own_manifests(cluster):
    drained = cluster[2]
    assert cluster[0].trousseau("node", "drain", drained.name).returncode == 0
    index = wait_until(
        lambda: {hosting_node(cluster, range(3))} - {None, 2},
        MOVE_TIMEOUT,
        "it has moved, and its clients have found it",
    ).pop()
    denied = f'node {drained.name}: its "intruder" asked for "greeting" of "greeter": denied by the manifests'
    wait_until(
        lambda: (last_response(drained, "intruder") or "???")[2] == "denied by the manifests",
        RESPONSE_TIMEOUT,
        "the intruder is refused",
    )
    wait_until(lambda: denied in cluster[index].log(), RESPONSE_TIMEOUT, "the node that refused it has logged it")
    assert last_response(drained)[1] == f"on {drained.name}", "the caller on the same node is served"
    assert cluster[0].trousseau("node", "undrain", drained.name).returncode == 0


def test_placed_service_requires_calls_across_nodes(tmp_path):
    for calls, serves, message in (
        (
            "",
            "",
            "greeter has a `placement` and may run on another: "
            "write `across = true` into this call and into what greeter serves",
        ),
        ("across = true", "", "across nodes, which greeter serves to it on its own node only"),
    ):
        manifests = [greeter(tmp_path, "caller", across=serves), caller(tmp_path, across=calls)]
        with pytest.raises(DidNotStart) as refused:
            Home.start(services=manifests).end()
        assert message in refused.value.log
