"""A service runs on one of three nodes. Its clients on every node reach it, also after it has
moved.

The service and its clients run the qemu-tests/hostile program, which behaves normally here. The
greeter sends each client its location, as verified by the bus, and each node's caller logs every
new response. All nodes run a caller. The third also runs an intruder, which only that node's
manifests allow.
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
BEHAVES = "A well-behaved test service."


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
    return guest_manifest(path, "greeter", 90, "console", tables, BEHAVES, top, part="greeter")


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
    return guest_manifest(directory / f"{name}.toml", name, rank, "console", tables, BEHAVES, part="caller")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("neighbours")
    known = [greeter(directory, "caller"), caller(directory)]
    more = [greeter(directory, "caller", "intruder"), caller(directory), caller(directory, "intruder", 92)]
    with Cluster() as cluster:
        for number, manifests in enumerate([known, known, more]):
            cluster.add(zone=f"z{number}", service=manifests)
        cluster.apply_layout(3)
        cluster.words = [word for path in known for word in ("--service", path)]
        yield cluster


def last_answer(home, client="caller"):
    """The last response that this node's client got: the responder's pid, and the client's location
    as the responder saw it. If the call failed, the third field is the reason."""
    lines = re.findall(rf"{client}\b.*?(?:greeted by (\d+): you are (.*)|not greeted: (.*))", home.log())
    return lines[-1] if lines else None


def host(cluster, among):
    """The number of the node that runs the service, if the same process has responded to the
    clients on all these nodes."""
    answers = {number: last_answer(cluster[number]) for number in among}
    if (
        not all(answer and answer[0] for answer in answers.values())
        or len({answer[0] for answer in answers.values()}) > 1
    ):
        return None
    here = [number for number, answer in answers.items() if answer[1] == "here"]
    others = {number: answer[1] for number, answer in answers.items() if answer[1] != "here"}
    return here[0] if len(here) == 1 and all(place == f"on n{number}" for number, place in others.items()) else None


def answered_from(cluster, among=range(3), but=None, within=MOVE_TIMEOUT):
    """Waits until one process responds to the clients on all these nodes. It must run on one of
    them other than `but`. Returns that node's number."""
    found = wait_until(
        lambda: (at := host(cluster, among)) not in (None, but) and [at],
        within,
        "each client is answered by the same process",
    )
    return found[0]


def process(cluster, at):
    return last_answer(cluster[at])[0]


def alarms(home):
    return [row for row in home.ask("caps") if row["alarm"]]


def test_one_service_answers_clients_on_every_node(cluster):
    at = answered_from(cluster)
    for home in cluster:
        assert home.services()["greeter"]["runs_on"] == [f"n{at}"]
        # This includes the processes of these services, and their streams to other nodes.
        wait_until(lambda: alarms(home) == [], RESPONSE_TIMEOUT, "no process holds an unexplained descriptor")


def test_manifests_show_who_can_reach_the_service(cluster):
    def can(one, other):
        return cluster[0].ask(*cluster.words, "caps", "--can", one, other)["can"]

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
    at = answered_from(cluster)
    before = process(cluster, at)
    left = [number for number in range(3) if number != at]
    cluster[at].kill_tree()
    died = time.monotonic()
    now = answered_from(cluster, left, but=at)
    print(f"answered from n{now} on {len(left)} nodes {time.monotonic() - died:.1f} s after n{at} was killed")
    assert process(cluster, now) != before
    cluster.restart(at)
    assert answered_from(cluster) == now


def test_clients_find_the_next_process_after_a_kill(cluster):
    at = answered_from(cluster)
    before = process(cluster, at)
    cluster[at].kill("greeter")
    died = time.monotonic()
    wait_until(
        lambda: (now := host(cluster, range(3))) is not None and process(cluster, now) != before,
        MOVE_TIMEOUT,
        "all are answered by another process",
    )
    print(f"answered again on all nodes {time.monotonic() - died:.1f} s after it was killed")


def test_serving_node_applies_its_own_manifests(cluster):
    drained = cluster[2]
    assert cluster[0].trousseau("node", "drain", drained.name).returncode == 0
    at = wait_until(
        lambda: {host(cluster, range(3))} - {None, 2}, MOVE_TIMEOUT, "it has moved, and its clients have found it"
    ).pop()
    denied = f'node {drained.name}: its "intruder" asked for "greeting" of "greeter": denied by the manifests'
    wait_until(
        lambda: (last_answer(drained, "intruder") or "???")[2] == "denied by the manifests",
        RESPONSE_TIMEOUT,
        "the intruder is refused",
    )
    wait_until(lambda: denied in cluster[at].log(), RESPONSE_TIMEOUT, "the node that refused it has logged it")
    assert last_answer(drained)[1] == f"on {drained.name}", "the caller of the same node is answered"
    assert cluster[0].trousseau("node", "undrain", drained.name).returncode == 0


def test_placed_service_requires_calls_across_nodes(tmp_path):
    for calls, serves, why in (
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
        assert why in refused.value.log
