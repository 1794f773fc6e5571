"""The ports and destinations of installed servers, and changes to guests while others serve."""

import http.client
import json
import resource
import socket
import subprocess
import threading
from contextlib import ExitStack, closing

import pytest

from guests import HTTPD, archive, counter_in, get, image, install, python
from home import Home, wait_until
from idle_services import permanent_pids
from internet import Network
from ports import free_port
from variants import long

REMOTE = "198.51.100.7"
ECHO = b"""import asyncio, socket, threading

def datagrams():
    with socket.socket(type=socket.SOCK_DGRAM) as own:
        own.bind(("", 53000))
        while packet := own.recvfrom(65536):
            own.sendto(packet[0] + repr(packet[1]).encode(), packet[1])

class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport
    def data_received(self, data):
        self.transport.write(data + str(self.transport.get_extra_info("sockname")[1]).encode())

threading.Thread(target=datagrams).start()
loop = asyncio.new_event_loop()
for port in (22, 7000):
    loop.run_until_complete(loop.create_server(Echo, "0.0.0.0", port, backlog=1024))
loop.run_forever()
"""


@pytest.fixture(scope="module")
def node():
    with Network() as network, network.entered():
        network.ip(f"address add {REMOTE} dev lo")
        with Home.start() as home:
            (source := home.directory / "echo.tar").write_bytes(archive({"echo.py": ECHO}))
            listeners = ["0.0.0.0:7", "127.0.0.1:2222:22", f"{REMOTE}:53:53000/udp"]
            options = ["--port", 7000, *(word for item in listeners for word in ("--listen", item))]
            install(home, "echo", python(), source, *options, "--", "python3", "/echo.py")
            yield home


def exchange(connection):
    connection.sendall(b"port ")
    return connection.recv(100)


def test_each_listener_forwards_to_its_port(node):
    for port, expected in [(7, b"port 7000"), (2222, b"port 22")]:
        with socket.create_connection(("127.0.0.1", port), 30) as connection:
            assert exchange(connection) == expected
    for size in (1, 60_000):
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(30)
            client.connect((REMOTE, 53))
            client.send(b"x" * size)
            assert client.recv(65536) == b"x" * size + repr(client.getsockname()).encode()
    assert not node.alarms()


@pytest.mark.parametrize("count", [600, long(9_500)])
def test_many_clients_are_connected_at_once(node, count):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with ExitStack() as stack:
        connections = []
        for _ in range(count):
            connections.append(stack.enter_context(socket.create_connection(("127.0.0.1", 7), 30)))
            assert exchange(connections[-1]) == b"port 7000"
        assert exchange(connections[0]) == b"port 7000"


def test_server_connects_only_to_its_named_destinations(node, tmp_path):
    def send(port):
        return node.trousseau("exec", "sender", "--", "busybox", "sh", "-c", f"echo | nc -w 5 {REMOTE} {port}").stdout

    def greet(listener):
        with listener.accept()[0] as connection:
            connection.recv(1)
            connection.sendall(b"220 ready")

    with socket.create_server((REMOTE, 587)) as named, socket.create_server((REMOTE, 588)) as other:
        for listener in (named, named, other):
            threading.Thread(target=greet, args=[listener], daemon=True).start()
        rights = install(node, "sender", image(tmp_path / "image.tar", HTTPD), "--connect", f"{REMOTE}:587")
        assert f"connect to these hosts: {REMOTE}:587" in rights
        assert (send(587), send(588)) == ("220 ready", "")
        assert f"{REMOTE}:587" in node.run_json("caps", "--can", "sender", "outside:host")["path"][0]
        node.run_json("withdraw", "sender", "--connect", f"{REMOTE}:587")
        assert send(587) == ""
        node.wait_until_no_alarm()
        for listener in (named, other):
            socket.create_connection(listener.getsockname()).sendall(b"\n")


def test_withdrawal_holds_although_the_server_is_stalled(node, tmp_path):
    port = free_port()
    install(node, "stalled", image(tmp_path / "image.tar", HTTPD, {"srv/page": b"1"}), "--listen", f"127.0.0.1:{port}")
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as client:
        client.connect()
        # Connections are accepted in order, so the first one is established after this.
        assert get(f"127.0.0.1:{port}", "page") == "1"
        with node.paused("stalled"):
            node.run_json("withdraw", "stalled", "--listen")
            client.request("GET", "/page")
        with pytest.raises(ConnectionError):
            client.getresponse()
    node.run_json("uninstall", "stalled")


def test_changes_affect_only_the_guest_concerned(node, tmp_path):
    def processes():
        return permanent_pids(node.services().values())

    before, address = processes(), f"127.0.0.1:{free_port()}"
    file = image(tmp_path / "image.tar", HTTPD, {"srv/page": b"1"})
    manifest, port = counter_in(tmp_path)
    with (
        socket.create_connection(("127.0.0.1", 7), 30) as client,
        closing(http.client.HTTPConnection("127.0.0.1", node.port, timeout=30)) as s3,
    ):
        s3.connect()
        s3.auto_open = False
        for command in [
            ["install", file, "--name", "box", "--listen", address, "--site", "box", "--use", "echo", "--yes"],
            ["run", manifest],
            ["update", "box", "--watch", "0", "--restart-all"],
            ["withdraw", "box", "--site"],
            ["backup", "--server", "box"],
            ["restore", "box", "--at", "now", "--yes", "--watch", "0"],
            ["stop", "counter"],
            ["uninstall", "box"],
        ]:
            assert (result := node.trousseau(*command)).returncode == 0, result.stderr
            s3.request("GET", "/")
            assert b"AccessDenied" in s3.getresponse().read() and exchange(client) == b"port 7000", command
            if command[0] == "install":
                assert "Its site is http://box.web.localhost:3902" in result.stdout
                page = subprocess.check_output(["curl", "-s", "--noproxy", "*", "box.web.localhost:3902/page"])
                assert page == b"1" and get(address, "page") == "1"
            if command[0] == "run":
                before["counter"] = node.pid("counter")
            if command[0] == "stop":
                del before["counter"]
            assert before.items() <= processes().items(), command
    for freed in (port, int(address.rpartition(":")[2])):
        socket.create_server(("127.0.0.1", freed)).close()
    assert not node.alarms()


def test_server_outlives_the_orchestrator_and_a_damaged_record(node):
    pid = node.pid("echo")
    with socket.create_connection(("127.0.0.1", 7), 30) as client:
        node.kill("orchestrator")
        node.wait_until_serving()
        (damaged := node.data / "servers.d/other.json").write_text("{")
        wait_until(lambda: node.trousseau("reload").returncode == 0, 30, node.log)
        damaged.unlink()
        wait_until(lambda: "an application was not started" in node.log(), 30, node.log)
        assert exchange(client) == b"port 7000" and node.pid("echo") == pid
    for daemon in ("app-spawner", "bus"):
        node.kill(daemon)
        wait_until(lambda: node.services()["echo"]["pid"] not in (None, pid), 30, node.log)
        pid = node.pid("echo")
        with socket.create_connection(("127.0.0.1", 7), 30) as client:
            assert exchange(client) == b"port 7000"


def test_install_works_in_a_local_cluster(node, tmp_path):
    command = [node.program, "--data", tmp_path / "data", "up", "--nodes", "2", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as cluster:
        try:
            assert json.loads(cluster.stdout.readline())["ready"]
            data = min((tmp_path / "data").glob("*/node")).parent
            file = image(tmp_path / "image.tar", HTTPD, {"srv/page": b"1"})
            options = ["--name", "box", "--listen", "127.0.0.1:80", "--yes"]
            subprocess.run([node.program, "--data", data, "install", file, *options], check=True)
            assert get("127.0.0.1:80", "page") == "1"
        finally:
            cluster.terminate()
