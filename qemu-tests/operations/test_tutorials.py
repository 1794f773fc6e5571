"""The tutorials work as written: the tests save each file, type each command, and compare each
output that a page shows, in which `…` stands for any text. `pytest -s` shows the sessions.

Every computer is a `Terminal` in one closed network. That has no apt, systemd or registry, so the
program is already installed, the unit's command runs directly, and the image comes from a file.
"""

import json
import os
import re
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from guests import image
from home import REPOSITORY, TARGET, wait_until
from logins import PASSWORD
from terminal import Terminal
from test_examples import SOURCE, SYSTEM_PATH, TOKEN

REPEATED = re.compile(r"trousseau (status|.* logs caller)")
"""The commands for which the pages tell the reader to wait. All others must work at once."""
REPEAT_TIMEOUT = 180


class Reader(ExitStack):
    """Follows a page on its computers, of which the first is the default."""

    def __init__(self, *hosts):
        super().__init__()
        self.terminals = {host: self.enter_context(Terminal()) for host in hosts}
        self.own = self.terminals[hosts[0]]
        self.values = {}
        """Text in the page → what this reader types or sees instead."""

    def follow(self, page):
        for prose, language, block in re.findall(r"(?ms)(.*?)^```(\w+)\n(.*?)^```$", (REPOSITORY / page).read_text()):
            self.read(prose)
            if language == "console":
                for command, shown in re.findall(r"(?m)^\$ (.*)\n((?:[^$].*\n)*)", block):
                    self.check(self.own, command, shown)
            elif language == "sh":
                host = re.match(r"# on (\w+)", block)
                for command in re.findall(r"(?m)^(?!#)(?:.*<<EOF\n(?s:.*?)^EOF|(?:.*\\\n)*.+)", block):
                    self.check(self.terminals[host[1]] if host else self.own, command)
            else:
                [name] = re.findall(r"Save this as `(.+)`:", prose)
                assert self.own.type(f"cat >{name} <<'EOF'\n{block}EOF").status == 0

    def check(self, terminal, command, shown=""):
        deadline = time.monotonic() + (REPEAT_TIMEOUT if REPEATED.fullmatch(command) else 0)
        while True:
            result = self.type(terminal, command)
            print(f"$ {command}\n{result.errors[-2000:]}{result.output}", end="", flush=True)
            pattern = ".*".join(map(re.escape, self.fill_in(shown).strip().split("…")))
            if result.status == 0 and re.search(pattern, result.output):
                return
            assert time.monotonic() < deadline, f"{command}: expected {shown!r}, got {result}"
            time.sleep(2)

    def fill_in(self, text):
        for written, value in self.values.items():
            text = text.replace(written, value)
        return text

    def read(self, prose):
        """Does what the text before a block asks for."""

    def type(self, terminal, command):
        return terminal.type(SYSTEM_PATH.sub("~/", self.fill_in(command)))


class Operator(Reader):
    def __init__(self):
        super().__init__("laptop", "lille", "nantes", "brest")
        self.own.ip("link add lan address 02:00:00:00:00:01 type bridge")
        for number, (host, terminal) in enumerate(self.terminals.items(), 20):
            if terminal is not self.own:
                self.own.ip(
                    f"link add {host} type veth peer lan netns {terminal.pid}", f"link set {host} master lan up"
                )
            terminal.ip("link set lan up", f"address add 192.168.1.{number}/24 dev lan")
        self.check(self.own, "mkdir etc && touch etc/hosts && mount --bind etc/hosts '/etc/hosts'")
        self.check(self.own, "sed -i /HostName/d .ssh/config")
        image(self.own.home / "busybox.tar", "", {"bin/sh": Path("busybox")}, name="busybox:stable")
        unit = (REPOSITORY / "packaging/trousseau.service").read_text()
        [self.start] = re.findall(r"ExecStart=/usr/bin/(.*)", unit)
        self.values = {
            "sudo apt install ./trousseau_*.deb": "mkdir -p /etc/trousseau",
            "sudo systemctl enable --now trousseau": self.start,
            "ssh-keygen": "ssh-keygen -q -N ''",
            "context add": "context add --accept-host-keys",  # ssh asks only on a terminal
            "install compose.yaml": "install compose.yaml busybox.tar",
        }
        self.logins = []

    def type(self, terminal, command):
        result = super().type(terminal, command)
        if result.status:
            return result
        if command.endswith(".pub"):
            self.values["PUBLIC-KEY"] = result.output.strip()
        elif "node invite" in command:
            self.values[command.split()[-1]] = re.search(TOKEN, result.output)[0]
        elif "user invite" in command:
            self.link = urlsplit(re.search(r"https://\S+", result.output)[0])
        return result

    def read(self, prose):
        password = {"method": "password", "password": PASSWORD}
        if "choose a password" in prose:
            link = dict(parse_qsl(self.link.fragment))
            self.log_in("invitation", {"user": link["user"], "token": link["token"], "add": password})
        if "Pull the power plug of lille" in prose:
            self.own.ip("link set lille down")
            self.terminals["lille"].kill_node()
        if "wait half a minute" in prose:
            time.sleep(30)
        if "can still log in" in prose:
            self.log_in("session", {"user": "ana"} | password)
        if "Plug lille in again" in prose:
            self.own.ip("link set lille up")
            self.check(self.terminals["lille"], self.start)

    def log_in(self, action, body):
        """Sends the request of the console's form."""
        origin = f"https://{self.link.netloc}"
        request = f"-H 'Origin: {origin}' --json '{json.dumps(body)}' {origin}/login/{action}"
        self.check(self.own, f"curl --connect-timeout 9 --cacert club.pem {request}", "secret_key")
        self.logins.append(action)


class Programmer(Reader):
    def __init__(self):
        super().__init__("computer")
        self.check(self.own, SOURCE)

    def type(self, terminal, command):
        if command.startswith("cargo "):
            self.cargo(command)
            return terminal.type("true")
        result = super().type(terminal, command)
        if not self.values and (greeter := re.search(r"this is (n\d)", result.output)):
            self.values["n1"] = greeter[1]
        return result

    def cargo(self, command):
        """Runs outside the terminal, with the build cache of test_own_services.py."""
        project, target = self.own.home / "greeting", TARGET / "qemu-tests/hello"
        if not (project / "target").is_symlink():
            (project / "target").symlink_to(target)
            shutil.copy(REPOSITORY / "Cargo.lock", project)
        fast_build = os.environ | {"CARGO_TARGET_DIR": str(target), "CARGO_PROFILE_RELEASE_OPT_LEVEL": "0"}
        subprocess.run(command.replace("~/trousseau", str(REPOSITORY)).split(), cwd=project, env=fast_build, check=True)


def test_cluster_from_three_empty_machines_survives_a_plug():
    with Operator() as reader:
        reader.follow("docs/tutorial.md")
        assert reader.logins == ["invitation", "session"]


def test_two_services_call_each_other_across_nodes():
    with Programmer() as reader:
        reader.follow("docs/tutorial-services.md")
        drained = reader.values["n1"]

        def is_greeted_by_another_node():
            log = reader.own.type(f"trousseau --data demo/{drained} logs caller").output
            return re.findall(r"this is (n\d)", log)[-1] != drained

        wait_until(is_greeted_by_another_node, REPEAT_TIMEOUT, "the greeter has moved")
