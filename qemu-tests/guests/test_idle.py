"""`install --idle`: a server without clients has no process, and the next client starts it."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from guests import HTTPD, get, image, install
from home import Home, wait_until
from ports import free_port

SLOW_TO_STOP = """echo -n x >>/srv/starts; trap 'touch /srv/stopping; sleep 1; exit' TERM
httpd -p 8080 -h /srv; (sleep 0.5; nc -ll -p 7 -e cat) & while :; do sleep 0.1; done"""
"""The server's second port opens after the main one."""
SLOW_CGI = {"srv/cgi-bin/wait": b"#!/bin/busybox sh\nsleep 4; printf 'Content-Type: text/plain\\n\\ndone'"}


@pytest.fixture(scope="module")
def node():
    with Home.start(web_domains=[]) as home:
        home.listener, home.echo = f"127.0.0.1:{free_port()}", free_port()
        file = image(home.directory / "nap.tar", SLOW_TO_STOP, SLOW_CGI)
        options = ["--listen", home.listener, "--listen", f"127.0.0.1:{home.echo}:7", "--site", "nap"]
        install(home, "nap", file, *options, "--idle", "1s")
        yield home


def state(node, name="nap"):
    return next(item for item in node.run_json("services") if item["name"] == name)


def wait_until_idle(node):
    wait_until(lambda: state(node)["state"] == "idle", 60, node.log)


def starts(node):
    [file] = node.data.glob("server:nap:*/volumes/srv/starts")
    return file.read_text()


def test_idle_server_has_no_process_and_any_client_starts_it(node, tmp_path):
    install(node, "caller", image(tmp_path / "caller.tar", "httpd -f -p 81"), "--port", 81, "--use", "nap")
    # Unlike a connection, `exec` does not wait for the port.
    once_listening = "until busybox wget -qO- http://127.0.0.1:8080/starts; do busybox sleep 0.1; done"
    for client in [
        lambda: get(node.listener, "starts"),
        lambda: str(node.visit("nap.localhost", "/starts")[2], "ascii"),
        lambda: node.trousseau("exec", "caller", "--", "busybox", "wget", "-qO-", "http://nap:8080/starts").stdout,
        lambda: node.trousseau("exec", "nap", "--", "busybox", "sh", "-c", once_listening).stdout,
    ]:
        wait_until_idle(node)
        before = starts(node)
        [listed] = [item for item in node.run_json("caps") if item["name"] == "nap"]
        assert (listed["idle"], listed["pid"], listed["actual"]) == (True, None, [])
        assert client() == before + "x"
    wait_until_idle(node)
    status = node.run_json("status")
    assert status["ready"] and state(node)["restarts"] == 0 and not node.alarms()
    node.run_json("uninstall", "caller")


def test_open_connections_keep_the_server_running(node):
    wait_until_idle(node)
    with socket.create_connection(("127.0.0.1", node.echo), 60) as connection:
        for pause in (0, 3):
            time.sleep(pause)
            connection.sendall(b"a")
            assert connection.recv(1) == b"a"
    assert node.visit("nap.localhost", "/cgi-bin/wait")[2] == b"done"
    assert node.trousseau("exec", "nap", "--", "busybox", "sleep", "3").returncode == 0


def test_clients_arriving_during_a_stop_get_the_next_process(node):
    get(node.listener, "starts")
    wait_until_idle(node)
    [marker] = node.data.glob("server:nap:*/volumes/srv/stopping")
    marker.unlink()
    before = get(node.listener, "starts")
    wait_until(marker.exists, 60, node.log, interval_max=0.05)
    with ThreadPoolExecutor() as threads:
        direct = threads.submit(get, node.listener, "starts")
        assert node.visit("nap.localhost", "/starts")[2].decode().startswith(before + "x")
        assert direct.result().startswith(before + "x")


def test_idle_server_is_backed_up_restricted_and_updated(node, tmp_path):
    wait_until_idle(node)
    node.run_json("backup", "--server", "nap")
    node.run_json("withdraw", "nap", "--listen")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", node.echo))
    assert node.visit("nap.localhost", "/starts")[0] == 200
    wait_until_idle(node)
    file = image(tmp_path / "next.tar", HTTPD)
    assert "such as 90s" in install(node, "nap", file, "--idle", "soon", fails=True)
    install(node, "nap", file, "--idle", "never", "--watch", 0)
    time.sleep(2)
    assert state(node)["state"] == "ready"
    worker = image(tmp_path / "worker.tar", "sleep 999", ExposedPorts={})
    assert "--idle needs a port" in install(node, "worker", worker, "--idle", "5m", fails=True)


def test_program_that_ignores_its_stop_signal_is_killed(node, tmp_path):
    address, file = f"127.0.0.1:{free_port()}", image(tmp_path / "deaf.tar", f"trap '' TERM; echo up >/srv/a; {HTTPD}")
    install(node, "deaf", file, "--single-user", "--listen", address, "--idle", "1s")
    wait_until(lambda: state(node, "deaf")["state"] == "idle", 60, node.log)
    assert get(address, "a") == "up\n"
