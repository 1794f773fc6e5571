"""`--open-ports`: the home router forwards its ports to the node, or `status` reports why it does
not."""

import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest

from home import Home, wait_until, wait_until_passes
from internet import Internet
from multiplexed import Http3
from outside import DOMAIN
from public_homes import PAGE, RFC_2136, public_homes
from quirky_upnp import quirky_upnp
from removable_disk import RemovableDisk
from replicated import findings_of
from router import Router
from variants import long


@pytest.fixture
def internet():
    with Internet() as internet:
        yield internet


def node_behind(router, built=None, https="0.0.0.0:8443", more=()):
    """A node whose https port the router should forward. `built` selects a different build."""
    options = ["--https", https, "--http", "0.0.0.0:8080", "--open-ports", "--nameserver", router.internet.nameserver]
    return Home.start(inside=router.lan.inside, options=[*options, *more], built=built)


def router_of(home):
    return wait_until(lambda: home.run_json("status").get("router"), 60, "the router has responded")


def assert_finding(home, problem, remedy):
    def complete_status():
        status = home.run_json("status")
        assert "incomplete" not in status, status
        return status

    status = wait_until_passes(complete_status)
    [finding] = status["findings"]
    assert problem in finding["what"] and remedy in finding["do"], finding
    assert not any(host["reachable"] for host in status.get("public_hosts", []))


@pytest.mark.parametrize("protocols", [{"upnp": False}, {"port_control": False}], ids=["port-control", "upnp"])
def test_node_stays_reachable_after_the_router_restarts(internet, protocols):
    with Router(internet, **protocols) as router, node_behind(router) as home:
        public = router.public
        opened = [{"port": port, "public_address": public, "open": True, "problem": None} for port in (443, 80)]
        assert router_of(home) == opened
        assert "AccessDenied" in internet.fetch("-k", f"https://{public}/")
        assert f"location: https://{public}/\n" in internet.fetch("-i", f"http://{public}/").lower()
        assert not home.alarms()
        time.sleep(8)  # PCP detects a restart from the router's uptime.
        assert home.run_json("reach")["findings"] == []
        router.stop()
        assert internet.fetch("-k", f"https://{public}/") is None
        router.restart()
        home.run_json("reach")
        assert_finding(home, "lost its port forwarding", "router's settings")
        assert internet.fetch("-k", f"https://{public}/")


def test_renewal_keeps_the_rules_of_the_router(internet):
    """The router refuses visitors while it replaces a rule."""
    with Router(internet) as router, node_behind(router) as home:
        router_of(home)
        rules = router.forwarding_rules()
        assert "dport 443" in rules
        home.run_json("reach")
        assert router.forwarding_rules() == rules


def test_http3_is_reached_through_the_router_and_over_ipv6(internet):
    with Router(internet) as router, node_behind(router, https="[::]:443", more=["--http3"]) as home:
        wait_until(lambda: "UDP port 443 of HTTP/3 is forwarded" in home.log(), 60, home.log)
        with router.lan.entered():
            home.put("index.html", b"hello")
        home.run_json("bucket", "website", "home", "--public")
        root = home.directory / "root.pem"
        root.write_text(wait_until(lambda: home.trousseau("certificate", "authority").stdout, 30, home.log))
        for address in (router.public, router.node_v6):
            with internet.entered(), Http3(443, "home.web.localhost", root, address) as browser:
                assert browser.fetch().body == b"hello"


def test_ipv6_firewall_is_opened_for_https_only(internet):
    with Router(internet) as router, node_behind(router, https="[::]:443") as home:
        addresses = [port["public_address"] for port in router_of(home)]
        assert router.node_v6 in addresses, (router.directory / "log").read_text()
        assert "AccessDenied" in internet.fetch("-k", f"https://[{router.node_v6}]/")
        router.stop()
        assert internet.fetch("-k", f"https://[{router.node_v6}]/") is None


@pytest.mark.parametrize(
    ("kind", "problem", "remedy"),
    [
        ({"port_control": False, "upnp": False}, "does not respond to PCP, NAT-PMP or UPnP", "Allow UPnP or PCP"),
        ({"public": "100.64.3.4"}, "router has no public address", "Ask your ISP"),
        ({"public": "10.0.0.2"}, "router has no public address", "second router"),
    ],
    ids=["silent", "carrier", "second-router"],
)
def test_status_explains_why_port_forwarding_fails(internet, kind, problem, remedy):
    internet.ip("route add 10.0.0.0/24 dev net")
    with Router(internet, **kind) as router, node_behind(router) as home:
        assert all(problem in port["problem"] for port in router_of(home)), home.log()
        assert_finding(home, problem, remedy)
        wait_until(lambda: problem in str(home.run_json("findings")), 60, "it raises an alert")
        refused = home.trousseau("publish", "photos")
        assert refused.returncode == 1 and problem in refused.stderr and "only for a host name" in refused.stderr
        assert home.run_json("bucket", "list") == []


def test_port_forwarded_to_another_device_is_reported(internet):
    with Router(internet) as router:
        router.forward_to_device(443)
        with node_behind(router) as home:
            router_of(home)
            assert_finding(home, "forwards it to another device", "Remove the forwarding of port 443")


@pytest.mark.long
def test_second_node_behind_a_router_takes_over_its_ports():
    def problems(home):
        return [one["what"] for one in findings_of(home, "port-forwarding") if "Cannot forward" in one["what"]]

    def open_ports(home):
        return [port["port"] for port in router_of(home) if port["open"]]

    with public_homes() as homes:
        other, router = homes.add_home("club", RFC_2136), homes.add_router()
        router.forward_to_device(80)
        first = homes.add_node(router, "club", RFC_2136)
        assert open_ports(first) == [443]
        second = homes.add_node(router, "club", RFC_2136, address=f"192.168.{router.number}.21")
        both = [other.router.public, router.public]
        expected = ["Cannot forward port 80: the router forwards it to another device."]
        wait_until(lambda: problems(first) == problems(second) == expected, 60, second.log)

        router.forward_to_device(80, seconds=0)
        second.run_json("reach")
        wait_until(lambda: problems(first) == problems(second) == [], 60, second.log)
        wait_until(lambda: homes.internet.records("s3.club") == both, 60, other.log)

        first.kill_tree()
        wait_until(lambda: homes.internet.records("s3.club") == both[:1], 60, other.log)
        wait_until(lambda: homes.internet.records("s3.club") == both, 150, second.log)
        assert 443 in open_ports(second)


def test_node_that_sees_too_few_others_does_not_keep_their_homes_out_of_dns():
    def wait_for_records(*addresses):
        wait_until(lambda: homes.internet.records("s3.club") == list(addresses), 90, homes[-1].log)

    with public_homes() as homes, ThreadPoolExecutor() as pool:
        first = homes.add_home("club", RFC_2136)
        wait_for_records("9.9.0.2")
        token = homes.invitation()
        homes.invitation = lambda: token
        first.stop()
        joining = pool.submit(homes.add_home, "club", RFC_2136)
        wait_until(lambda: len(homes) == 2 and "reach is ready" in homes[1].log(), 60, "the second node starts")
        wait_until(lambda: homes[1].trousseau("reach").stdout, 60, "it has sent the updates that are due")
        records_before_joining = homes.internet.records("s3.club")
        first.run()
        second = joining.result()
        assert records_before_joining == ["9.9.0.2"]
        wait_until(lambda: second.run_json("reach")["hosts"][0]["reachable"], 90, second.log)
        wait_for_records("9.9.0.2", "9.9.0.3")

        # The first node does not notice that it has been replaced for a moment.
        with first.paused("reach"):
            pool.submit(second.trousseau, "reach")
            wait_for_records("9.9.0.3")
        wait_for_records("9.9.0.2", "9.9.0.3")


def test_node_with_a_dead_disk_leaves_dns_and_releases_its_ports():
    with closing(RemovableDisk(2048)) as disk, public_homes() as homes:
        router = homes.add_router()
        failed = homes.add_node(router, "club", RFC_2136, data=disk.path / "data")
        others = [homes.add_home("club", RFC_2136) for _ in range(2)]
        homes.apply_layout(3)
        url, addresses = homes.publish(failed)["url"], [home.router.public for home in homes]
        wait_until(lambda: homes.internet.records("s3.club") == addresses, 60, failed.log)

        # This node has updated the records so far.
        disk.die()
        others[0].put("after", b"a write that fails on the dead disk", bucket="photos")
        wait_until(lambda: homes.internet.records("s3.club") == addresses[1:], 60, failed.log)
        wait_until(lambda: router.mappings(router.node) == {("tcp", 3901), ("udp", 3901)}, 60, failed.log)

        homes.homes.reverse()  # the first one invites
        successor = homes.add_node(router, "club", RFC_2136, address=f"192.168.{router.number}.21")
        wait_until(lambda: homes.internet.records("s3.club") == addresses, 60, successor.log)
        wait_until(lambda: homes.fetch("--connect-to", f"::{router.public}:", url) == PAGE, 60, successor.log)


@contextmanager
def crash_loop(home, service):
    """Kills each new process of a service."""
    has_ended = threading.Event()

    def kill():
        while not has_ended.wait(0.2):
            if pid := home.services()[service]["pid"]:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    with ThreadPoolExecutor() as pool:
        killer = pool.submit(kill)
        try:
            yield
        finally:
            has_ended.set()
        killer.result()


@pytest.mark.long
def test_only_node_with_dns_leaves_the_records_while_its_store_is_down():
    def wait_for(addresses, is_open):
        wait_until(lambda: homes.internet.records("s3.club") == addresses, 120, failed.log)
        wait_until(lambda: (("tcp", 443) in failed.router.mappings(failed.router.node)) == is_open, 120, failed.log)

    with public_homes() as homes:
        failed, other = homes.add_home("club", RFC_2136), homes.add_home("club")
        both = [failed.router.public, other.router.public]
        wait_for(both, is_open=True)
        with crash_loop(failed, "s3-frontend"):
            wait_for(both[1:], is_open=False)
            [finding] = findings_of(failed, "port-forwarding")
            assert "this node has closed it, because its services are down" in finding["what"]
        wait_for(both, is_open=True)


@pytest.mark.long
def test_only_public_node_forwards_its_visitors_when_its_disk_is_dead():
    with closing(RemovableDisk(2048)) as disk, public_homes() as homes:
        failed = homes.add_node(homes.add_router(), "club", RFC_2136, data=disk.path / "data")
        others = [homes.add_home("club", RFC_2136, public=f"100.64.3.{number}") for number in (4, 5)]
        homes.apply_layout(3)
        url = homes.publish(failed)["url"]
        disk.die()
        others[0].put("after", b"a write that fails on the dead disk", bucket="photos")
        wait_until(lambda: "leaving visitors to the other nodes" in failed.log(), 60, failed.log)
        wait_until(lambda: homes.fetch("--max-time", "5", url) == PAGE, 60, failed.log)
        assert homes.internet.records("s3.club") == [failed.router.public]


@pytest.mark.long
def test_firewall_is_opened_for_the_stable_ipv6_address(internet):
    with Router(internet) as router:
        router.add_temporary_address()
        with node_behind(router, https="[::]:443") as home:
            assert router.node_v6 in [port["public_address"] for port in router_of(home)]


def test_pcp_nonce_survives_a_restart(internet):
    """The test acts as the PCP server, because MiniUPnPd renews a mapping for any nonce."""

    def nonce_of_next_start():
        with router.entered(), socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind(("192.168.7.1", 5351))
            server.settimeout(60)
            home.run()
            request = server.recv(1100)
        home.stop()
        assert request[:2] == bytes([2, 1])  # version 2, MAP
        return request[24:36]

    options = ["--open-ports", "--mesh", "192.168.7.20:3901"]
    with (
        Router(internet, port_control=False, upnp=False) as router,
        Home(inside=router.lan.inside, options=options) as home,
    ):
        first = nonce_of_next_start()
        assert nonce_of_next_start() == first
        (home.data / "portmap.nonce.record").unlink()
        assert nonce_of_next_start() != first


@pytest.mark.parametrize(
    ("protocols", "https"),
    [
        long({"upnp": False}, "0.0.0.0:8443", id="port-control"),
        pytest.param({"port_control": False}, "0.0.0.0:443", id="upnp"),
        long({"upnp": False}, "0.0.0.0:443", id="port-control-to-443"),
        pytest.param({}, "0.0.0.0:8443", id="both"),
    ],
)
def test_default_rules_forbid_https_but_allow_the_mesh(internet, protocols, https):
    with (
        Router(internet, low_ports=False, **protocols) as router,
        node_behind(router, https=https, more=["--mesh", f"{router.node}:3901"]) as home,
    ):
        assert [(port["public_address"], port["open"]) for port in router_of(home)] == [(router.public, False)] * 2
        assert_finding(home, "443 and 80: the router forbids ports below 1024", "manually")
        wait_until(lambda: router.mappings() == {("tcp", 3901), ("udp", 3901)}, 30, router.mappings)


def test_mesh_port_is_forwarded_without_https_and_a_refusal_is_not_reported(internet):
    with Router(internet) as router:
        options = ["--open-ports", "--mesh", f"{router.node}:3901"]
        with Home.start(inside=router.lan.inside, options=options) as home:
            wait_until(lambda: router.mappings() == {("tcp", 3901), ("udp", 3901)}, 30, home.log)
            with internet.entered():
                socket.create_connection((router.public, 3901), 30).close()
            router.rules = "deny 0-65535 0.0.0.0/0 0-65535\n"
            router.restart()
            home.kill("portmap")
            refusal = "UDP port 3901 of the mesh is not forwarded: the router refused"
            wait_until(lambda: refusal in home.log(), 60, home.log)
            assert not home.run_json("status").get("findings")


def test_upnp_works_with_the_quirks_of_consumer_routers(internet):
    with (
        Router(internet, port_control=False, upnp=False) as router,
        quirky_upnp(router) as mappings,
        node_behind(router) as home,
    ):
        assert [(port["public_address"], port["open"]) for port in router_of(home)] == [(router.public, True)] * 2
        assert mappings == {("/IP", 443), ("/IP", 80)}


@pytest.mark.parametrize(
    ("kind", "record"),
    [({"low_ports": False}, "9.9.0.7"), ({"port_control": False, "upnp": False}, "9.9.0.66")],
    ids=["refused", "unknown-address"],
)
def test_dns_a_record_survives_without_a_port_mapping(internet, tmp_path, kind, record):
    """The node corrects the record if the router reports its address, and keeps it otherwise."""
    internet.set_records("*.a", "9.9.0.66")
    (tmp_path / "node.toml").write_text(RFC_2136)
    more = ["--config", tmp_path / "node.toml", "--domain", f"a.{DOMAIN}", "--acme", "none"]
    with Router(internet, **kind) as router:
        router.add_temporary_address()
        with node_behind(router, https="[::]:443", more=more) as home:
            wait_until(lambda: internet.records("photos.a", "AAAA") == [router.node_v6], 60, home.log)
            assert internet.records("photos.a") == internet.records("s3.a") == [record]
