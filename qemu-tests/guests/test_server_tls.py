"""`--listen …/tls`: TLS termination with the node's certificates, for any protocol."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from browser import connect
from guests import image, install
from home import Home
from ports import free_port
from samples import MIB, bytes_of

ECHO_SERVER = "printf '#!/bin/busybox sh\\necho ready; cat' >/serve; chmod +x /serve; nc -ll -p 143 -e /serve"


@pytest.fixture(scope="module")
def node():
    with Home.start(options=["--https", f"127.0.0.1:{free_port()}"]) as home:
        https, home.imaps = home.pid("https"), free_port()
        file = image(home.directory / "mail.tar", ECHO_SERVER)
        rights = install(home, "mail", file, "--listen", f"127.0.0.1:{home.imaps}:143/tls")
        assert "accept TLS connections for the host names of the site mail" in rights and home.pid("https") == https
        home.root = home.certificate_authority()
        yield home


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_program_speaks_first_and_gets_all_bytes(node, version):
    context, data = ssl.create_default_context(cadata=node.root), bytes_of(MIB)
    context.maximum_version = version
    context.set_alpn_protocols(["imap"])
    with connect(node.imaps, "mail.web.localhost", context) as connection, connection.makefile("rb") as reader:
        assert reader.readline() == b"ready\n"
        for start in range(0, MIB, 50_000):
            connection.sendall(chunk := data[start : start + 50_000])
            assert reader.read(len(chunk)) == chunk
        assert not node.alarms()


def test_client_without_sni_gets_the_servers_certificate(node):
    def greeting(_):
        with connect(node.imaps, None, context) as connection:
            return connection.getpeercert()["subjectAltName"], connection.recv(10)

    context = ssl.create_default_context(cadata=node.root)
    context.check_hostname = False
    with ThreadPoolExecutor(4) as threads:
        assert set(threads.map(greeting, range(8))) == {((("DNS", "mail.web.localhost"),), b"ready\n")}


def test_other_host_names_and_plaintext_clients_are_refused(node):
    node.run_json("bucket", "create", "other")
    node.run_json("bucket", "website", "other", "--public")
    for host in ("other.web.localhost", "localhost"):
        with pytest.raises(ssl.SSLError, match="UNRECOGNIZED_NAME"):
            connect(node.imaps, host, ssl.create_default_context(cadata=node.root))
    with socket.create_connection(("127.0.0.1", node.imaps), 30) as plain:
        plain.sendall(b"a1 NO")
        assert plain.recv(100) == b""
    assert node.run_json("caps", "--can", "mail", "https:handshakes")["can"]
    assert not node.run_json("caps", "--can", "mail", "certificates")["can"]


def test_withdrawn_listener_loses_its_connection_to_https(node):
    connect(node.imaps, "mail.web.localhost", ssl.create_default_context(cadata=node.root)).close()
    node.run_json("app", "withdraw", "mail", "--listen")
    node.wait_until_no_alarm()


def test_tls_listener_needs_https_on_the_node(home, tmp_path):
    listen = f"127.0.0.1:{free_port()}/tls"
    assert "--https" in install(home, "mail", image(tmp_path / "mail.tar", ""), "--listen", listen, fails=True)
