"""An operator's computer that is no node. It has its own network, which only its ssh client leaves.

    laptop = Laptop(tmp_path)
    laptop.authorize(home.data)  # before the node starts with --ssh
    laptop.add("home", f"127.0.0.1:{port}")
    laptop.json("status")
"""

import json
import os
import pty
import select
import subprocess
import termios
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from home import program

TIMEOUT = 300
ISOLATE = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "-"]


class Laptop:
    def __init__(self, directory: Path, key: Path | None = None) -> None:
        """Commands run in `self.home`. Without `key`, it generates one."""
        self.home = directory / "my laptop"
        ssh = self.home / "bin/ssh"
        ssh.parent.mkdir(parents=True)
        network = f"/proc/{os.getpid()}/task/{threading.get_native_id()}/ns/net"
        ssh.write_text(f'#!/bin/sh\nexec nsenter --net={network} /usr/bin/ssh -F /dev/null "$@"\n')
        ssh.chmod(0o755)
        self.key = key or self.home / "id_ed25519"
        if not key:
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key], check=True)
        self.public_key = self.key.with_suffix(".pub").read_text().strip()
        self.environment = {"HOME": str(self.home), "PATH": f"{ssh.parent}:{os.environ['PATH']}"}

    def authorize(self, data: Path, role: str = "admin") -> None:
        (data / "ssh").mkdir(parents=True, exist_ok=True)
        with (data / "ssh/authorized_keys").open("a") as file:
            print(role, self.public_key, file=file)

    def add(self, name: str, *addresses: str) -> None:
        """Adds a context, and makes it the default."""
        self.json("context", "add", name, *addresses, "--identity", self.key, "--accept-host-keys")
        self.json("context", "use", name)

    @contextmanager
    def start(
        self, *args: object, env: dict[str, str] | None = None, isolated: bool = True, **streams: Any
    ) -> Iterator[subprocess.Popen[Any]]:
        command = [*(ISOLATE if isolated else []), str(program().resolve()), *map(str, args)]
        variables = self.environment | (env or {})
        with subprocess.Popen(command, cwd=self.home, env=variables, start_new_session=True, **streams) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, *args: object, input: str | bytes = "", **options: Any) -> subprocess.CompletedProcess[Any]:
        """The output is text if `input` is."""
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        with self.start(*args, text=isinstance(input, str), **(options | pipes)) as process:
            output, errors = process.communicate(input, TIMEOUT)
        return subprocess.CompletedProcess(process.args, process.returncode, output, errors)

    def json(self, *args: object, **options: Any) -> Any:
        result = self.run("--json", *args, **options)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def converse(self, *args: object, dialogue: list[tuple[bytes, bytes | tuple[int, int]]]) -> int:
        """Runs a command on a terminal of 31 rows and 97 columns, and returns its exit status.
        After each expected output, it types the answer, or changes the size."""
        master, slave = pty.openpty()
        termios.tcsetwinsize(master, (31, 97))
        with open(master, "r+b", 0) as terminal, self.start(*args, stdin=slave, stdout=slave) as process:
            os.close(slave)
            for expected, answer in dialogue:
                seen = b""
                while expected not in seen:
                    assert select.select([terminal], [], [], TIMEOUT)[0], seen
                    seen += terminal.read(1)
                if isinstance(answer, bytes):
                    terminal.write(answer)
                else:
                    termios.tcsetwinsize(terminal, answer)
            return process.wait(TIMEOUT)
