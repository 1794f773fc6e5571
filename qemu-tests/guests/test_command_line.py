"""The command line only sends its command and its files; a job of the node does the work."""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE

import pytest

from guests import HTTPD, counter_in, get, image, install
from home import Home, wait_until
from ports import free_port

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture(scope="module")
def node():
    with Home.start() as home:
        yield home


def jobs(node):
    rows = node.run_json("caps")
    assert [row["name"] for row in rows if row["alarm"]] == []
    return [row for row in rows if row["name"] == "installer"]


def read_until(command, text):
    seen = ""
    while text not in seen:
        character = command.stderr.read(1)
        assert character, seen
        seen += character


@contextmanager
def at_the_prompt(node, name, file, *options):
    words = ["env", "--default-signal", node.program, "--data", node.data, "install", file, "--name", name, *options]
    with subprocess.Popen(words, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as command:
        read_until(command, "[y/N]")
        yield command


def test_ctrl_c_ends_the_confined_job(node, tmp_path):
    file = image(tmp_path / "box.tar", HTTPD)
    with at_the_prompt(node, "cancelled", file) as command:
        [job] = jobs(node)
        assert job["seccomp"] == 2 and not Path(f"/proc/{job['pid']}/root{file}").exists()
        command.send_signal(signal.SIGINT)
        assert command.wait(30) == -signal.SIGINT
        assert "cancelled; the node stops the command" in command.stderr.read()
    wait_until(lambda: not jobs(node), 30, "the job has ended")
    assert "cancelled" not in node.services() and not list(node.data.glob("server.caller-*"))


def test_signals_do_not_interrupt_a_trial(node, tmp_path):
    with at_the_prompt(node, "tried", image(tmp_path / "box.tar", HTTPD), "--watch", "3") as command:
        [job] = jobs(node)
        print("y", file=command.stdin, flush=True)
        read_until(command, "without a crash")
        os.kill(job["pid"], signal.SIGTERM)
        command.send_signal(signal.SIGINT)
        read_until(command, "too late to cancel")
        assert "tried is running" in command.communicate(timeout=120)[0]


def test_death_of_the_job_fails_the_command(node, tmp_path):
    with at_the_prompt(node, "killed", image(tmp_path / "box.tar", HTTPD)) as command:
        os.kill(jobs(node)[0]["pid"], signal.SIGKILL)
        assert "interrupted on the node" in command.communicate("y\n", 60)[1] and command.returncode == 1


def test_node_need_not_see_the_files(node, tmp_path, monkeypatch):
    (project := tmp_path / "project").mkdir()
    (private := tmp_path / "private").mkdir()
    address = f"127.0.0.1:{free_port()}"
    image(project / "box.tar", HTTPD)
    (project / "bad.tar").write_text("no archive" * 100)
    script = f'mount --bind {project} {private} && cd {private} && exec "$@"'
    monkeypatch.setattr(node, "inside", ["unshare", "--mount", "sh", "-c", script, "-"])
    assert f"{private}/bad.tar" in install(node, "hidden", "box.tar", "bad.tar", fails=True)
    install(node, "hidden", "box.tar", "--listen", address)
    image(project / "box.tar", f"echo -n new >/srv/note; {HTTPD}")
    node.run_json("update", "hidden", "--watch", 0)
    assert get(address, "note") == "new"


def test_concurrent_commands_get_their_own_results(node):
    with ThreadPoolExecutor(4) as threads:
        errors = list(threads.map(lambda name: node.trousseau("uninstall", name).stderr, "abcd"))
    assert all(f"no application {json.dumps(name)}" in error for name, error in zip("abcd", errors, strict=True))


def test_request_without_a_socket_grants_nothing(node):
    node.run_json("server", "attach", 1)
    wait_until(lambda: "no command line is waiting" in node.log(), 30, node.log)
    assert "has no ssh" in node.trousseau("server", "uninstall", "tried").stderr


def test_root_sends_nothing_to_the_job_of_another_user():
    with Home.start(user="nobody") as home:
        manifest, _ = counter_in(home.directory)
        own = home.trousseau("run", manifest)
        assert own.returncode == 0 and "sandbox" not in own.stderr, own.stderr
        manifest.chmod(0o600)
        words = [home.program, "--data", home.data, "run", manifest]
        result = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
        assert result.returncode == 0 and "outside the node's sandbox" in result.stderr, result.stderr


def test_program_is_stored_without_setuid_and_setgid(node, tmp_path):
    manifest, _ = counter_in(tmp_path)
    (tmp_path / "counter").chmod(0o6755)
    node.run_json("run", manifest)
    assert (node.data / "services.d/counter").stat().st_mode & 0o7777 == 0o755


def test_trial_ends_with_its_killed_command_line(node, tmp_path):
    address, file = f"127.0.0.1:{free_port()}", tmp_path / "box.tar"
    install(node, "kept", image(file, HTTPD, {"srv/note": b"old"}), "--listen", address)
    image(file, "rm /srv/note; echo migrating; sleep 600")
    with subprocess.Popen([node.program, "--data", node.data, "update", "kept", "--yes", "--wait", "600"]) as command:
        wait_until(lambda: "migrating" in node.log(), 60, node.log)
        command.kill()
    assert get(address, "note") == "old"


def test_backup_works_after_the_first_root_key_is_deleted(tmp_path):
    with Home.start() as home:
        home.run_json("key", "create", "next", "--root")
        home.run_json("key", "delete", home.run_json("first-key")["access_key"])
        install(home, "box", image(tmp_path / "box.tar", HTTPD))
        home.run_json("backup", "--server", "box")
