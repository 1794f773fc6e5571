"""The nodes on which things live, with a name server and a CA on the loopback interface."""

import base64
import itertools
import subprocess
import tempfile
from collections import defaultdict
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path

from authority import Authority
from cluster import Cluster
from console import console_options
from guests import EXAMPLES, compiled, probe_in
from home import Home, program
from outside import DOMAIN, Outside
from ports import free_port
from replicated import shell_image

TIMEOUT = 300
"""Seconds for a command or a failover on an overloaded machine."""


class Nodes(Cluster):
    def __init__(self, new_home):
        super().__init__()
        self.new_home = new_home


class World(ExitStack):
    """`home` is the node that operators, members and visitors use. A scenario can replace it."""

    def __init__(self, with_authority=False):
        super().__init__()
        self.with_authority = with_authority
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.outside = self.enter_context(Outside())
        self.texts = defaultdict(list)
        """The TXT records of each name."""
        self.outside.texts = lambda name: self.texts[name]
        self.cleanup = ExitStack()
        """Removes the running programs of one check, because a node has room for only 24."""
        self.numbers = itertools.count(1)

    def start(self, count=1, built=None):
        """Starts a new cluster, and makes its first node the `home`."""
        self.cluster = self.enter_context(Nodes.of(count, new_home=lambda: self._new_home(built)))
        self.home = self.cluster[0]

    def _new_home(self, built):
        self.https_port, http = free_port(), free_port()
        options = ["--https", f"127.0.0.1:{self.https_port}", "--http", f"127.0.0.1:{http}", "--domain", DOMAIN]
        if self.with_authority:
            self.authority = self.enter_context(Authority(self.outside, http, self.https_port))
        options += self.authority.options if self.with_authority else ["--acme", "none"]
        options += [*self.outside.options, *console_options()]
        return Home(built=built or program(), web_domains=[], options=options)

    def new_name(self, prefix):
        return f"{prefix}{next(self.numbers)}"

    @cached_property
    def image(self):
        return shell_image(self.directory / "shell.tar", StopSignal="SIGKILL")

    @cached_property
    def probe(self):
        return probe_in(self.directory)

    @cached_property
    def counter(self):
        return compiled(EXAMPLES / "counter.c", self.directory)

    def attempt(self, *words, input=""):
        """Runs an operator's command."""
        command = [self.home.program, "--data", self.home.data, *map(str, words)]
        return subprocess.run(command, input=input, capture_output=True, text=True, timeout=TIMEOUT)

    def run(self, *words, input=""):
        result = self.attempt(*words, input=input)
        assert result.returncode == 0, result.stdout + result.stderr

    def refuse(self, *words, because, input=""):
        """Runs a command that must fail with the text `because`, so that another failure does not
        pass as a refusal. A usage error has another exit status."""
        result = self.attempt(*words, input=input)
        assert result.returncode == 1 and because in result.stdout + result.stderr, result

    def back_up(self, *options):
        """Backs up the store to a new target, which it returns."""
        target = self.directory / self.new_name("backup")
        self.run("backup", target, *options)
        return target

    def visit(self, host, path="/", body=None, password=None):
        """The status and the text that a visitor gets."""
        login = {"Authorization": "Basic " + base64.b64encode(f":{password}".encode()).decode()} if password else {}
        status, _, text = self.home.visit(host, path, "POST" if body else "GET", body, **login)
        return status, text.decode(errors="replace")
