"""Fixtures for all tests: a node for each test or module, and the node's log if a test fails."""

import os
import random
import secrets
import time

import pytest

from clients import big, run, tree  # noqa: F401 - fixtures
from cluster import Cluster
from emulated_host import EmulatedHost
from home import TARGET, USERS, Home
from machine import Image, Machine, node_toml
from stored import RELEASES, released_program
from variants import long
from wire import Key

MEASURED = "measured"

# scripts/install links Node.js here, if the host lacks a recent one.
os.environ["PATH"] = f"{TARGET.resolve()}/qemu-tests/bin:{os.environ['PATH']}"


def pytest_addoption(parser):
    parser.addoption("--seed", type=int, default=secrets.randbits(32), help="seed of all random choices")
    parser.addoption("--kills", type=int, default=100, help="number of kills in long/test_soak.py")


def pytest_report_header(config):
    return f"seed: {config.getoption('seed')} (repeat with --seed)"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        # The test's own nodes come first. Those that still run may belong to other tests.
        if Home.last_output:
            report.sections.append(("log of a node that has ended", Home.last_output))
        for home in Home.running:
            tail = "\n".join(home.log().splitlines()[-150:])
            report.sections.append((f"log of the node {home.directory.name}", tail))
        for machine in Machine.running:
            report.sections.append(
                (f"console of the machine {machine.directory.name}", "\n".join(machine.console().splitlines()[-200:]))
            )
        for host in getattr(item, "funcargs", {}).values():
            if isinstance(host, EmulatedHost):
                report.sections.append(("console of the emulated host", "\n".join(host.log().splitlines()[-200:])))
        if Machine.last_output:
            report.sections.append(("console of a machine that has ended", Machine.last_output))
    Home.last_output = Machine.last_output = None


@pytest.fixture(scope="module", params=[*map(long, RELEASES[:-1]), RELEASES[-1]])
def old_program(request):
    """The path of a released program."""
    return released_program(request.param)


@pytest.fixture
def report(request):
    """Prints a measured value after the test, whether it passes or fails."""
    return lambda line: request.node.user_properties.append((MEASURED, line))


class ProgressPrinter:
    """Prints the values that tests report, including those from xdist workers. It also names each
    failure at once, because a run that is cut off has no summary."""

    def __init__(self, terminal):
        self.terminal = terminal

    def pytest_runtest_logreport(self, report):
        if report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            reason = crash.message.partition("\n")[0][:500] if crash else ""
            self.terminal.write_line(f"{report.nodeid} has failed: {reason}")
        lines = [line for name, line in report.user_properties if name == MEASURED]
        if report.when == "teardown" and lines:
            self.terminal.ensure_newline()
            for line in lines:
                self.terminal.write_line(f"{report.nodeid.rpartition('::')[2]}: {line}")


@pytest.hookimpl(trylast=True)
def pytest_configure(config):
    terminal = config.pluginmanager.getplugin("terminalreporter")
    if terminal and not hasattr(config, "workerinput"):
        config.pluginmanager.register(ProgressPrinter(terminal))


@pytest.fixture
def rng(request):
    """The only source of randomness; the report header shows its seed."""
    return random.Random(f"{request.config.getoption('seed')} {request.node.nodeid}")


@pytest.fixture(scope="module")
def home():
    """One node for a module. No process may restart during its tests."""
    with Home.start() as home, home.without_restarts():
        yield home


@pytest.fixture(scope="module")
def cluster():
    """Three nodes for a module, with three replicas of each block."""
    with Cluster.of(3) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def plain_image():
    """An appliance image for tests that bring their own node.toml (`copy_with`)."""
    image = Image(node_toml())
    yield image
    image.remove()


@pytest.fixture(params=USERS)
def own_home(request):
    """A node for one test, once as root and once as an ordinary user."""
    with Home.start(user=request.param) as home:
        yield home


@pytest.fixture(scope="module")
def s3(home):
    return home.s3


@pytest.fixture(scope="module")
def key(home):
    """The root key, for requests that are signed by `wire`."""
    return Key(home.ready["access_key"], home.ready["secret_key"], home.ready["region"])


@pytest.fixture
def bucket(s3, request):
    """A new bucket for one test. Its objects need no cleanup, because the node is removed after the
    module."""
    name = f"t{time.time_ns()}"
    s3.create_bucket(Bucket=name)
    return name
