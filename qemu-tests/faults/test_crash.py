"""SIGKILL for any process at any moment, under load: no acknowledged write is lost, no partial
object is visible, and the node recovers. long/test_soak.py has a longer run."""

import os
import random
import signal
import statistics
import time
from collections import defaultdict
from contextlib import suppress

import pytest

from crash_load import Load
from home import USERS, Home, is_alive, wait_until

KILLS = 20
BUDGET_S = 120
"""The test ends after this number of kills or this time, whichever comes first."""
RECOVERY_TIMEOUT = 10
"""Seconds. The goal is 2, but a slow machine is not a failure; the measured times are printed."""

DAEMONS = ["bus", "membership", "orchestrator"]
SERVICES = ["block-store", "metadata", "s3-frontend", "console", "web"]
TREE = ["init", "launcher"]
"""Killing any of these stops the whole node, which is then restarted on the same data."""


def killable_processes(home):
    """The names of all processes that can be killed now."""
    alive = {name for name, service in home.services().items() if service["pid"]}
    return sorted(name for name in alive if name in DAEMONS + SERVICES)


def kill(home, name):
    """Kills one process; if the node exits with it, restarts the node. Returns the seconds until it
    is ready."""
    start = time.monotonic()
    if name in TREE:
        pids = {service["pid"] for service in home.services().values() if service["pid"]}
        if name == "launcher":
            home.kill_tree()
        else:
            home.kill("init")
            assert home.launcher.wait(30) != 0, "the node exited successfully after init was killed"
            home.launcher.stdout.close()
        wait_until(lambda: not any(is_alive(pid) for pid in pids), 10, "all its processes have exited")
        start = time.monotonic()
        home.run()
    else:
        # The services end with these two daemons, but can respond for another moment.
        frontend = name in ("bus", "orchestrator") and home.services().get("s3-frontend", {}).get("pid")
        with suppress(ProcessLookupError):  # The process was already restarting, which is fine.
            home.kill(name)
            wait_until(lambda: not (frontend and is_alive(frontend)), 10, "the services have exited")
    home.wait_until_serving(60)
    return time.monotonic() - start


def crash(home, kills, seed, budget_s=None, log=print):
    """Runs the test. `log` is called with the measured values."""
    rng = random.Random(f"{seed} kills")
    log(f"crash test: up to {kills} kills, --seed {seed}")
    home.wait_until_serving()
    load = Load(home, seed).start()
    durations = defaultdict(list)
    start = time.monotonic()
    try:
        for _ in range(kills):
            if load.violations() or (budget_s and time.monotonic() - start > budget_s):
                break
            time.sleep(rng.uniform(0, 0.8))  # A random moment.
            # One kill in twelve hits the whole process tree.
            name = rng.choice(TREE) if rng.random() < 1 / 12 else rng.choice(killable_processes(home))
            durations[name].append(kill(home, name))
    finally:
        load.stop()
    seconds = sorted(second for times in durations.values() for second in times)
    log(f"{len(seconds)} kills in {time.monotonic() - start:.0f} s; load: {load.summary()}")
    for name, times in sorted(durations.items()):
        log(
            f"  {name:13} {len(times):3} kills, "
            f"served again after {statistics.median(times):.2f} s, at most {max(times):.2f} s"
        )
    late = sum(second > 2 for second in seconds)
    log(
        f"  all           median {statistics.median(seconds):.2f} s, at most {seconds[-1]:.2f} s, {late} later than 2 s"
    )

    load.check()
    assert home.stop() == 0
    home.run()
    load.check()  # Checks again after a clean restart.
    assert seconds[-1] < RECOVERY_TIMEOUT, f"service returned after {seconds[-1]:.1f} s"
    return seconds


@pytest.mark.timeout(900)
def test_kills_lose_no_acknowledged_write(request, report):
    """Runs as an unprivileged user; the other tests here run as root."""
    with Home.start(user=USERS[-1], web_domains=[]) as home:
        crash(home, KILLS, request.config.getoption("seed"), BUDGET_S, report)


def test_node_survives_a_bus_crash_while_membership_hangs():
    with Home.start(mesh=True) as home:
        home.put("kept", b"bytes")
        membership = home.pid("membership")
        os.kill(membership, signal.SIGSTOP)
        home.kill("bus")
        # Membership still holds the UDP socket, so the next bus cannot open one.
        wait_until(lambda: "is in use by another program" in home.log(), 30, "the bus fails")
        os.kill(membership, signal.SIGCONT)
        home.wait_until_serving()
        assert home.get("kept") == b"bytes"


@pytest.mark.parametrize("name", DAEMONS + SERVICES + TREE)
def test_node_recovers_from_the_kill_of_each_process(name):
    """One process at a time and without load: the stored object remains, and the node recovers
    automatically."""
    with Home.start(web_domains=[]) as home:
        home.put("k", b"x" * 100_000)
        for _ in range(3):
            seconds = kill(home, name)
            assert home.get("k") == b"x" * 100_000
            assert seconds < RECOVERY_TIMEOUT
        assert home.run_json("status")["ready"] is True or wait_until(
            lambda: home.run_json("status")["ready"], 30, "the node is ready again"
        )
