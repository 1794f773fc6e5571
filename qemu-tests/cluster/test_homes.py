"""Three nodes in separate networks, each with its own address, form one cluster. Their traffic is
encrypted, and only invited nodes can join."""

import time

import pytest

from cluster import MEMBERSHIP_TIMEOUT
from home import wait_until
from homes import Homes
from samples import MIB, bytes_of
from wires import mesh_address


@pytest.fixture(scope="module")
def homes():
    with Homes.of(3, at_most=5) as homes:
        yield homes


def members_of(home):
    """This node's `members` output, keyed by node name."""
    return {item["name"]: item for item in home.run_json("members")}


def all_alive(homes):
    states = [item["state"] for home in homes for item in members_of(home).values()]
    return len(states) == len(homes) ** 2 and set(states) == {"alive"}


def test_nodes_in_separate_networks_form_one_cluster(homes):
    assert len({home.host for home in homes}) == 3
    for number, home in enumerate(homes):
        home.put(f"from-{number}", bytes_of(2 * MIB, number))
    for home in homes:
        for number in range(3):
            assert home.get(f"from-{number}") == bytes_of(2 * MIB, number)
        addresses = {name: item["mesh"] for name, item in members_of(home).items()}
        assert addresses == {f"n{number}": homes.mesh_of(number) for number in range(3)}


def test_traffic_between_nodes_is_encrypted(homes, tmp_path, report):
    capture = tmp_path / "wire"
    homes.capture(capture)
    secret = b"Nobody but the two of us needs to know this."
    homes[0].s3.create_bucket(Bucket="diary-of-a-homeowner")
    homes[0].put("where-the-key-lies", secret, bucket="diary-of-a-homeowner")
    homes[1].put("large-secret", secret * 60_000, bucket="diary-of-a-homeowner", Metadata={"said-to": "the-neighbour"})
    key = homes[2].run_json("key", "create", "guest-of-the-house")
    assert homes[2].get("large-secret", bucket="diary-of-a-homeowner") == secret * 60_000
    assert homes[1].get("where-the-key-lies", bucket="diary-of-a-homeowner") == secret
    token = homes[0].invitation()
    homes.capture(None)
    captured = capture.read_bytes()
    report(f"{len(captured) >> 10} KiB were captured")
    assert len(captured) > 2 * len(secret) * 60_000, "the capture contains the blocks"
    secrets = [
        secret,
        b"diary-of-a-homeowner",
        b"where-the-key-lies",
        b"large-secret",
        b"the-neighbour",
        b"guest-of-the-house",
    ]
    secrets += [key["access_key"].encode(), key["secret_key"].encode(), token.encode()]
    secrets += [word for credential in ("access_key", "secret_key") for word in [homes[0].ready[credential].encode()]]
    for value in secrets:
        assert value not in captured, value


def test_node_with_a_new_address_is_found_again(homes, report):
    # The link is cut first, so that the other nodes do not notice that the node has stopped.
    homes.cut_off([2])
    homes[2].kill_tree()
    old = homes.mesh_of(2)
    homes.change_address(2)
    homes.heal()
    homes[0].put("while-it-moved", bytes_of(300_000))
    restarted = homes.restart(2)
    new = homes.mesh_of(2)
    assert new != old
    for home in homes:
        wait_until(
            lambda: members_of(home)["n2"]["mesh"] == new and members_of(home)["n2"]["state"] == "alive",
            MEMBERSHIP_TIMEOUT,
            f"{home.name} knows the new address",
        )
    assert restarted.get("while-it-moved") == bytes_of(300_000)
    restarted.put("from-the-new-line", bytes_of(300_000, 1))
    assert homes[0].get("from-the-new-line") == homes[1].get("from-the-new-line") == bytes_of(300_000, 1)
    # The write needs this node now, so no request may still wait for a response from its old
    # address.
    homes.cut_off([1])
    start = time.monotonic()
    homes[0].put("with-the-one-that-moved", b"1")
    report(f"a put that needs it took {time.monotonic() - start:.1f} s")
    homes.heal()
    wait_until(lambda: all_alive(homes), MEMBERSHIP_TIMEOUT, "all nodes see all others alive")


def test_node_is_found_again_after_a_link_failure(homes, report):
    homes[1].put("before", b"1")
    homes.cut_off([1])
    start = time.monotonic()
    wait_until(lambda: members_of(homes[0])["n1"]["state"] != "alive", MEMBERSHIP_TIMEOUT, "it is reported as down")
    report(f"reported as down after {time.monotonic() - start:.1f} s")
    step = time.monotonic()
    homes[0].put("while-it-was-away", b"2")
    report(f"a put at another node took {time.monotonic() - step:.1f} s")
    homes.heal()
    start = time.monotonic()
    wait_until(lambda: all_alive(homes), MEMBERSHIP_TIMEOUT, "all nodes see all others alive")
    report(f"found again after {time.monotonic() - start:.1f} s")
    assert homes[1].get("while-it-was-away") == b"2"


def test_token_of_another_cluster_is_refused(homes):
    """A node of this cluster now runs at the address in the token. Its key differs from the key in
    the token."""
    with homes.node_in_network(3) as other_cluster:
        other_cluster.arguments += ["--name", "elsewhere", "--mesh", homes.mesh_of(3)]
        other_cluster.run()
        token = other_cluster.invitation()
    homes.add(zone="z0")
    with homes.node_in_network(4) as outsider:
        outsider.arguments += ["--name", "stranger", "--mesh", homes.mesh_of(4), "--join", token]
        outsider.run(await_ready=False)
        wait_until(
            lambda: "its key is not the expected one" in outsider.log(),
            MEMBERSHIP_TIMEOUT,
            "the outsider's log gives the reason",
        )
        refused = f"connection from {mesh_address(4)}: TLS"
        wait_until(lambda: any(refused in home.log() for home in homes), MEMBERSHIP_TIMEOUT, "a member logs it, too")
        assert "stranger" not in members_of(homes[0])
