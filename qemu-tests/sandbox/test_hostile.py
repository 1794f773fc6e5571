"""The hostile service in a real node: every attempt is denied, whatever profile it has, and the
node keeps serving.

qemu-tests/hostile describes each attempt, and its own tests show the result for each profile. These
tests cover the whole node: the orchestrator that starts the service, the log that names the call,
and the clients, which see no failure.
"""

import re
import socket
import time
from pathlib import Path

import pytest

from home import REPOSITORY, Home, hostile_manifest, wait_until

ATTEMPTS = {
    name: call
    for source in sorted((REPOSITORY / "qemu-tests/hostile/src/attempts").glob("*.rs"))
    for _, name, call in re.findall(r'Attempt::(call|code)\(\s*"([^"]+)",\s*"([^"]*)"', source.read_text())
} | {
    name: "io_uring_setup"
    for name in re.findall(
        r'Attempt::ring\(\s*"([^"]+)"', (REPOSITORY / "qemu-tests/hostile/src/attempts/rings.rs").read_text()
    )
}
"""Name → the system call that has to be refused; empty if the attempt violates a protocol or
exceeds a limit."""

CALLS = sorted(name for name, call in ATTEMPTS.items() if call)
ABUSES = sorted(name for name, call in ATTEMPTS.items() if not call)
PROFILES = ["block-store", "metadata", "s3-frontend", "console", "membership", "notifier"]
BATCH_SIZE = 16
"""The number of hostile services per node; each makes one attempt after every start."""
BATCHES = [CALLS[begin:begin + BATCH_SIZE] for begin in range(0, len(CALLS), BATCH_SIZE)]


def manifest(home, number, attempt, profile, **settings):
    return hostile_manifest(home.directory, f"hostile-{number}", number, attempt, profile, **settings)


def start_with(home, manifests, *more):
    """Restarts the node with these services. They may keep it from reporting ready, but it must
    still serve requests."""
    home.log_path.write_text("")
    home.arguments = [word for path in manifests for word in ("--service", str(path))] + list(more)
    home.run(await_ready=False)
    home.wait_until_serving()


@pytest.fixture
def home(initialized_home):
    """A node that was started once, so that its keys are known and it has data; it is stopped
    now."""
    yield initialized_home
    initialized_home.kill_tree()


@pytest.fixture(scope="module")
def initialized_home():
    with Home.start() as home:
        home.put("before", b"x" * 100_000)
        home.kill_tree()
        yield home


def test_attempts_are_found_in_the_source():
    assert len(CALLS) > 80 and len(ABUSES) > 10


@pytest.mark.parametrize("batch", range(len(BATCHES)))
def test_every_forbidden_call_is_denied(home, batch):
    profile = PROFILES[batch % len(PROFILES)]
    attempts = dict(enumerate(BATCHES[batch]))
    start_with(home, [manifest(home, number, attempt, profile) for number, attempt in attempts.items()])

    def outcomes():
        log = home.log()
        services = home.services()
        results = {}
        for number, attempt in attempts.items():
            line = re.search(rf"hostile-{number}\b.*attempt {re.escape(attempt)}: (\S+)", log)
            reason = services[f"hostile-{number}"]["last_reason"]
            if line or reason:
                results[attempt] = line[1] if line else reason
        return results if len(results) == len(attempts) else None

    for attempt, result in wait_until(outcomes, 60, "every attempt has an outcome").items():
        is_denied = result == f"filter violation {ATTEMPTS[attempt]}" or re.fullmatch(r"E[A-Z]+", result)
        assert is_denied, f"{attempt} under {profile}: {result}"
    assert home.get("before") == b"x" * 100_000
    home.wait_until_serving()


@pytest.mark.parametrize("attempt", ABUSES)
def test_abusive_service_does_not_affect_others(home, attempt):
    """Floods, protocol violations and crashes: only the service itself may be affected."""
    start_with(home, [manifest(home, 0, attempt, "s3-frontend", amount="300")])
    others = {name: service["restarts"] for name, service in home.services().items() if not name.startswith("hostile")}
    slowest = 0.0
    end = time.monotonic() + 3  # It makes its attempt 0.2 s after each start.
    while time.monotonic() < end:
        begin = time.monotonic()
        home.put("meanwhile", b"y" * 50_000)
        assert home.get("meanwhile") == b"y" * 50_000
        slowest = max(slowest, time.monotonic() - begin)
        time.sleep(0.05)
    after = {name: service["restarts"] for name, service in home.services().items() if not name.startswith("hostile")}
    assert after == others, "another process was restarted"
    assert home.get("before") == b"x" * 100_000
    print(
        f"{attempt}: {home.services()['hostile-0']['last_reason'] or 'still runs'}; "
        f"slowest put and get {slowest * 1000:.0f} ms"
    )


def test_service_without_dials_cannot_connect_outside(home):
    """A service whose manifest has no `dials` dials an existing webhook and a missing one."""
    with socket.create_server(("127.0.0.1", 0)) as outside:
        start_with(
            home,
            [manifest(home, 0, "dial-a-webhook", "s3-frontend")],
            "--webhook",
            f"hook=http://127.0.0.1:{outside.getsockname()[1]}/",
        )
        wait_until(lambda: "attempt dial-a-webhook: EACCES" in home.log(), 60, "it is refused")
        denial = 'hostile-0 asked to dial the "webhook" "hook": denied by the manifests'
        wait_until(lambda: denial in home.log(), 30, "the bus logs it")
        outside.setblocking(False)
        with pytest.raises(BlockingIOError):
            outside.accept()


def test_service_without_across_cannot_reach_other_nodes(home):
    """A service whose manifest has no `across` call requests two conversations: one that metadata
    serves to other nodes, and one that it serves only locally."""
    start_with(home, [manifest(home, 0, "open-on-another-node", "s3-frontend")])
    wait_until(lambda: "attempt open-on-another-node: EACCES" in home.log(), 60, "it is refused")
    denial = "hostile-0 asked for peers of metadata on another node: denied by the manifests"
    wait_until(lambda: denial in home.log(), 30, "the bus logs it")


def test_memory_flood_ends_at_its_limit(home):
    """This needs a memory limit from the host; otherwise the node must report that there is
    none."""
    start_with(home, [manifest(home, 0, "memory-flood", "s3-frontend", amount=str(1 << 30))])
    reported = " ".join(home.run_json("status")["limits_missing"] + home.services()["hostile-0"].get("missing", []))

    def ended():
        reason = home.services()["hostile-0"]["last_reason"]
        return reason or "attempt memory-flood" in home.log()

    wait_until(ended, 60, "the flood ends")
    reason = home.services()["hostile-0"]["last_reason"]
    assert reason == "memory limit" or "memory" in reported, (reason, reported)
    home.wait_until_serving()


def test_service_without_heartbeats_is_killed(home):
    # The attempt is denied and returns; the service is killed because it sends no heartbeat
    # afterwards.
    start_with(home, [manifest(home, 0, "dial-a-webhook", "s3-frontend")])
    wait_until(
        lambda: home.services()["hostile-0"]["last_reason"] == "hang", 120, "a service without heartbeats is killed"
    )
    home.wait_until_serving()


def test_closed_log_does_not_keep_the_orchestrator_busy(home):
    start_with(home, [manifest(home, 0, "close-the-log", "s3-frontend")])
    wait_until(lambda: not Path(f"/proc/{home.pid('hostile-0')}/fd/2").is_symlink(), 60, "the log is closed")
    counters = Path(f"/proc/{home.pid('orchestrator')}/io")

    def read_calls():
        return int(re.search(r"syscr: (\d+)", counters.read_text())[1])

    before = read_calls()
    time.sleep(2)
    assert read_calls() - before < 500
    assert home.services()["hostile-0"]["last_reason"] in ("", "hang"), "it exited instead of closing its log"


WRONG_MANIFESTS = {
    "an unknown key": ("rank = 100", "rank = 100\ncolour = 1", "colour"),
    "no rank": ("rank = 100", "", "rank"),
    "a rank that is taken": ("rank = 100", "rank = 5", "rank 5"),
    "an unknown profile": ('profile = "console"', 'profile = "nonsense"', "nonsense"),
    "no program": ("program = ", "#program = ", "program"),
    "a missing program": ("/hostile", "/nothing-here", "nothing-here"),
    "a name with a slash": ('name = "hostile-0"', 'name = "../hostile"', "name"),
    "a name that is taken": ('name = "hostile-0"', 'name = "metadata"', "metadata"),
    "a call that the server does not permit": (
        "[[grant]]",
        '[[calls]]\nservice = "metadata"\nconversation = "objects"\nwhy = "x"\n[[grant]]',
        "metadata",
    ),
    "another service's data": ("rank = 100", 'rank = 100\nroot = "metadata"', "metadata"),
    "a path outside the data directory": ("rank = 100", 'rank = 100\nroot = "../.."', '"../.."'),
    "no TOML": ("[limits]", "[limits", "hostile-0.toml:"),
}


@pytest.mark.parametrize("what", WRONG_MANIFESTS)
def test_invalid_manifest_error_names_the_file_and_key(what):
    old, new, named = WRONG_MANIFESTS[what]
    with Home() as home:
        path = manifest(home, 0, "open", "console")
        text = path.read_text()
        assert old in text
        path.write_text(text.replace(old, new, 1))
        done = home.trousseau("up", "--s3", f"127.0.0.1:{home.port}", "--service", path)
        assert done.returncode == 1, done
        assert "hostile-0.toml" in done.stderr or "nothing-here" in done.stderr, done.stderr
        assert named in done.stderr
