"""`trousseau new`, `run` and `stop`, following the steps in docs/operations/services.md."""

import os
import re
import shutil
import socket
import subprocess
import time
import urllib.request

import pytest

from console import console_options, result
from guests import DEBIANS_PYTHON, EXAMPLES, archive, at_free_port, counter_in, get, install, python
from home import REPOSITORY, TARGET, Home, program, wait_until
from ports import free_port

FETCH_MANIFEST_TAIL = """[settings]
object = "home/greeting"
[[grant]]
name = "bus"
kind = "bus"
why = "Connects to S3."
[[dials]]
kind = "s3"
why = "Reads an object."
"""


def visit(port):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/path", timeout=30) as response:
        return response.read().decode()


def test_new_project_builds_runs_and_connects_to_s3(tmp_path):
    subprocess.run([program(), "new", "hello", "--library", REPOSITORY], cwd=tmp_path, check=True)
    project, target = tmp_path / "hello", TARGET / "qemu-tests/hello"
    manifest = project / "manifest.toml"
    shutil.copy(REPOSITORY / "Cargo.lock", project)  # the versions that are already downloaded
    (project / "target").symlink_to(target)
    fast_build = os.environ | {"CARGO_TARGET_DIR": str(target), "CARGO_PROFILE_RELEASE_OPT_LEVEL": "0"}

    def build():
        subprocess.run(["cargo", "build", "--quiet", "--release"], cwd=project, env=fast_build, check=True)

    with Home.start() as home:
        build()
        port = at_free_port(manifest)
        assert home.run_json("run", manifest) == {"running": [{"name": "hello", "addresses": [f"127.0.0.1:{port}"]}]}
        assert visit(port) == "Hello from hello!\n"
        wait_until(lambda: "GET /path" in home.trousseau("logs", "hello").stdout, 10, "its line is in the log")
        assert not home.run_json("caps", "--can", "hello", "metadata:keys")["can"]

        home.put("greeting", b"from the store")
        home.run_json("bucket", "website", "home", "--public")
        shutil.copy(EXAMPLES / "fetch.rs", project / "src/main.rs")
        manifest.write_text(manifest.read_text().partition("[settings]")[0] + FETCH_MANIFEST_TAIL)
        build()
        home.run_json("run", manifest)
        wait_until(lambda: "from the store" in home.log(), 10, "the next version reads the object")
        assert home.run_json("caps", "--can", "hello", "outside:s3")["can"]

        # A function that refers to the library by its repository URL.
        new = [program(), "new", "greet", "--function", "--library", REPOSITORY.as_uri()]
        printed = subprocess.run(new, cwd=tmp_path, check=True, capture_output=True, text=True).stdout
        project = tmp_path / "greet"
        shutil.copy(REPOSITORY / "Cargo.lock", project)
        (project / "target").symlink_to(target)
        build()
        url = home.run_json("function", "deploy", "greet", tmp_path / printed.split()[-1])["url"]
        assert subprocess.check_output(["curl", "-sS", "--noproxy", "*", url]) == b"Hello!\n"


def test_service_in_c_keeps_its_data_and_runs_until_it_is_stopped(own_home):
    home = own_home
    manifest, port = counter_in(home.directory)
    manifest.write_text(manifest.read_text(), encoding="utf-8-sig", newline="\r\n")
    home.run_json("run", manifest)
    assert [visit(port), visit(port)] == ["1\n", "2\n"]
    assert [process["alarm"] for process in home.run_json("caps") if process["name"] == "counter"] == [False]
    assert home.stop() == 0
    assert "counter has stopped" in home.log()
    (home.directory / "counter").unlink()
    home.run()
    assert visit(port) == "3\n"
    home.run_json("stop", "counter")
    assert "note stop counter" in home.trousseau("logs", "--audit").stdout
    assert "counter" not in home.services() and (home.data / "counter/count").exists()
    with pytest.raises(OSError, match="refused"):
        visit(port)


def test_manifest_errors_are_listed_and_change_nothing(home, tmp_path):
    manifest, port = counter_in(tmp_path)
    text = manifest.read_text().replace("root =", 'rot = 1\nroot = "seed" #').replace(f"127.0.0.1:{port}", "here")
    manifest.write_text(text.replace("open_files = 16", "open_files = 1"))
    init = home.pid("init")
    result = home.trousseau("run", manifest)
    assert result.returncode == 1
    for error in (":6: unknown field `rot`", ':18: "here" is not an address', "at least 16", "is reserved"):
        assert error in result.stderr
    assert home.trousseau("stop", "metadata").returncode == 1
    assert home.trousseau("run").returncode == 2
    assert home.pid("init") == init


def test_failing_service_gives_a_reason_and_the_store_serves(tmp_path):
    manifest, port = counter_in(tmp_path)
    with Home.start() as home, socket.create_server(("127.0.0.1", port)):
        result = home.trousseau("run", manifest)
        assert result.returncode == 1 and f"{port} is in use by another program" in result.stderr, result.stderr
        assert home.stop() == 0
        home.run().wait_until_serving()
        assert home.run_json("status")["not_ready"] == ["counter"]


def test_service_in_python_speaks_the_start_protocol(tmp_path):
    shutil.copytree(EXAMPLES / "python", tmp_path, dirs_exist_ok=True)
    subprocess.run([DEBIANS_PYTHON, "build.py", "guestbook.py"], cwd=tmp_path, check=True)
    manifest, title = tmp_path / "guestbook.toml", "Gäste" * 30  # long enough for a two-byte length prefix
    port = at_free_port(manifest)
    text = manifest.read_text()
    with Home.start() as home:
        manifest.write_text(text.replace("title =", "heading ="))
        assert "lacks the setting `title`" in home.trousseau("run", manifest).stderr
        manifest.write_text(text.replace("Our guests", title))
        home.run_json("run", manifest)
        assert get(f"127.0.0.1:{port}", "Ada", b"") == f"{title}\nAda\n"
        assert [process["alarm"] for process in home.run_json("caps") if process["name"] == "guestbook"] == [False]
        with home.without_restarts(), socket.create_connection(("127.0.0.1", port)):
            time.sleep(17)  # without heartbeats, the supervisor restarts it after 15 s
        assert home.stop() == 0
        assert f"guestbook serves {title}" in home.log() and "the guestbook is closed" in home.log()
        home.run()
        assert visit(port) == f"{title}\nAda\n"


def test_service_in_python_gets_its_listener(tmp_path):
    source = (REPOSITORY / "services/applications/server-init/examples/activated.py").read_bytes()
    (tmp_path / "own.tar").write_bytes(archive({"activated.py": source}))
    port = free_port()
    options = ["--port", 80, "--listen", f"127.0.0.1:{port}", "--activate", "--notify"]
    with Home.start() as home:
        install(home, "hello", python(), tmp_path / "own.tar", *options, "--", "python3", "/activated.py")
        assert visit(port) == "Hello from Python!\n"


def test_profile_is_narrowed_and_disk_space_is_limited(tmp_path):
    manifest, _ = counter_in(tmp_path)
    text = manifest.read_text()
    with Home.start() as home:
        for calls, error in [('"socket", "write"', '["socket", "write"]'), ('"openat"', "Operation not permitted")]:
            manifest.write_text(f"denied_calls = [{calls}]\n{text}")
            assert error in home.trousseau("run", manifest).stderr
        manifest.write_text(text)
        (home.data / "counter/large").write_bytes(b"x" * 2_000_000)
        home.trousseau("run", manifest)
        wait_until(lambda: "more than 1 MiB" in home.services()["counter"]["last_reason"], 30, home.log)


@pytest.mark.parametrize("name", ["backup", "resolver", "netfilter", "functions"])
def test_service_may_share_its_name_with_a_newer_built_in(tmp_path, name):
    manifest, port = counter_in(tmp_path)
    manifest.write_text(manifest.read_text().replace('name = "counter"', f'name = "{name}"'))
    with Home.start(web_domains=[], options=["--service", str(manifest)]) as home:
        home.wait_until_serving()
        assert visit(port) == "1\n" and f"the built-in {name} is disabled" in home.log()


@pytest.mark.parametrize("name, user", [("self-service", 313), ("monitor", 314)])
def test_service_runs_beside_the_built_in_of_its_name(tmp_path, name, user):
    manifest, port = counter_in(tmp_path)
    text = re.sub(r"(?m)^user = .*", "", manifest.read_text())
    manifest.write_text(text.replace('name = "counter"', f'name = "{name}"\nuser = {user}'))
    with Home.start(options=["--service", str(manifest), *console_options()]) as home:
        home.wait_until_serving()
        assert visit(port) == "1\n" and home.run_json("findings")["node"]
        result(home, home.run_json("key", "create", "plain"), "whoami")
        assert home.pid(name) != home.pid(f"_{name}")
        assert home.run_json("restart", name) == {"restarted": name}


def test_reference_has_every_key_and_kind(tmp_path):
    """The program lists the valid values when it rejects one."""
    reference = (REPOSITORY / "docs/reference/manifest.md").read_text()
    tables = ["", "[limits]", "[placement]", "[[grant]]", "[[serves]]", "[[calls]]", "[[dials]]"]
    kinds = ['[[grant]]\nkind = "wrong"', '[[dials]]\nkind = "wrong"']
    for text in [*(f"{table}\nwrong = 1" for table in tables), *kinds]:
        (tmp_path / "m.toml").write_text(text)
        error = subprocess.run([program(), "run", "m.toml"], cwd=tmp_path, capture_output=True, text=True).stderr
        known = re.findall("`(.*?)`", re.search("expected (.*)", error)[1])
        assert known and not [word for word in known if not re.search(rf"`\[*{word}[`\] ]", reference)]
