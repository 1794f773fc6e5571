"""Compares the kernel's view of each sandboxed process with the manifests."""

import os
import re
import subprocess
import time
import tomllib
from pathlib import Path

import pytest

import logins
from console import console_options, fetch, result
from drives import HEALTH_JOBS
from guests import install
from home import REPOSITORY, USERS, Home, is_alive, wait_until
from idle_services import SYSTEM_SERVICES, connect_to_backup
from ldap_directory import login_services
from outside import MailRelay, Outside
from ports import free_port
from public_homes import RFC_2136, public_homes
from replicated import shell_image
from ssh import Keys, SshHome

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can inspect confined processes")

MAILER = REPOSITORY / "services/store/notifier/mailer.toml"
MANIFESTS = {
    manifest["name"]: manifest
    for manifest in (
        tomllib.loads(path.read_text())
        for path in [*REPOSITORY.glob("services/*/*/manifest.toml"), REPOSITORY / "init/manifest.toml", MAILER]
    )
    if manifest["name"] not in ("network", "clock", "netfilter", "setup")  # These run only on an appliance.
    if "job" not in manifest  # Each runs only for one task: see test_jobs.py.
}
PUBLIC = {"portmap", "names", "reach"}
"""These would use the network of the host on which the tests run, so they have their own test."""
HELPERS = {"volume", "volume-mount"}
"""These run only for a replicated application, so they have their own test."""
TRANSIENT = {"backup-writer", "_mailer"}
"""These run only for a scheduled backup or an email, so they have their own tests."""
LOGIN_SERVICES = {"_identity", "_ldap"}
"""These need `console.url` and an application, so they have their own test."""
RUNNING = set(MANIFESTS) - PUBLIC - HELPERS - TRANSIENT - LOGIN_SERVICES
SERVICES = sorted(name for name in RUNNING if MANIFESTS[name]["rank"] >= 4)
FILTERED = sorted(RUNNING - {"init"})
OWN_NAMESPACES = ["user", "mnt", "pid", "ipc", "uts", "cgroup"]
CAP_DAC_READ_SEARCH, CAP_SYS_ADMIN, CAP_SYS_RESOURCE = 1 << 2, 1 << 21, 1 << 24
PIDS, NEXT_CHALLENGE, NEXT_COMMAND, NEXT_REPORT = {}, {}, {}, {}


@pytest.fixture(scope="module", params=USERS)
def home(request, tmp_path_factory):
    """Runs all services. The webhook enables the resolver, an import enables the importer, and a
    connection keeps backup running."""
    webhooks = ["hook=http://hook.example.test/"]
    options = ["--nameserver", f"127.0.0.1:{free_port()}"]
    options += [word for flag in ("--https", "--http") for word in (flag, f"127.0.0.1:{free_port()}")]
    options += ["--http3", *console_options()]
    with SshHome.start(
        user=request.param,
        keys=Keys(tmp_path_factory.mktemp("keys")),
        web_domains=[],
        webhooks=webhooks,
        options=options,
        mesh=True,
    ) as home:
        home.wait_until_serving()
        with Home.start() as old:
            old.put("key", bucket="imported")
            command = home._as_user(["--data", home.data, "import", "--all", "--read-through"])
            subprocess.run(command, env=os.environ | old.aws_variables, check=True, timeout=60)
        with connect_to_backup(home):
            yield home


def pid_of(home, name):
    """Like `home.pid`, but queries the node again only if the process has exited. These tests need
    a thousand pids, and each query makes the node examine all its processes. A service
    that stops when it is idle gets a client first."""
    if name == "pages":
        fetch(home, "/login/options")
    elif name == "accounts" and time.monotonic() >= NEXT_CHALLENGE.get(home, 0):
        logins.post(home, "challenge")  # It keeps the service running for ten minutes.
        NEXT_CHALLENGE[home] = time.monotonic() + 60
    elif name == "_self-service" and time.monotonic() >= NEXT_COMMAND.get(home, 0):
        result(home, home.run_json("key", "create", f"plain-{time.monotonic_ns()}"), "whoami")
        NEXT_COMMAND[home] = time.monotonic() + 10
    elif name == "_monitor" and time.monotonic() >= NEXT_REPORT.get(home, 0):
        home.run_json("findings")
        NEXT_REPORT[home] = time.monotonic() + 60
    if (home, name) not in PIDS or not is_alive(PIDS[home, name]):
        PIDS[home, name] = home.pid(name)
    return PIDS[home, name]


def status_of(home, name):
    """/proc/PID/status as a dictionary."""
    lines = Path(f"/proc/{pid_of(home, name)}/status").read_text().splitlines()
    return dict(line.split(":\t", 1) for line in lines if ":\t" in line)


def namespace_of(pid, kind):
    return os.readlink(f"/proc/{pid}/ns/{kind}")


def test_each_manifest_has_a_process_and_vice_versa(home):
    assert set(home.services()) == RUNNING | SYSTEM_SERVICES


@pytest.mark.parametrize("name", FILTERED)
def test_processes_have_a_filter_and_no_new_privileges(home, name):
    status = status_of(home, name)
    assert status["Seccomp"] == "2"
    assert status["NoNewPrivs"] == "1"


@pytest.mark.parametrize("name", sorted(set(FILTERED) - {"orchestrator"}))
def test_processes_have_no_capability(home, name):
    status = status_of(home, name)
    for kind in ("CapInh", "CapPrm", "CapEff", "CapAmb"):
        assert int(status[kind], 16) == 0, kind


@pytest.mark.parametrize("name", SERVICES)
def test_service_has_its_own_namespaces(home, name):
    def missing():
        return " ".join(home.services()[name].get("missing", []) + home.run_json("status")["limits_missing"])

    others = [os.getpid(), home.launcher.pid, pid_of(home, "orchestrator")] + [
        pid_of(home, other) for other in SERVICES if other != name
    ]
    for kind in OWN_NAMESPACES:
        own_namespace = namespace_of(pid_of(home, name), kind)
        assert own_namespace not in [namespace_of(other, kind) for other in others], f"{kind} is shared ({missing()})"


def test_services_have_an_unused_network_namespace(home):
    networks = {name: namespace_of(pid_of(home, name), "net") for name in SERVICES}
    for daemon in (False, True):
        shared = {network for name, network in networks.items() if MANIFESTS[name].get("daemon", False) is daemon}
        assert len(shared) == 1, "the services of one supervisor share a namespace"
    assert namespace_of(os.getpid(), "net") not in networks.values()
    for name in SERVICES:
        devices = Path(f"/proc/{pid_of(home, name)}/net/dev").read_text().splitlines()[2:]
        assert all(re.fullmatch(r"\s*\w+:[\s0]+", line) for line in devices), "no traffic was received or sent"


@pytest.mark.parametrize("name", SERVICES)
def test_root_is_empty_or_the_data_directory(home, name):
    root = Path(f"/proc/{pid_of(home, name)}/root")
    assert os.readlink(f"/proc/{pid_of(home, name)}/cwd") == "/"
    own = MANIFESTS[name].get("root")
    if own:
        assert sorted(os.listdir(root)) == sorted(os.listdir(home.data / own))
        (mount,) = Path(f"/proc/{pid_of(home, name)}/mountinfo").read_text().splitlines()
        assert {"nosuid", "nodev", "noexec"} <= set(mount.split()[5].split(","))
    else:
        assert os.listdir(root) == []


@pytest.mark.parametrize("name", FILTERED)
def test_environment_is_empty(home, name):
    assert Path(f"/proc/{pid_of(home, name)}/environ").read_bytes() == b""


@pytest.mark.parametrize("name", SERVICES)
def test_program_is_a_sealed_memory_file(home, name):
    assert os.readlink(f"/proc/{pid_of(home, name)}/exe").startswith("/memfd:")


@pytest.mark.parametrize("name", SERVICES)
def test_kernel_enforces_the_limits_of_the_manifest(home, name):
    limits = {
        line[:26].strip(): line[26:].split()[1]
        for line in Path(f"/proc/{pid_of(home, name)}/limits").read_text().splitlines()[1:]
    }
    assert int(limits["Max open files"]) <= MANIFESTS[name]["limits"]["open_files"]
    assert limits["Max core file size"] == "0"


CONFINEMENT_CHECKS = [
    test_processes_have_a_filter_and_no_new_privileges, test_processes_have_no_capability,
    test_root_is_empty_or_the_data_directory, test_environment_is_empty, test_program_is_a_sealed_memory_file,
    test_kernel_enforces_the_limits_of_the_manifest,
]


def test_services_of_a_public_node_are_also_confined():
    with public_homes() as homes:
        home = homes.add_home("a", RFC_2136)
        for check in CONFINEMENT_CHECKS:
            for name in PUBLIC:
                check(home, name)
        assert len({status_of(home, name)["Uid"] for name in {*PUBLIC, "s3-frontend"}}) == 4


def test_login_services_are_confined(tmp_path):
    with login_services(tmp_path) as home:
        caps = {process["name"]: process for process in home.run_json("caps")}
        for name in LOGIN_SERVICES:
            for check in CONFINEMENT_CHECKS:
                check(home, name)
            assert (caps[name]["unexplained"], caps[name]["alarm"]) == ([], False)
        assert len({status_of(home, name)["Uid"] for name in {*LOGIN_SERVICES, "metadata"}}) == 3


def test_mailer_is_confined(tmp_path):
    (config := tmp_path / "node.toml").write_text('[console]\nurl = "https://console.example.test"\n')
    with Outside() as outside, MailRelay(outside) as relay:
        options = ["--config", str(config), "--alert", "mail", *outside.options]
        with Home.start(webhooks=[f"mail={relay.url}/operator@example.test"], options=options) as home:
            for check in CONFINEMENT_CHECKS:
                assert home.run_json("user", "invite", "ana", "--email", "ana@example.test")["mailed"]
                check(home, "_mailer")
            (caps,) = [process for process in home.run_json("caps") if process["name"] == "_mailer"]
            assert (caps["unexplained"], caps["alarm"]) == ([], False)


def test_helpers_of_a_volume_are_confined(tmp_path):
    with Home.start() as home:
        install(home, "notes", shell_image(tmp_path / "notes.tar"), "--replicated", "--disk", 128)
        PIDS[home, "volume"] = home.pid("volume-3000")
        for check in CONFINEMENT_CHECKS:
            check(home, "volume")
        assert status_of(home, "volume")["Uid"].split()[0] != "0"
        for kind in [*OWN_NAMESPACES, "net"]:
            assert namespace_of(PIDS[home, "volume"], kind) != namespace_of(home.pid("notes"), kind)
            assert namespace_of(PIDS[home, "volume"], kind) != namespace_of(os.getpid(), kind)

        spawner = Path(f"/proc/{home.pid('app-spawner')}/task")
        children = {int(pid) for task in spawner.iterdir() for pid in (task / "children").read_text().split()}
        [PIDS[home, "volume-mount"]] = children - {PIDS[home, "volume"], home.pid("notes")}
        test_processes_have_a_filter_and_no_new_privileges(home, "volume-mount")
        test_environment_is_empty(home, "volume-mount")
        available = int(status_of(home, "init")["CapBnd"], 16)
        kept = CAP_SYS_ADMIN | CAP_DAC_READ_SEARCH | CAP_SYS_RESOURCE & available
        assert int(status_of(home, "volume-mount")["CapPrm"], 16) == kept


def test_each_service_has_its_own_user(home):
    users = {name: status_of(home, name)["Uid"].split() for name in SERVICES}
    assert all(len(set(user)) == 1 and user[0] != "0" for user in users.values()), users
    if home.user == "root":
        assert len({user[0] for user in users.values()}) == len(SERVICES), "one user each"


def test_only_the_frontend_and_its_supervisors_hold_the_s3_listener(home):
    """The launcher opened the S3 listener; init and the bus have passed it on."""
    inodes = set()
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        fields = line.split()
        if int(fields[1].split(":")[1], 16) == home.port and fields[3] == "0A":
            inodes.add(f"socket:[{fields[9]}]")
    assert inodes
    holders = {name for name in RUNNING if inodes & open_files_of(pid_of(home, name))}
    assert holders == {"init", "bus", "s3-frontend"}


def test_no_descriptor_is_outside_the_data_directory(home):
    for name in SERVICES:
        for what in open_files_of(pid_of(home, name)):
            inside = (what.startswith("/") and MANIFESTS[name].get("root")) or what == "/dev/null"
            kernel = re.match(r"(socket|pipe|anon_inode|net|/memfd)[:\[]", what) or what.startswith("/memfd:")
            # The block-store passes descriptors of block files, and nothing else, to these two.
            is_block_file = name in ("s3-frontend", "web") and what.startswith("/")
            record = re.fullmatch(rf"{home.data}/{name}\.\w+\.record", what)
            assert inside or kernel or is_block_file or record, (name, what)


def test_services_have_no_child_processes(home):
    """Requests start no process: a service has its threads and no child."""
    home.put("k", b"x" * 100_000)
    for name in SERVICES:
        for task in Path(f"/proc/{pid_of(home, name)}/task").iterdir():
            assert (task / "children").read_text() == ""


# The node's own report.

def test_caps_show_declared_and_actual_descriptors(home):
    def matches():
        """Descriptors come and go with connections, so the comparison is repeated until they
        match.

        Only the `console` service has one extra descriptor while it responds: the connection of the
        request.
        """
        pids = {name: pid_of(home, name) for name in SERVICES}
        caps = {process["name"]: process for process in home.run_json("caps")}
        assert {name: caps[name]["pid"] for name in SERVICES} == pids
        more = {name: set(caps[name]["actual"]) ^ descriptors_of(pid) for name, pid in pids.items()}
        return caps if all(len(more[name]) <= (name == "console") for name in SERVICES) else None

    caps = wait_until(matches, 30, "the node reports the same descriptors as the kernel")
    assert set(caps) - HEALTH_JOBS == RUNNING | SYSTEM_SERVICES
    for name in FILTERED:
        granted = {f"{grant['name']}:{grant['kind']}" for grant in MANIFESTS[name].get("grant", [])}
        dials = {f"{dial['kind']}:outside" for dial in MANIFESTS[name].get("dials", [])}
        if name == "importer":  # `import --read-through` adds the old store to its manifest.
            dials.add("host:outside")
        calls = {
            f"{call['service']}/{call['conversation']}:across"
            for call in MANIFESTS[name].get("calls", [])
            if call.get("across")
        }
        serves = MANIFESTS[name].get("serves", [])
        reached = {
            f"{one['conversation']}:{whom}" for one in serves for whom in ("across", "strangers") if one.get(whom)
        }
        reported = caps[name]
        assert set(reported["declared"]) == granted | dials | calls | reached
        if name in SERVICES:
            # On the loopback interface, `pages` has this listener.
            assert set(reported["given"]) == granted - ({"console:listener"} if name == "https" else set())
        assert (reported["unexplained"], reported["alarm"]) == ([], False), reported
        assert reported["seccomp"] == 2 and reported["no_new_privs"] is True
        assert reported["system_calls"] and reported["allowed_calls"] == len(reported["system_calls"])
        defaults = {"cpu_weight": 100, "disk_weight": 100, "disk_mb": None, "disk_mb_per_s": None}
        defaults["open_files_max"] = None
        assert reported["limits"] == defaults | MANIFESTS[name]["limits"]


def open_files_of(pid):
    """The targets of a process's descriptors, except those that it closes during the scan."""
    found = {entry.partition(" ")[2] for entry in descriptors_of(pid)}
    assert found, f"process {pid} has no descriptor"
    return found


def descriptors_of(pid):
    """The number and target of each descriptor in /proc."""
    found = set()
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        try:
            found.add(f"{entry.name} {os.readlink(entry)}")
        except FileNotFoundError:
            continue  # It was closed in between.
    return found


REACH = [
    ("s3-frontend", "metadata", True),
    ("s3-frontend", "block-store", True),
    ("s3-frontend", "directory:metadata", True),
    ("metadata", "block-store", True),
    ("metadata", "network", False),
    ("block-store", "network", False),
    ("block-store", "metadata", False),
    ("block-store", "s3-frontend", False),
    ("s3-frontend", "network", False),
    ("s3-frontend", "spawn", False),
    ("metadata", "s3-frontend", False),
    ("notifier", "outside:webhook", True),
    ("notifier", "network", False),
    ("notifier", "s3-frontend", False),
    ("s3-frontend", "outside:webhook", False),
    ("metadata", "outside:webhook", False),
    ("web", "outside:webhook", False),
    ("http3", "web:clients", True),
    ("http3", "s3-frontend", False),
    ("http3", "metadata", False),
    ("console", "notifier", False),
    ("metadata", "directory:run", False),
    ("membership", "metadata", False),
    ("bus", "network", True),
    ("orchestrator", "spawn", True),
    ("web", "metadata:public-objects", True),
    ("web", "metadata:keys", False),
    ("s3-frontend", "metadata:cluster", False),
    ("console", "metadata:keys", True),
    ("backup", "metadata:backup", True),
    ("accounts", "outside:identity-provider", True),
    ("accounts", "metadata:objects", False),
    ("pages", "metadata:accounts", False),
    ("backup-writer", "outside:backup-store", True),
    ("backup-writer", "network", False),
    ("console", "outside:backup-store", False),
    ("console", "metadata:backup", False),
    ("debug-ssh", "metadata:backup", False),
]


@pytest.mark.parametrize("one, other, possible", REACH)
def test_manifests_alone_show_who_can_reach_whom(one, other, possible):
    with Home() as home:  # No node runs.
        result = home.run_json("caps", "--can", one, other)
        assert result["can"] is possible, result
        if possible:
            assert result["path"]


def test_unknown_names_are_refused():
    with Home() as home:
        assert home.trousseau("caps", "--can", "nobody", "metadata").returncode == 1
        assert home.trousseau("caps", "--can", "metadata", "nobody").returncode == 1
