"""Every process below init has a manifest and a filter, also while an appliance is changed."""

import json
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial

import pytest

import systems
from drives import drives, extra_disk, new_drive
from guests import HTTPD, image
from home import wait_until
from machine import Image, Machine, node_toml, public, ssh_key
from ssh import server_command

pytestmark = [pytest.mark.long, pytest.mark.timeout(3000)]


def change_everything(machine, directory):
    for version in "1", "2":
        file = image(directory / "image.tar", f"echo -n {version} >/srv/note; {HTTPD}")
        command = "install --name box --listen 0.0.0.0:8080 --wait 120 --watch 0 --yes"
        server_command(partial(machine.ssh, ssh_key(), timeout=600), command, file)
    fingerprint = wait_until(lambda: drives(machine)["nvme"]["fingerprint"], 240, "the drive is read")
    machine.command("disk", "add", "nvme0n1", "--erase", fingerprint)
    machine.command("config", "set", "s3.other_regions=moon")
    assert systems.install(machine, systems.make_system()).returncode == 0


def test_no_change_of_an_appliance_starts_an_unconfined_process(tmp_path):
    """An appliance has no shell, so `caps` reads its /proc."""
    disk = Image(node_toml(admin=[public(ssh_key())]), size="2G", directory=tmp_path).path
    devices, seen = extra_disk(new_drive(tmp_path / "nvme", 256 << 20), "nvme"), set()
    with Machine.start(disk, devices=devices) as machine, ThreadPoolExecutor() as threads:
        changes = threads.submit(change_everything, machine, tmp_path)
        # Without a pause, `caps` leaves no time for the uploads on the one emulated processor.
        while wait([changes], timeout=1).not_done:
            rows = json.loads(machine.command("caps", "--json"))
            seen |= {(row["name"], row["seccomp"]) for row in rows if not row["idle"]}
        changes.result()
        assert {name for name, seccomp in seen if seccomp != 2} == {"init"}
        names = {name for name, _ in seen}
        assert {"_apps", "_disks", "_updater", "installer", "system-writer", "box"} <= names
        # The kernel names a process after its descriptor or its file until its first instructions.
        for name in [name for name in names if not name.isdigit() and not name.startswith("memfd:")]:
            assert machine.ssh(ssh_key(), "caps", "--can", name, "network").returncode == 0, f"{name} has no manifest"
