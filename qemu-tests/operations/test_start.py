"""One command starts a node, as root and as an ordinary user; a signal stops it; its data
survives."""

import io
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from pathlib import Path

import pytest

from home import NOBODY, USERS, DidNotStart, Home, hostile_manifest, is_alive, program, wait_until
from idle_services import SYSTEM_SERVICES, connect_to_backup, permanent_pids
from samples import MIB, bytes_of

BODIES = {
    "tiny": b"x",
    "inline": bytes_of(5000),
    "packed": bytes_of(50_000),
    "file": bytes_of(300_000),
    "blocks": bytes_of(9 * MIB),
}


def processes_of(home):
    """The pids of the launcher and of all its descendants."""
    parents = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                parents[int(entry.name)] = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
            except (FileNotFoundError, ProcessLookupError):
                continue
    pids, found = {home.launcher.pid}, set()
    while pids:
        found |= pids
        pids = {pid for pid, parent in parents.items() if parent in pids} - found
    return found


def test_stored_objects_survive_a_stop(own_home):
    home = own_home
    first = dict(home.ready)
    for key, body in BODIES.items():
        home.put(key, body)
    pids = processes_of(home)
    assert len(pids) > 7, "launcher, init, bus, membership, orchestrator and the services"
    assert home.stop() == 0
    assert not [pid for pid in pids if is_alive(pid)], "a stop leaves no process behind"

    home.run()
    assert (home.ready["access_key"], home.ready["secret_key"]) == (first["access_key"], first["secret_key"])
    for key, body in BODIES.items():
        assert home.get(key) == body
    assert home.stop() == 0


def test_node_starts_with_an_unfinished_keyspace(own_home):
    home = own_home
    home.put("before", b"x" * 1000)
    assert home.stop() == 0
    unfinished = home.leave_unfinished_keyspace()
    home.run()
    assert home.get("before") == b"x" * 1000
    assert not unfinished.exists()
    assert home.services()["metadata"]["restarts"] == 0


def test_services_stop_in_order_despite_idle_clients(own_home):
    """Services exit without being killed, from the highest rank down, although clients keep their
    connections open."""
    own_home.put("k", BODIES["file"])  # boto3 keeps this connection.
    with socket.create_connection(own_home.address):
        assert own_home.stop() == 0
    ended = re.findall(r"info: ([\w-]+) (?:has stopped|ended: stopped)", own_home.log())
    order = ["s3-frontend", "metadata", "block-store", "orchestrator", "bus", "membership"]
    assert [name for name in ended if name in order] == order
    assert "SIGKILL" not in own_home.log()


def test_too_many_services_are_refused_before_the_start(tmp_path):
    manifests = [hostile_manifest(tmp_path, f"s{number}", number, "fork", "guest") for number in range(25)]
    with Home(services=manifests) as home:
        with pytest.raises(DidNotStart) as caught:
            home.run()
        assert "at most 24" in caught.value.log


def test_killing_the_launcher_kills_all_processes(own_home):
    pids = processes_of(own_home)
    own_home.put("k", BODIES["file"])
    own_home.kill_tree()
    wait_until(
        lambda: not [pid for pid in pids if is_alive(pid)], 10, "all the launcher's descendants have exited"
    )
    own_home.run()
    assert own_home.get("k") == BODIES["file"]


def test_sigint_stops_the_node():
    """Ctrl-C in a terminal sends this signal."""
    with Home.start() as home:
        pids = processes_of(home)
        home.launcher.send_signal(signal.SIGINT)
        assert home.launcher.wait(30) == 0
        assert not [pid for pid in pids if is_alive(pid)]


def test_ready_line_is_the_only_output(own_home):
    assert re.fullmatch(rf"http://127\.0\.0\.1:{own_home.port}", own_home.ready["s3"])
    assert own_home.ready["region"] == "us-east-1"
    assert re.fullmatch(r"[A-Z0-9]{20}", own_home.ready["access_key"])
    assert re.fullmatch(r"\S{40}", own_home.ready["secret_key"])
    own_home.launcher.terminate()
    assert own_home.launcher.stdout.read() == b""
    own_home.launcher.wait(30)


@pytest.mark.parametrize("user", USERS)
def test_second_start_on_the_same_data_is_refused(user):
    with Home.start(user=user) as home:
        home.put("k", b"x")
        with Home(user=user, data=home.data) as second, pytest.raises(DidNotStart) as caught:
            second.run()
        assert caught.value.status == 1
        assert str(home.data) in caught.value.log, "the refusal names the data directory"
        assert home.get("k") == b"x"


def test_killed_node_can_be_restarted_immediately(own_home):
    for _ in range(5):
        own_home.kill_tree()
        own_home.run()


@pytest.mark.parametrize("user", USERS)
def test_start_on_a_port_in_use_is_refused(user):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with Home(user=user, port=port) as home:
            with pytest.raises(DidNotStart) as caught:
                home.run()
            assert caught.value.status == 1
            assert str(port) in caught.value.log, "the refusal names the address"
        assert not processes_left(home)


def test_start_waits_for_a_port_that_is_being_released():
    """After a kill, the lock of the data directory is free before the last process has exited."""
    with Home() as home, socket.create_server(("127.0.0.1", home.port)) as listener:
        threading.Timer(1, listener.close).start()
        home.run()
        home.put("key", b"bytes")


def processes_left(home):
    """Processes whose command line contains this node's directory."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdigit() and str(home.directory).encode() in (entry / "cmdline").read_bytes():
                found.append(entry.name)
        except (FileNotFoundError, ProcessLookupError):
            continue
    return found


@pytest.mark.parametrize("obstacle", ["a file", "foreign directory"])
def test_unusable_data_directory_is_refused(obstacle):
    user = USERS[-1]
    with Home(user=user) as home:
        if obstacle == "a file":
            home.data.write_text("not a directory")
        elif user == "nobody":
            home.data.mkdir(mode=0o700)
        else:
            pytest.skip("needs root to make a directory that another user owns")
        with pytest.raises(DidNotStart) as caught:
            home.run()
        assert caught.value.status == 1
        assert str(home.data) in caught.value.log


def test_data_directory_can_have_a_long_path():
    """The path is longer than the 107 bytes that a socket address can have."""
    with Home() as home:
        deep = home.directory / ("d" * 100) / ("e" * 100)
        with Home.start(data=deep) as other:
            other.put("k", b"x")
            assert other.run_json("status")["ready"] is True


@pytest.mark.parametrize(
    "args",
    [["up", "--nonsense"], ["up", "--s3"], ["up", "--s3", "nowhere"], ["nonsense"], ["up", "extra"]],
    ids=" ".join,
)
def test_usage_errors_are_explained(args):
    result = subprocess.run(
        [program(), *args],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=30,
        cwd=tempfile.gettempdir(),
    )
    assert result.returncode == 2
    assert result.stderr.strip() and "panicked" not in result.stderr


def test_program_without_arguments_starts_a_node():
    """`cargo run --release` runs the program without arguments: S3 on port 3900, data in
    ./trousseau-data, and an aws command to try."""
    with socket.socket() as probe:
        if probe.connect_ex(("127.0.0.1", 3900)) == 0:
            pytest.skip("port 3900 of this machine is in use")
    with Home() as home:  # Only for its directory and its log.
        output = home.directory / "output"
        with output.open("wb") as out, home.log_path.open("ab") as log:
            home.launcher = subprocess.Popen(
                [home.program], cwd=home.directory, stdin=subprocess.DEVNULL, stdout=out, stderr=log
            )
        home.launcher.stdout = io.BytesIO()
        text = wait_until(
            lambda: "Ctrl-C" in output.read_text() and output.read_text(), 60, "the startup message is printed"
        )
        assert "http://127.0.0.1:3900" in text
        assert b"<title>Trousseau" in urllib.request.urlopen(re.search(r"console +(\S+:3909)", text)[1]).read()
        assert (home.directory / "trousseau-data").is_dir()
        # The printed commands work.
        commands = [line.strip() for line in text.splitlines() if re.match(r"\s+(export|aws|echo) ", line)]
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        result = subprocess.run(
            ["sh", "-ec", "\n".join(commands)], cwd=home.directory, env={"PATH": path, "HOME": str(home.directory)},
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120,
        )
        assert result.returncode == 0, (commands, result.stderr)
        assert "hello.txt" in result.stdout
        assert home.stop() == 0


# The operator's view.

def test_status_commands_describe_the_node(own_home):
    status = own_home.run_json("status")
    assert status["ready"] is True
    assert status["node"] and status["zone"]
    assert str(own_home.port) in status["s3"]
    assert isinstance(status["limits_missing"], list)
    names = {service["name"] for service in status["services"]}
    assert {"block-store", "metadata", "s3-frontend"} <= names
    members = own_home.run_json("members")
    assert len(members) == 1 and status["node"] in json.dumps(members)
    for args in (
        ["status"],
        ["members"],
        ["services"],
        ["caps"],
        ["layout", "show"],
        ["logs"],
        ["key", "list"],
        ["bucket", "list"],
    ):
        result = own_home.trousseau(*args)
        assert result.returncode == 0, (args, result.stderr)
        assert result.stdout.strip() or args == ["bucket", "list"], args
        own_home.run_json(*args)


def test_missing_limits_of_the_host_are_reported(own_home):
    """A cgroup limit that is declared but not set must be reported, at the start and in
    `status`."""
    missing = own_home.run_json("status")["limits_missing"]
    for message in missing:
        assert message in own_home.log(), "the startup log also reports it"
    own_home.run_json("findings")  # starts monitor
    with connect_to_backup(own_home):
        for name, service in own_home.services().items():
            if name == "init":
                continue  # It creates the cgroups of the others.
            if name in SYSTEM_SERVICES:
                continue  # See sandbox/test_system_services.py.
            groups = Path(f"/proc/{service['pid']}/cgroup").read_text()
            limited = name in groups or "trousseau" in groups
            assert limited or missing, f"{name} has no cgroup of its own, and no missing limit is reported: {groups}"


def test_two_nodes_with_one_name_share_no_cgroup():
    """Two nodes with the same name may belong to different clusters, and neither may use up the
    other's limits."""
    def groups(home):
        lines = [
            line
            for pid in permanent_pids(home.services().values()).values()
            for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()
        ]
        return {line for line in lines if "trousseau-twin" in line}

    with Home() as one, Home() as other:
        for home in (one, other):
            home.arguments += ["--name", "twin"]
            home.run()
        assert groups(one).isdisjoint(groups(other))
        assert groups(one) or one.run_json("status")["limits_missing"]


def test_services_show_state_and_pid(own_home):
    own_home.run_json("findings")  # starts monitor
    with connect_to_backup(own_home):
        wait_until(lambda: own_home.services()["backup"]["state"] == "ready", 30, "its client starts backup")
        for name, service in own_home.services().items():
            if name in SYSTEM_SERVICES:
                continue  # See sandbox/test_system_services.py.
            assert service["state"] == "ready", service
            assert is_alive(service["pid"])
            assert Path(f"/proc/{service['pid']}/comm").read_text().strip() == name[:15]
            assert service["restarts"] == 0


def test_services_show_the_reason_for_a_restart():
    with Home.start() as home:
        for name in ("s3-frontend", "metadata", "block-store"):
            old = home.kill(name)
            home.wait_until_serving()
            new = wait_until(
                lambda: home.services()[name]["pid"] not in (None, old) and home.services()[name], 30, f"{name} runs"
            )
            assert new["restarts"] == 1
            assert "SIGKILL" in new["last_reason"], new


def test_command_without_a_running_node_fails():
    with Home() as home:
        result = home.trousseau("status")
        assert result.returncode == 1
        assert str(home.data) in result.stderr


@pytest.mark.skipif("nobody" not in USERS, reason="needs root to become another user")
def test_other_users_have_no_access():
    """Other users cannot access the control socket, the stored bytes or the keys."""
    with Home.start(user="root") as home:
        home.put("k", BODIES["file"])
        switch_user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        copy = Path(shutil.copy(program(), home.directory / "trousseau"))
        result = subprocess.run(
            [*switch_user, copy, "--data", home.data, "status"], capture_output=True, text=True, timeout=60
        )
        assert result.returncode == 1 and "use sudo" in result.stderr, result
        readable = subprocess.run(
            [*switch_user, "find", home.data, "-type", "f", "-readable"], capture_output=True, text=True, timeout=60
        )
        assert readable.stdout == ""


def test_secrets_are_not_in_arguments_or_environment(own_home):
    for pid in processes_of(own_home):
        for file in ("cmdline", "environ"):
            try:
                text = Path(f"/proc/{pid}/{file}").read_bytes()
            except (FileNotFoundError, ProcessLookupError, PermissionError):
                continue
            assert own_home.ready["secret_key"].encode() not in text
