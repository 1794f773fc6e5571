"""An appliance with an encrypted disk unlocks with the help of other members, and its disk reveals
nothing. The unit tests of `membership` cover the helpers' protocol."""

import json
import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from cable import Lan
from encrypted import HEADER_BYTES, HOSTS, Helpers, decrypt, extract_data_partition, volume_key, written_sectors
from home import wait_until
from internet import Network
from machine import READY, SECRET_KEY, Machine, copy_disk, node_toml, public, ssh_key

TIMEOUT = 240
MARKER = b"a thief must not read this"
RECOVERY_KEY = re.compile(r"trousseau: recovery key (\S+)")
WRONG_KEY = "cccc-" * 7 + "cccc"


@dataclass
class Member:
    cluster: Helpers
    disk: Path
    """Its disk after a power cut."""
    recovery_key: str
    secrets: list[bytes]


def configuration(name, cluster):
    more = f'zone = "{name}"\n[disk]\nencrypt = true\n[cluster]\n{cluster}'
    return node_toml(name=name, more=more, admin=[public(ssh_key())])


@contextmanager
def switched_on(disk, **options):
    """Removes the disk afterwards."""
    try:
        with Machine(disk, memory_mb=1024, **options) as machine:
            machine.switch_on()
            yield machine
    finally:
        shutil.rmtree(disk.parent)


def spare_copy(disk):
    return copy_disk(disk, Path(tempfile.mkdtemp(prefix="trousseau-disk-")) / "disk")


def run(machine, *args):
    return machine.command(*args)


def status(machine):
    return json.loads(run(machine, "status", "--json"))


def send_key(machine, key, *command):
    with tempfile.TemporaryFile("w+") as file:
        print(key, file=file, flush=True)
        file.seek(0)
        return machine.ssh(ssh_key(), *command, stdin=file)


def unlock(machine, key):
    return send_key(machine, key, "unlock")


@pytest.fixture(scope="module")
def member(plain_image):
    """An appliance has joined two nodes on the host, stored secrets, and lost power."""
    with Network() as network, network.entered():
        network.ip(f"address add {HOSTS}/32 dev lo")
        with Helpers() as cluster:
            first, second = cluster.add(zone="z0"), cluster.add(zone="z1")
            token = cluster.invitation()
            with switched_on(plain_image.copy_with(configuration("attic", f'join = "{token}"'))) as machine:
                shown = machine.wait_until_console(RECOVERY_KEY)[1]
                machine.wait_until_console(READY)
                assert shown not in run(machine, "logs", "--lines", "1000")
                run(machine, "note", MARKER.decode())
                run(machine, "config", "set", "s3.hosts=secret.example.test")
                assert status(machine)["unlock_helpers"] == [first.name, second.name]
                key = json.loads(run(machine, "recovery-key", "replace", "--json"))["recovery_key"]
                assert key != shown
                assert "nothing changed" in send_key(machine, WRONG_KEY, "recovery-key", "confirm").stderr
                assert send_key(machine, key, "recovery-key", "confirm").returncode == 0
                # A key that is never confirmed must leave `key` valid.
                run(machine, "recovery-key", "replace")
                assert machine.ssh(ssh_key(), "unlock", key, stdin=subprocess.DEVNULL).returncode != 0
                assert key not in run(machine, "logs", "--lines", "1000")
                machine.cut_power()
                disk = spare_copy(machine.disk)
            secrets = [MARKER, SECRET_KEY.encode(), token.encode(), b"secret.example.test"]
            yield Member(cluster, disk, key, secrets)
            shutil.rmtree(disk.parent)


def test_disk_reveals_secrets_only_with_the_recovery_key(member, tmp_path):
    partition = extract_data_partition(member.disk, tmp_path / "partition")
    assert volume_key(partition, WRONG_KEY) is None
    key = volume_key(partition, member.recovery_key)
    stolen = b"".join(sector for _, sector in written_sectors(member.disk))
    assert not [secret for secret in (*member.secrets, key, member.recovery_key.encode()) if secret in stolen]

    data = [(offset, sector) for offset, sector in written_sectors(partition) if offset >= HEADER_BYTES]
    partition.unlink()
    assert not [offset for offset, sector in data if bytes(8) in sector], "every sector is ciphertext"
    rescued = b"".join(decrypt(key, *sector) for sector in data)
    assert not [secret for secret in member.secrets if secret not in rescued]


def test_member_unlocks_without_a_person(member):
    with switched_on(spare_copy(member.disk)) as machine:
        machine.wait_until_console("a member has unlocked the disk")
        machine.wait_until_console(READY)
        assert "secret.example.test" in run(machine, "config", "show")
        machine.wait_until_serving()
        assert status(machine)["disk_encryption"] == "on"
        assert "not locked" in unlock(machine, member.recovery_key).stderr
        assert not RECOVERY_KEY.search(machine.console())


@pytest.mark.long
def test_revoked_member_needs_the_recovery_key(member):
    first, second = member.cluster.homes
    assert first.run_json("node", "revoke", "attic")["name"] == "attic"
    wait_until(lambda: "revocation_unconfirmed_by" not in first.run_json("status"), TIMEOUT, "n1 confirms")
    refusals = [home.log().count("invalid datagram") for home in (first, second)]
    with switched_on(spare_copy(member.disk)) as machine:
        machine.wait_until_console("locked name=attic helpers=n0,n1")
        for home, before in zip((first, second), refusals, strict=True):
            wait_until(lambda: home.log().count("invalid datagram") > before, TIMEOUT, "the helper refuses")
        for key in (*WRONG_KEY.replace("-", ""), "ret"):
            machine.press_keys(key)
        machine.wait_until_console("wrong recovery key")
        assert "the disk is locked" in machine.ssh(ssh_key(), "config", "show").stderr
        state = status(machine)
        assert (state["disk_encryption"], state["ready"]) == ("locked", False)
        assert unlock(machine, member.recovery_key.upper().replace("-", " ")).returncode == 0
        machine.wait_until_console(READY)
        assert "secret.example.test" in run(machine, "config", "show")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_two_locked_appliances_unlock_each_other(plain_image, tmp_path):
    lan = Lan(tmp_path, 2)
    with Network() as network, network.entered(), ExitStack() as stack:
        def start(number, join=""):
            cable = lan.cables[number]
            text = configuration(f"n{number}", f'mesh = "{cable.client}:3901"\n{join}')
            machine = stack.enter_context(switched_on(plain_image.copy_with(text), devices=cable.devices))
            machine.wait_until_console(READY)
            return machine

        first = start(0)
        assert "Only the recovery key can unlock the disk" in run(first, "status")
        second = start(1, f'join = "{run(first, "invite").splitlines()[0]}"')
        for machine, other in ((first, "n1"), (second, "n0")):
            wait_until(lambda: status(machine)["unlock_helpers"] == [other], TIMEOUT, f"{other} is a helper")
        for machine in (first, second):
            machine.cut_power()
            assert not [offset for offset, sector in written_sectors(machine.disk) if SECRET_KEY.encode() in sector]

        first.switch_on()
        first.wait_until_console("locked name=n0 helpers=n1")
        second.switch_on()
        for machine in (first, second):
            machine.wait_until_console("a member has unlocked the disk")
            machine.wait_until_console(READY)
