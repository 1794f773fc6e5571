"""The networks of containers, and their rights: docs/reference/application-networks.md."""

import json
import socket
import subprocess
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from guests import image
from home import Home, wait_until
from internet import SERVERS, SERVERS_V6, Internet, entered
from outside import DOMAIN
from router import Router
from serving import serving

LAN_HOST, OWN_PUBLIC = "192.168.7.1", "9.9.5.5"
SERVER = "hostname >/srv/index.html; httpd -p 127.0.0.1:81 -h /srv; exec httpd -f -p 80 -h /srv"
PEER = b"#!/bin/busybox sh\necho; echo $REMOTE_ADDR"
VISITOR = b"#!/bin/busybox sh\necho; echo $HTTP_X_REAL_IP"
COMPOSE = """services:
  web: {image: "box:1", networks: [front], ports: ["[::]:8080:80"]}
  app: {image: "box:1", networks: {front: {}, back: {aliases: [backend]}}}
  db: {image: "box:1", networks: [back]}
  side: {image: "box:1", network_mode: "service:app", command: ["exec sleep 9999"]}
  alone: {image: "box:1", network_mode: none}
networks: {front: {}, back: {internal: true}}
"""
RIGHTS = ["--internet-for=app", "--connect", f"web=nas.{DOMAIN}:26", "--connect", "app=*:123/udp"]
RIGHTS += ["--connect", f"web=[{SERVERS_V6}]:27", "--connect", "app=*:8080", "--bucket", "app=media"]
RIGHTS += ["--connect", "*:25", "--connect", "app=*:26"]


@contextmanager
def greeting(listener):
    """Echoes datagrams, or greets each client and keeps its connection open."""
    def handle(_):
        if listener.type == socket.SOCK_DGRAM:
            listener.sendto(*listener.recvfrom(65536))
        else:
            clients.enter_context(listener.accept()[0]).sendall(b"ready")

    with ExitStack() as clients, serving(listener, handle):
        yield


@pytest.fixture(scope="module")
def node():
    with Internet() as internet, Router(internet) as router, ExitStack() as stack:
        for network, address in [(internet, SERVERS), (router, LAN_HOST)]:
            with network.entered():
                options = {"family": socket.AF_INET6, "dualstack_ipv6": True, "backlog": 512}
                listeners = [socket.create_server(("", port), **options) for port in (25, 26, 27, 80)]
                listeners.append(socket.socket(type=socket.SOCK_DGRAM))
            listeners[-1].bind((address, 123))
            for listener in listeners:
                stack.enter_context(greeting(listener))
        for name, address in {"far": SERVERS, "nas": LAN_HOST, "v6": SERVERS_V6}.items():
            internet.set_records(name, address)
        router.lan.ip(f"address add {OWN_PUBLIC}/32 dev lan", "address add 172.18.0.1/32 dev lan")
        options = ["--nameserver", internet.nameserver, "--web", "0.0.0.0:3902"]
        with router.lan.entered(), Home.start(options=options) as home:
            home.sources = [home.directory / "compose.yaml", home.directory / "box.tar"]
            home.sources[0].write_text(COMPOSE)
            scripts = {"srv/cgi-bin/peer": PEER, "srv/cgi-bin/visitor": VISITOR}
            image(home.sources[1], SERVER, scripts, name="box:1", ExposedPorts={})
            home.run_json("bucket", "create", "media")
            options = ["--name", "shop", "--site", "shop", "--listen", "[::]:8080", "--yes"]
            home.run_json("app", "install", *home.sources, *options, *RIGHTS)
            yield home


def shell(node, service, script, name="shop"):
    return node.trousseau("app", "exec", name, "--service", service, "--", "busybox", "sh", "-c", script).stdout


@contextmanager
def network_of(node, service):
    init = Path(f"/proc/{node.pid('shop')}")
    number = (init / f"root/run/network/{service}/namespace").readlink().name
    with open(init / "fd" / number) as file, entered(file.fileno()):
        yield


@contextmanager
def socket_in(node, service, kind=socket.SOCK_STREAM, family=socket.AF_INET):
    with network_of(node, service):
        connection = socket.socket(family, kind)
    with connection:
        connection.settimeout(30)
        yield connection


def is_greeted(node, service, address, port):
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket_in(node, service, family=family) as connection, suppress(OSError):
        connection.connect((address, port))
        return connection.recv(9) == b"ready"
    return False


def curl(*words):
    return subprocess.check_output(["curl", "-sg", "-m", "30", "--noproxy", "*", *words], text=True)


def resolve(node, service, name):
    lines = shell(node, service, f"nslookup -type=a {name}").partition("Name:")[2].split()
    return lines[-1] if lines else None


def test_containers_reach_only_those_of_their_networks(node):
    db, web = resolve(node, "app", "db"), resolve(node, "app", "web")
    for service, pages in {
        "web": {"app": "app", "app:81": "-", "localhost:81": "web", "db": "-", db: "-", "backend": "-"},
        "db": {"backend": "app", "web": "-", web: "-"},
        "side": {"localhost:81": "app", "db": "db", "web": "web"},
        "alone": {"localhost": "alone", db: "-"},
    }.items():
        script = "; ".join(f"wget -qO- http://{host}/ || echo -" for host in pages)
        assert shell(node, service, script).split() == list(pages.values()), service


def test_container_cannot_change_its_network_or_its_address(node):
    changes = ["ip route del unreachable 172.18.0.0/24", "echo 0 >/proc/sys/net/ipv4/conf/all/rp_filter"]
    changes += ["ip address add 172.18.0.99/24 dev eth0"]
    assert shell(node, "web", "; ".join(f"({one}) || echo refused" for one in changes)).split() == ["refused"] * 3
    # Unlike a container, this test can forge a source address. The gateway drops such packets.
    with socket_in(node, "app", socket.SOCK_DGRAM) as real, socket_in(node, "db", socket.SOCK_DGRAM) as forged:
        real.connect((SERVERS, 123))
        forged.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        forged.bind(real.getsockname())
        forged.sendto(b"forged", (SERVERS, 123))
        real.send(b"real")
        assert real.recv(9) == b"real"


def test_each_container_reaches_only_its_destinations_at_their_real_addresses(node):
    for service, name, address in [("app", "far", SERVERS), ("web", "nas", LAN_HOST), ("db", "far", None)]:
        assert resolve(node, service, f"{name}.{DOMAIN}") == address
    assert resolve(node, "app", f"absent.{DOMAIN}") is None
    for destination, allowed in {
        (SERVERS, 80): {"app", "side"},  # They also listen on this port.
        (resolve(node, "app", f"v6.{DOMAIN}"), 80): {"app", "side"},
        (SERVERS, 25): {"web", "app", "side"},
        (SERVERS, 26): {"app", "side"},
        (SERVERS, 27): set(),
        (SERVERS_V6, 27): {"web"},
        (LAN_HOST, 26): {"web"},
        (LAN_HOST, 25): set(),
        (LAN_HOST, 80): set(),
    }.items():
        services = ("web", "app", "side", "db", "alone")
        assert {one for one in services if is_greeted(node, one, *destination)} == allowed, destination
    script = "echo ${AWS_SECRET_ACCESS_KEY:+key}; wget -qO- http://s3:3900/media 2>&1 | grep -o 403"
    assert [shell(node, one, script).split() for one in ("app", "web")] == [["key", "403"], []]


def test_caps_answers_for_one_container(node):
    for target, allowed in {
        "outside:s3": {"app", "side"},
        "outside:any-udp": {"app", "side"},
        "outside:internet": {"web", "app", "side"},
        "shop/db": {"app", "side"},
    }.items():
        services = ("web", "app", "side", "db")
        assert {one for one in services if node.run_json("caps", "--can", f"shop/{one}", target)["can"]} == allowed


def test_udp_and_hundreds_of_connections_go_out(node):
    with socket_in(node, "app", socket.SOCK_DGRAM) as client, ExitStack() as stack:
        client.sendto(b"lan", (LAN_HOST, 123))
        for size in (0, 1, 9_000):
            client.sendto(b"x" * size, (SERVERS, 123))
            assert client.recvfrom(65536) == (b"x" * size, (SERVERS, 123))
        named = resolve(node, "web", f"nas.{DOMAIN}")
        with network_of(node, "web"):
            destinations = [(SERVERS, 25), (named, 26)] * 100
            connections = [stack.enter_context(socket.create_connection(one, 30)) for one in destinations]
        assert {one.recv(9) for one in connections} == {b"ready"}
        assert not node.alarms()


def test_own_public_address_leads_only_to_its_site_and_its_listener(node):
    script = f"wget -qO- --header 'Host: shop.web.localhost' http://{OWN_PUBLIC}/; wget -qO- http://{OWN_PUBLIC}:8080/"
    assert shell(node, "app", script).split() == ["web", "web"]
    with greeting(socket.create_server((OWN_PUBLIC, 25))):
        assert not is_greeted(node, "app", OWN_PUBLIC, 25)


def test_clients_keep_their_addresses_and_cannot_pose_as_the_proxy(node):
    def seen(host, script="peer"):
        page = curl(f"http://{host}/cgi-bin/{script}", "-H", "X-Real-IP: 192.0.2.1")
        return page.strip("[]\n").removeprefix("::ffff:")

    assert seen("shop.web.localhost:3902") == "172.18.0.1"
    assert seen("shop.web.localhost:3902", "visitor") == "127.0.0.1"
    assert seen(f"{OWN_PUBLIC}:8080") == OWN_PUBLIC
    assert seen("[2a01:9:7::20]:8080") == "2a01:9:7::20"
    assert seen("127.0.0.1:8080") == "240.0.0.1"
    assert seen("172.18.0.1:8080").startswith("241.")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (["--internet-for=ap"], 'no container named "ap"'),
        (["--internet-for="], 'no container named ""'),
        (["--internet-for=db"], "gives db no network that leads outside"),
        (["--shared-network"], "needs containers with --separate-networks"),
        (["--loopback-clients"], "needs --shared-network"),
        (["--bucket", "other"], "the same containers for each bucket"),
        (["--connect", "172.18.0.9:25"], "use this subnet themselves"),
    ],
)
def test_right_that_cannot_be_enforced_is_refused(node, options, error):
    result = node.trousseau("app", "install", *node.sources, "--name", "shop", "--yes", *options)
    assert result.returncode == 2 and error in result.stderr, result.stderr


def test_released_spelling_shares_one_network_until_it_is_converted(node, tmp_path):
    def state():
        pages = shell(node, "cron", "wget -qO- http://localhost:81/; wget -qO- http://db/", "old").split()
        return pages, "app set old --separate-networks" in node.trousseau("status").stdout

    services = {"db": {"image": "box:1"}, "cron": {"image": "box:1", "command": ["exec sleep 9999"]}}
    (compose := tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
    words = ["install", compose, node.sources[1], "--name", "old", "--site", "old", "--port", 80, "--yes", "--watch", 0]
    assert "`install` means `app install --shared-network`" in node.trousseau(*words).stderr
    node.run_json("app", *words)
    wait_until(lambda: state() == (["db", "db"], True), 30, state)
    both_ways = ["--listen", "0.0.0.0:3479:3478/udp", "--connect", "*:3478/udp", "--yes"]
    assert "has the same port as *:3478/udp" in node.trousseau("app", "set", "old", *both_ways).stderr
    node.run_json("app", "set", "old", "--separate-networks", "--yes", "--watch", 0)
    wait_until(lambda: state() == (["db"], False), 30, state)
    for action, status in ("stop", "503"), ("start", "200"):
        node.run_json("app", action, "old")
        wait_until(lambda: curl("-w", "%{http_code}", "http://old.web.localhost:3902/").endswith(status), 30, action)
