"""debug-ssh with the OpenSSH client: the operator's commands, what the service refuses, and its
sandbox."""

import ctypes
import json
import os
import random
import re
import signal
import socket
import subprocess
import time
from contextlib import suppress

import pytest

from home import USERS, is_alive, program, wait_until
from ports import free_port
from ssh import Keys, SshHome

INSPECT_COMMANDS = [
    "status", "members", "services", "caps", "caps --can debug-ssh metadata", "fds",
    "fds debug-ssh", "logs", "logs debug-ssh --lines 3", "metrics", "trace s3-frontend --seconds 1",
    "layout show", "shards", "bucket list",
]
"""The commands that both roles may run."""
ADMIN_COMMANDS = ["key list", "sweep", "restart metadata"]
"""The admin-only commands (besides `reboot` and `poweroff`)."""


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="module")
def home(keys):
    with SshHome.start(keys=keys) as home:
        home.wait_until_serving()
        home.ssh("members")  # From now on the client knows the host key and prints no warning about it.
        yield home


def wait_for_refusal(home, what, key=None, within=20):
    """Waits for the log line of a refusal, with the client's address and the key's fingerprint."""
    fingerprint = re.escape(home.keys.fingerprint(key)) if key else r"\S+ ?\S*"
    pattern = rf"debug-ssh: warn: 127\.\d+\.\d+\.\d+:\d+ {fingerprint}.* refused: .*{what}"
    return wait_until(lambda: re.search(pattern, home.log()), within, f"the log has {pattern}")


# Commands.

@pytest.mark.parametrize("command", INSPECT_COMMANDS)
@pytest.mark.parametrize("key", ["admin", "inspect"])
def test_every_command_prints_text_and_json(home, command, key):
    text = home.ssh(*command.split(), key=key)
    assert (text.returncode, text.stderr) == (0, ""), text
    assert text.stdout.endswith("\n") and "\t" not in text.stdout and "\x1b" not in text.stdout
    document = home.ssh(*command.split(), "--json", key=key)
    assert document.returncode == 0, document
    json.loads(document.stdout)


@pytest.mark.parametrize("command", ["cluster recover lost --confirm", "cluster reconnect lost=127.0.0.1:9"])
def test_disaster_recovery_needs_the_admin_role(home, command):
    assert "requires the admin role" in home.ssh(*command.split(), key="inspect").stderr
    last = home.run_json("logs", "--audit")[-1]
    assert (last["command"], last["result"]) == (command, "denied") and home.keys.fingerprint("inspect") in last["by"]
    assert 'unknown node "lost"' in home.ssh(*command.split(), key="admin").stderr


@pytest.mark.parametrize("command", ADMIN_COMMANDS)
def test_modifying_commands_need_the_admin_role(home, command):
    result = home.ssh(*command.split(), key="inspect")
    assert (result.returncode, result.stdout) == (1, "")
    assert "requires the admin role" in result.stderr
    result = home.ssh(*command.split(), key="admin")
    assert result.returncode == 0, result
    home.wait_until_serving()


def test_reboot_and_poweroff_need_the_admin_role(home):
    for command in ["reboot", "poweroff"]:
        assert home.ssh(command, key="inspect").returncode == 1
    result = home.ssh("reboot")
    assert result.returncode == 1 and "only available on an appliance" in result.stderr
    assert home.ssh("status").returncode == 0


@pytest.mark.parametrize("key", ["admin", "inspect", "rsa", "ecdsa"])
def test_each_kind_of_key_is_accepted(home, key):
    result = home.ssh("members", key=key)
    assert result.returncode == 0, result


def test_ssh_and_command_line_print_the_same(home):
    for args in [["members", "--json"], ["bucket", "list", "--json"], ["caps", "--can", "bus", "network", "--json"]]:
        assert home.ssh(*args).stdout == home.trousseau(*args).stdout
    assert home.ssh("metadata-is-no-verb").stderr == home.ssh("metadata-is-no-verb", key="inspect").stderr


def test_exit_statuses_are_0_1_and_2(home):
    assert home.ssh("status").returncode == 0
    assert home.ssh("fds", "nobody").returncode == 1
    assert home.ssh("logs", "--lines", "many").returncode == 2
    assert home.ssh("trace", "s3-frontend", "--seconds", "3600").returncode == 2
    result = home.ssh("help node", key="inspect")
    assert result.returncode == 0 and "node list" in result.stdout and "poweroff" not in result.stdout
    assert "poweroff" in home.ssh("help node").stdout


def test_quoted_name_is_one_argument(home):
    result = home.ssh("key create 'my old laptop' --json")
    assert json.loads(result.stdout)["name"] == "my old laptop", result


def test_commands_and_logins_are_logged(home):
    home.ssh("shards", "--json", key="ecdsa")
    fingerprint = re.escape(home.keys.fingerprint("ecdsa"))
    wait_until(
        lambda: re.search(rf"127\.0\.0\.1:\d+ {fingerprint} inspect logged in as \"root\"", home.log()),
        10,
        "the login is logged",
    )
    wait_until(
        lambda: re.search(rf"{fingerprint} inspect ran \"shards\": status 0", home.log()), 10, "the command is logged"
    )
    assert "ran" in home.ssh("logs", "debug-ssh").stdout


# Trace.

def test_trace_shows_calls_and_passed_descriptors(home):
    tracer = subprocess.Popen(
        [*home.ssh_command(), "root@127.0.0.1", "trace", "s3-frontend", "--seconds", "5", "--json"],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
    )
    count = 0
    while tracer.poll() is None:
        home.put("traced", b"x" * 300_000)
        assert len(home.get("traced")) == 300_000
        count += 1
    reported = json.loads(tracer.communicate()[0])
    calls = {(row["side"], row["conversation"], row["call"]): row for row in reported["calls"]}
    assert 3_000 <= reported["covered_ms"] <= 9_000
    assert 0 < calls["served", "s3", "PutObject"]["count"] <= count
    assert calls["served", "s3", "GetObject"]["count"] > 0
    assert calls["asked", "blocks", "Create"]["descriptors_received"] > 0, "a descriptor to write a block"
    assert calls["asked", "blocks", "Open"]["descriptors_received"] > 0, "and one to read it"
    assert reported["denied"] == [] and reported["ended"] == []
    served = json.loads(home.ssh("trace", "block-store", "--seconds", "1", "--json").stdout)
    assert all(row["conversation"] != "s3" for row in served["calls"])


@pytest.mark.parametrize(
    "service", ["membership", "bus", "orchestrator", "block-store", "metadata", "console", "debug-ssh"]
)
def test_every_process_can_be_traced(home, service):
    result = home.ssh("trace", service, "--seconds", "1")
    assert result.returncode == 0 and "denied system calls: none" in result.stdout, result
    assert home.trousseau("trace", service, "--seconds", "1").returncode == 0
    assert home.ssh("trace", "init").returncode == 1


def test_denied_system_call_is_reported_by_name(keys, tmp_path):
    """A service creates a socket as soon as it is ready: `services`, the log and a trace show
    it."""
    guest = tmp_path / "guest.toml"
    guest.write_text(f"""\
name = "guest"
about = "Makes a socket."
rank = 100
profile = "console"
program = "{program('hostile')}"
limits = {{ memory_mb = 32, processes = 4, open_files = 64 }}
settings = {{ attempts = "socket-inet" }}
grant = [{{ name = "bus", kind = "bus", why = "A target." }}]
""")
    with SshHome(keys=keys, services=[guest]) as home:
        home.run(await_ready=False)
        wait_until(
            lambda: (
                home.trousseau("status").returncode == 0 and home.services().get("guest", {}).get("restarts", 0) > 1
            ),
            60,
            "the guest was started again",
        )
        reported = home.services()["guest"]
        assert reported["denied"]["socket"] > 0 and reported["last_reason"] == "filter violation socket"
        assert "guest ended: filter violation socket" in home.ssh("logs").stdout
        # A trace can begin only while the guest runs, which is soon 0.2 s in every 5 s.
        traced = wait_until(
            lambda: (result := home.ssh("trace", "guest", "--seconds", "12", "--json")).returncode != 1 and result,
            180,
            "the guest runs",
            interval_max=0.05,
        )
        traced = json.loads(traced.stdout)
        assert traced["denied"][0]["system_call"] == "socket" and "filter violation socket" in traced["ended"]
        metrics = {(row["metric"], row["of"]): row["value"] for row in json.loads(home.ssh("metrics", "--json").stdout)}
        assert metrics["denied_system_calls", "guest"] > 0 and metrics["denied_system_calls", "metadata"] == 0


# An interactive session.

def run_session(home, keys, key="admin", terminal=True):
    """Types `keys` into a session without a command; returns the exit status and the output."""
    options = ["-tt"] if terminal else ["-T"]
    result = home.ssh(key=key, options=options, input=keys)
    return result.returncode, result.stdout


def test_session_has_commands_help_and_history(home):
    status, output = run_session(home, "help service\rmembers\r\x1b[A\r\x04", key="inspect")
    assert status == 0
    assert "role inspect" in output and "trace SERVICE" in output
    assert output.count("ADDRESS") == 2, f"the up arrow repeats the command: {output!r}"


def test_session_supports_line_editing(home):
    status, output = run_session(home, "memberx\x7fs\rlayaut\x1b[D\x1b[D\x7fo\x05 show\rexit\r")
    assert status == 0 and "ZONE" in output and "COPIES" in output, output


def test_session_is_not_a_shell(home):
    status, output = run_session(home, "sh\rcat /etc/passwd\r$(reboot)\r/bin/sh -i\r!ls\rexit\r")
    assert status == 2 and output.count("is not a command") == 5 and "root:" not in output, output


def test_ctrl_c_stops_a_command_and_ctrl_d_ends_the_session(home):
    start = time.monotonic()
    status, output = run_session(home, "trace metadata --seconds 60\r\x03members\r\x04")
    assert status == 0 and "^C" in output and "ZONE" in output and time.monotonic() - start < 40
    assert run_session(home, "\x04")[0] == 0


def test_piped_lines_are_commands_and_the_last_sets_the_status(home):
    status, output = run_session(home, "members --json\n\nlayout show --json\n", terminal=False)
    assert status == 0
    assert [json.loads(line)[0]["zone"] for line in output.splitlines()] == ["home", "home"]
    assert run_session(home, "members\nrm -rf /\n", terminal=False)[0] == 2
    assert run_session(home, "members", terminal=False)[0] == 0


# Refusals. Each kind uses its own source address: an address with too many failures is refused for
# a while.

@pytest.mark.parametrize(
    "command", ["ls", "sh -c id", "/bin/sh", "scp -t /tmp", "rsync --server . /", "cat <&3", "", "trousseau status"]
)
def test_unknown_commands_are_refused(home, command):
    if command:
        result = home.ssh(command)
        assert result.returncode == 2 and result.stdout == "" and "is not a command" in result.stderr, result
        wait_for_refusal(home, re.escape(json.dumps(command)) + " is not a valid command", key="admin")


@pytest.mark.parametrize(
    "key, reason", [("unknown", "is not authorised"), ("no-role", "has no role"), ("weak", "is not authorised")]
)
def test_keys_without_access_are_refused(home, key, reason):
    result = home.ssh("status", key=key, source="127.0.0.2", options=["-o", "RequiredRSASize=1024"])
    assert result.returncode == 255 and "Permission denied (publickey)" in result.stderr, result
    wait_for_refusal(home, f"the key {reason}", key=key)


def test_only_public_key_authentication_is_offered(home):
    methods = ["-o", "PreferredAuthentications=password,keyboard-interactive,hostbased,gssapi-with-mic", "-v"]
    result = home.ssh("status", source="127.0.0.3", options=methods)
    assert result.returncode == 255
    assert re.findall(r"Authentications that can continue: (\S+)", result.stderr) == ["publickey"], result.stderr


def test_file_transfers_are_refused(home, tmp_path):
    source = tmp_path / "file"
    source.write_text("x")
    for args in [["sftp", "-b", "/dev/null"], ["scp"], ["scp", "-O"]]:
        end = ["root@127.0.0.1"] if args[0] == "sftp" else [str(source), "root@127.0.0.1:/file"]
        command = [*home.ssh_command(program=args[0])[:1], *args[1:], *home.ssh_command(program=args[0])[1:], *end]
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
        assert result.returncode != 0, result
    wait_for_refusal(home, 'the subsystem "sftp"', key="admin")
    wait_for_refusal(home, '"scp -t /file" is not a valid command', key="admin")


def test_local_port_forwarding_is_refused(home):
    result = home.ssh(options=["-W", "127.0.0.1:22"])
    assert result.returncode == 255 and "prohibited" in result.stderr, result
    wait_for_refusal(home, 'forwarding to "127.0.0.1" port 22', key="admin")
    expected_ports = {"-L": "port 23", "-D": "port 24"}
    for option, what in expected_ports.items():
        port = free_port()
        forwarding = f"127.0.0.1:{port}" + (":127.0.0.1:23" if option == "-L" else "")
        tunnel = subprocess.Popen(
            [*home.ssh_command("-N", option, forwarding), "root@127.0.0.1"],
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            def is_listening():
                try:
                    with socket.create_connection(("127.0.0.1", port), 5) as client:
                        if option == "-D":  # SOCKS4: connect to 127.0.0.1 port 24
                            client.sendall(b"\x04\x01\x00\x18\x7f\x00\x00\x01\x00")
                        client.recv(100)  # Waits until ssh has read the request.
                        return True
                except ConnectionRefusedError:
                    return False

            wait_until(is_listening, 20, "the client listens")
            wait_for_refusal(home, what, key="admin")
        finally:
            tunnel.terminate()
            tunnel.wait()


def test_remote_port_forwarding_is_refused(home):
    for listen in [f"127.0.0.1:{free_port()}:127.0.0.1:1", "/tmp/socket:127.0.0.1:1"]:
        result = home.ssh("status", options=["-o", "ExitOnForwardFailure=yes", "-R", listen])
        assert result.returncode == 255 and "forwarding failed" in result.stderr, result
    wait_for_refusal(home, "remote forwarding of .* port ", key="admin")
    wait_for_refusal(home, "remote forwarding of socket", key="admin")


def test_agent_x11_and_variables_are_not_forwarded(home, tmp_path):
    agent = subprocess.Popen(["ssh-agent", "-D", "-a", str(tmp_path / "agent")], stdout=subprocess.DEVNULL)
    wait_until((tmp_path / "agent").exists, 10, "the agent listens")
    environment = {
        **os.environ,
        "SSH_AUTH_SOCK": str(tmp_path / "agent"),
        "DISPLAY": "127.0.0.1:99",
        "LC_ALL": "C.UTF-8",
    }
    result = home.ssh("members", options=["-A", "-Y", "-o", "SetEnv=SECRET=1", "-o", "SendEnv=LC_ALL"], env=environment)
    agent.terminate()
    agent.wait()
    assert result.returncode == 0, result
    wait_for_refusal(home, "agent forwarding", key="admin")
    wait_for_refusal(home, "X11 forwarding", key="admin")
    wait_for_refusal(home, 'the environment variable "SECRET"', key="admin")
    assert "LC_ALL" not in home.log()


# Clients without a valid key.

def test_hostile_bytes_do_not_affect_other_sessions(home, rng):
    restarts = home.restarts()
    bystander = subprocess.Popen(
        [*home.ssh_command(), "root@127.0.0.1", "trace", "metadata", "--seconds", "4"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
    )
    for number, bytes_ in enumerate(hostile_inputs(rng)):
        with socket.create_connection(
            ("127.0.0.1", home.ssh_port), 10, source_address=(f"127.0.1.{number % 200 + 1}", 0)
        ) as client:
            client.settimeout(1)
            try:
                client.sendall(bytes_)
                while client.recv(65_536):
                    pass
            except (TimeoutError, ConnectionError):
                pass
    assert bystander.wait(60) == 0 and "covered" not in bystander.stdout.read()
    assert home.ssh("members").returncode == 0
    assert home.restarts() == restarts, home.log()[-3000:]


def hostile_inputs(rng: random.Random):
    """Bytes that no client sends, and a valid message that is truncated or changed."""
    yield b""
    yield b"\x00" * 100
    yield b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
    yield b"SSH-1.5-old\r\n"
    yield b"SSH-2.0-x\r\n"
    yield b"SSH-2.0-" + b"x" * 100_000
    yield b"no banner\r\n" * 10_000
    banner = b"SSH-2.0-OpenSSH_9.2\r\n"
    for length in [0, 1, 5, 0x7FFFFFFF, 0xFFFFFFFF, 35_000]:
        yield banner + length.to_bytes(4, "big") + b"\x04\x14" + bytes(100)
    lists = b"".join(
        len(text).to_bytes(4, "big") + text
        for text in [b"curve25519-sha256", b"ssh-ed25519"]
        + [b"chacha20-poly1305@openssh.com"] * 2
        + [b"hmac-sha2-256"] * 2
        + [b"none"] * 2
        + [b""] * 2
    )
    payload = b"\x14" + bytes(16) + lists + bytes(5)
    padding = 8 - (len(payload) + 5) % 8 + 8
    kexinit = (len(payload) + 1 + padding).to_bytes(4, "big") + bytes([padding]) + payload + bytes(padding)
    yield banner + kexinit
    yield banner + kexinit * 20
    for _ in range(20):
        changed = bytearray(kexinit)
        for _ in range(rng.randrange(1, 6)):
            changed[rng.randrange(len(changed))] = rng.randrange(256)
        yield banner + bytes(changed[:rng.randrange(1, len(changed) + 1)]) + rng.randbytes(rng.randrange(200))
    for _ in range(10):
        yield banner + rng.randbytes(rng.randrange(2_000))


def test_address_with_too_many_failures_is_refused(home):
    def closed_at_once():
        with socket.create_connection(("127.0.0.1", home.ssh_port), 10, source_address=("127.0.2.1", 0)) as client:
            client.settimeout(10)
            try:
                return client.recv(1) == b""
            except ConnectionError:
                return True

    assert not closed_at_once()
    wait_until(closed_at_once, 50, "the address is refused")
    assert "127.0.2.1 refused: too many failed logins" in wait_until(
        lambda: "too many failed logins" in home.log() and home.log(), 30, "it is logged"
    )
    assert home.ssh("members").returncode == 0


def test_idle_connections_do_not_prevent_logins(home):
    connections = [
        socket.create_connection(("127.0.0.1", home.ssh_port), 10, source_address=("127.0.3.1", 0)) for _ in range(12)
    ]
    try:
        result = home.ssh("members")
        assert result.returncode == 0, result
        # At most six of them are accepted, and these are disconnected after a timeout.
        for connection in connections:
            connection.settimeout(40)
            with suppress(ConnectionError):  # An end of file or a reset; a timeout is a failure.
                while connection.recv(4_096):
                    pass
    finally:
        for connection in connections:
            connection.close()


# Sandbox.

def test_debug_ssh_holds_only_its_listener_and_channels(home):
    def idle_descriptors():
        descriptors = {fd["descriptor"]: fd["what"] for fd in home.run_json("fds", "debug-ssh")}
        kinds = sorted(
            what.split(":")[0].split("[")[0] if not what.startswith("anon") else what for what in descriptors.values()
        )
        return kinds if kinds.count("socket") == 3 else None

    # The start channel, the bus and the listener remain. The memory file of the keys is closed, and
    # so are the connections of finished sessions.
    kinds = wait_until(idle_descriptors, 30, "only three sockets are left")
    assert kinds == [
        "/dev/null", "/dev/null", "anon_inode:[eventfd]", "anon_inode:[eventpoll]",
        "anon_inode:[eventpoll]", "pipe", "socket", "socket", "socket",
    ]
    (reported,) = [process for process in home.run_json("caps") if process["name"] == "debug-ssh"]
    assert (
        reported["alarm"] is False
        and reported["seccomp"] == 2
        and reported["capabilities"] == "0"
        and reported["allowed_calls"] <= 20
    ), reported
    assert set(reported["declared"]) == {"ssh:listener", "bus:bus", "host-key:file", "authorized-keys:file"}


@pytest.mark.parametrize(
    "one, other, possible",
    [
        ("debug-ssh", "console", True),
        ("debug-ssh", "s3-frontend", False),
        ("debug-ssh", "file:host-key", True),
        ("debug-ssh", "listener:ssh", True),
        ("s3-frontend", "debug-ssh", False),
        ("s3-frontend", "console", False),
        ("console", "file:host-key", False),
        ("metadata", "file:host-key", False),
    ],
)
def test_caps_shows_who_can_reach_debug_ssh(home, one, other, possible):
    assert home.run_json("caps", "--can", one, other)["can"] is possible


@pytest.mark.skipif(os.geteuid() != 0, reason="injecting a system call needs root")
def test_forbidden_system_call_kills_debug_ssh(keys):
    with SshHome.start(keys=keys) as home:
        assert home.ssh("members").returncode == 0
        pid = home.pid("debug-ssh")
        inject_system_call(pid, 41, 2, 1, 0)  # socket(AF_INET, SOCK_STREAM, 0)
        wait_until(lambda: not is_alive(pid), 20, "the process has exited")
        reported = wait_until(
            lambda: (one := home.services()["debug-ssh"])["state"] == "ready" and one, 30, "it is back"
        )
        assert reported["last_reason"] == "filter violation socket" and reported["denied"] == {"socket": 1}
        assert home.ssh("members").returncode == 0


class Registers(ctypes.Structure):
    _fields_ = [
        (name, ctypes.c_ulong)
        for name in [
            "r15", "r14", "r13", "r12", "rbp", "rbx", "r11", "r10", "r9", "r8", "rax", "rcx", "rdx",
            "rsi", "rdi", "orig_rax", "rip", "cs", "eflags", "rsp", "ss", "fs_base", "gs_base",
            "ds", "es", "fs", "gs",
        ]
    ]


def inject_system_call(pid, number, *arguments):
    """Makes a process that sleeps in a system call execute a different one instead (ptrace(2))."""
    libc = ctypes.CDLL(None, use_errno=True)
    libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]
    attach, get, put, detach = 16, 12, 13, 17
    assert libc.ptrace(attach, pid, None, None) == 0, os.strerror(ctypes.get_errno())
    os.waitpid(pid, 0)
    registers = Registers()
    assert libc.ptrace(get, pid, None, ctypes.addressof(registers)) == 0
    registers.rip -= 2  # This repeats the instruction `syscall`.
    registers.orig_rax = ctypes.c_ulong(-1).value  # The interrupted call is not restarted.
    registers.rax = number
    registers.rdi, registers.rsi, registers.rdx = arguments
    assert libc.ptrace(put, pid, None, ctypes.addressof(registers)) == 0
    assert libc.ptrace(detach, pid, None, None) == 0


def test_host_key_survives_the_kill_of_debug_ssh(keys):
    with SshHome.start(keys=keys) as home:
        assert home.ssh("members").returncode == 0
        for _ in range(3):
            home.kill("debug-ssh")
            # The bus keeps the listener open, so the client waits in its backlog, and then verifies
            # the known host key.
            result = wait_until(
                lambda: (result := home.ssh("members")).returncode == 0 and result, 30, "ssh responds again"
            )
            assert "changed" not in result.stderr
        for name in ["bus", "orchestrator", "console", "membership"]:
            home.kill(name)
            wait_until(lambda: home.ssh("status").returncode == 0, 60, f"ssh responds after {name} was killed")
        home.wait_until_serving()
        assert home.stop() == 0
        home.run()
        assert "changed" not in home.ssh("status").stderr


def test_changed_keys_apply_after_a_restart_of_debug_ssh(keys):
    with SshHome.start(keys=keys, authorized="") as home:
        assert home.ssh("status").returncode == 255, "without a key there is no login"
        home.authorize(f"inspect {keys.public('unknown')}\n")
        assert home.trousseau("restart", "debug-ssh").returncode == 0
        wait_until(lambda: home.ssh("status", key="unknown").returncode == 0, 30, "the new key is accepted")
        assert home.ssh("status", key="admin").returncode == 255


@pytest.mark.parametrize("user", USERS)
def test_poweroff_stops_the_node(keys, user):
    with SshHome.start(keys=keys, user=user) as home:
        home.put("kept", b"x")
        result = home.ssh("poweroff")
        assert result.returncode == 0 and "Stopping the node" in result.stdout, result
        assert home.launcher.wait(60) == 0
        assert "the node has stopped" in home.log()
        home.run()
        assert home.get("kept") == b"x"


def test_port_in_use_is_reported(keys):
    with socket.socket() as other, SshHome(keys=keys) as home:
        other.bind(("127.0.0.1", home.ssh_port))
        other.listen()
        home.run(await_ready=False)
        assert home.launcher.wait(60) == 1
        assert f"ssh: 127.0.0.1:{home.ssh_port} is in use" in home.log()


def test_ssh_is_off_by_default(home):
    with SshHome(keys=home.keys) as other:
        other.arguments = []
        other.run()
        assert "debug-ssh" not in other.services()
        assert is_alive(other.launcher.pid) and "ssh" not in other.ready
        assert other.launcher.send_signal(signal.SIGTERM) is None
