"""The `server` commands on a host, for an administrator who has no shell there."""

import filecmp
import json
import re
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from guests import HTTPD, archive, counter_in, get, image, install
from home import Home, wait_until
from ports import free_port
from registry import Registry
from ssh import Keys, SshHome, server_command
from variants import UNPRIVILEGED_THEN_ROOT


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="module")
def node(keys):
    with SshHome.start(keys=keys) as home:
        yield home


def upload(directory, files):
    (path := directory / "upload.tar").write_bytes(archive(files))
    return path


@pytest.mark.parametrize("user", UNPRIVILEGED_THEN_ROOT)
def test_server_is_installed_updated_restored_and_removed(keys, user, tmp_path):
    address, file = f"127.0.0.1:{free_port()}", tmp_path / "image.tar"
    with SshHome.start(keys=keys, user=user) as node:
        before = node.restarts()
        image(file, f"echo -n 1 >/srv/note; {HTTPD}")
        options = f"install --name box --listen {address}"
        assert f"listen on {address}" in server_command(node.ssh, options, file, fails=True)
        assert ("chown, su, gosu" in server_command(node.ssh, f"{options} --yes")) == (user == "nobody")
        server_command(node.ssh, "backup --server box")
        image(file, f"echo -n 2 >>/srv/note; {HTTPD}")
        server_command(node.ssh, "install --name box --watch 0 --yes", file)
        assert get(address, "note") == "12"
        assert "upload the new version" in server_command(node.ssh, "update box", fails=True)
        server_command(node.ssh, "restore box --at now --yes --watch 0")
        assert get(address, "note") == "1"
        assert address not in node.ssh("logs debug-ssh --lines 1000", key="inspect").stdout, "it could be a password"
        assert re.search(rf"box +ready +\S+ +{address}", node.ssh("server apps").stdout)
        assert node.ssh("server uninstall box", key="inspect").returncode == 1
        server_command(node.ssh, "withdraw box --listen")
        server_command(node.ssh, "uninstall box")
        assert "box" not in node.services() and not (node.data / "server.upload").exists()
        assert before.items() <= node.restarts().items()
        audit = node.trousseau("logs", "--audit").stdout
        assert f'{keys.fingerprint("admin")} admin: "server uninstall"' in audit and "server box 3 Stopped" in audit


def test_compose_file_with_its_files_and_a_pulled_image(node, tmp_path):
    port = free_port()
    with Registry(tmp_path / "registry") as registry:
        reference = registry.push(image(tmp_path / "1.tar", HTTPD), "web:1")
        web = {"image": reference, "ports": ["127.0.0.1:${PORT}:8080"], "volumes": ["./page:/srv/page:ro"]}
        services = {"web": web, "worker": {"image": "tools:1", "command": ["exec sleep 600"]}}
        files = {"compose.yaml": json.dumps({"services": services}).encode(), ".env": f"PORT={port}".encode()}
        files |= {"page": b"hello", "tools.tar": image(tmp_path / "2.tar", "", name="tools:1").read_bytes()}
        server_command(node.ssh, "install --name shop --yes", upload(tmp_path, files))
        registry.push(image(tmp_path / "1.tar", HTTPD, {"version": b"second"}), "web:1")
        server_command(node.ssh, "update shop --watch 1")
    assert get(f"127.0.0.1:{port}", "page") == "hello"
    assert node.ssh("server exec shop --service web -- busybox cat /version").stdout.startswith("second")
    assert node.ssh("app stop shop --service worker").returncode == 0
    one_off = node.ssh("app run shop --service worker -- 'logger noted; echo once; exit 3'")
    assert (one_off.returncode, one_off.stdout) == (3, "once\n"), one_off
    server_command(node.ssh, "app start shop")
    assert "noted" in node.ssh("app logs shop").stdout
    failed = node.ssh("server exec shop --service web -- busybox false")
    assert failed.returncode == 1 and "exited with status 1" in failed.stderr
    assert 'admin: "server exec"' in node.trousseau("logs", "--audit").stdout
    assert not any(path.stat().st_mode & 0o077 for path in node.data.glob("server.*")), "other users read nothing"
    server_command(node.ssh, "uninstall shop")
    assert not list((node.data / "server.projects").iterdir())


def test_own_service_is_run_and_stopped(node, tmp_path):
    manifest, port = counter_in(tmp_path)
    files = {"a/counter.toml": manifest.read_bytes(), "a/counter": (tmp_path / "counter").read_bytes()}
    assert f"127.0.0.1:{port}" in server_command(node.ssh, "run a/counter.toml", upload(tmp_path, files))
    assert node.services()["counter"]["state"] == "ready"
    server_command(node.ssh, "stop counter")
    wait_until(lambda: "counter" not in node.services(), 30, node.log)

    with_control_socket = re.sub(rb"127.0.0.1:\d+", b"control", manifest.read_bytes())
    for changed, path, error in [
        ({"a/counter.toml": with_control_socket}, "a/counter.toml", "an IP address and a port"),
        ({}, manifest, "archive has no file"),
        ({"a/counter": tmp_path / "counter"}, "a/counter.toml", "archive has no file"),
        ({"a/counter.toml": manifest.read_bytes().replace(b'"guest"', b'"bus"')}, "a/counter.toml", 'profile "guest"'),
    ]:
        assert error in server_command(node.ssh, f"run {path}", upload(tmp_path, files | changed), fails=True)


def test_administrator_cannot_access_host_files(node, tmp_path):
    (folder := tmp_path / "private").mkdir()
    file = image(tmp_path / "image.tar", HTTPD, name="a:1")
    absent = f"127.0.0.1:{free_port()}/a:1"
    compose = json.dumps({"services": {"a": {"image": absent, "volumes": ["./link:/x"]}}}).encode()
    for command, files, error in [
        (f"install {file} --name a --yes", None, "comes from an upload"),
        (f"install --name a --yes {file}", {"x": b""}, "comes from an upload"),
        (f"install --name a --yes --folder {folder}", {"x": b""}, "only a command on the host"),
        (f"backup x --passphrase-file {file}", None, "does not apply"),
        ("install --name a --yes", {"compose.yaml": compose, "link": folder}, "link to something outside"),
        ("install --name a --yes", {"compose.yaml": Path("/etc/passwd")}, "is not a file"),
    ]:
        assert error in server_command(node.ssh, command, files and upload(tmp_path, files), fails=True), command
    install(node, "owners", file, "--folder", folder)
    node.run_json("backup", "--server", "owners")
    assert "is not available here" in server_command(node.ssh, "update owners", fails=True)
    server_command(node.ssh, "uninstall owners")
    assert "only a command on the host" in server_command(node.ssh, "restore owners --at now --yes", fails=True)


def test_node_without_ssh_refuses_server_commands():
    with Home.start() as home:
        assert "has no ssh" in home.trousseau("server", "uninstall", "wiki").stderr


def test_upload_may_be_larger_than_a_system(node, tmp_path, rng):
    (file := tmp_path / "large.tar").write_bytes(rng.randbytes(45 << 20))
    with file.open("rb") as content:
        uploaded = node.ssh("server upload", stdin=content)
    assert uploaded.returncode == 0, uploaded.stderr
    assert filecmp.cmp(file, node.data / "server.upload", shallow=False)


@contextmanager
def running(node, line, stdin=PIPE):
    """An ssh client, which is killed at the end of the block."""
    with Popen([*node.ssh_command(), "root@127.0.0.1", line], stdin=stdin, stdout=PIPE, stderr=PIPE) as client:
        try:
            yield client
        finally:
            client.kill()


def test_upload_has_one_link_that_ends_with_its_client(node):
    partial, console = node.data / "system.new", node.services()["console"]["pid"]

    def descriptors():
        found = set()
        for link in Path(f"/proc/{console}/fd").iterdir():
            with suppress(FileNotFoundError):
                found.add(link.readlink())
        return found

    def descriptors_after_piece(number):
        client.stdin.write(bytes(24_000))
        client.stdin.flush()
        wait_until(lambda: partial.exists() and partial.stat().st_size == number * 24_000, 30, "the piece is stored")
        return descriptors()

    with running(node, "server upload") as client:
        kept = set.intersection(*map(descriptors_after_piece, [1, 2, 3]))
    wait_until(lambda: kept - descriptors(), 30, "one link has served all pieces, and is closed")
    wait_until(lambda: node.services()["_apps"]["state"] == "idle", 30, "the service has exited")
    assert not partial.exists()


def with_file(node, line, file, **kwargs):
    with file.open("rb") as content:
        return node.ssh(line, stdin=content, **kwargs)


def test_one_command_has_the_output_and_status_of_its_job(node, tmp_path):
    file, line = image(tmp_path / "image.tar", HTTPD), "app install --name one"
    assert "requires the admin role" in with_file(node, f"{line} --yes", file, key="inspect").stderr
    declined = with_file(node, line, file)
    assert (declined.returncode, declined.stdout) == (1, "") and "installation cancelled" in declined.stderr
    empty = node.ssh(f"{line} --yes")
    assert empty.returncode == 2 and "< FILE" in empty.stderr, "the earlier upload is not installed"
    assert with_file(node, f"{line} --yess", file).returncode == 2
    assert not (node.data / "system.new").exists()

    installed = with_file(node, f"{line} --yes --json", file)
    assert (installed.returncode, json.loads(installed.stdout)) == (0, {"name": "one", "addresses": []})
    assert installed.stderr.count("one will be allowed to") == 1
    ran = node.ssh("app exec one -- busybox sh -c 'echo out; echo err >&2; exit 7'")
    assert (ran.returncode, ran.stdout) == (7, "out\n") and ran.stderr.startswith("err\n")
    assert node.ssh("app exec one -- busybox echo -n a").stdout == "a"
    dump = node.ssh("app exec one -- busybox seq 500000")
    assert (dump.returncode == 0) == (dump.stdout.count("\n") == 500_000), "success means that nothing is dropped"
    assert node.ssh("app uninstall one").stdout.startswith("Removed one.")

    manifest, port = counter_in(tmp_path)
    files = {"counter.toml": manifest.read_bytes(), "counter": (tmp_path / "counter").read_bytes()}
    assert f"127.0.0.1:{port}" in with_file(node, "service run counter.toml", upload(tmp_path, files)).stdout
    assert node.ssh("service stop counter").returncode == 0

    assert "version 1" in with_file(node, "service install counter.toml", upload(tmp_path, files)).stdout
    assert get(f"127.0.0.1:{port}") and "installed" in node.ssh("service status").stdout
    assert "has no file" in with_file(node, f"service install {manifest}", upload(tmp_path, files)).stderr
    assert "needs a shell" in node.ssh(f"service restore counter --from {tmp_path}").stderr
    assert node.ssh("service uninstall counter").returncode == 0


def test_job_shows_progress_and_outlives_its_client(node, tmp_path):
    file = image(tmp_path / "image.tar", f"until [ -e /srv/go ]; do sleep 0.1; done; {HTTPD}")
    with file.open("rb") as content, running(node, "app install --name slow --wait 300 --yes", content) as client:
        assert any(b"slow will be allowed to" in line for line in client.stderr)
    refused = node.ssh("app install --name other --yes", input="services: {}")
    assert refused.returncode == 1 and "another command is still running" in refused.stderr
    assert filecmp.cmp(file, node.data / "server.upload", shallow=False)
    release = ["app", "exec", "slow", "--", "busybox", "touch", "/srv/go"]
    wait_until(lambda: node.trousseau(*release).returncode == 0, 60, "the container runs")
    wait_until(lambda: "slow is running" in node.ssh("app result").stdout, 60, "the job has ended")
    assert node.ssh("app uninstall slow").returncode == 0
