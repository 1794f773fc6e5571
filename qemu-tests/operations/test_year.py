"""An operator's year with three nodes, following the manual and the advice of `status`: an upgrade,
a full disk, a stolen node, another upgrade, a fire. Clients with their default settings see no
failed request until the fire."""

import re
import shutil
import subprocess
import time
from contextlib import contextmanager

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster, Writers
from home import Home, program, wait_until
from ports import free_port
from samples import MIB, bytes_of, refused
from small_disk import fill_until_free, small_disk
from test_upgrade import default_client, install, with_own_program
from variants import long

TIMEOUT = 300


class Year(Cluster):
    def __init__(self, pause):
        super().__init__()
        self.pause, self.expected = pause, {}

    def new_home(self):
        return with_own_program(Home())

    @contextmanager
    def event(self, name, homes, report):
        """Runs clients that write to and read from `homes` during the `with` block."""
        clients, start = [default_client(home) for home in homes], time.monotonic()

        def write(number, iteration):
            key = f"{name}/{number}/{iteration}"
            body = bytes_of([100, 20_000, 70_000][iteration % 3], key)
            clients[number].put_object(Bucket="home", Key=key, Body=body)
            self.expected[key] = body
            assert clients[number - 1].get_object(Bucket="home", Key=key)["Body"].read() == body, key

        with Writers(len(homes), write, self.pause) as writers:
            yield
        report(f"{name}: {time.monotonic() - start:.0f} s, {sum(writers.done)} objects meanwhile")

    def status(self):
        return self[0].trousseau("status").stdout

    def advice(self, finding):
        return wait_until(lambda: re.search(f"{finding}.*\n  -> (.*)", self.status()), TIMEOUT, self.status)[1]

    def run_pasted(self, command):
        result = subprocess.run(f"{self[0].directory}/{command}", shell=True, capture_output=True, text=True)
        assert result.returncode == 0, result
        return result.stdout

    def wait_until_safe(self):
        wait_until(lambda: self.status().startswith("The cluster is safe"), TIMEOUT, self.status)

    def upgrade(self, homes):
        old_pids = [home.pid("init") for home in homes]
        for home in homes:
            install(home, program())

        def start_upgrade():
            result = self[0].trousseau("upgrade")
            # The cluster may still be distributing its voters; the refusal names the reason.
            assert result.returncode == 0 or "shard" in result.stderr, result.stderr
            return result.returncode == 0

        def has_finished(home):
            result = home.trousseau("status", "--json")
            return result.returncode == 0 and not re.search('"upgrade"|"rolling_restart"', result.stdout)

        wait_until(start_upgrade, TIMEOUT, "the upgrade begins")
        wait_until(lambda: all(map(has_finished, homes)), TIMEOUT, self.status)
        for home, pid in zip(homes, old_pids, strict=True):
            assert home.pid("init") != pid, f"{home.name} was not restarted"
            assert not any(home.restarts().values()), f"services of {home.name} were restarted once more"

    def fill_and_free(self, disk):
        """Another program fills most of the disk, and a large upload fills the rest."""
        fill_until_free(disk / "other", shutil.disk_usage(disk).total // 8 + 150 * MIB)
        self[0].put("film", bytes_of(160 * MIB))
        assert self.advice("The disk of n2 has").startswith("Delete objects")
        self[0].s3.delete_object(Bucket="home", Key="film")
        wait_until(lambda: "The disk of n2" not in self.status(), TIMEOUT, self.status)
        self.wait_until_safe()

    def replace_stolen(self, stolen):
        stolen.kill_tree()
        advice = self.advice("n2 in zone z2 does not answer").partition(". Or ")[0]
        revoke, invite, *layout = advice.split("`")[1::2]
        self.run_pasted(revoke)
        self.invitation = lambda: self.run_pasted(invite).split()[0]
        new = self.add("z2")
        for command in layout:
            self.run_pasted(command.replace("NEW-NODE", new.name))
        self[0].wait_until_moved(TIMEOUT)
        self.wait_until_safe()
        return new


@pytest.mark.parametrize("pause", [pytest.param(0.5, id="light-load"), long(0.1, id="heavy-load")])
def test_operators_year(pause, tmp_path, report):
    (tmp_path / "passphrase").write_text("known by heart")
    backup = [tmp_path / "usb", "--passphrase-file", tmp_path / "passphrase"]
    with small_disk() as disk, Year(pause) as year:
        first, second, third = year.add("z0"), year.add("z1"), year.add("z2", data=disk / "data")
        year.apply_layout(3)
        first.s3.create_bucket(Bucket="home")
        unused_invitation = first.run_json("invite", "--for", "1m")
        with year.event("upgrade", year.homes, report):
            year.upgrade(year.homes)
        with year.event("full disk", [first, second], report):
            year.fill_and_free(disk)
        with year.event("stolen node", [first, second], report):
            homes = [first, second, year.replace_stolen(third)]
            check_stolen_node(third)
        replace_root_key(homes)
        with year.event("second upgrade", homes, report):
            year.upgrade(homes)
        check_expired(unused_invitation)
        saved = dict(year.expected)
        with year.event("backup", homes, report):
            second.run_json("backup", *backup)

    start = time.monotonic()
    with Cluster.of(3) as rebuilt:
        rebuilt[0].run_json("restore", *backup)
        report(f"new cluster and restore of {len(saved)} objects: {time.monotonic() - start:.0f} s")
        client = rebuilt[1].client(first.ready, retries={"mode": "standard"})
        for key, body in saved.items():
            assert client.get_object(Bucket="home", Key=key)["Body"].read() == body, key


def check_stolen_node(stolen):
    """The stolen node is started again, and gets nothing from the others."""
    stolen.run(await_ready=False)

    def status():
        return stolen.trousseau("status").stdout

    wait_until(lambda: re.match(".*revoked", status()), TIMEOUT, status)
    with pytest.raises(ClientError):
        stolen.client().get_object(Bucket="home", Key="upgrade/0/0")
    stolen.kill_tree()


def replace_root_key(homes):
    """The stolen disk holds the secret of the old root key."""
    thief = default_client(homes[1])
    key = homes[0].run_json("key", "create", "next-root", "--root")
    homes[0].run_json("key", "delete", "root")
    with refused("InvalidAccessKeyId"):
        thief.list_buckets()
    for home in homes:
        home.ready |= key


def check_expired(invitation):
    time.sleep(max(0, invitation["expires_ms"] / 1000 + 1 - time.time()))
    with Home(options=["--join", invitation["token"], "--mesh", f"127.0.0.1:{free_port()}"]) as late:
        assert late.run(await_ready=False).launcher.wait(60) == 1
        assert "expired" in late.log().splitlines()[-1]
