"""One real node, started from the built program as a user would start it, with methods for the
operator's commands and for client requests.

    with Home.start() as home:
        home.put("hello", b"bytes")
        home.kill("metadata")
        home.wait_until_serving()
        assert home.get("hello") == b"bytes"

Processes are killed one by one, by the pids that the node itself reports, and never by name.
"""

import http.client
import json
import os
import selectors
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import ClassVar

import boto3
from botocore.config import Config

import cgroups
from ports import free_port

REPOSITORY = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target"))
CONDA = TARGET / "qemu-tests/conda"
TRIPLE = "x86_64-unknown-linux-gnu"

NOBODY = 65534
USERS = ["root", "nobody"] if os.geteuid() == 0 else ["self"]
"""The users that a test can run as: root can become an ordinary user, but not the reverse."""

LOGS = os.environ.get("LOGS")
"""A directory in which the nodes' complete logs are saved when a test fails."""

START_TIMEOUT = 60
STOP_TIMEOUT = 30
INVITE_TIMEOUT = 30
MOVE_TIMEOUT = 120
"""Timeouts in seconds. They are generous, because a slow machine is not a failure; the measured
times are printed instead."""

POLL_INTERVAL_MIN, POLL_INTERVAL_MAX = 0.02, 1


def program(name="trousseau"):
    """The path of a built program. TROUSSEAU or HOSTILE in the environment overrides it."""
    override = os.environ.get(name.upper())
    return Path(override) if override else TARGET / TRIPLE / "release" / name


def json_of(result):
    """The parsed output of a command, which must have succeeded."""
    assert result.returncode == 0, f"{result.args}: {result.stderr}"
    return json.loads(result.stdout)


def wait_until(condition, within, what, interval_max=POLL_INTERVAL_MAX):
    """Polls `condition` and returns its first true value; fails after `within` seconds with a
    message that `what` did not happen. `what` can be a function, which is called on failure.

    Many conditions start a process or query a whole cluster. The interval is therefore a tenth of
    the time waited so far: short waits stay short, and long ones cost little CPU time."""
    start = time.monotonic()
    while True:
        value = condition()
        if value:
            return value
        waited = time.monotonic() - start
        if waited > within:
            raise AssertionError(f"not within {within} s: {what() if callable(what) else what}")
        time.sleep(min(max(POLL_INTERVAL_MIN, waited / 10), interval_max))


def wait_until_passes(check, within=60):
    """Repeats `check` until its assertions hold, and returns its result; after `within` seconds
    its last failure is raised. For reports that leave out what a busy node cannot collect in
    time."""
    deadline = time.monotonic() + within
    while True:
        try:
            return check()
        except (AssertionError, LookupError):
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_INTERVAL_MAX / 2)


def is_alive(pid):
    """Whether a process with this pid exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except (FileNotFoundError, ProcessLookupError):
        return False


class DidNotStart(Exception):
    """The program exited, or printed nothing, before it became ready."""

    def __init__(self, status, log):
        super().__init__(f"exit status {status}\n{log[-4000:]}")
        self.status = status
        self.log = log


def s3_client(url, access_key, secret_key, region, verify=None, **config):
    """A boto3 client that reports every failure at once, without retries. `verify` is the CA
    certificate file to trust."""
    settings = {
        "signature_version": "s3v4", "s3": {"addressing_style": "path"}, "retries": {"total_max_attempts": 1},
        "connect_timeout": 10, "read_timeout": 120, "max_pool_connections": 64,
    } | config
    return boto3.client(
        "s3", endpoint_url=url, region_name=region, config=Config(**settings),
        aws_access_key_id=access_key, aws_secret_access_key=secret_key, verify=verify,
    )


def guest_manifest(path, name, rank, profile, tables, about, top="", **settings):
    """Writes the manifest of a service whose program is qemu-tests/hostile. `top` is an extra
    top-level line, and `tables` holds extra tables."""
    path.write_text(f"""\
name = "{name}"
about = "{about}"
rank = {rank}
profile = "{profile}"
program = "{program('hostile')}"
{top}

[limits]
memory_mb = 32
processes = 4
open_files = 64

[settings]
{chr(10).join(f'{name} = "{value}"' for name, value in settings.items())}
{tables}""")
    return path


def hostile_manifest(directory, name, number, attempt, profile, top="", **settings):
    """Writes the manifest of a service that attempts one action under the profile of another
    service."""
    tables = """
[[grant]]
name = "bus"
kind = "bus"
why = "A target."
"""
    path, about = directory / f"{name}.toml", f"Attempts {attempt}."
    return guest_manifest(path, name, 100 + number, profile, tables, about, top, attempts=attempt, **settings)


class Store:
    """A mixin that puts and gets objects through `self.s3`."""

    def put(self, key, body=b"", bucket="home", **kwargs):
        """Puts an object, by default into the bucket `home`."""
        try:
            return self.s3.put_object(Bucket=bucket, Key=key, Body=body, **kwargs)
        except self.s3.exceptions.NoSuchBucket:
            self.s3.create_bucket(Bucket=bucket)
            return self.s3.put_object(Bucket=bucket, Key=key, Body=body, **kwargs)

    def get(self, key, bucket="home", **kwargs):
        """The bytes of an object."""
        return self.s3.get_object(Bucket=bucket, Key=key, **kwargs)["Body"].read()


class Home(Store):
    """A running node with its data directory. `Home.start()` creates one; `end()` or a `with` block
    removes it."""

    running: ClassVar[list] = []  # Nodes that were not removed: conftest.py prints their logs if a test fails.
    left_cgroups: ClassVar[set] = set()  # Those of ended nodes, until they are removed.

    @classmethod
    def start(cls, user=USERS[0], **options):
        """Starts a node with new data. See `__init__` for the options. Raises DidNotStart."""
        home = cls(user, **options)
        try:
            home.run()
        except BaseException:
            home.end()
            raise
        return home

    def __init__(
        self,
        user=USERS[0],
        data=None,
        port=None,
        services=(),
        built=None,
        web_domains=None,
        webhooks=(),
        mesh=False,
        open_files=None,
        host="127.0.0.1",
        inside=(),
        options=(),
    ):
        """`user` is one of USERS. `data` is an existing data directory. `services` lists manifests
        for --service. `built` is the path of a different build. `web_domains` enables website
        hosting, even if the list is empty. Each of the `webhooks` is `NAME=URL`. `mesh` listens for
        other nodes. `open_files` is the open file limit per process. `host` is the address for
        clients. `inside` is a command prefix that enters a network namespace. `options` are extra
        arguments for `up`."""
        self.user = user
        self.open_files = open_files
        self.host, self.inside = host, list(inside)
        self.directory = Path(tempfile.mkdtemp(prefix="trousseau-"))
        self.directory.chmod(0o755)
        self.data = Path(data) if data else self.directory / "data"
        self.port = port or free_port()
        self.arguments = [arg for manifest in services for arg in ("--service", str(manifest))]
        self.web_port = free_port() if web_domains is not None else None
        if self.web_port:
            self.arguments += ["--web", f"127.0.0.1:{self.web_port}"]
            self.arguments += [arg for name in web_domains for arg in ("--web-domain", name)]
        self.arguments += [arg for webhook in webhooks for arg in ("--webhook", webhook)]
        self.arguments += options
        self.mesh_port = free_port() if mesh else None
        if mesh:
            self.arguments += ["--mesh", f"127.0.0.1:{self.mesh_port}"]
        self.program = built = built or program()
        if user == "nobody":
            # An ordinary user may have no access to the build directory.
            self.program = Path(shutil.copy(built, self.directory / "trousseau"))
            os.chown(self.directory, NOBODY, NOBODY)
        self.log_path = self.directory / "log"
        self.log_path.touch()
        self.launcher = None
        self.cgroups = set()
        self.ready = None
        self._s3 = None
        self._s3_lock = threading.Lock()
        Home.running.append(self)

    def _as_user(self, arguments):
        switch_user = [f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        prefix = ["setpriv", *switch_user] if self.user == "nobody" else []
        if self.open_files:
            prefix = ["prlimit", f"--nofile={self.open_files}:{self.open_files}", *prefix]
        return [*self.inside, *prefix, str(self.program), *map(str, arguments)]

    # Starting and stopping.

    def run(self, await_ready=True):
        """Starts the program with this node's data and waits until it reports that it is ready."""
        up = ["up", "--json", "--data", self.data, "--s3", f"{self.host}:{self.port}"]
        with self.log_path.open("ab") as log:
            self.launcher = subprocess.Popen(
                self._as_user([*up, *self.arguments]),
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, cwd="/",
            )
        if not await_ready:
            return self
        line = self._read_line(START_TIMEOUT)
        if not line:
            # The output closes just before the process exits.
            with suppress(subprocess.TimeoutExpired):
                self.launcher.wait(5)
            status = self.launcher.poll()
            self.kill_tree()
            raise DidNotStart(status, self.log())
        self.ready = json.loads(line)
        assert self.ready["ready"] is True, line
        self._s3 = None
        return self

    def _read_line(self, within):
        line = b""
        deadline = time.monotonic() + within
        with selectors.DefaultSelector() as selector:
            selector.register(self.launcher.stdout, selectors.EVENT_READ)
            while not line.endswith(b"\n"):
                if not selector.select(max(0, deadline - time.monotonic())):
                    return b""
                byte = os.read(self.launcher.stdout.fileno(), 1)
                if not byte:
                    return b""
                line += byte
        return line

    def stop(self, within=STOP_TIMEOUT):
        """Sends SIGTERM, as an init system does; returns the exit status."""
        self.launcher.terminate()
        try:
            status = self.launcher.wait(within)
        except subprocess.TimeoutExpired:
            self.kill_tree()
            raise AssertionError(f"SIGTERM did not stop the node within {within} s") from None
        self.launcher.stdout.close()
        return status

    def switch_program(self, built, await_ready=True):
        """Restarts the node with another program."""
        assert self.stop() == 0
        self.program = built
        self.run(await_ready)

    def certificate_authority(self, within=30):
        """Waits until the local CA exists, and returns its certificate in PEM."""
        return wait_until(lambda: self.trousseau("certificate", "authority").stdout, within, self.log)

    def kill_tree(self):
        """Sends SIGKILL to the launcher; all processes that it started must exit with it."""
        self.cgroups |= cgroups.of_node(self._tree())
        self.launcher.kill()
        self.launcher.wait()
        self.launcher.stdout.close()

    @contextmanager
    def paused(self, name=None):
        """Stops one process of the node during the `with` block, or all, as for a snapshot of its
        disk."""
        pids = [self.pid(name)] if name else [int(pid) for pid in self._tree()]
        for pid in pids:
            with suppress(ProcessLookupError):  # A short-lived process of a guest.
                os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            for pid in reversed(pids):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

    def _tree(self):
        """The pids of the launcher and of all its descendants."""
        found = [self.launcher.pid]
        for pid in found:
            with suppress(FileNotFoundError, ProcessLookupError):
                for task in Path(f"/proc/{pid}/task").iterdir():
                    found += [int(child) for child in (task / "children").read_text().split()]
        return found

    def copy_data(self, to):
        """Copies the data directory as a backup does: all files with their owners."""
        subprocess.run(["cp", "-a", self.data, to], check=True)

    def end(self):
        """Kills the node if it is running, and removes its data. To test a clean shutdown, call
        stop() first."""
        if self.launcher and self.launcher.poll() is None:
            self.kill_tree()
        if self in Home.running:
            Home.running.remove(self)
        shutil.rmtree(self.directory, ignore_errors=True)
        # The processes of this node may still be exiting; then the next node to end tries again.
        Home.left_cgroups = {name for name in Home.left_cgroups | self.cgroups if not cgroups.remove(name)}

    def __enter__(self):
        return self

    def __exit__(self, *failure):
        if failure[0] and self.log_path.exists():
            self.keep_log()
        self.end()

    def leave_unfinished_keyspace(self):
        """Simulates a power cut while metadata's database creates a keyspace; returns the
        keyspace's directory."""
        keyspaces = self.data / "metadata/db/keyspaces"
        owner = keyspaces.stat()
        unfinished = keyspaces / "9999"
        for directory in (unfinished, unfinished / "tables"):
            directory.mkdir()
            os.chown(directory, owner.st_uid, owner.st_gid)
        return unfinished

    # The operator's view.

    def trousseau(self, *args, within=60):
        """Runs `trousseau --data DIR ARGS…` as this node's user. Raises
        subprocess.TimeoutExpired."""
        command = self._as_user(["--data", self.data, *args])
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=within)

    def cluster_status(self):
        """The `cluster` of `status`. A busy node knows none while its own services respond late."""
        def known():
            cluster = self.run_json("status").get("cluster", {})
            return "state" in cluster and cluster

        return wait_until(known, 30, "the node knows the state of its cluster")

    def wait_for_status(self, text, within=60):
        """`status` leaves out what a busy node cannot collect in time."""
        def status():
            return self.trousseau("status").stdout

        wait_until(lambda: text in status(), within, lambda: f"{text!r} is in {status()}")

    def run_json(self, *args, within=60):
        """Runs a command with --json; returns the parsed output, and fails if the command does."""
        return json_of(self.trousseau(*args, "--json", within=within))

    def services(self):
        """Maps each service to its entry in `services --json`. It retries, because a process may be
        restarting."""
        def query():
            result = self.trousseau("services", "--json")
            return result.returncode == 0 and json.loads(result.stdout)

        return {service["name"]: service for service in wait_until(query, START_TIMEOUT, "`services` responds")}

    def processes(self, within):
        """Name → pid of the running processes, without retries; empty if there is no response.
        Raises subprocess.TimeoutExpired."""
        result = self.trousseau("services", "--json", within=within)
        return (
            {service["name"]: service["pid"] for service in json.loads(result.stdout)} if result.returncode == 0 else {}
        )

    def pid(self, name):
        """The pid of a service (or of init, bus, orchestrator, …) on the host."""
        return wait_until(lambda: self.services()[name]["pid"], START_TIMEOUT, f"{name} runs")

    def alarms(self):
        """Name → unexplained descriptors, for each process for which `caps` raises an alarm."""
        return {row["name"]: row["unexplained"] for row in self.run_json("caps") if row["alarm"]}

    def wait_until_no_alarm(self, within=30):
        """For the time after a change of the policy, while processes close their descriptors."""
        wait_until(lambda: not self.alarms(), within, lambda: f"`caps` raises no alarm: {self.alarms()}")

    def restarts(self):
        """Name → number of restarts."""
        return {name: service["restarts"] for name, service in self.services().items()}

    @contextmanager
    def without_restarts(self):
        """Asserts that no process restarts during the `with` block."""
        before = self.restarts()
        yield
        assert self.restarts() == before, f"a process was restarted during these tests: {self.services()}"

    def invitation(self, within=INVITE_TIMEOUT):
        """Waits until the node has created its cluster, and returns a join token."""
        def token():
            result = self.trousseau("invite")
            assert result.returncode == 0 or "not made yet" in result.stderr or "not initialised" in result.stderr, (
                result
            )
            return result.returncode == 0 and result.stdout.split("\n")[0]

        return wait_until(token, within, "the node issues a token")

    def wait_until_moved(self, within=MOVE_TIMEOUT):
        """Waits until all blocks are where the changed layout puts them."""
        wait_until(lambda: "moving" not in self.run_json("layout"), within, "the move has finished")

    def blocks(self):
        """Name → file of each block on this node's disk."""
        return {path.name: path for path in (self.data / "blocks/files").glob("*/*")}

    def files_with(self, *patterns):
        """The files in the data directory, and the log, that contain one of these byte strings."""
        search = ["grep", "-rlaFf", "-", self.directory]
        result = subprocess.run(search, input=b"\n".join(patterns), capture_output=True, env={"LC_ALL": "C"})
        # Files that a running node deletes during the search are not an error.
        assert all(b"No such file" in line for line in result.stderr.splitlines()), result.stderr
        return result.stdout.splitlines()

    def pending_copies(self):
        """The names of the blocks that this node still has to send to others."""
        return {marker.name for marker in (self.data / "blocks/owed").iterdir()}

    def resident_bytes(self, name):
        """The resident memory of a process."""
        for line in Path(f"/proc/{self.pid(name)}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) * 1024
        raise AssertionError(f"{name} has no VmRSS")

    def kill(self, name):
        """Sends SIGKILL to one process; returns its pid."""
        pid = self.pid(name)
        os.kill(pid, signal.SIGKILL)
        return pid

    def restart_service(self, name):
        """Runs `restart NAME`, and waits until the old process has exited and a new one runs."""
        pid = self.pid(name)
        self.run_json("restart", name)
        wait_until(lambda: self.pid(name) != pid, START_TIMEOUT, f"{name} restarts")

    def log(self):
        """Everything that the node has written to standard error."""
        return self.log_path.read_text(errors="replace")

    def keep_log(self):
        """Saves the log for the failure report, because this node is removed before the report is
        written."""
        Home.last_output = (
            (Home.last_output or "") + f"{self.directory.name}:\n" + "\n".join(self.log().splitlines()[-150:]) + "\n"
        )
        if LOGS:
            Path(LOGS).mkdir(exist_ok=True)
            shutil.copy(self.log_path, Path(LOGS) / f"{self.name or self.directory.name}.log")

    name = None
    last_output = None

    # The client's view.

    @property
    def address(self):
        """The S3 socket address."""
        return (self.host, self.port)

    @property
    def url(self):
        """The S3 endpoint URL."""
        return self.ready["s3"]

    @property
    def aws_variables(self):
        """The `AWS_*` environment variables for this node's S3 endpoint and first key."""
        return {
            "AWS_ENDPOINT_URL": self.url,
            "AWS_ACCESS_KEY_ID": self.ready["access_key"],
            "AWS_SECRET_ACCESS_KEY": self.ready["secret_key"],
        }

    def client(self, key=None, url=None, **config):
        """A boto3 client that reports every failure at once, without retries; `key` has the form of
        `key create --json`."""
        key = key or self.ready
        return s3_client(url or self.url, key["access_key"], key["secret_key"], self.ready["region"], **config)

    @property
    def s3(self):
        """The client with this node's first key; threads can share it."""
        with self._s3_lock:
            if self._s3 is None:
                self._s3 = self.client()
            return self._s3

    def visit(self, host, path="/", method="GET", body=None, **headers):
        """Sends a browser's request for `host` to the web service; returns status, headers and
        body. It does not follow redirects."""
        visit = http.client.HTTPConnection("127.0.0.1", self.web_port, timeout=60)
        with closing(visit):
            visit.request(
                method,
                path,
                body,
                headers={"Host": host} | {name.replace("_", "-"): value for name, value in headers.items()},
            )
            response = visit.getresponse()
            return response.status, response.headers, response.read()

    def wait_until_serving(self, within=START_TIMEOUT):
        """Waits until objects of three size classes can be written and read, and the web service
        responds if there is one; returns the elapsed seconds."""
        start = time.monotonic()

        def serves():
            try:
                for size in (100, 40_000, 300_000):
                    body = os.urandom(size)
                    self.put(f"until-serving/{size}", body)
                    if self.get(f"until-serving/{size}") != body:
                        raise AssertionError(f"the object of {size} bytes was read back changed")
                return self.web_port is None or self.visit("nobody.example")[0] == 404
            except AssertionError:
                raise
            except Exception:  # Any client error means that it is not ready yet.
                return False

        wait_until(serves, within, "the node serves again")
        return time.monotonic() - start
