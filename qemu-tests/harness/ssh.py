"""A node that tests reach with the real OpenSSH client, using keys generated for the test run.

    with SshHome.start(keys=Keys(directory)) as home:
        assert home.ssh("status").returncode == 0
"""

import os
import subprocess
from pathlib import Path

from home import NOBODY, Home, wait_until
from ports import free_port

ROLES = {"admin": "admin", "inspect": "inspect", "rsa": "admin", "ecdsa": "inspect", "no-role": "", "weak": "admin"}
"""Name of each authorised key → the role that prefixes its line. The key `unknown` is not
authorised."""

KINDS = {"rsa": ["rsa", "-b", "3072"], "ecdsa": ["ecdsa", "-b", "384"], "weak": ["rsa", "-b", "1024"]}


class Keys:
    """A directory with key pairs, and the text of `ssh/authorized_keys`."""

    def __init__(self, directory):
        self.directory = Path(directory)
        for name in [*ROLES, "unknown"]:
            kind = KINDS.get(name, ["ed25519"])
            subprocess.run(["ssh-keygen", "-q", "-t", *kind, "-N", "", "-C", name, "-f", self.path(name)], check=True)

    def path(self, name):
        return self.directory / name

    def public(self, name):
        return self.path(name).with_suffix(".pub").read_text().strip()

    def fingerprint(self, name):
        """The fingerprint as the node's log shows it."""
        output = subprocess.run(
            ["ssh-keygen", "-lf", self.path(name)], check=True, capture_output=True, text=True
        ).stdout
        return output.split()[1]

    def authorized(self):
        lines = ["# authorised keys", ""] + [f"{role} {self.public(name)}".strip() for name, role in ROLES.items()]
        return "\n".join([*lines, "admin not-a-key AAAA"]) + "\n"


class SshHome(Home):
    """A node that also listens for ssh."""

    def __init__(self, *args, keys, authorized=None, **options):
        super().__init__(*args, **options)
        self.keys = keys
        self.ssh_port = free_port()
        self.arguments += ["--ssh", f"127.0.0.1:{self.ssh_port}"]
        self.authorize(keys.authorized() if authorized is None else authorized)

    def authorize(self, text):
        """Writes `ssh/authorized_keys` as the operator does."""
        directory = self.data / "ssh"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "authorized_keys").write_text(text)
        if self.user == "nobody":
            for path in [self.data, directory, directory / "authorized_keys"]:
                os.chown(path, NOBODY, NOBODY)

    def ssh_command(self, *options, key="admin", program="ssh", source=None):
        """The client's command line, with OpenSSH's `options`. `source` selects a different
        loopback address, because the node counts failures per address."""
        known = self.keys.directory / f"known-{self.ssh_port}"
        bind = ["-o", f"BindAddress={source}"] if source else []
        identity = ["-o", "IdentitiesOnly=yes", "-i", str(self.keys.path(key))]
        hosts = ["-o", "StrictHostKeyChecking=accept-new", "-o", f"UserKnownHostsFile={known}", "-o", "BatchMode=yes"]
        port = ["-p" if program == "ssh" else "-P", str(self.ssh_port)]
        return [program, "-F", "/dev/null", *hosts, *identity, *bind, *port, *options]

    def ssh(self, *args, key="admin", options=(), source=None, user="root", **kwargs):
        """Runs `ssh root@node ARGS…`; returns the finished process."""
        command = [*self.ssh_command(*options, key=key, source=source), f"{user}@127.0.0.1", *args]
        kwargs = {"stdin": subprocess.DEVNULL} | kwargs if "input" not in kwargs else kwargs
        return subprocess.run(command, capture_output=True, text=True, timeout=90, **kwargs)


def server_command(ssh, command, file=None, fails=False):
    """Uploads `file`, runs `server COMMAND` to completion, and returns its output. `ssh` is a
    function that runs a command as an administrator."""
    if file:
        with file.open("rb") as content:
            uploaded = ssh("server upload", stdin=content)
        assert uploaded.returncode == 0, uploaded.stderr
    started = ssh("server", command)
    assert started.returncode == 0, started

    def poll():
        result = ssh("server result")
        return None if "is still running" in result.stdout else result

    result = wait_until(poll, 400, command, interval_max=2)
    assert bool(result.returncode) == fails, result.stdout + result.stderr
    return result.stdout + result.stderr
