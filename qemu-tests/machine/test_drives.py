"""Extra drives of an appliance: contents, formatting, identity, health, and backups to USB."""

import json
import re
import subprocess

from drives import blockdev, disks, drives, extra_disk, new_drive
from home import wait_until, wait_until_passes
from machine import READY, Image, Machine, node_toml, public, ssh_key
from samples import bytes_of

OBJECTS = {f"large-{number}": bytes_of(2_000_000 + number) for number in range(2)}


def sata(path, port):
    return extra_disk(path, "sata", f"bus=ide.{port}")


def run(machine, *words, status=0):
    result = machine.ssh(ssh_key(), *words)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout + result.stderr


def erase_and_add(machine, name, *options):
    """Runs the command that the refusal suggests."""
    refusal = run(machine, "disk", "add", name, *options, status=1)
    return run(machine, *re.search(r"run `trousseau (.*)`", refusal)[1].split())


def add_a_used_drive(machine):
    found = drives(machine)
    photos = found["photos"]
    assert (photos["contents"], photos["health"]) == ('ext4 "Photos"', "good")
    assert 0 < photos["temperature_celsius"] < 60
    assert found["ssd"]["contents"] == "empty"
    assert "in use" in run(machine, "disk", "add", "vda", "--erase", photos["fingerprint"], status=1)
    refusal = run(machine, "disk", "add", photos["name"], "--erase", found["ssd"]["fingerprint"], status=1)
    assert "does not match" in refusal and 'ext4 "Photos"' in refusal
    path = re.search(r"Added disk (\S+)", erase_and_add(machine, photos["name"]))[1]
    machine.wait_until_serving()
    for name, body in OBJECTS.items():
        machine.put(name, body)
    return path


def blocks_on(machine, path):
    return next(disk["blocks"] for disk in disks(machine) if disk["path"] == path)


def replace_the_drive(machine, path):
    erase_and_add(machine, "nvme0n1")
    name = drives(machine)["photos"]["name"]  # The kernel probes SATA disks in no fixed order.
    run(machine, "disk", "drain", name)
    wait_until(lambda: blocks_on(machine, path) == 0, 120, "the drain")
    run(machine, "disk", "remove", name)
    removed = drives(machine)["photos"]
    assert removed["paths"] == [] and removed["contents"].startswith("Trousseau data")


def report_a_failing_drive(machine):
    machine._monitor("qom-set", path="/machine/peripheral/ssd", property="smart_critical_warning", value=4)
    assert drives(machine)["ssd"]["health"] == "failing"
    wait_until_passes(lambda: assert_failure_is_reported(machine))


def assert_failure_is_reported(machine):
    assert re.search(r"nvme0n1 .* is failing.*\n  -> Run `trousseau disk drain /disks/", run(machine, "status"))
    metrics = run(machine, "metrics", "--prometheus")
    assert 'trousseau_drive_failing{of="nvme0n1"} 1' in metrics
    assert 'trousseau_drive_problems{of="init"} 1' in metrics


def back_up_to_usb(machine):
    machine._monitor("device_add", driver="usb-storage", id="usb", drive="usb", serial="usb")
    usb = wait_until(lambda: drives(machine).get("usb"), 60, "the USB disk")
    assert usb["health"] == "unknown"
    assert "ready for backups" in erase_and_add(machine, usb["name"], "--backup")
    wait_until(lambda: machine.ssh(ssh_key(), "backup", "now").returncode == 0, 120, "a backup")
    # The command waits only 20 s.
    wait_until(lambda: not machine.status()["backup_running"], 120, "the backup ends")
    machine._monitor("device_del", id="usb")
    machine.wait_until_console("unmounted /disks/backup")
    assert "mounted?" in run(machine, "backup", "now", status=1)


def restart_beside_a_hung_drive(machine):
    """A virtio drive has no timeout, so its job hangs in the kernel until the limit is lifted."""
    def limit(bytes_per_s):
        others = dict.fromkeys(["bps_rd", "bps_wr", "iops", "iops_rd", "iops_wr"], 0)
        machine._monitor("block_set_io_throttle", id="hung/virtio-backend", bps=bytes_per_s, **others)

    def readers():
        return [row for row in json.loads(machine.command("caps", "--json")) if row["name"] == "drive-reader"]

    limit(1)
    name = drives(machine)["hung"]["name"]
    [reader] = wait_until(lambda: len(found := readers()) == 1 and found, 120, "the other drives are read")
    assert (reader["capabilities"], reader["seccomp"], reader["alarm"]) == ("0", 2, False)
    assert re.findall(r"/dev/(?!null)(\w+)", str(reader["actual"])) == [name]
    assert "openat" not in reader["system_calls"]
    machine.ssh(ssh_key(), "restart", "--node")
    machine.wait_until_console(READY)
    limit(0)
    wait_until(lambda: not readers(), 60, "init reaps the killed job")


def test_drives_are_added_found_again_watched_and_removed(tmp_path):
    image = Image(node_toml(more='[backup]\ntarget = "/disks/backup"', admin=[public(ssh_key())]), directory=tmp_path)
    photos, other, ssd, usb = (new_drive(tmp_path / name) for name in ("photos", "other", "ssd", "usb"))
    subprocess.run(["/sbin/mkfs.ext4", "-q", "-L", "Photos", photos], check=True)
    nvme = extra_disk(ssd, "nvme")
    hung = [*blockdev(new_drive(tmp_path / "hung")), "-device", "virtio-blk-pci,id=hung,drive=hung,serial=hung"]
    with Machine.start(image.path, memory_mb=1024, devices=[*sata(photos, 0), *nvme, *hung]) as machine:
        restart_beside_a_hung_drive(machine)
        path = add_a_used_drive(machine)
        assert blocks_on(machine, path) > 0
        machine.press_power_button()
        machine.wait_until_off()
        assert "cannot unmount" not in machine.console()
    subprocess.run(["/sbin/e2fsck", "-fn", f"{photos}?offset={1 << 20}"], check=True, capture_output=True)

    devices = [*sata(other, 0), *sata(photos, 1), *nvme, *blockdev(usb), "-device", "qemu-xhci"]
    with Machine.start(image.path, memory_mb=1024, devices=devices) as machine:
        assert {name: machine.get(name) for name in OBJECTS} == OBJECTS
        assert "is missing" not in machine.console()
        assert drives(machine)["photos"]["paths"] == [path]
        replace_the_drive(machine, path)
        machine.wait_until_serving()
        assert {name: machine.get(name) for name in OBJECTS} == OBJECTS
        report_a_failing_drive(machine)
        back_up_to_usb(machine)
