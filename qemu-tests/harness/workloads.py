"""PostgreSQL, SQLite and maildir clients that write to one replicated application through every
node, and check afterwards that no acknowledged write is missing."""

import hashlib
import itertools
import os
import random
import subprocess
import time
from contextlib import closing, suppress

import pg8000.native

from guests import POSTGRES, archive, install, minimal_packages
from home import wait_until
from replicated import FAILOVER_TIMEOUT, SHELL, output, shell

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
SQLITE = "sqlite3 -cmd '.timeout 20000' -cmd 'pragma synchronous = full' /data/notes.db"
SHELL_PORT = 8080


def connect(home, timeout=5):
    return closing(pg8000.native.Connection("postgres", home.host, timeout=timeout, ssl_context=False))


def query(home, statements):
    """Runs idempotent statements as soon as the database responds, and returns their rows."""

    def attempt():
        with suppress(*CONNECTION_ERRORS), connect(home, 60) as database:
            return [database.run(statements)]

    return wait_until(attempt, FAILOVER_TIMEOUT, f"{home.name} responds")[0]


def install_workloads(home):
    """Installs `db`, with PostgreSQL and a shell, and creates the tables and the maildir."""
    (scripts := home.directory / "shell.tar").write_bytes(archive({"www/cgi-bin/sh": SHELL}))
    files = [*minimal_packages("postgresql", "dash", "sqlite3", "busybox-static"), scripts]
    listeners = ["--listen", "0.0.0.0:5432", "--listen", f"0.0.0.0:{SHELL_PORT}:{SHELL_PORT}", "--loopback-clients"]
    options = ["--port", 5432, *listeners, "--stop", "SIGINT", "--wait", 240]
    install(home, "db", *files, *options, "--", "sh", "-c", f"busybox httpd -fp {SHELL_PORT} -h /www & {POSTGRES}")
    query(home, SCHEMA)
    output(shell_of(home), f"{SQLITE} 'pragma journal_mode = wal; create table if not exists notes (name)'")
    output(shell_of(home), "mkdir -p /data/tmp /data/new")


def shell_of(home):
    return f"{home.host}:{SHELL_PORT}"


class Bank:
    """One client at each node transfers money, and records the commits that were acknowledged."""

    def __init__(self, homes):
        self.homes, self.acknowledged, self.numbers = homes, [], itertools.count()

    def transfer(self, client, _iteration):
        with suppress(*CONNECTION_ERRORS), connect(self.homes[client]) as database:
            for _ in range(20):
                name, (source, target) = f"t{next(self.numbers)}", random.sample(range(1, ACCOUNTS + 1), 2)
                start = time.monotonic()
                database.run(TRANSFER.format(name=name, source=source, target=target))
                self.acknowledged.append((name, client, start))
                time.sleep(0.1)

    def wait_for_commits(self, clients):
        """Waits for a new commit through each of these nodes. Returns the seconds until the
        first."""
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


class Files:
    """One client at each node inserts a row into SQLite, and delivers a message to a maildir."""

    def __init__(self, homes):
        self.homes, self.rows, self.messages = homes, [], []

    def write(self, client, iteration):
        def run(script):
            return shell(shell_of(self.homes[client]), script, timeout=5) or (None, "")

        name = f"{client}-{iteration}"
        status, row = run(f"{SQLITE} \"insert into notes values ('{name}'); select last_insert_rowid()\"")
        if status == 0:
            self.rows.append(f"{row}|{name}")
        deliver = f"yes {name} | head -n 999 | dd of=tmp/{name} conv=fsync; mv tmp/{name} new; sync new"
        if run(f"cd /data; {deliver}")[0] == 0:
            self.messages.append(name)

    def check(self):
        """Two concurrent writers would acknowledge the same row number for different names."""
        address = shell_of(self.homes[0])
        assert self.rows and set(self.rows) <= set(output(address, f"{SQLITE} 'select rowid, name from notes'").split())
        assert output(address, f"{SQLITE} 'pragma integrity_check'") == "ok"
        sums = dict(line.split()[::-1] for line in output(address, "cd /data/new; md5sum *").splitlines())
        assert self.messages and set(self.messages) <= set(sums)
        assert sums == {name: hashlib.md5(f"{name}\n".encode() * 999).hexdigest() for name in sums}


def check_file_system(home):
    """Checks that e2fsck finds no errors in the volume of `db`, which runs on this node."""
    mount = f"/proc/{home.pid('db')}/root/data"
    device = f"/dev/loop{os.minor(os.stat(mount).st_dev)}"
    subprocess.run(["fsfreeze", "--freeze", mount], check=True)
    try:
        result = subprocess.run(["/sbin/e2fsck", "-fn", device], capture_output=True, text=True)
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", mount], check=True)
    assert result.returncode == 0 and "Pass 5" in result.stdout, result.stdout + result.stderr
