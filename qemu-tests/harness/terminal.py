"""A user's shell on a computer without a network connection, which runs commands as a user would
type them.

    with Terminal() as terminal:
        terminal.type("trousseau up")
        terminal.type("trousseau status")
        terminal.type("^C")

The shell has its own home directory, network and processes, and all of them are removed when it
exits. The root file system is read-only, and /run is empty, so a command cannot reach the host's
systemd or Docker.
"""

import re
import select
import shlex
import subprocess
from typing import NamedTuple

from clients import BIN
from home import program, wait_until
from internet import Network

COMMAND_TIMEOUT = 180
"""The timeout in seconds. It is generous, because a slow machine is not a failure."""

STARTS_NODE = re.compile(r"(\S*/)?trousseau( up\b.*)?", re.DOTALL)

ISOLATE = """
mount --bind ~ ~ && cd ~ &&
mount --bind ~/.resolv.conf /etc/resolv.conf &&
mount -t tmpfs none /run &&
mount -o remount,bind,ro /
"""

FILES = {
    ".bin/sudo": '#!/bin/sh\n[ "$1" = -E ] && shift\nexec "$@"\n',  # The tests run as root.
    ".bin/ssh": '#!/bin/sh\nexec /usr/bin/ssh -F ~/.ssh/config "$@"\n',  # OpenSSH ignores HOME.
    ".ssh/config": """HostName 127.0.0.1
IdentityFile ${HOME}/.ssh/id_ed25519
UserKnownHostsFile ${HOME}/.ssh/known_hosts
StrictHostKeyChecking accept-new
BatchMode yes
""",
    ".curlrc": "fail\nsilent\nshow-error\n",
    ".resolv.conf": "nameserver 127.0.0.1\n",
    ".tmp/input": "y\n",  # The answer to every question.
}


class Result(NamedTuple):
    status: int
    output: str
    errors: str


class Terminal(Network):
    def __init__(self):
        super().__init__()
        self.home = self.directory / "home"
        for name, content in FILES.items():
            (self.home / name).parent.mkdir(parents=True, exist_ok=True)
            (self.home / name).write_text(content)
            (self.home / name).chmod(0o700)
        (self.home / ".bin/trousseau").symlink_to(program().resolve())
        self.output, self.errors = self.home / ".tmp/output", self.home / ".tmp/errors"
        self.node_output, self.node_log = self.home / ".tmp/node", self.home / ".tmp/log"
        environment = {
            "HOME": str(self.home),
            "TMPDIR": str(self.home / ".tmp"),
            "PATH": f"{self.home}/.bin:{BIN}:/usr/sbin:/usr/bin:/sbin:/bin",
            "LC_ALL": "C.UTF-8",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        unshare = ["unshare", "--pid", "--kill-child", "--mount-proc"]
        self.shell = subprocess.Popen(
            [*self.inside, *unshare, "setsid", "bash", "-o", "pipefail"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True,
        )
        self.enter_context(self.shell)
        self.callback(self.shell.kill)
        assert self._status(ISOLATE.strip()) == 0

    def type(self, command):
        """Runs a command. `trousseau up` returns when the node is ready, or at once if it ends with
        `&`, and leaves it running as if in another window. `^C` stops that node, and so does the
        next `trousseau up`."""
        if command == "^C":
            return Result(self._stop_node(), "", "")
        if STARTS_NODE.fullmatch(command):
            return self._start_node(command)
        status = self._status(f"eval {shlex.quote(command)} <~/.tmp/input >{self.output} 2>{self.errors}")
        return Result(status, self.output.read_text(errors="replace"), self.errors.read_text(errors="replace"))

    def kill_node(self):
        """Ends the node without a shutdown."""
        assert self._status("kill -KILL $node && { wait $node 2>/dev/null; node=; }") == 0

    def _status(self, script):
        print(f"{script}\necho $?", file=self.shell.stdin, flush=True)
        assert select.select([self.shell.stdout], [], [], COMMAND_TIMEOUT)[0], f"timed out: {script}"
        return int(self.shell.stdout.readline())

    def _stop_node(self):
        return self._status('[ -z "$node" ] || { kill $node; wait $node && node=; }')

    def _start_node(self, command):
        assert self._stop_node() == 0, self.node_log.read_text()
        self.node_output.write_text("")
        quoted = shlex.quote(command.removesuffix("&"))
        self._status(f"eval exec {quoted} </dev/null >{self.node_output} 2>{self.node_log} & node=$!")
        if command.endswith("&"):
            return Result(0, "", "")

        def has_exited():
            return self._status("kill -0 $node 2>/dev/null") != 0

        def is_ready():
            return "Ctrl-C" in self.node_output.read_text()  # printed after the key

        wait_until(lambda: is_ready() or has_exited(), COMMAND_TIMEOUT, self.node_log.read_text)
        status = 0 if is_ready() else self._status("wait $node") or 1
        return Result(status, self.node_output.read_text(), self.node_log.read_text())
