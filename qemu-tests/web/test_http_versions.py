"""HTTP/2 and HTTP/3 for web sites, functions and installed applications."""

import json
import resource
import shutil
import socket
import ssl
import subprocess
import time
from contextlib import ExitStack

import pytest
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from playwright.sync_api import sync_playwright

from guests import archive, install, probe_in, python
from home import DidNotStart, wait_until
from multiplexed import Http2, Http3
from samples import KIB, MIB, SIZES, bytes_of
from site_passwords import CREDENTIALS, protected
from test_https import PAGE, HttpsHome
from web_pki import WebAuthority

SITE, APP, FUNCTION, S3 = (f"{name}.example.org" for name in ("site", "app", "probe", "site.s3"))
LARGE = 3 * MIB + 5
IMAGES = 150
H3_NO_ERROR = 0x100
VERSIONS = pytest.mark.parametrize("version", [Http2, Http3])

SERVER = b"""
import asyncio, base64, hashlib, re

OK = b"HTTP/1.1 200 OK\\r\\nConnection: close, x-hop\\r\\nKeep-Alive: timeout=5\\r\\nX-Hop: 1\\r\\n"
waiting = set()


async def body_of(head, reader):
    if length := re.search(rb"content-length: (\\d+)", head):
        return await reader.readexactly(int(length[1]))
    body = b""
    while b"chunked" in head and (size := int(await reader.readline(), 16)):
        body += (await reader.readexactly(size + 2))[:-2]
    return body


async def serve(reader, writer):
    head = await reader.readuntil(b"\\r\\n\\r\\n")
    path = head.split()[1]
    if key := re.search(rb"sec-websocket-key: (\\S+)", head):
        proof = base64.b64encode(hashlib.sha1(key[1] + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest())
        writer.write(b"HTTP/1.1 101 OK\\r\\nConnection: Upgrade\\r\\nUpgrade: websocket\\r\\n")
        writer.write(b"Sec-WebSocket-Accept: " + proof + b"\\r\\n\\r\\n\\x81\\x05hello")
        await reader.read(1)
    elif path in (b"/poll", b"/events"):
        writer.write(OK + b"\\r\\nfirst" if path == b"/events" else b"")
        waiting.add(writer)
        await reader.read(1)
        waiting.remove(writer)
    elif path == b"/waiting":
        writer.write(OK + b"\\r\\n%d" % len(waiting))
    elif path == b"/echo":
        writer.write(OK + b"\\r\\n" + await body_of(head, reader))
    elif path == b"/truncated":
        writer.write(OK + b"Transfer-Encoding: chunked\\r\\n\\r\\n4\\r\\nhalf\\r\\n")
    else:
        writer.write(OK + b"Content-Type: text/plain\\r\\nSet-Cookie: a=1\\r\\nSet-Cookie: b=2\\r\\n\\r\\n" + head)
    writer.close()


async def main():
    await (await asyncio.start_server(serve, "127.0.0.1", 8000)).serve_forever()


asyncio.run(main())
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A site, an application, a function and S3 under one certificate."""
    directory, authority = tmp_path_factory.mktemp("versions"), WebAuthority()
    certificate = authority.issue_cert("*.example.org", "*.s3.example.org")
    certificate.private_key_and_cert_chain_pem.write_to_path(directory / "all.pem")
    (directory / "app.tar").write_bytes(archive({"app.py": SERVER}))
    options = ["--s3-domain", "s3.example.org", "--http3"]
    with HttpsHome.start(web_domains=["example.org"], options=options) as home:
        home.root = directory / "root.pem"
        authority.cert_pem.write_to_path(home.root)
        home.run_json("certificate", "add", "--file", directory / "all.pem")
        home.publish("home")
        home.run_json("bucket", "alias", "add", "home", "site")
        for size in [*SIZES, LARGE]:
            home.put(str(size), bytes_of(size))
        home.run_json("function", "deploy", "probe", probe_in(directory))
        command = ["--port", 8000, "--site", "app", "--", "python3", "/app.py"]
        install(home, "app", python(), directory / "app.tar", *command)
        wait_until(lambda: home.visit(APP)[0] == 200, 30, home.log)
        yield home
        assert not home.alarms()
        assert "denied" not in home.log()


def client(node, version, host=SITE):
    return version(node.https_port, host, node.root)


def curl(node, host, path, *options):
    address = ["--resolve", f"{host}:{node.https_port}:127.0.0.1", f"https://{host}:{node.https_port}{path}"]
    command = ["curl", "-sS", "--noproxy", "*", "--cacert", node.root, *options, *address]
    return subprocess.run(command, capture_output=True, check=True, timeout=60).stdout


@VERSIONS
def test_password_guards_an_application(node, version):
    with protected(node, "app"), client(node, version, APP) as browser:
        assert browser.fetch().status == 401
        assert browser.fetch(headers=CREDENTIALS.items()).status == 200


def test_curl_gets_http2_for_sites_and_not_for_s3(node):
    version = ["-w", "%{http_version}"]
    for options, expected in [([], b"2"), (["--tls-max", "1.2"], b"2"), (["--http1.1"], b"1.1")]:
        assert curl(node, SITE, f"/{LARGE}", *version, *options) == bytes_of(LARGE) + expected
    assert curl(node, S3, "/index.html", *version) == PAGE + b"1.1"


@VERSIONS
def test_objects_of_all_sizes_share_a_connection(node, version):
    sizes = [size for size in SIZES if version is Http2 or size <= MIB]  # aioquic is slow.
    with client(node, version) as browser:
        streams = {size: browser.send(f"/{size}") for size in [LARGE, *sizes]}
        for size, stream in streams.items():
            response = browser.response(stream)
            assert (response.status, response.body) == (200, bytes_of(size))
        part = browser.fetch(f"/{LARGE}", headers=[("range", "bytes=70000-70009")])
        assert (part.status, part.body) == (206, bytes_of(LARGE)[70000:70010])
        head = browser.fetch(f"/{LARGE}", method="HEAD")
        assert (head.headers["content-length"], head.body) == (str(LARGE), b"")
        assert browser.fetch(f"/{LARGE}", headers=[("if-none-match", head.headers["etag"])]).status == 304
        assert browser.fetch("/", b"unread", method="POST").status == 405
        assert browser.fetch("/none").status == 404


@VERSIONS
def test_other_hosts_of_the_certificate_are_served_or_misdirected(node, version):
    with client(node, version) as browser:
        assert browser.fetch("/waiting", host=APP.upper()).status == 200
        assert browser.fetch("/probe", host=FUNCTION).body == b"hello"
        for host in (S3, "s3.example.org", "elsewhere.example.org", "127.0.0.1"):
            assert browser.fetch(host=host).status == 421, host
        assert browser.fetch().body == PAGE


def test_path_of_a_function_is_not_a_key(node):
    for rest in ("caf%E9", "a" * 2000):
        assert node.visit(FUNCTION, f"/probe/{rest}")[2] == b"hello"


def test_unknown_site_in_sni_is_not_found(node):
    with client(node, Http2, "none.example.org") as browser:
        assert browser.fetch().status == 404


@VERSIONS
def test_application_gets_an_http1_request(node, version):
    sent = [("cookie", "a=1"), ("te", "trailers"), ("cookie", "b=2"), ("x-forwarded-for", "192.0.2.1"),
            ("x-real-ip", "192.0.2.1")]
    with client(node, version, APP) as browser:
        response = browser.fetch("/head?a=b", headers=sent)
        first, *lines = response.body.decode().strip().split("\r\n")
        assert first == "GET /head?a=b HTTP/1.1"
        assert sorted(line for line in lines if "trigger" not in line) == [
            "connection: close", "cookie: a=1; b=2", f"host: {APP}:{node.https_port}", "te: trailers",
            "x-forwarded-for: 127.0.0.1", f"x-forwarded-host: {APP}:{node.https_port}",
            "x-forwarded-proto: https", "x-real-ip: 127.0.0.1",
        ]
        assert not {"connection", "keep-alive", "x-hop"} & set(response.headers)
        body = bytes_of(MIB + KIB)
        for length in ([], [("content-length", str(len(body)))]):
            assert browser.fetch("/echo", body, method="POST", headers=length).body == body
        assert browser.fetch("/truncated").is_reset


@VERSIONS
def test_long_requests_delay_no_others_and_can_be_cancelled(node, version):
    with client(node, version, APP) as browser:
        streams = [browser.send(path) for path in ["/events", "/poll"] * 20]
        browser.wait(lambda: all(browser.responses[stream].body == b"first" for stream in streams[::2]))
        wait_until(lambda: browser.fetch("/waiting").body == b"40", 30, "all requests reach the application")
        for stream in streams[:20]:
            browser.cancel(stream)
        wait_until(lambda: browser.fetch("/waiting").body == b"20", 30, "cancelled requests end")
    wait_until(lambda: node.visit(APP, "/waiting")[2] == b"0", 30, "requests end with their connection")


@VERSIONS
def test_oversized_head_is_refused(node, version):
    with client(node, version) as browser:
        assert browser.fetch(headers=[(f"x-{number}", "a" * KIB) for number in range(33)]).status == 431
        assert browser.fetch(headers=[("x", "a")] * 200).status == 431
        assert browser.fetch().body == PAGE


def test_unread_responses_take_little_memory(node):
    before = node.resident_bytes("web")
    with ExitStack() as stack:
        for _ in range(5):
            browser = stack.enter_context(client(node, Http2))
            browser.unread = {browser.send(f"/{LARGE}") for _ in range(100)}
            browser.wait(lambda one=browser: sum(len(each.body) == 65535 for each in one.responses.values()) == 16)
        assert node.resident_bytes("web") - before < 20 * MIB
        assert node.browse(SITE, node.root)[1] == PAGE


def test_rapid_resets_close_only_their_connection(node):
    with client(node, Http2) as browser, pytest.raises((ConnectionError, ssl.SSLError)):
        for _ in range(20):
            for _ in range(50):
                stream = browser.http.get_next_available_stream_id()
                browser.http.send_headers(stream, browser.head("/"), end_stream=True)
                browser.http.reset_stream(stream)
            browser.fetch()
    assert node.browse(SITE, node.root)[1] == PAGE


@pytest.mark.long
def test_many_connections_fall_back_to_http1(node):
    def negotiated():
        return curl(node, SITE, "/", "-w", "%{http_version}").removeprefix(PAGE)

    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    context = ssl.create_default_context(cafile=str(node.root))
    context.set_alpn_protocols(["h2", "http/1.1"])
    with ExitStack() as stack:
        first = stack.enter_context(client(node, Http2))
        protocols = [stack.enter_context(node.connect(SITE, context)).selected_alpn_protocol() for _ in range(2100)]
        assert set(protocols[:1900]) == {"h2"} and protocols[-1] == "http/1.1"
        assert negotiated() == b"1.1"
        assert first.fetch().body == PAGE
    wait_until(lambda: negotiated() == b"2", 30, "HTTP/2 is offered again")


def test_restart_ends_idle_connections_with_goaway(node):
    with client(node, Http2) as browser:
        assert browser.fetch().body == PAGE
        node.run_json("restart", "web")
        browser.wait(lambda: browser.is_closed)
        assert browser.http.state_machine.state.name == "CLOSED"
    assert node.browse(SITE, node.root)[1] == PAGE


@pytest.mark.long
def test_stalled_stream_ends_and_its_connection_stays(node):
    with client(node, Http2) as browser:
        browser.socket.settimeout(90)
        browser.unread = {stream := browser.send(f"/{LARGE}")}
        assert browser.response(stream).is_reset
        assert browser.fetch().body == PAGE


def alt_svc(node):
    with client(node, Http2) as browser:
        return browser.fetch().headers.get("alt-svc")


def test_http3_is_advertised_again_after_restarts(node):
    for service in ("http3", "web"):
        with client(node, Http3) as browser:
            assert browser.fetch().body == PAGE
            node.run_json("restart", service)
            browser.wait(lambda one=browser: one.is_closed)
            assert browser.error_code == H3_NO_ERROR
        wait_until(lambda: alt_svc(node) == f'h3=":{node.https_port}"', 30, "web advertises HTTP/3")
    with client(node, Http3) as browser:
        assert browser.fetch().body == PAGE


def test_http3_is_off_by_default_and_reports_a_port_in_use():
    with HttpsHome.start(web_domains=[]) as home, socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", home.https_port))
        home.publish("home")
        with Http2(home.https_port, "home.web.localhost", home.write_root()) as browser:
            assert "alt-svc" not in browser.fetch().headers
        assert "http3" not in home.services()
        assert home.stop() == 0
        home.arguments.append("--http3")
        with pytest.raises(DidNotStart, match=f"{home.https_port}/udp is in use"):
            home.run()


def test_http3_serves_only_sites(node):
    (pages := node.directory / "draft").mkdir()
    (pages / "index.html").write_text("draft")
    preview = node.run_json("site", "deploy", pages, "--site", "drafts", "--preview", "1h")
    with client(node, Http3, f"{preview['id']}--drafts.example.org") as browser:
        assert browser.fetch("/").status == 200
    with client(node, Http3, S3) as browser:
        assert browser.fetch("/index.html").status == 421
    for host in ("127.0.0.1", "unknown.example.com"):
        with pytest.raises(ConnectionError):
            client(node, Http3, host)


def test_large_client_hello_after_abandoned_handshakes(node):
    """The abandoned handshakes make the service require address validation (Retry)."""
    address = ("127.0.0.1", node.https_port)
    for number in range(60):
        quic = QuicConnection(configuration=QuicConfiguration(alpn_protocols=["h3"], server_name=SITE))
        quic.connect(address, 0)
        hello = [datagram for datagram, _ in quic.datagrams_to_send(0)]
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.settimeout(30)
            for datagram in (*hello, hello[0][:number * 20], bytes_of(1200 + number)):
                sender.sendto(datagram, address)
            sender.recv(1)
    with Http3(node.https_port, SITE, node.root, quantum_readiness_test=True) as browser:
        assert browser.quic._retry_count == 1
        assert browser.fetch().body == PAGE


def test_invalid_http3_requests_end_only_their_streams(node):
    with client(node, Http3) as browser:
        # Frames of type HEADERS: one that announces 1 GiB, and one that is cut off.
        for frame, is_last in [(b"\x01\xc0\0\0\0\x40\0\0\0", False), (b"\x01\x09\0\0", True)]:
            stream = browser.quic.get_next_available_stream_id()
            browser.quic.send_stream_data(stream, frame, is_last)
            assert browser.response(stream).is_reset
        assert browser.fetch().body == PAGE


VISIT = """async ([images, app, s3]) => {
    const texts = await Promise.all(Array.from({length: images}, (_, n) => fetch(`/?${n}`).then(one => one.text())));
    const other = await fetch(s3).then(one => one.text());
    const message = await new Promise((done, fail) => {
        Object.assign(new WebSocket(app), {onmessage: event => done(event.data), onerror: fail});
    });
    return [[...new Set(texts)], other, message];
}"""
PROTOCOL = "performance.getEntriesByType('navigation')[0].nextHopProtocol"


@pytest.mark.parametrize("protocol", ["h2", "h3"])
def test_chromium_loads_a_site_s3_and_a_websocket(node, tmp_path, protocol):
    store, port = tmp_path / ".pki/nssdb", node.https_port
    store.mkdir(parents=True)
    subprocess.run(["certutil", "-d", f"sql:{store}", "-A", "-t", "C,,", "-n", "test", "-i", node.root], check=True)
    rule = {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}
    node.s3.put_bucket_cors(Bucket="home", CORSConfiguration={"CORSRules": [rule]})
    options = ["--host-resolver-rules=MAP *.example.org 127.0.0.1, MAP * ~NOTFOUND", "--no-proxy-server"]
    # Chromium accepts a private CA for QUIC only for the hosts in this option. The option
    # names a different port, so Chromium still has to follow Alt-Svc.
    options.append(f"--origin-to-force-quic-on={SITE}:1,{APP}:1" if protocol == "h3" else "--disable-quic")
    with sync_playwright() as playwright:
        program, environment = shutil.which("chromium"), {"HOME": str(tmp_path), "PATH": "/usr/bin:/bin"}
        page = playwright.chromium.launch(executable_path=program, env=environment, args=options).new_page()

        def visit(host):
            response = page.goto(f"https://{host}:{port}/?{time.monotonic()}")
            return page.evaluate(PROTOCOL) == protocol and response.text()

        wait_until(lambda: visit(APP), 30, f"Chromium uses {protocol}")
        assert "cookie: a=1; b=2" in visit(APP)
        wait_until(lambda: visit(SITE), 30, f"Chromium uses {protocol}")
        visited = page.evaluate(VISIT, [IMAGES, f"wss://{APP}:{port}/", f"https://{S3}:{port}/index.html"])
        assert visited == [[PAGE.decode()], PAGE.decode(), "hello"]
    assert "GetObject" in json.dumps(node.run_json("logs", "--requests"))
