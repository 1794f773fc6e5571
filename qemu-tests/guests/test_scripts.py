"""Functions in Python and JavaScript, as docs/operations/functions.md describes them."""

import json
import re
import shutil
import subprocess

import pytest

from guests import DEBIANS_PYTHON, EXAMPLES, archive, image, install, python
from home import REPOSITORY, USERS, Home, wait_until
from images import chat, nodejs
from samples import MIB, bytes_of

PYTHON = """import json, os, socket, subprocess

def app(environ, start_response):
    body, query = environ["wsgi.input"].read(), environ["QUERY_STRING"]
    if query.startswith("run"):
        scope = {"os": os, "socket": socket, "subprocess": subprocess, "environ": environ}
        try:
            body = json.dumps(eval(body, scope)).encode()
        except OSError as error:
            body = json.dumps(str(error)).encode()
    elif query == "bucket":
        environ["trousseau.bucket"]("PUT", "/copy", body)
        body = environ["trousseau.bucket"]("GET", "/copy")[2]
    start_response("201 Created", [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")])
    return [b"", body[:5], body[5:]]
"""
JAVASCRIPT = """async function fetch(request, env) {
  const { search } = new URL(request.url);
  let body = await request.arrayBuffer();
  if (search === "?run") body = JSON.stringify(await eval(Buffer.from(body).toString()));
  if (search === "?bucket") {
    await Promise.all(["/copy", "/other"].map((path) => env.bucket.fetch(path, { method: "PUT", body })));
    await env.bucket.fetch("/other", { method: "DELETE" });
    body = (await env.bucket.fetch("/copy")).body;
  }
  return new Response(body, { status: 201, headers: [["Set-Cookie", "a=1"], ["Set-Cookie", "b=2"]] });
}
"""
STATIC = """import socket
listener = socket.socket(fileno=3)
while True:
    with listener.accept()[0] as client:
        client.recv(65536)
        client.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\nstatic")
"""


def node_with_runtimes(user, **runtimes):
    with Home.start(user, web_domains=[]) as home:
        for runtime, built in runtimes.items():
            # An ordinary user may have no access to the build directory.
            home.run_json("install", shutil.copy(built, home.directory), "--runtime", runtime, "--yes")
        with home.without_restarts():
            yield home


@pytest.fixture(scope="module")
def node():
    yield from node_with_runtimes(USERS[0], python=python(), javascript=chat())


@pytest.fixture(scope="module")
def node_without_cgroups():
    yield from node_with_runtimes(USERS[-1], python=python(), javascript=chat())


@pytest.fixture(scope="module")
def node_with_nodejs_26():
    """The runtime of `node` is Debian's older Node.js, which operators may still have installed."""
    yield from node_with_runtimes(USERS[0], javascript=nodejs())


@pytest.fixture(scope="module")
def node_with_nodejs_26_without_cgroups():
    yield from node_with_runtimes(USERS[-1], javascript=nodejs())


def deploy(node, file, source, *options):
    (path := node.directory / file).write_text(source)
    node.run_json("function", "deploy", path.stem, path, "--seconds", 60, *options)
    return path.stem


def call(node, name, query="", body=None):
    return node.visit(f"{name}.localhost", f"/{name}?{query}", "GET" if body is None else "POST", body)


def run(node, name, expression):
    return json.loads(call(node, name, "run", expression)[2])


def wait_for_line(node, name, text):
    wait_until(lambda: text in "\n".join(node.run_json("function", "logs", name)), 60, node.log)


@pytest.mark.parametrize("suffix", ["", "_without_cgroups"])
@pytest.mark.parametrize(
    "host, fence, file",
    [("node", "python", "hello.py"), ("node", "js", "hallo.js"), ("node_with_nodejs_26", "js", "hallo.js")],
)
def test_documented_example_counts_its_visitors(request, host, suffix, fence, file):
    node = request.getfixturevalue(host + suffix)
    page = (REPOSITORY / "docs/operations/functions.md").read_text()
    [source] = re.findall(rf"```{fence}\n(.*?)```", page, re.DOTALL)
    name = deploy(node, file, "\ufeff" + source.replace("\n", "\r\n"), "--write")
    assert [call(node, name)[2] for _ in range(2)] == [b"You are visitor 1.\n", b"You are visitor 2.\n"]


@pytest.mark.parametrize(
    "host, file, source, variable, error",
    [
        ("node", "snake.py", PYTHON, "os.environ['WORD']", "1 / 0"),
        ("node", "module.js", JAVASCRIPT + "export default { fetch };", "env.WORD", "null.x"),
        ("node", "common.js", JAVASCRIPT + "module.exports = fetch;", "env.WORD", "null.x"),
        ("node_with_nodejs_26", "module.js", JAVASCRIPT + "export default { fetch };", "env.WORD", "null.x"),
        ("node_with_nodejs_26", "common.js", JAVASCRIPT + "module.exports = fetch;", "env.WORD", "null.x"),
    ],
    ids=["python", "module", "commonjs", "module-26", "commonjs-26"],
)
def test_script_gets_bodies_and_its_bucket_and_survives_an_error(request, host, file, source, variable, error):
    node = request.getfixturevalue(host)
    name, data = deploy(node, file, source, "--write", "--env", "WORD=héllo", "--memory", 128), bytes_of(MIB)
    assert call(node, name, "run", error)[0] == 500
    for query, body in [("", data), ("", iter([data[:9], data[9:]])), ("bucket", data)]:
        status, _, response = call(node, name, query, body)
        assert (status, response == data) == (201, True)
    assert node.get("copy", bucket=name) == data and run(node, name, variable) == "héllo"
    assert not node.alarms()
    wait_for_line(node, name, "/tmp/function.")
    assert "pthread_getschedparam" not in "\n".join(node.run_json("function", "logs", name))


def test_script_is_isolated_and_limited(node):
    name = deploy(node, "walls.py", PYTHON)
    for expression, expected in [
        ("socket.socket()", "not implemented"),
        ("socket.socket(socket.AF_UNIX)", "not implemented"),
        (f"os.listdir('{node.data}')", "No such file"),
        ("open('/usr/new', 'w')", "Read-only"),
        ("open('/data/new', 'w')", "Read-only"),
        ("os.chmod('/data', 0o777)", "Read-only"),
        ("open('/proc/1/mem')", "denied"),
        ("repr(environ['trousseau.bucket'])", "None"),
        ("repr([one for one in os.listdir('/proc') if one.isdigit()])", "['1', '2']"),
        ("subprocess.check_output(['/bin/sh', '-c', 'echo child'], text=True)", "child"),
    ]:
        assert expected in run(node, name, expression), expression
    assert node.run_json("caps", "--can", "python", "metadata")["reachable"] == ["functions:own-bucket"]
    assert call(node, name, "run", "len(b'x' * 2**28)")[0] == 502
    wait_for_line(node, name, "memory limit")
    assert run(node, name, "os.listdir('/tmp')") == ["function.py"]
    broken = deploy(node, "broken.py", "def app(:")
    assert call(node, broken)[0] == 502
    wait_for_line(node, broken, "SyntaxError")


def test_memory_of_a_script_is_limited_without_cgroups(node_without_cgroups):
    node = node_without_cgroups
    name = deploy(node, "greedy.py", PYTHON)
    assert run(node, name, "len(b'x' * 2**25)") == 2**25
    assert call(node, name, "run", "len(b'x' * 2**29)")[0] == 500
    wait_for_line(node, name, "MemoryError")


def test_runtime_is_updated_and_removed(node, tmp_path):
    name = deploy(node, "uses.py", PYTHON)
    assert "No such file" in run(node, name, "open('/library/version').read()")
    (library := tmp_path / "library.tar").write_bytes(archive({"library/version": b"2"}))
    node.run_json("install", python(), library, "--runtime", "python", "--yes")
    wait_until(lambda: call(node, name, "run", "open('/library/version').read()")[2] == b'"2"', 30, node.log)
    assert {item["name"]: item["state"] for item in node.run_json("apps")} == {
        "python": "runtime",
        "javascript": "runtime",
    }
    assert "no program python3" in install(node, "python", image(tmp_path / "other.tar", ""), fails=True)
    assert "a runtime takes only" in install(node, "python", python(), "--internet", fails=True)
    assert "must be python" in install(node, "snake", python(), "--runtime", "python", fails=True)
    assert node.run_json("status")["ready"] and run(node, name, "1") == 1
    node.run_json("uninstall", "python")
    wait_until(lambda: b"no runtime for python" in call(node, name)[2], 30, node.log)
    assert "--runtime python" in node.trousseau("function", "deploy", name, node.directory / "uses.py").stderr


def test_static_build_of_a_python_script_needs_no_runtime(node, tmp_path):
    (tmp_path / "static.py").write_text(STATIC)
    subprocess.run([DEBIANS_PYTHON, EXAMPLES / "python/build.py", "static.py"], cwd=tmp_path, check=True)
    node.run_json("function", "deploy", "static", tmp_path / "static")
    assert call(node, "static")[2] == b"static", node.run_json("function", "logs", "static")
