"""`--site` passes on what it gets: a comparison with Caddy, WebDAV with litmus, and gRPC. The long
variants connect to a node that does not run the application."""

import json
import os
import queue
import re
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace

import grpc
import pytest
from h2.settings import SettingCodes

import proxy_cases as cases
from caddy import listening, reverse_proxy
from cluster import Cluster
from guests import archive, install, minimal_packages, wheels
from home import REPOSITORY, wait_until
from http1 import Http1
from multiplexed import Http2, Http3
from ports import free_port
from samples import MIB, bytes_of
from test_https import HttpsHome
from variants import long
from web_pki import WebAuthority

APP, RPC, DAV, PART = (f"{name}.example.org" for name in ("app", "rpc", "dav", "part"))
SERVERS = REPOSITORY / "qemu-tests/servers"
TIMEOUT = 120
GRPC = {"method": "POST", "headers": [("content-type", "application/grpc"), cases.TE]}
START = """
apache2 -DFOREGROUND -f /dav.conf &
python3 /grpc_echo.py &
exec python3 /http_echo.py 8000
"""
APACHE = b"""
ServerRoot /usr/lib/apache2
LoadModule mpm_event_module modules/mod_mpm_event.so
LoadModule authz_core_module modules/mod_authz_core.so
LoadModule dav_module modules/mod_dav.so
LoadModule dav_fs_module modules/mod_dav_fs.so
ServerName dav
Listen 127.0.0.1:8002
StartServers 1
DefaultRuntimeDir /tmp
PidFile /tmp/pid
ErrorLog /tmp/log
DavLockDB /tmp/locks
DocumentRoot /tmp
<Directory /tmp>
    Dav On
</Directory>
"""


class WebCluster(Cluster):
    def new_home(self):
        return HttpsHome(web_domains=["example.org"], options=["--http3"])


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    directory, authority = tmp_path_factory.mktemp("tls"), WebAuthority()
    files = SimpleNamespace(root=directory / "root.pem", certificate=directory / "all.pem")
    authority.cert_pem.write_to_path(files.root)
    authority.issue_cert("*.example.org").private_key_and_cert_chain_pem.write_to_path(files.certificate)
    return files


@pytest.fixture(scope="module", params=["same node", long("other node")])
def node(request, tls, tmp_path_factory):
    """The node that clients connect to."""
    is_remote, own = request.param == "other node", tmp_path_factory.mktemp("proxy") / "own.tar"
    if is_remote and os.geteuid() != 0:
        pytest.skip("only root can mount a volume")
    scripts = {name: (SERVERS / name).read_bytes() for name in ("http_echo.py", "grpc_echo.py")}
    own.write_bytes(archive(scripts | {"dav.conf": APACHE}))
    files = [*minimal_packages("python3", "libstdc++6", "apache2-bin"), wheels("grpcio"), own]
    options = [f"--site={site}" for site in ("app", "part/api", "rpc=8001", "dav=8002")]
    options += ["--env", "PYTHONPATH=/app"] + ["--replicated", "--disk", 128, "--on-node", "n0"] * is_remote
    with WebCluster.of(1 + is_remote) as cluster:
        cluster[0].run_json("certificate", "add", "--file", tls.certificate)
        install(cluster[0], "app", *files, "--port", 8000, *options, "--", "sh", "-c", START)
        home = cluster[-1]
        wait_until(lambda: home.visit(APP)[0] == 200, TIMEOUT, home.log)
        with home.without_restarts():
            yield home
        assert "denied" not in home.log()


@pytest.fixture(scope="module")
def caddy(tls, tmp_path_factory):
    upstream = free_port()
    with (
        listening([sys.executable, SERVERS / "http_echo.py", str(upstream)], upstream),
        reverse_proxy(tmp_path_factory.mktemp("caddy"), tls.certificate, upstream) as port,
    ):
        yield port


@pytest.fixture(params=[Http1, Http2, Http3])
def version(request):
    return request.param


def observe(client, case):
    """What the application and the visitor see of one request, as a flat dictionary."""
    # Without this header, Caddy asks for gzip and decompresses the response.
    headers = [("accept-encoding", "br"), *case.get("headers", ())]
    try:
        response = client.fetch(**case | {"headers": headers})
    except ConnectionError:
        return {"error": "reset"}
    if not response.has_ended:
        return {"error": "reset"}
    if response.status >= 400 and response.body != b"ok":
        return {"error": response.status}
    interim = [(fields[":status"], fields.get("link")) for fields in response.interim]
    seen = {"interim": interim, "trailers": response.trailers, "body": bytes(response.body)}
    for name, value in response.fields:
        # Each proxy has its own values for these. The cases mark the application's with "own".
        if name not in ("alt-svc", "date", "server", "via", "x-amz-id-2", "x-amz-request-id") or value == "own":
            seen.setdefault(f"<{name}", []).append(value)
    if seen.get("<content-type") == ["x/echo"]:
        request = json.loads(seen.pop("body").replace(b".org:%d" % client.port, b".org:PORT"))
        seen |= {f">{name}": value for name, value in request.items()}
    return seen


def observe_all(version, port, tls, requests):
    """Uses a new connection only where the previous request may have ended the old one."""
    results, rest = {}, list(requests.items())
    while rest:
        with version(port, APP, tls.root) as client:
            while rest:
                name, case = rest.pop(0)
                results[name] = observe(client, case)
                if results[name].pop("<connection", None) or "error" in results[name]:
                    break
    return results


def difference(ours, caddys):
    """The entries of `ours` that differ. For results of different kinds, only the main entry."""
    # Caddy adds Via, which makes nginx stop compressing. The node adds the other two.
    keys = (ours.keys() | caddys.keys()) - {">via", ">x-real-ip", ">x-trousseau-trigger"}
    # In HTTP/3, Caddy adds framing to messages that have no body.
    if caddys.get(">body") == [0, 0] and ">transfer-encoding" in caddys:
        keys -= {">content-length", ">transfer-encoding"}
    if caddys.get("<content-length") == ["0"] and "<content-length" not in ours:
        keys.remove("<content-length")
    kind, caddys_kind = (seen.keys() & {"error", ">line", "body"} for seen in (ours, caddys))
    return {key: ours.get(key) for key in (keys if kind == caddys_kind else kind) if ours.get(key) != caddys.get(key)}


def test_both_sides_see_the_same_as_with_caddy(node, caddy, tls, version):
    requests = cases.CASES | (cases.HTTP1_CASES if version is Http1 else {})
    expected = cases.differences(int(version.__name__[-1]))
    ours = observe_all(version, node.https_port, tls, requests)
    for _ in range(3):  # Caddy has races of its own, so only it gets further attempts.
        caddys = observe_all(version, caddy, tls, requests)
        found = {name: difference(ours[name], caddys[name]) for name in requests}
        requests = {name: case for name, case in requests.items() if found[name] != expected.get(name, {})}
    assert not requests, "\n".join(f"{name}: {found[name]!s:.500}; Caddy: {caddys[name]!s:.500}" for name in requests)


def test_node_answers_expect(node, tls, version):
    """Caddy does not answer it in HTTP/3, so it is no reference."""
    with version(node.https_port, APP, tls.root) as client:
        for case in (cases.sized, cases.post):
            seen = observe(client, case(b"ok", cases.EXPECT))
            assert (seen["interim"], seen[">body"][0], seen.get(">expect")) == ([("100", None)], 2, None)


def test_ambiguous_framing_is_refused(node, tls, version):
    requests = cases.AMBIGUOUS | ({} if version is Http1 else cases.AMBIGUOUS_STREAMS)
    results = observe_all(version, node.https_port, tls, requests)
    assert not {name: seen for name, seen in results.items() if seen.get("error") not in (400, 501, "reset")}


def test_trailers_cannot_name_another_visitor(node, tls, version):
    trailers = [("x-real-ip", "192.0.2.1"), ("x-sum", "1")]
    with version(node.https_port, APP, tls.root) as client:
        seen = observe(client, cases.post(b"ok", ("trailer", "x-real-ip, x-sum"), trailers=trailers))
    assert seen[">trailers"] == {"x-sum": ["1"]}


def test_other_spellings_cannot_name_another_visitor(node, tls):
    names = {"x_forwarded_for", "x-real_ip", "x.forwarded.host", "x_trousseau_trigger", "x_real_id"}
    with Http1(node.https_port, APP, tls.root) as client:
        seen = json.loads(client.fetch(headers=[(name, "192.0.2.1") for name in names]).body)
    assert names & seen.keys() == {"x_real_id"}


def test_port_cannot_name_another_host(node):
    def status(target, host):
        with closing(HTTPConnection("127.0.0.1", node.web_port, TIMEOUT)) as connection:
            connection.request("GET", target, headers={"Host": host})
            return connection.getresponse().status

    ports = ["", ":", ":80", ":@other.test", ":80, other.test", ":]@other.test"]
    assert [status("/", APP + port) for port in ports] == [200] * 3 + [400] * 3
    assert status(f"http://{APP}:@other.test/", APP) == 400
    assert status("/", "[::1]:80") == 404


def test_early_response_reaches_an_uploading_visitor(node, tls, version):
    """Caddy loses this race now and then, so it is no reference."""
    for rest in [cases.OK, "\r\nok", cases.CHUNKED + "\r\n"] * 4:
        refusal = cases.respond_header(f"HTTP/1.1 413 Too Large\r\n{rest}")
        with version(node.https_port, APP, tls.root) as client:
            response = client.fetch(**cases.sized(bytes(4 * MIB), refusal))
        assert (response.status, response.body, response.has_ended) == (413, b"ok", True), rest


def test_curl_sees_an_early_response_in_http2(node, tls, tmp_path):
    (upload := tmp_path / "upload").write_bytes(bytes(8 * MIB))
    refusal = ": ".join(cases.respond_header("HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n"))
    address = ["--resolve", f"{APP}:{node.https_port}:127.0.0.1", f"https://{APP}:{node.https_port}/"]
    options = ["--noproxy", "*", "--cacert", tls.root, "-T", upload, "-H", refusal, "-w", "%{http_code}"]
    assert subprocess.run(["curl", "-sS", "--http2", *options, *address], stdout=subprocess.PIPE).stdout == b"413"


def test_any_path_is_routed_by_its_decoded_form(node):
    for path in ("/api/caf%E9", "/%61pi/100%", "/api/" + "a" * 2000):
        assert json.loads(node.visit(PART, path)[2])["line"] == f"GET {path} HTTP/1.1"
    for path in ("/api%E9", "/api/%E9/%2e%2e/%2e%2e/admin", f"/api/{'a' * 2000}/../../admin"):
        assert node.visit(PART, path)[0] == 404


def test_unusual_escapes_cannot_leave_the_published_path(node):
    parents = ["%u002e%u002E/", "..%u002f", "%%32%65%%32%65/", "%252e%252e/"]
    assert [node.visit(PART, f"/api/{parent}admin")[0] for parent in parents] == [404] * len(parents)
    assert node.visit(PART, "/api/caf%u00e9/a%252Fb")[0] == 200


def test_litmus_passes(node, tmp_path):
    # As a proxy, the node needs no entry in DNS.
    command = ["litmus", "-k", f"--proxy=http://127.0.0.1:{node.web_port}", f"http://{DAV}:{node.web_port}/"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, errors="replace", timeout=300).stdout
    passed = dict(re.findall(r"summary for `(\w+)': of (\d+) tests run: \2 passed", output))
    assert passed == {"basic": "16", "copymove": "13", "props": "30", "locks": "41", "http": "4"}, output


@pytest.fixture
def channel(node, tls):
    credentials = grpc.ssl_channel_credentials(tls.root.read_bytes())
    options = [("grpc.ssl_target_name_override", RPC), ("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)]
    with grpc.secure_channel(f"ipv4:127.0.0.1:{node.https_port}", credentials, options) as channel:
        yield channel


def test_grpc_call_has_its_metadata_and_status(channel):
    for message in (b"", bytes_of(2 * MIB)):
        echoed, call = channel.unary_unary("/Test/Echo").with_call(message, TIMEOUT, [("x-key-bin", b"\0\xff")])
        assert echoed == message
        assert {("x-key-bin", b"\0\xff"), ("x-forwarded-host", RPC)} <= set(call.trailing_metadata())
        assert channel.unary_unary("/Test/None").future(message, TIMEOUT).code() == grpc.StatusCode.UNIMPLEMENTED


def test_grpc_streams_in_each_direction(channel):
    numbers = [b"%d" % number for number in range(300)]
    assert channel.stream_unary("/Test/Join")(iter(numbers), TIMEOUT) == b"".join(numbers)
    call = channel.unary_stream("/Test/Count")(b"300", TIMEOUT)
    assert [next(call) for _ in numbers] == numbers
    assert (call.code(), call.details()) == (grpc.StatusCode.OUT_OF_RANGE, "épuisé")

    outgoing = queue.Queue()
    call = channel.stream_stream("/Test/Chat")(iter(outgoing.get, None), TIMEOUT)
    for word in (b"one", b"at", b"a", b"time"):
        outgoing.put(word)
        assert next(call) == word.upper()
    outgoing.put(None)
    assert (list(call), call.code()) == ([], grpc.StatusCode.OK)


def test_grpc_cancellation_reaches_the_server(channel):
    call = channel.unary_stream("/Test/Watch")(b"")
    assert next(call) == b"watching"
    call.cancel()
    assert channel.unary_unary("/Test/Await")(b"cancelled", TIMEOUT) == b"1"


def test_small_grpc_messages_wait_for_a_slow_visitor(node, tls, channel):
    with Http2(node.https_port, RPC, tls.root) as client:
        client.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
        stream = client.send("/Test/Count", b"\0\0\0\0\x041000", **GRPC)
        assert channel.unary_unary("/Test/Await")(b"counted 1000", TIMEOUT) == b"1"
        client.http.increment_flow_control_window(MIB, stream)
        response = client.response(stream)
    assert response.body.endswith(b"999") and ("grpc-status", "11") in response.trailers


def test_small_chunks_wait_for_a_slow_http3_visitor(node, tls):
    case = cases.reply("Transfer-Encoding: chunked\r\n\r\n" + "8\r\ndata:1\n\n\r\n" * 10_000 + "0\r\n\r\n")
    with Http3(node.https_port, APP, tls.root, max_stream_data=1000) as slow:
        stream = slow.send("/", **case)
        slow.wait(lambda: slow.responses[stream].status)
        # The first visitor reads nothing for as long as a second one needs for the same response.
        assert node.visit(APP, **dict(case["headers"]))[0] == 200
        response = slow.response(stream)
    assert (response.has_ended, len(response.body)) == (True, 80_000)


def test_burst_of_small_frames_is_passed_on(node, tls):
    """gRPC for Go sends each message of a stream in its own frame."""
    with Http2(node.https_port, APP, tls.root) as client:
        client.http.send_headers(1, client.head("/", "POST"))
        for _ in range(6000):
            client.http.send_data(1, bytes(10))
        client.http.end_stream(1)
        assert json.loads(client.response(1).body)["body"][0] == 60_000


def test_grpc_works_over_http3(node, tls):
    with Http3(node.https_port, RPC, tls.root) as client:
        response = client.fetch("/Test/Echo", message := b"\0\0\0\0\x02ok", **GRPC)
    assert response.body == message and ("grpc-status", "0") in response.trailers
