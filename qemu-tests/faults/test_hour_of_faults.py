"""Random faults in a three-node cluster: no acknowledged write is lost, clients see no impossible
result, and `status` never wrongly reports "safe".

    pytest qemu-tests/faults/test_hour_of_faults.py
    SECONDS=3600 SEED=7 FAULTS=kill,stop,blocks pytest -s qemu-tests/faults/test_hour_of_faults.py

The first command is a short run with a fixed seed; the second one runs for an hour with these kinds
of faults (default: all).

Faults come in rounds. Process, node and link faults happen all the time and in combination;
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

import disk_faults
from disk_faults import DiskFault
from faults import KINDS, Faults
from history import Client, Registers
from home import wait_until
from homes import Homes
from small_disk import BYTES_PER_INODE, Disk

SECONDS = int(os.environ.get("SECONDS", "20"))
SEED = os.environ.get("SEED", "1")
"""Reproduces the faults of a run, although their effects vary."""
FAULTS = os.environ.get("FAULTS", ",".join(KINDS + disk_faults.KINDS)).split(",")
ROUND_S = 45
CLIENTS = 6
RECOVERY_TIMEOUT = 300
"""A node that was offline may still have blocks that were deleted in the meantime. `status` needs
three minutes to recognise them as garbage, and compares the nodes every 30 seconds."""
DETECTION_TIMEOUT = 45
"""`status` has to report a node that is down within this time."""


class StatusWatcher(threading.Thread):
    """Polls the nodes' safety status, and compares it with the injected faults."""

    def __init__(self, homes, faults, seed):
        super().__init__(daemon=True)
        self.homes, self.faults, self.rng = homes, faults, random.Random(f"{seed} watch")
        self.done, self.responses, self.false_reports = threading.Event(), 0, []

    def run(self):
        while not self.done.wait(2):
            offline = {
                number: since
                for number, since in dict(self.faults.since).items()
                if time.monotonic() - since > DETECTION_TIMEOUT
            }
            home = self.rng.choice(list(self.homes))
            status = cluster_status(home)
            self.responses += status is not None
            if status and status.get("safe") and offline.keys() & self.faults.since.keys():
                self.false_reports.append(f"{home.name} reports safe, while these are down: {offline}")

    def end(self):
        self.done.set()
        self.join()
        assert not self.false_reports, self.false_reports


def cluster_status(home):
    """The node's view of its cluster; `None` without a response."""
    try:
        result = home.trousseau("status", "--json", within=10)
    except subprocess.TimeoutExpired:
        return None
    return json.loads(result.stdout).get("cluster") if result.returncode == 0 else None


def is_safe(home):
    """Whether the node reports "safe". Blocks of interrupted uploads may still exist: the hourly
    pass deletes them."""
    status = cluster_status(home)
    return bool(status and status.get("safe"))


class FaultRun:
    """Rounds of faults, and everything that was stored in them."""

    def __init__(self, homes, disks, report):
        self.homes, self.disks, self.report = homes, disks, report
        self.rng = random.Random(SEED)
        self.rounds = []
        self.kinds = [kind for kind in disk_faults.KINDS if kind in FAULTS]

    def run(self, seconds):
        start = time.monotonic()
        while (remaining := seconds - (time.monotonic() - start)) > 0 or not self.rounds:
            self.round(min(ROUND_S, max(remaining, 5)))
        for registers, clients in self.rounds:
            clients[0].read_all(clients[0].s3s[self.rng.randrange(3)], RECOVERY_TIMEOUT)
            registers.check()

    def round(self, seconds):
        number = len(self.rounds)
        registers = Registers(f"{SEED} {number}", bucket=f"round-{number}")
        self.homes[0].s3.create_bucket(Bucket=registers.bucket)
        clients = [Client(client, registers, self.homes) for client in range(CLIENTS)]
        self.rounds.append((registers, clients))
        faults = Faults(self.homes, self.rng, print, FAULTS)
        victim = self.rng.randrange(3)
        kind = self.rng.choice(self.kinds) if self.kinds else None
        disk_fault = kind and DiskFault(kind, faults, victim, self.disks[victim], self.rng)
        print(f"round {number}, {seconds:.0f} s: {kind} at n{victim}", flush=True)
        if disk_fault:
            disk_fault.prepare()
        watcher = StatusWatcher(self.homes, faults, f"{SEED} {number}")
        for thread in [watcher, *clients]:
            thread.start()
        try:
            faults.run(seconds / 2)
            if disk_fault:
                disk_fault.inject()
            faults.run(seconds / 2)
            if disk_fault:
                disk_fault.end()
            faults.end()
            time.sleep(2)  # Keep the clients running briefly after the repair.
            # The faults can leave the cluster without a majority for a whole round.
            wait_until(lambda: registers.answered > 100, RECOVERY_TIMEOUT, "the clients get 100 responses")
        finally:
            for client in clients:
                client.done.set()
            for client in clients:
                client.join()
            watcher.end()
        self.verify(registers, clients, faults)
        if kind == "blocks":
            # Silent damage goes unnoticed until the data is read. If it remained until a later
            # round damaged the other copies too, data would really be lost.
            for earlier, readers in self.rounds:
                readers[0].read_all(readers[0].s3s[victim], RECOVERY_TIMEOUT)
                earlier.check()

    def verify(self, registers, clients, faults):
        start = time.monotonic()
        for home in self.homes:
            home.wait_until_serving(RECOVERY_TIMEOUT)
        serving = time.monotonic() - start
        for home in self.homes:
            wait_until(
                lambda: is_safe(home),
                RECOVERY_TIMEOUT,
                lambda: f"{home.name} reports safe: {[cluster_status(item) for item in self.homes]}",
            )
        safe = time.monotonic() - start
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
            f"{registers.answered} responses, {registers.unanswered} unanswered writes, {len(registers.keys)} keys; "
            f"all serve after {serving:.0f} s, report safe after {safe:.0f} s, and have everything without n{lost}"
        )


def inject_random_faults(seconds, report):
    report(f"SEED={SEED} SECONDS={seconds} FAULTS={','.join(FAULTS)}")
    with ExitStack() as stack:
        disks = [stack.enter_context(closing(Disk(disk_faults.DISK_MIB, "-i", str(BYTES_PER_INODE)))) for _ in range(3)]
        homes = stack.enter_context(Homes())
        for number, disk in enumerate(disks):
            homes.add(zone=f"z{number}", data=disk.path / "data")
        homes.apply_layout(3)
        FaultRun(homes, disks, report).run(seconds)


@pytest.mark.timeout(SECONDS + 1200)
def test_random_faults_lose_no_acknowledged_write(report):
    inject_random_faults(SECONDS, report)
