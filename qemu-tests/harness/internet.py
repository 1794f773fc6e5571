"""A small simulated internet in private network namespaces, with a name server (Knot). It has no
connection to the host's network.

    with Internet() as internet, Router(internet) as router:
        internet.set_records("*.a", router.public)
        internet.fetch("https://s3.a.example.test/")
"""

import ctypes
import os
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from home import TARGET, wait_until
from outside import DOMAIN

KNOT = TARGET / "qemu-tests" / "knot" / "usr" / "sbin" / "knotd"
SERVERS, SERVERS_V6 = "9.9.0.1", "2a01:9::1"
SECRET = "c2VjcmV0IG9mIHRoZSB0ZXN0cw=="
KEY = f"hmac-sha256:homes:{SECRET}"
HOST_NETWORK = os.open("/proc/self/ns/net", os.O_RDONLY)


@contextmanager
def entered(namespace):
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net") as before:
        if os.path.sameopenfile(before.fileno(), namespace):  # setns needs root
            yield
            return
        assert setns(namespace, 0) == 0
        try:
            yield
        finally:
            assert setns(before.fileno(), 0) == 0


def host_network():
    """Moves this thread back to the tests' original network namespace during the `with` block."""
    return entered(HOST_NETWORK)


class Network(ExitStack):
    """One network namespace. The processes that were started in it are stopped when it is
    removed."""

    def __init__(self):
        super().__init__()
        self.inside = []
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        holder = self.start("unshare", "--net", "sh", "-c", "echo; exec sleep infinity", stdout=subprocess.PIPE)
        assert holder.stdout.readline()
        self.pid = holder.pid
        self.inside = ["nsenter", f"--net=/proc/{self.pid}/ns/net"]
        self.run(
            "sysctl",
            "-qw",
            "net.ipv6.conf.default.accept_dad=0",
            "net.ipv4.ip_forward=1",
            "net.ipv6.conf.all.forwarding=1",
        )
        self.ip("link set lo up")

    def start(self, *args, stdout=None):
        with (self.directory / "log").open("a") as log:
            process = subprocess.Popen(
                [*self.inside, *args], stdin=subprocess.DEVNULL, stdout=stdout or log, stderr=log
            )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def run(self, *args, text=None, check=True):
        """Runs a command and returns its output, or None if it fails and `check` is false."""
        result = subprocess.run([*self.inside, *map(str, args)], input=text, capture_output=True, text=True)
        assert result.returncode == 0 or not check, (args, result.stdout, result.stderr)
        print(result.stderr, end="")
        return None if result.returncode else result.stdout

    def ip(self, *commands):
        self.run("ip", "-batch", "-", text="\n".join([*commands, ""]))

    @contextmanager
    def entered(self):
        """The sockets, threads and processes that this thread creates in the `with` block are in
        this network."""
        with open(f"/proc/{self.pid}/ns/net") as namespace, entered(namespace.fileno()):
            yield


class Internet(Network):
    def __init__(self):
        super().__init__()
        self.nameserver = f"{SERVERS}:53"
        self.ip(
            "link add net address 02:00:00:00:00:01 type bridge",
            "link set net up",
            f"address add {SERVERS}/24 dev net",
            f"address add {SERVERS_V6}/64 dev net nodad",
            "route add 100.64.0.0/10 dev net",
        )
        (self.directory / "zone").write_text(
            f"@ 60 SOA ca ca 1 60 60 60 1\n@ 60 NS ca\nca 60 A {SERVERS}\ndyndns 60 A {SERVERS}\n"
        )
        (self.directory / "knot.conf").write_text(f"""\
server:
  listen: {SERVERS}@53
  rundir: {self.directory}
database:
  storage: {self.directory}
key:
  - id: homes
    algorithm: hmac-sha256
    secret: {SECRET}
acl:
  - id: homes
    key: homes
    action: update
zone:
  - domain: {DOMAIN}
    file: {self.directory}/zone
    acl: homes
""")
        self.start(KNOT, "-c", self.directory / "knot.conf")
        wait_until(lambda: self.records("ca"), 30, (self.directory / "log").read_text)

    def records(self, name, kind="A"):
        """The records of a name below DOMAIN."""
        return sorted(
            (self.run("kdig", f"@{SERVERS}", "+short", "+tcp", f"{name}.{DOMAIN}", kind, check=False) or "").split()
        )

    def set_records(self, name, *addresses):
        """Replaces the records of a name directly on the name server."""
        name = f"{name}.{DOMAIN}."
        added = "".join(f"add {name} 60 {'AAAA' if ':' in item else 'A'} {item}\n" for item in addresses)
        self.run("knsupdate", "-v", "-y", KEY, text=f"server {SERVERS}\nzone {DOMAIN}.\ndel {name}\n{added}send\n")

    def client(self, *args, check=True):
        """Runs a program that uses this name server."""
        (self.directory / "resolv.conf").write_text(f"nameserver {SERVERS}\n")
        script = f"mount --bind {self.directory}/resolv.conf /etc/resolv.conf"
        script += f' && exec env -i PATH="$PATH" HOME={self.directory} "$@"'
        return self.run("unshare", "--mount", "sh", "-c", script, "sh", *args, check=check)

    def fetch(self, *args):
        """The output of curl; None if it fails."""
        # One curl advances all its handshakes in turn, so on a busy host each would take over 10 s.
        curl = ["nice", "-n", "-10", "curl", "-sS"]
        return self.client(*curl, "--connect-timeout", "10", "--max-time", "60", *args, check=False)
