"""Random faults of three nodes: no acknowledged write is lost, no impossible result is seen, and
`status` never says "safe" wrongly.

    pytest qemu-tests/faults/test_hour_of_faults.py
    SECONDS=3600 SEED=7 FAULTS=kill,stop,blocks pytest -s qemu-tests/faults/test_hour_of_faults.py

The first command is a short run with a fixed seed; the second one runs for an hour with these kinds
of faults (default: all).

Faults come in rounds. Faults of processes, nodes and links happen all the time and in combination;
a round damages the disk of one node only. After that, the cluster has to report "safe" without
intervention, and the test verifies that: it stops one node and checks that the others have all
data.
"""

import json
import os
import random
import subprocess
import threading
import time
from contextlib import ExitStack, closing

import pytest

import harm
from faults import KINDS, Faults
from harm import Harm
from history import Client, Registers
from home import wait_until
from homes import Homes
from small_disk import BYTES_PER_INODE, Disk

SECONDS = int(os.environ.get("SECONDS", "20"))
SEED = os.environ.get("SEED", "1")
"""Reproduces the faults of a run, although their effects vary."""
FAULTS = os.environ.get("FAULTS", ",".join(KINDS + harm.KINDS)).split(",")
ROUND_S = 45
CLIENTS = 6
RECOVERY_TIMEOUT = 300
"""After a node was offline, an extra block on it may be one that was deleted in the meantime.
`status` needs three minutes to decide that, and compares the nodes every 30 seconds."""
DETECTION_TIMEOUT = 45
"""`status` has to report a node that is down within this time."""


class Watch(threading.Thread):
    """Polls the nodes' safety status, and compares it with the injected faults."""

    def __init__(self, homes, faults, seed):
        super().__init__(daemon=True)
        self.homes, self.faults, self.rng = homes, faults, random.Random(f"{seed} watch")
        self.done, self.answers, self.wrong_answers = threading.Event(), 0, []

    def run(self):
        while not self.done.wait(2):
            away = {
                number: since
                for number, since in dict(self.faults.since).items()
                if time.monotonic() - since > DETECTION_TIMEOUT
            }
            home = self.rng.choice(list(self.homes))
            status = cluster_of(home)
            self.answers += status is not None
            if status and status.get("safe") and away.keys() & self.faults.since.keys():
                self.wrong_answers.append(f"{home.name} reports safe, while these are down: {away}")

    def end(self):
        self.done.set()
        self.join()
        assert not self.wrong_answers, self.wrong_answers


def cluster_of(home):
    """The node's view of its cluster; `None` without a response."""
    try:
        done = home.trousseau("status", "--json", within=10)
    except subprocess.TimeoutExpired:
        return None
    return json.loads(done.stdout).get("cluster") if done.returncode == 0 else None


def is_safe(home):
    """Whether the node reports "safe". Blocks of interrupted uploads may still exist: the hourly
    pass deletes them."""
    status = cluster_of(home)
    return bool(status and status.get("safe"))


class Hour:
    """Rounds of faults, and everything that was stored in them."""

    def __init__(self, homes, disks, report):
        self.homes, self.disks, self.report = homes, disks, report
        self.rng = random.Random(SEED)
        self.past = []
        self.kinds = [kind for kind in harm.KINDS if kind in FAULTS]

    def run(self, seconds):
        begin = time.monotonic()
        while (left := seconds - (time.monotonic() - begin)) > 0 or not self.past:
            self.round(min(ROUND_S, max(left, 5)))
        for registers, clients in self.past:
            clients[0].read_all(clients[0].s3s[self.rng.randrange(3)], RECOVERY_TIMEOUT)
            registers.check()

    def round(self, seconds):
        number = len(self.past)
        registers = Registers(f"{SEED} {number}", bucket=f"round-{number}")
        self.homes[0].s3.create_bucket(Bucket=registers.bucket)
        clients = [Client(client, registers, self.homes) for client in range(CLIENTS)]
        self.past.append((registers, clients))
        faults = Faults(self.homes, self.rng, print, FAULTS)
        victim = self.rng.randrange(3)
        kind = self.rng.choice(self.kinds) if self.kinds else None
        harmed = kind and Harm(kind, faults, victim, self.disks[victim], self.rng)
        print(f"round {number}, {seconds:.0f} s: {kind} at n{victim}", flush=True)
        if harmed:
            harmed.prepare()
        watch = Watch(self.homes, faults, f"{SEED} {number}")
        for thread in [watch, *clients]:
            thread.start()
        try:
            faults.run(seconds / 2)
            if harmed:
                harmed.happen()
            faults.run(seconds / 2)
            if harmed:
                harmed.end()
            faults.end()
            time.sleep(2)  # The clients also run after the repair.
        finally:
            for client in clients:
                client.done.set()
            for client in clients:
                client.join()
            watch.end()
        self.verify(registers, clients, faults)
        if kind == "blocks":
            # Silent damage goes unnoticed until the data is read. If it remained until a later
            # round damaged the other copies too, data would really be lost.
            for earlier, readers in self.past:
                readers[0].read_all(readers[0].s3s[victim], RECOVERY_TIMEOUT)
                earlier.check()

    def verify(self, registers, clients, faults):
        begin = time.monotonic()
        for home in self.homes:
            home.wait_until_serving(RECOVERY_TIMEOUT)
        serving = time.monotonic() - begin
        for home in self.homes:
            wait_until(
                lambda: is_safe(home),
                RECOVERY_TIMEOUT,
                lambda: f"{home.name} reports safe: {[cluster_of(one) for one in self.homes]}",
            )
        safe = time.monotonic() - begin
        # The nodes reported "safe": so the loss of any one of them must not lose data.
        lost = self.rng.randrange(3)
        faults.kill([lost])
        for number, _ in enumerate(self.homes):
            if number != lost:
                clients[0].read_all(clients[0].s3s[number], RECOVERY_TIMEOUT)
        faults.restart([lost])
        self.homes[lost].wait_until_serving(RECOVERY_TIMEOUT)
        clients[0].read_all(clients[0].s3s[lost], RECOVERY_TIMEOUT)
        registers.check()
        self.report(
            f"{registers.answered} responses, {registers.unanswered} writes without one, {len(registers.keys)} keys; "
            f"all serve after {serving:.0f} s, report safe after {safe:.0f} s, and have everything without n{lost}"
        )
        assert registers.answered > 100


def inject_random_faults(seconds, report):
    report(f"SEED={SEED} SECONDS={seconds} FAULTS={','.join(FAULTS)}")
    with ExitStack() as stack:
        disks = [stack.enter_context(closing(Disk(harm.DISK_MIB, "-i", str(BYTES_PER_INODE)))) for _ in range(3)]
        homes = stack.enter_context(Homes())
        for number, disk in enumerate(disks):
            homes.add(zone=f"z{number}", data=disk.path / "data")
        homes.apply_layout(3)
        Hour(homes, disks, report).run(seconds)


@pytest.mark.timeout(SECONDS + 1200)
def test_random_faults_lose_no_acknowledged_write(report):
    inject_random_faults(SECONDS, report)
