"""A single appliance whose TPM unlocks its disk. The unit tests of `disks::tpm` cover the TPM's
commands."""

import json
import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, closing

import pytest

from encrypted import HEADER_BYTES, HOSTS, Helpers, extract_data_partition
from home import wait_until
from internet import Network
from machine import FIRMWARE, READY, Image, Machine, node_toml, public, ssh_key
from ports import free_port
from systems import install, make_system
from tpm import Tpm
from unconfigured import SETUP, generic_stick, sees, setup_page

pytestmark = [pytest.mark.long, pytest.mark.timeout(3000)]

TIMEOUT = 600
ENROLLED = "/usr/share/ovmf/PkKek-1-snakeoil"
UNLOCKED = "the TPM has unlocked the disk"
RECOVERY_KEY = re.compile(r"trousseau: recovery key (\S+)")


@pytest.fixture
def tpms(tmp_path):
    """One of each interface."""
    with closing(Tpm(tmp_path / "own", "crb")) as own, closing(Tpm(tmp_path / "other", "tis")) as other:
        yield own, other


def configuration(more=""):
    return node_toml(more=f"[disk]\nencrypt = true\ntpm = true\n{more}", admin=[public(ssh_key())])


def boot(machine, tpm, expected):
    """Cuts the power, and starts the machine with this TPM."""
    if machine.is_on():
        machine.cut_power()
    tpm.switch_on()
    devices = machine.devices
    machine.devices = devices + tpm.devices
    machine.switch_on()
    machine.devices = devices
    return machine.wait_until_console(expected, within=TIMEOUT)


def wait_until_unlocked(machine):
    machine.wait_until_console(READY, within=TIMEOUT)
    assert machine.status()["unlock_method"] == "tpm"


def unlock(machine, key):
    machine.wait_until_console("locked name=attic")
    with tempfile.TemporaryFile("w+") as file:
        print(key, file=file, flush=True)
        file.seek(0)
        assert machine.ssh(ssh_key(), "unlock", stdin=file).returncode == 0
    wait_until_unlocked(machine)


def has_sealed_key(machine, tmp_path):
    with extract_data_partition(machine.disk, tmp_path / "partition").open("rb") as partition:
        return b'"tpm":' in partition.read(HEADER_BYTES)


def test_only_the_same_tpm_unlocks_a_node_that_is_alone(plain_image, tpms, tmp_path):
    own, other = tpms
    with Network() as network, network.entered(), ExitStack() as stack:
        network.ip(f"address add {HOSTS}/32 dev lo")
        disk = plain_image.copy_with(configuration('[cluster]\nmesh = "[::]:3901"'))
        stack.callback(shutil.rmtree, disk.parent)
        machine = stack.enter_context(Machine(disk, memory_mb=1024))
        mesh_port = machine.guest_ports[3901] = free_port()
        key = boot(machine, own, RECOVERY_KEY)[1]
        wait_until_unlocked(machine)
        assert "A thief of the whole machine can read it" in machine.command("status")
        machine.put("kept", b"content")

        boot(machine, own, UNLOCKED)
        wait_until_unlocked(machine)
        assert machine.get("kept") == b"content"
        machine.command("config", "set", "disk.tpm=false")
        assert machine.status()["unlock_method"] == "recovery key" and not has_sealed_key(machine, tmp_path)
        machine.command("config", "set", "disk.tpm=true")
        assert has_sealed_key(machine, tmp_path)

        boot(machine, other, "The TPM has not unlocked the disk: the key was sealed by another TPM")
        unlock(machine, key)
        boot(machine, other, UNLOCKED)
        wait_until_unlocked(machine)

        token = json.loads(machine.command("invite", "--json", "--address", f"127.0.0.1:{mesh_port}"))["token"]
        stack.enter_context(Helpers()).add(zone="other", join=token)
        wait_until(lambda: machine.status()["unlock_method"] == "helpers", TIMEOUT, "the member is a helper")
        assert not has_sealed_key(machine, tmp_path)


def test_sealed_key_survives_an_upgrade_but_not_the_end_of_secure_boot(tpms, tmp_path):
    tpm, _ = tpms
    decrypt = ["openssl", "rsa", "-in", f"{ENROLLED}.key", "-passin", "pass:snakeoil", "-out", tmp_path / "db.key"]
    subprocess.run(decrypt, check=True, capture_output=True)
    options = ["--secure-boot-key", tmp_path / "db.key", "--secure-boot-cert", f"{ENROLLED}.pem"]
    image = Image(configuration(), directory=tmp_path, options=options)
    with Machine(image.path, memory_mb=1024, secure_boot=True) as machine:
        boot(machine, tpm, RECOVERY_KEY)
        wait_until_unlocked(machine)
        assert "thief" not in machine.command("status")

        # The signature makes it another file.
        installed = install(machine, make_system(*options, "--sign", ssh_key("systems")))
        assert installed.returncode == 0, installed
        machine.command("upgrade")
        machine.wait_until_reboot()
        machine.wait_until_console(UNLOCKED, within=TIMEOUT)
        machine.wait_until_console("the new system is confirmed", within=TIMEOUT)

        machine.cut_power()
        shutil.copy(FIRMWARE / "OVMF_VARS_4M.fd", machine.directory / "settings")  # without keys
        boot(machine, tpm, "The TPM has not unlocked the disk: the Secure Boot settings")
        machine.wait_until_console("locked name=attic")
        assert machine.status()["disk_encryption"] == "locked"


def test_setup_page_offers_the_tpm_to_a_new_cluster(tpms, tmp_path):
    tpm, _ = tpms
    with Machine(generic_stick(tmp_path), memory_mb=1024, is_isolated=True) as machine, setup_page() as page:
        page.goto(f"https://127.0.0.1:{machine.https_port}/#{boot(machine, tpm, SETUP)[2]}")
        page.get_by_label("Name", exact=True).fill("attic")
        page.get_by_role("radio", name="vda").check()
        page.get_by_label("SSH public key").fill(public(ssh_key()))
        choice = page.get_by_label("Unlock them with this machine's TPM")
        page.get_by_label("Join a cluster").check()
        assert not choice.is_visible()
        page.get_by_label("Start a new cluster").check()
        page.get_by_label("Encrypt the disks").check()
        assert not choice.is_checked()
        choice.check()
        page.get_by_role("button", name="Continue").click()
        sees(page, "will be encrypted, and unlocked by the TPM")
        page.get_by_label("Erase everything on vda").check()
        page.get_by_role("button", name="Erase and install").click()
        sees(page, "attic is ready")
        boot(machine, tpm, UNLOCKED)
        wait_until_unlocked(machine)
