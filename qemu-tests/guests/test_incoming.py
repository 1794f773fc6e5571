"""Listeners, port ranges and sites of containers: docs/reference/application-networks.md#ports."""

import http.client
import json
import os
import socket
import subprocess
from contextlib import closing, suppress

import pytest

import images
from cluster import Sites
from guests import DEBIANS_PYTHON, compiled, get, image, wheels
from home import REPOSITORY, Home, wait_until
from internet import Internet, Network
from ports import free_port
from replicated import owner
from router import Router

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need a node that runs as root")

SERVERS, ADDRESS = REPOSITORY / "qemu-tests/servers", "192.0.2.1"
START = """mkdir -p /www/api; for page in index.html apis api/page; do echo -n $WORD >/www/$page; done
own=$(ip -4 -o address | awk '$2 != "lo" {sub("/.*", "", $4); print $4; exit}')
for port in 5000 5999; do /udp_echo $own $port $WORD:$port & done
httpd -p 6999 -h /www; httpd -p 8080 -h /www; trap exit TERM; sleep 9999 & wait"""


@pytest.fixture(scope="module")
def install(tmp_path_factory):
    """Installs services that use the same ports, and respond with their names."""
    directory = tmp_path_factory.mktemp("incoming")
    files = {"udp_echo": compiled(SERVERS / "udp_echo.c", directory).read_bytes()}
    box = image(directory / "box.tar", START, files, name="box:1")

    def run(home, name, services, *options, fails=False):
        services = {key: {"image": "box:1", "environment": {"WORD": key}} | more for key, more in services.items()}
        (file := directory / f"{name}.yaml").write_text(json.dumps({"services": services}))
        result = home.trousseau("app", "install", file, box, "--name", name, "--yes", *options, within=300)
        assert bool(result.returncode) == fails, result.stderr
        return result.stderr

    return run


@pytest.fixture(scope="module")
def node():
    with Network() as network, network.entered():
        network.ip(f"address add {ADDRESS} dev lo")
        with Home.start(options=["--https", "127.0.0.1:443"]) as home:
            (home.directory / "root.pem").write_text(home.certificate_authority())
            yield home


def visit(node, site, path=""):
    """The page, or None after an error."""
    options = ["-sf", "--path-as-is", "--noproxy", "*", "--cacert", node.directory / "root.pem"]
    command = ["curl", *options, f"https://{site}.web.localhost/{path}"]
    return subprocess.run(command, capture_output=True, text=True).stdout or None


def ask(address, port):
    def response():
        with socket.socket(type=socket.SOCK_DGRAM) as client, suppress(TimeoutError):
            client.settimeout(1)
            client.sendto(b"?", (address, port))
            return client.recv(100).decode()

    return wait_until(response, 60, f"a response from port {port}")


def page(address):
    def response():
        with suppress(OSError):
            return get(address)

    return wait_until(response, 60, f"a page from {address}")


def test_published_ports_and_ranges_reach_only_their_service(node, install):
    one = {"ports": ["81:8080", "4000:5000/udp"]}
    two = {"ports": ["82:8080", "15000-15999:5000-5999/udp", "6000-6999:6000-6999"]}
    assert "0.0.0.0:15000-15999:5000-5999/udp" in install(node, "ports", {"one": one, "two": two})
    assert [page(f"{ADDRESS}:{port}") for port in (81, 82, 6999)] == ["one", "two", "two"]
    assert [ask(ADDRESS, port) for port in (4000, 15000, 15999)] == ["one:5000", "two:5000", "two:5999"]
    assert not node.alarms()

    def run(service, *command):
        assert node.trousseau("app", "exec", "ports", "--service", service, "--", *command).returncode == 0

    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(30)
        client.bind((ADDRESS, 3000))
        client.sendto(b"?", (ADDRESS, 15000))
        assert client.recv(100) == b"two:5000"
        for service in ("one", "two"):
            run(service, "/udp_echo", ADDRESS, "3000", service, "send")
        assert client.recv(100) == b"two"
    run("two", "busybox", "sh", "-c", "while kill $(ps | awk '/[h]ttpd -p/ && $1 > 1 {print $1}'); do :; done")
    with pytest.raises(OSError):
        get(f"{ADDRESS}:82")
    assert page(f"{ADDRESS}:81") == "one"
    node.run_json("app", "withdraw", "ports", "--listen")
    wait_until(lambda: ":15999 " not in subprocess.check_output(["ss", "-Huan"], text=True), 30, "the range is closed")
    socket.create_server(("", 6999)).close()


def test_sites_and_paths_reach_their_services(node, install):
    services = {"back": {}, "front": {"depends_on": ["back"]}}
    install(node, "pad", services, "--site", "pad", "--site", "pad/api=back", "--site", "box/api=back:6999")
    for path, expected in {"": "front", "apis": "front", "api/page": "back", "api/../apis": "front"}.items():
        assert visit(node, "pad", path) == expected, path
    assert [visit(node, "box", path) for path in ("api/page", "", "api/%2e%2e/apis")] == ["back", None, None]
    [row] = (row for row in node.run_json("app", "list") if row["name"] == "pad")
    assert [url.partition(".")[0] for url in row["addresses"] if url.endswith("/api")] == ["https://pad", "https://box"]
    node.run_json("app", "withdraw", "pad", "--one-site", "pad/api")
    wait_until(lambda: visit(node, "pad", "api/page") == "front", 60, "the path is withdrawn")
    assert visit(node, "box", "api/page") == "back"
    # This restarts the application without its main port, whose number the other service also has.
    node.run_json("app", "stop", "pad", "--service", "front")
    node.run_json("app", "withdraw", "pad", "--one-site", "pad")
    wait_until(lambda: visit(node, "box", "api/page") == "back", 60, node.log)


@pytest.mark.long
def test_restore_brings_back_all_sites(node, install):
    install(node, "saved", {"one": {}, "two": {}}, "--port", "two:8080", "--site", "first=one", "--site", "second")
    node.run_json("app", "backup", "saved")
    node.run_json("app", "uninstall", "saved")
    node.run_json("app", "rollback", "saved", "--at", "now", "--yes", "--watch", "0")
    assert (visit(node, "first"), visit(node, "second")) == ("one", "two")


@pytest.mark.long
def test_changes_expose_no_port_by_accident(node, install):
    services = {"db": {"ports": ["5432:6999"]}, "web": {"ports": ["88:8080"], "depends_on": ["db"]}}
    assert "listen on 0.0.0.0:5432:6999\n" in install(node, "safe", services, "--site", "safe")

    def update(*options):
        return install(node, "safe", services, "--watch", 0, *options)

    assert "internet at 0.0.0.0:86," in update("--listen", "0.0.0.0:85", "--listen", "0.0.0.0:86:6999")
    assert "internet at" not in update("--shared-network") + update("--separate-networks")
    services["db"]["ports"] = ["5432-5471:6999-7038"]
    assert "5432" not in update()


def test_unclear_destination_is_refused(node, install):
    for options, expected in [
        ("--site abc", "one, two all have port 8080; name one of them: --port CONTAINER:8080"),
        ("--listen 127.0.0.1:90:8080", "--listen 127.0.0.1:90:CONTAINER:8080"),
        ("--site abc=three", "no container three"),
        ("--site abc=one --site abc=two", "--site abc is given twice"),
        ("--listen 127.0.0.1:440-449", "127.0.0.1:443 is in use"),
        ("--listen 127.0.0.1:20000-25000/udp", "at most 4096 ports"),
        ("--listen 127.0.0.1:90-91 --idle 5m", "--idle does not work with a port range"),
    ]:
        assert expected in install(node, "unclear", {"one": {}, "two": {}}, *options.split(), fails=True)


def test_router_forwards_a_range_until_it_is_withdrawn(install):
    with Internet() as internet, Router(internet) as router:
        options = ["--https", "0.0.0.0:8443", "--open-ports", "--nameserver", internet.nameserver]
        with router.lan.entered(), Home.start(options=options) as home:
            ports = ["0.0.0.0:5998-5999/udp", "0.0.0.0:8081:8080", "127.0.0.1:8082:8080"]
            rights = install(home, "call", {"one": {}}, *(f"--listen={port}" for port in ports))
            assert "from the internet at 0.0.0.0:5998-5999/udp, 0.0.0.0:8081, on nodes" in rights
            with internet.entered():
                assert (ask(router.public, 5999), page(f"{router.public}:8081")) == ("one:5999", "one")
            assert router.mappings() == {("tcp", 443), ("tcp", 8081), ("udp", 5998), ("udp", 5999)}
            home.run_json("app", "withdraw", "call", "--listen")
            wait_until(lambda: router.mappings() == {("tcp", 443)}, 60, home.log)


@pytest.mark.long
def test_other_nodes_forward_to_the_same_containers(install):
    with Network() as network, network.entered(), Sites.of(3) as cluster:
        # The nodes share one host address, and the first node keeps it bound.
        first, port = cluster[0], free_port()
        options = ["--listen", f"127.0.0.1:{port}:two:8080", "--listen", "127.0.0.1:5000-5999:two:5000-5999/udp"]
        install(first, "far", {"one": {}, "two": {}}, *options, "--site=far=one", "--site=far/api=two", "--disk", 128)
        owner(cluster, "far")
        first.run_json("app", "move", "far", "n1")
        assert (ask("127.0.0.1", 5999), page(f"127.0.0.1:{port}")) == ("two:5999", "two")
        for path, expected in [("/", b"one"), ("/api/page", b"two")]:
            with closing(http.client.HTTPConnection("127.0.0.1", first.web_port, timeout=60)) as connection:
                connection.request("GET", path, headers={"Host": "far.localhost"})
                assert connection.getresponse().read() == expected


@pytest.mark.long
def test_janus_echoes_the_audio_of_a_webrtc_client(tmp_path):
    command = ["janus", f"--nat-1-1={ADDRESS}", "--rtp-port-range=20000-20999"]
    janus = images.build("janus:1", images.debian("janus"), command=command, ports=["8088/tcp"])
    subprocess.run(["tar", "xf", wheels("aiortc"), "-C", tmp_path], check=True)
    service = {"image": "janus:1", "ports": ["8088:8088", "20000-20999:20000-20999/udp"]}
    (file := tmp_path / "compose.yaml").write_text(json.dumps({"services": {"janus": service}}))
    with Network() as server, Network() as client:
        server.ip(f"link add cable type veth peer name cable netns {client.pid}")
        for network, address in [(server, ADDRESS), (client, "192.0.2.7")]:
            network.ip(f"address add {address}/24 dev cable", "link set cable up")
        with server.entered(), Home.start() as home:
            result = home.trousseau("app", "install", file, janus, "--name", "janus", "--yes", within=300)
            assert result.returncode == 0, result.stderr
            python = ["env", "-i", f"PYTHONPATH={tmp_path}/app", DEBIANS_PYTHON]
            assert client.run(*python, SERVERS / "janus_client.py", f"http://{ADDRESS}:8088/janus") == "50\n"
