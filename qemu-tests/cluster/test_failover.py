"""PostgreSQL survives the loss of its home, with every acknowledged commit."""

import itertools
import os
import random
import signal
import time
from contextlib import closing, suppress

import pg8000.native
import pytest

from cluster import Writers
from guests import POSTGRES, install, needed
from home import wait_until
from homes import Homes
from replicated import FAILOVER_TIMEOUT, owner
from variants import long

ACCOUNTS, BALANCE = 20, 1000
SCHEMA = f"""
create extension amcheck;
create table accounts (id int primary key, balance int);
insert into accounts select n, {BALANCE} from generate_series(1, {ACCOUNTS}) n;
create table transfers (id text primary key, source int, target int, padding text);
"""
TRANSFER = """
update accounts set balance = balance + case id when {source} then -1 else 1 end where id in ({source}, {target});
insert into transfers values ('{name}', {source}, {target}, repeat(md5(random()::text), 30));
"""
WRONG_BALANCES = f"""
select id from accounts a where balance <> {BALANCE}
    + (select count(*) from transfers where target = a.id) - (select count(*) from transfers where source = a.id)
"""
CONNECTION_ERRORS = (pg8000.native.Error, OSError)


def connect(home, timeout=5):
    return closing(pg8000.native.Connection("postgres", home.host, timeout=timeout, ssl_context=False))


def query(home, statements):
    """The rows of statements that are safe to repeat, as soon as the database responds."""

    def attempt():
        with suppress(*CONNECTION_ERRORS), connect(home, 60) as database:
            return [database.run(statements)]

    return wait_until(attempt, FAILOVER_TIMEOUT, f"{home.name} responds")[0]


class Bank:
    """One client at each node transfers money, and records the commits that were acknowledged."""

    def __init__(self, homes):
        self.homes, self.acknowledged, self.numbers = homes, [], itertools.count()

    def transfer(self, client, _turn):
        with suppress(*CONNECTION_ERRORS), connect(self.homes[client]) as database:
            for _ in range(20):
                name, (source, target) = f"t{next(self.numbers)}", random.sample(range(1, ACCOUNTS + 1), 2)
                began = time.monotonic()
                database.run(TRANSFER.format(name=name, source=source, target=target))
                self.acknowledged.append((name, client, began))
                time.sleep(0.1)

    def wait_for_commits(self, clients):
        """Waits for a new commit through each of these nodes. Returns the seconds to the first."""
        since = time.monotonic()

        def served():
            return {client for _, client, began in self.acknowledged if began > since}

        wait_until(served, FAILOVER_TIMEOUT, "a commit", interval_max=0.1)
        seconds = time.monotonic() - since
        wait_until(lambda: served() >= set(clients), FAILOVER_TIMEOUT, f"commits through {clients}")
        return seconds

    def check(self):
        home = self.homes[0]
        stored = {name for (name,) in query(home, "select id from transfers")}
        assert {name for name, *_ in self.acknowledged} - stored == set()
        assert query(home, WRONG_BALANCES) == []
        for index in ("transfers_pkey", "accounts_pkey"):
            query(home, f"select bt_index_parent_check('{index}', true)")
        assert query(home, "select * from verify_heapam('transfers')") == []


def others(number):
    return {0, 1, 2} - {number}


def power_cut(homes, bank, number):
    homes[number].kill_tree()
    seconds = bank.wait_for_commits(others(number))
    homes.restart(number)
    return seconds


def freeze(homes, bank, number):
    """When the node continues, its database still runs, with the volume mounted."""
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
    began = time.monotonic()
    homes[number].ask("move", "db", f"n{min(others(number))}")
    bank.wait_for_commits(others(number))
    return time.monotonic() - began


def failover_during_failover(homes, bank, number):
    homes[number].kill_tree()
    successor = wait_until(
        lambda: [one for one in others(number) if "volume-3000" in homes[one].services()],
        FAILOVER_TIMEOUT, "another node opens the volume", interval_max=0.1,
    )[0]
    homes.restart(number)
    return power_cut(homes, bank, successor)


def loss_of_the_majority(homes, bank, number):
    homes.fault_everywhere(cut=True)
    wait_until(lambda: "volume-3000" not in homes[number].services(), 60, "the node gives the volume up")
    homes.fault_everywhere(delay=DELAY)
    return bank.wait_for_commits(others(number))


FAULTS = [power_cut, freeze, partition, volume_crash, move]
RARE_FAULTS = [failover_during_failover, loss_of_the_majority]
DELAY = 0.01
"""Seconds in each direction."""


@pytest.mark.timeout(4800)
@pytest.mark.parametrize(
    "faults, duration_s",
    [
        pytest.param(FAULTS, 0, id="each-once"),
        long(RARE_FAULTS, 0, id="rare"),
        long(FAULTS + RARE_FAULTS, 3600, id="an-hour"),
    ],
)
def test_no_acknowledged_commit_is_lost(faults, duration_s, rng):
    with Homes.of(3) as homes:
        options = ["--port", 5432, "--listen", "0.0.0.0:5432", "--loopback-clients", "--stop", "SIGINT", "--wait", 240]
        install(homes[0], "db", *needed("postgresql", "dash"), *options, "--", "sh", "-c", POSTGRES)
        query(homes[0], SCHEMA)
        homes.fault_everywhere(delay=DELAY)
        bank, until = Bank(homes), time.monotonic() + duration_s
        more = (rng.choice(faults) for _ in iter(lambda: time.monotonic() < until, False))
        with Writers(3, bank.transfer, pause=0.2):
            for fault in itertools.chain(rng.sample(faults, len(faults)), more):
                number = owner(homes, "db")
                bank.wait_for_commits([0, 1, 2])
                print(f"{fault.__name__} of n{number}: the next commit after {fault(homes, bank, number):.1f} s")
            bank.wait_for_commits([0, 1, 2])
        bank.check()
        print(f"{len(bank.acknowledged)} commits")
