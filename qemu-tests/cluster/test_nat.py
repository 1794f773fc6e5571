"""Clusters of homes behind NAT routers: direct, reverse and relayed paths."""

import filecmp
import os
import statistics
import subprocess
import time
from types import SimpleNamespace

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from clients import environment
from cluster import Writers
from home import wait_until, wait_until_passes
from internet import Internet
from nat import MESH_PORT, NatCluster, NatHome, paths
from router import Router

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")
TIMEOUT = 120
RECONNECT_TIMEOUT = 12
"""TCP alone needs 20 s."""
WEB_PORT = 3902
UPLOAD_MIB = int(os.environ.get("UPLOAD_MIB", "1024"))


@pytest.fixture
def internet():
    with Internet() as internet:
        yield internet


def wait_for_paths(home, **expected):
    wait_until(
        lambda: paths(home) == expected, TIMEOUT, lambda: f"{expected} on {home.name}: {home.run_json('members')}"
    )


def only_relay(home):
    findings = home.run_json("findings")["findings"]
    return next((item["what"] for item in findings if item["subject"] == "only relay"), None)


def assert_depends_on_lille(home):
    output = home.trousseau("status").stdout
    assert "Zone lille is the only way between" in output and "Any one zone may be lost" not in output
    assert "lille" in home.cluster_status()["losses"]["service"]


def members_with_paths(home):
    """A busy node omits the paths."""
    members = home.run_json("members")
    assert all(item["path"] for item in members[1:]), members
    return members


def connections_to(address, *homes):
    return "".join(home.computer.run("ss", "-Htn", "state", "established", "dst", address) for home in homes).strip()


def exchange_objects(*homes):
    """Each node stores an object of several blocks, and the next one reads it. Retries until the
    cluster is available."""

    def exchange():
        for writer, reader in zip(homes, [*homes[1:], homes[0]], strict=True):
            data = os.urandom(2_500_000)
            try:
                with writer.computer.entered():
                    writer.put(writer.name, data)
                with reader.computer.entered():
                    assert reader.get(writer.name) == data
            except (BotoCoreError, ClientError):
                return False
        return True

    wait_until(exchange, TIMEOUT, "each node serves the objects of another")


def test_homes_behind_routers_form_a_cluster_by_invitations(internet):
    open_home = NatHome(internet, 7, forwarded=True)
    closed_home = NatHome(internet, 8, udp=False)
    shared_home = NatHome(internet, 9, carrier_grade=True)
    closed_home.forget_idle_connections(after=8)
    with NatCluster() as cluster:
        lille = cluster.join(open_home, "lille")
        assert "only within this network" in lille.trousseau("invite").stderr
        nantes = cluster.join(closed_home, "nantes", invite=["--address", f"{open_home.public}:{MESH_PORT}"])
        wait_for_paths(nantes, lille="direct")
        # An unreachable node issues an invitation with the address of a node that it can reach.
        brest = cluster.join(shared_home, "brest", inviter=1)
        wait_for_paths(lille, nantes="reverse", brest="reverse")
        wait_for_paths(nantes, lille="direct", brest="relayed by lille")
        wait_for_paths(brest, lille="direct", nantes="relayed by lille")
        [_, first, second] = wait_until_passes(lambda: members_with_paths(brest))
        assert first["address"] == "9.9.0.7:3901" and first["round_trip_ms"] > 0 and second["round_trip_ms"] > 0
        cluster.apply_layout(3)
        exchange_objects(*cluster)
        cluster.wait_until_replicas_match()
        for home in cluster:
            wait_until(lambda: only_relay(home), TIMEOUT, "the only relay is reported")
            wait_until_passes(lambda: assert_depends_on_lille(home))
            assert not home.alarms()

        # After a restart without options, a node still knows the router's address.
        assert brest.stop() == 0
        brest.arguments = []
        cluster.restart(2)
        wait_for_paths(brest, lille="direct", nantes="relayed by lille")

        # Port forwarding in a second home replaces the relay.
        closed_home.configure(forwarded=True)
        wait_for_paths(brest, lille="direct", nantes="direct")
        wait_for_paths(nantes, lille="direct", brest="reverse")
        wait_until(lambda: not any(map(only_relay, cluster)), TIMEOUT, "the finding is gone")

        # Nothing resets the connections to a former address.
        former = shared_home.public
        assert connections_to(former, lille)
        shared_home.change_address("9.9.0.109")
        wait_until(
            lambda: not connections_to(former, lille, nantes), RECONNECT_TIMEOUT,
            lambda: f"these are closed: {connections_to(former, lille, nantes)}",
        )
        wait_until(lambda: "with outdated addresses" in lille.log(), TIMEOUT, "the bus has closed them")

        lille.kill_tree()
        exchange_objects(nantes, brest)


def test_relay_is_replaced_and_new_addresses_are_found(internet):
    sites = [NatHome(internet, 7, forwarded=True, ipv6=True), NatHome(internet, 8, forwarded=True, ipv6=True)]
    closed_home, ipv6_home = NatHome(internet, 9), NatHome(internet, 10, ipv4=False, ipv6=True)
    with NatCluster() as cluster:
        lille = cluster.join(sites[0], "lille")
        paris = cluster.join(sites[1], "paris")
        wait_for_paths(paris, lille="direct")
        nantes = cluster.join(closed_home, "nantes", invite=["--address", f"{sites[0].public}:{MESH_PORT}"])
        brest = cluster.join(ipv6_home, "brest")
        wait_until(lambda: paths(nantes).get("brest"), TIMEOUT, "an IPv4 home reaches an IPv6 home")
        wait_until(lambda: paths(nantes).get("paris") == "direct", TIMEOUT, "the forwarded port is found")

        sites[1].change_address("9.9.0.108")
        wait_until(
            lambda: nantes.run_json("members")[2]["address"] == "9.9.0.108:3901", TIMEOUT, "the new address is used"
        )

        path = wait_until(lambda: paths(brest).get("nantes"), TIMEOUT, "the IPv6 home reaches the IPv4 home")
        relay = path.removeprefix("relayed by ")
        lost, other = (lille, paris) if relay == "lille" else (paris, lille)
        lost.kill_tree()
        wait_for_paths(brest, **{other.name: "direct", "nantes": f"relayed by {other.name}"})
        wait_for_paths(nantes, **{other.name: "direct", "brest": f"relayed by {other.name}"})


def test_mapped_port_and_lan_addresses_are_used(internet):
    closed_home = NatHome(internet, 8)
    with Router(internet, 7) as router, NatCluster() as cluster:
        internet.ip("route del 192.168.7.0/24")
        lille = cluster.join(SimpleNamespace(add_computer=lambda: router.lan), "lille", options=["--open-ports"])
        wait_until(lambda: "9.9.0.7:3901" in lille.run_json("invite")["addresses"], TIMEOUT, "the port is mapped")
        cluster.join(closed_home, "nantes", "attic")
        cellar = cluster.join(closed_home, "nantes", "cellar")
        wait_for_paths(cellar, lille="direct", attic="direct")
        assert [item["address"] for item in wait_until_passes(lambda: members_with_paths(cellar))] == [
            "192.168.1.21:3901", "9.9.0.7:3901", "192.168.1.20:3901",
        ]


@pytest.mark.long
def test_paths_avoid_a_home_that_has_lost_its_port_forwarding(internet, report):
    """Its router keeps the established connections, so the links still work."""
    sites = {"lille": NatHome(internet, 7, forwarded=True), "paris": NatHome(internet, 8, forwarded=True)}
    invite = ["--address", f"{sites['lille'].public}:{MESH_PORT}"]
    with NatCluster() as cluster:
        lille, paris = (cluster.join(site, name, invite=invite) for name, site in sites.items())
        nantes = cluster.join(NatHome(internet, 9), "nantes", invite=invite)
        wait_for_paths(nantes, lille="direct", paris="direct")
        wait_for_paths(lille, nantes="reverse", paris="direct")
        exchange_objects(*cluster)

        sites["lille"].configure(forwarded=False)
        started = time.monotonic()
        for home in cluster:
            home.kill("metadata")
        exchange_objects(*cluster)
        report(f"new connections work after {time.monotonic() - started:.0f} s")
        wait_for_paths(nantes, lille="relayed by paris", paris="direct")
        wait_for_paths(paris, lille="reverse", nantes="reverse")

        sites["lille"].configure(forwarded=True)
        wait_for_paths(nantes, lille="direct", paris="direct")


@pytest.mark.long
def test_reconnect_finds_the_only_reachable_home_at_its_new_address(internet):
    open_home = NatHome(internet, 7, forwarded=True)
    with NatCluster() as cluster:
        lille = cluster.join(open_home, "lille")
        nantes = cluster.join(NatHome(internet, 8), "nantes", invite=["--address", f"{open_home.public}:{MESH_PORT}"])
        wait_for_paths(lille, nantes="reverse")
        open_home.change_address("9.9.0.107")
        wait_until(lambda: not nantes.run_json("members")[1]["path"], TIMEOUT, "the link has timed out")
        result = nantes.trousseau("cluster", "reconnect", f"lille=9.9.0.107:{MESH_PORT}")
        assert result.returncode == 0, result.stderr
        wait_for_paths(lille, nantes="reverse")


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_large_upload_and_changing_addresses_on_slow_lines(internet, tmp_path, report):
    sites = [NatHome(internet, number, forwarded=True) for number in (7, 8)]
    sites.append(NatHome(internet, 9, carrier_grade=True))
    with NatCluster() as cluster:
        lille = cluster.join(sites[0], "lille")
        cluster.join(sites[1], "nantes", invite=["--address", f"{sites[0].public}:{MESH_PORT}"])
        brest = cluster.join(sites[2], "brest", options=["--web", f"127.0.0.1:{WEB_PORT}"])
        brest.web_port = WEB_PORT
        cluster.apply_layout(3)
        with brest.computer.entered():
            brest.put("index.html", b"hello", bucket="site")
        assert brest.trousseau("bucket", "website", "site", "--public").returncode == 0
        for site in sites:
            site.limit_uplink("10mbit")

        source, waits = tmp_path / "large", []
        with source.open("wb") as file:
            file.writelines(os.urandom(1 << 20) for _ in range(UPLOAD_MIB))

        def visit(*_):
            start = time.monotonic()
            with brest.computer.entered():
                assert brest.visit("site.localhost")[2] == b"hello"
            waits.append(time.monotonic() - start)

        def aws(home, *args):
            defaults = environment(home, tmp_path)
            del defaults["AWS_MAX_ATTEMPTS"]
            keys = {"AWS_ACCESS_KEY_ID": lille.ready["access_key"], "AWS_SECRET_ACCESS_KEY": lille.ready["secret_key"]}
            subprocess.run([*home.inside, "aws", "s3", "cp", "--no-progress", *args], env=defaults | keys, check=True)

        start = time.monotonic()
        with Writers(1, visit, pause=1):
            aws(brest, source, "s3://site/large")
        report(f"{UPLOAD_MIB} MiB in {time.monotonic() - start:.0f} s")
        report(f"the site took {statistics.median(waits):.2f} s (median), at most {max(waits):.2f} s")

        for night in range(1, 3):
            for site in sites:
                site.change_address(f"9.9.0.{night * 50 + site.number}")
                start = time.monotonic()
                exchange_objects(*cluster)
                report(f"all nodes served {time.monotonic() - start:.0f} s after a new address")
        aws(lille, "s3://site/large", tmp_path / "copy")
        assert filecmp.cmp(source, tmp_path / "copy", shallow=False)
