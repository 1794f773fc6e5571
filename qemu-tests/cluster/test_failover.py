"""PostgreSQL, SQLite and a maildir survive the loss of their site without losing an acknowledged
write."""

import itertools
import os
import signal
import time

import pytest

from cluster import Writers
from home import wait_until
from homes import Homes
from replicated import FAILOVER_TIMEOUT, owner
from small_disk import fill_until_free, small_disk
from variants import long
from workloads import Bank, Files, check_file_system, install_workloads


def others(number):
    return {0, 1, 2} - {number}


def power_cut(homes, bank, number):
    homes[number].kill_tree()
    seconds = bank.wait_for_commits(others(number))
    homes.restart(number)
    return seconds


def freeze(homes, bank, number):
    """When the node resumes, its database is still running, with the volume mounted."""
    with homes[number].paused():
        return bank.wait_for_commits(others(number))


def partition(homes, bank, number):
    homes.cut_off([number])
    seconds = bank.wait_for_commits(others(number))
    wait_until(lambda: "the lease of db has expired" in homes[number].log(), 60, "the isolated node stops it")
    homes.fault_everywhere(delay=DELAY)
    return seconds


def volume_crash(homes, bank, number):
    os.kill(homes[number].pid("volume-3000"), signal.SIGKILL)
    time.sleep(1)
    return 1 + bank.wait_for_commits(others(number))


def move(homes, bank, number):
    start = time.monotonic()
    homes[number].run_json("move", "db", f"n{min(others(number))}")
    bank.wait_for_commits(others(number))
    return time.monotonic() - start


def failover_during_failover(homes, bank, number):
    homes[number].kill_tree()
    successor = wait_until(
        lambda: [item for item in others(number) if "volume-3000" in homes[item].services()],
        FAILOVER_TIMEOUT, "another node opens the volume", interval_max=0.1,
    )[0]
    homes.restart(number)
    return power_cut(homes, bank, successor)


def quorum_loss(homes, bank, number):
    homes.fault_everywhere(cut=True)
    wait_until(lambda: "volume-3000" not in homes[number].services(), 60, "the node releases the volume")
    homes.fault_everywhere(delay=DELAY)
    return bank.wait_for_commits(others(number))


FAULTS = [power_cut, freeze, partition, volume_crash, move]
RARE_FAULTS = [failover_during_failover, quorum_loss]
DELAY = 0.01
"""The network delay in each direction, in seconds."""


@pytest.mark.timeout(4800)
@pytest.mark.parametrize(
    "faults, duration_s",
    [
        pytest.param(FAULTS, 0, id="each-once"),
        long(RARE_FAULTS, 0, id="rare"),
        long(FAULTS + RARE_FAULTS, 3600, id="an-hour"),
    ],
)
def test_no_acknowledged_commit_is_lost(faults, duration_s, rng, report):
    with Homes.of(3) as homes:
        until = time.monotonic() + duration_s
        extra_faults = (rng.choice(faults) for _ in iter(lambda: time.monotonic() < until, False))
        run_with_faults(homes, itertools.chain(rng.sample(faults, len(faults)), extra_faults), report)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_full_disk_of_the_running_node_loses_nothing(report):
    def full_disk(homes, bank, number):
        assert number == 0
        fill_until_free(disk / "filler", 65_536)
        time.sleep(20)
        seconds = bank.wait_for_commits(others(number))
        (disk / "filler").unlink()
        return seconds

    with small_disk() as disk, Homes() as homes:
        for number in range(3):
            homes.add(zone=f"z{number}", data=None if number else disk / "data")
        homes.apply_layout(3)
        run_with_faults(homes, [full_disk], report)


def run_with_faults(homes, faults, report):
    """Applies each fault to the node that runs the application, while clients write."""
    install_workloads(homes[0])
    homes.fault_everywhere(delay=DELAY)
    bank, files = Bank(homes), Files(homes)
    with Writers(3, bank.transfer, pause=0.2), Writers(3, files.write, pause=0.5):
        for fault in faults:
            number = owner(homes, "db")
            bank.wait_for_commits([0, 1, 2])
            report(f"{fault.__name__} of n{number}: the next commit after {fault(homes, bank, number):.1f} s")
        bank.wait_for_commits([0, 1, 2])
    bank.check()
    files.check()
    check_file_system(homes[owner(homes, "db")])
    report(f"{len(bank.acknowledged)} transfers, {len(files.rows)} rows, {len(files.messages)} messages")
