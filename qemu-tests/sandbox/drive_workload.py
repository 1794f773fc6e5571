"""The workload of `test_profiles.py` for the jobs that access drives, LUKS2 headers and the TPM."""

from contextlib import closing

from drives import drives, extra_disk, new_drive
from home import wait_until
from machine import Image, Machine, node_toml, public, ssh_key
from tpm import Tpm


def exercise_drives(learner, directory):
    """Adds and removes a drive of an encrypted appliance. Returns its serial console output."""
    directory.mkdir()
    text = node_toml(more="[disk]\nencrypt = true\ntpm = true", admin=[public(ssh_key())])
    image = Image(text, directory=directory, built=learner / "trousseau")
    devices = [word for bus in ("sata", "nvme") for word in extra_disk(new_drive(directory / bus, 256 << 20), bus)]
    with closing(Tpm(directory / "tpm", "crb")) as tpm:
        tpm.switch_on()
        devices = [*devices, *tpm.devices]
        with Machine.start(image.path, devices=devices, memory_mb=1024, is_debug_build=True) as machine:
            def fingerprint():
                found = drives(machine)
                return found["sata"]["health"] == found["nvme"]["health"] == "good" and found["nvme"]["fingerprint"]

            machine.command("disk", "add", "nvme0n1", "--erase", wait_until(fingerprint, 240, "the drives are read"))
            machine.command("disk", "drain", "nvme0n1")
            machine.command("disk", "remove", "nvme0n1")
            machine.wait_until_console("unmounted /disks/")
            assert machine.status()["unlock_method"] == "tpm"
            machine.press_power_button()
            machine.wait_until_off()
            return machine.console()
