"""WebSockets and long requests to an installed server through `--site`, with and without TLS."""

import os
import resource
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from browser import connect
from guests import HTTPD, archive, image, install, python
from home import Home, wait_until
from ports import free_port
from samples import MIB
from site_passwords import CREDENTIALS, protected
from variants import long

HOST = "chat.web.localhost"
GREETING = b"hello"
BOTH_SCHEMES = pytest.mark.parametrize("scheme", ["http", "https"])

SERVER = b"""
import asyncio, resource

SWITCH = b"HTTP/1.1 101 Switching Protocols\\r\\nConnection: Upgrade\\r\\nUpgrade: websocket\\r\\n\\r\\n"
OK = b"HTTP/1.1 200 OK\\r\\nConnection: close\\r\\n"
tunnels, waiting = set(), []


async def serve(reader, writer):
    def respond(body):
        writer.write(OK + b"Content-Length: %d\\r\\n\\r\\n" % len(body) + body)

    try:
        head = (await reader.readuntil(b"\\r\\n\\r\\n")).lower()
        path = head.split()[1]
        if path == b"/echo" and b"upgrade: websocket" in head and b"connection: upgrade" in head:
            tunnels.add(writer)
            writer.write(SWITCH + b"hello")
            while piece := await reader.read(65536):
                writer.write(piece)
                await writer.drain()
            writer.write(b"bye")
        elif path == b"/switch":
            writer.write(SWITCH + b"hello")
        elif path == b"/tunnels":
            respond(b"%d" % len(tunnels))
        elif path == b"/events":
            waiting.append(event := asyncio.Event())
            writer.write(OK + b"Content-Type: text/event-stream\\r\\n\\r\\ndata: first\\n\\n")
            await event.wait()
            writer.write(b"data: second\\n\\n")
        elif path == b"/poll":
            waiting.append(event := asyncio.Event())
            await event.wait()
            respond(b"news")
        elif path == b"/publish":
            while waiting:
                waiting.pop().set()
            respond(b"")
        elif path == b"/large":
            respond(bytes(32 << 20))
        elif path == b"/upload":
            respond(await reader.readexactly(2))
        else:
            respond(head)
    except (OSError, EOFError):
        pass
    finally:
        tunnels.discard(writer)
        writer.close()


async def main():
    await (await asyncio.start_server(serve, "127.0.0.1", 8000, backlog=1024)).serve_forever()


resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
asyncio.run(main())
"""
"""The node copies bytes without parsing WebSocket frames, so this server does not use framing."""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    source = tmp_path_factory.mktemp("chat") / "app.tar"
    source.write_bytes(archive({"app.py": SERVER}))
    https = free_port()
    with Home.start(web_domains=[], options=["--https", f"127.0.0.1:{https}"]) as home:
        install(home, "chat", python(), source, "--port", 8000, "--site", "chat", "--", "python3", "/app.py")
        root = home.certificate_authority()
        home.https_port, home.tls = https, ssl.create_default_context(cadata=root)
        wait_until(lambda: home.visit(HOST)[0] == 200, 30, home.log)
        yield home


@contextmanager
def request(node, path, headers="", early=b"", scheme="http", method="GET"):
    """Sends a request, followed by the bytes `early` in the same TCP segment. Yields the socket and
    a reader for it."""
    if scheme == "https":
        connection = connect(node.https_port, HOST, node.tls)
    else:
        connection = socket.create_connection(("127.0.0.1", node.web_port), timeout=60)
    with connection, connection.makefile("rb") as reader:
        connection.sendall(f"{method} {path} HTTP/1.1\r\nHost: {HOST}\r\n{headers}\r\n".encode() + early)
        yield connection, reader


def read_head(reader):
    """The status line and headers of a response, in lower case."""
    lines = []
    while line := reader.readline().strip():
        lines.append(line.decode().lower())
    return "\n".join(lines)


@contextmanager
def tunnel(node, scheme="http", path="/echo", early=b""):
    headers = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n"
    with request(node, path, headers, early, scheme) as (connection, reader):
        head = read_head(reader)
        assert head.startswith("http/1.1 101") and "upgrade: websocket" in head and "connection: upgrade" in head, head
        assert reader.read(len(GREETING)) == GREETING
        yield connection, reader


def echoes(connection, reader, message=b"ping"):
    connection.sendall(message)
    return reader.read(len(message)) == message


def wait_until_no_tunnel(node):
    wait_until(lambda: node.visit(HOST, "/tunnels")[2] == b"0", 30, "the server's connections are closed")


def test_password_guards_requests_and_tunnels(node):
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket"}
    with tunnel(node) as (_, earlier), protected(node, "chat"):
        assert earlier.read() == b""
        for wrong in {}, {"authorization": "Basic YTpi"}:
            assert node.visit(HOST, "/echo", **upgrade, **wrong)[0] == 401
            assert node.visit(HOST.upper(), "/upload", "POST", b"ab", **wrong)[0] == 401
        assert node.visit(HOST, "/echo", **upgrade, **CREDENTIALS)[0] == 101
        status, headers, received = node.visit(HOST, **CREDENTIALS)
        assert (status, headers["Cache-Control"]) == (200, "private") and b"authorization" not in received
    assert b"authorization" in node.visit(HOST, **CREDENTIALS)[2]


@BOTH_SCHEMES
def test_tunnel_keeps_early_bytes_and_works_in_both_directions(node, scheme):
    with tunnel(node, scheme, early=b"early") as (connection, reader):
        assert reader.read(5) == b"early"
        for size in (1, 16_384, 16_385, 50_000):
            assert echoes(connection, reader, os.urandom(size))
    wait_until_no_tunnel(node)


@BOTH_SCHEMES
def test_server_closes_a_tunnel_after_its_last_bytes(node, scheme):
    with tunnel(node, scheme, "/switch") as (_, reader):
        assert reader.read() == b""


def test_half_closed_tunnel_delivers_everything(node):
    message = os.urandom(16 * MIB)
    with ThreadPoolExecutor(1) as pool, tunnel(node) as (connection, reader):
        sent = pool.submit(lambda: (connection.sendall(message), connection.shutdown(socket.SHUT_WR)))
        time.sleep(0.3)  # The buffers fill up.
        is_complete = reader.read() == message + b"bye"
        assert is_complete and sent.result()


def test_protocol_changes_only_if_both_sides_agree(node):
    assert node.visit(HOST, "/switch")[0] == 502
    status, _, head = node.visit(HOST, "/head", Connection="Upgrade", Upgrade="websocket")
    assert status == 200 and b"upgrade: websocket" in head
    status, _, head = node.visit(HOST, "/head", Connection="Upgrade", Upgrade="h2c")
    assert status == 200 and b"upgrade" not in head


@BOTH_SCHEMES
def test_events_arrive_as_they_are_sent(node, scheme):
    with request(node, "/events", scheme=scheme) as (_, reader):
        assert "text/event-stream" in read_head(reader)
        assert b"data: first\n" in iter(reader.readline, b"")
        node.visit(HOST, "/publish")
        assert b"data: second\n" in iter(reader.readline, b"")


@pytest.mark.parametrize("count", [300, long(2_100)])  # `web` has 2,000 active slots
def test_idle_tunnels_do_not_block_requests(node, count):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, count + 1_000), hard))
    with ExitStack() as stack:
        tunnels = [stack.enter_context(tunnel(node)) for _ in range(count)]
        assert node.visit(HOST, "/tunnels")[0] == 200 and node.visit("nobody.example")[0] == 404
        assert echoes(*tunnels[0]) and echoes(*tunnels[-1])
    wait_until_no_tunnel(node)


def test_request_after_a_restart_reaches_the_new_process(node):
    with tunnel(node) as (_, reader):
        node.kill("chat")
        assert reader.read() == b""
    assert [node.visit(HOST)[0] for _ in range(4)] == [200] * 4


def test_installing_other_sites_does_not_close_a_tunnel(node, tmp_path):
    file, web = image(tmp_path / "image.tar", HTTPD, {"srv/page": b"text"}), node.pid("web")
    with tunnel(node) as opened:
        install(node, "other", file, "--site", "other")
        wait_until(lambda: node.visit("other.web.localhost", "/page")[2] == b"text", 10, node.log)
        node.run_json("uninstall", "other")
        wait_until(lambda: node.visit("other.web.localhost", "/page")[0] == 404, 10, node.log)
        assert echoes(*opened) and node.pid("web") == web


@pytest.mark.long
@BOTH_SCHEMES
def test_idle_connections_outlast_all_timeouts(node, scheme):
    with (
        tunnel(node, scheme) as opened,
        request(node, "/poll", scheme=scheme) as (_, poll),
        request(node, "/large", scheme=scheme) as (_, download),
        request(node, "/upload", "Content-Length: 2\r\n", b"a", scheme, "PUT") as (upload, uploaded),
    ):
        time.sleep(130)  # Other connections may stall for 60 s, and be idle for 120 s.
        node.visit(HOST, "/publish")
        upload.sendall(b"b")
        for reader, body in [(poll, b"news"), (uploaded, b"ab"), (download, bytes(32 * MIB))]:
            assert read_head(reader).startswith("http/1.1 200")
            is_complete = reader.read(len(body)) == body
            assert is_complete
        assert echoes(*opened)
