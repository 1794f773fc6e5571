"""The image on other disks, network cards and CPUs, each with a different node.toml.
(test_machine_limits.py uses SATA, all other tests use virtio.)

Each test ends by stopping the machine in a different way. Testing these shutdowns in
test_machine.py would cost an extra boot each."""

import hashlib
import json
import random
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

from home import s3_client, wait_until
from machine import FIRMWARE_LINE, KEYBOARD, Machine, node_toml, public, ssh_key
from scheduled_backups import backup_section, bucket_keys, read_target
from time_server import TimeServer

STATIC = """
[network]
addresses = ["10.0.2.15/24", "fd00:5::15/64"]
gateways = ["10.0.2.2"]
"""
OLD_PROCESSOR = "IvyBridge"
"""A 2012 CPU without SHA instructions, AVX2 or AVX-512, so every hash takes a different code
path."""


def check_simultaneous_uploads(machine):
    machine.s3.create_bucket(Bucket="home")

    def upload(number):
        body = random.Random(number).randbytes(300_000 + number)
        assert machine.put(str(number), body)["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
        assert machine.get(str(number)) == body

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(upload, range(8)))


def check_scheduled_backup(machine, store, directory):
    """Restores an object from the appliance's backup on another computer."""
    def wait_until_idle():
        def status():
            return json.loads(machine.ssh(ssh_key(), "status", "--json").stdout)

        wait_until(lambda: status().get("backup_running") is False, 240, "the backup ends")

    body = random.Random(0).randbytes(300_000)
    machine.put("saved", body)
    wait_until_idle()
    result = machine.ssh(ssh_key(), "backup", "now")
    assert result.returncode == 0, result
    wait_until_idle()
    read_target(store, directory, "restore", "s3://backups/attic", "--bucket", "home")
    assert store.get("saved") == body


def test_invalid_node_toml_is_reported_and_a_key_is_created(plain_image):
    text = node_toml(more='zones = "home"', admin=[public(ssh_key())])
    disk = plain_image.copy_with(re.sub(r"\w+_key = .*", "", text))
    with Machine.start(disk, bus="nvme", card="e1000e", model=OLD_PROCESSOR, devices=KEYBOARD) as machine:
        assert "node.toml:2: unknown field `zones`" in machine.console()
        result = machine.ssh(ssh_key(), "logs", "init")
        assert result.returncode == 0, result
        wait_until(lambda: "root" in machine.ssh(ssh_key(), "key", "list").stdout, 120, "the machine creates a key")
        key = json.loads(machine.ssh(ssh_key(), "first-key", "--json").stdout)
        assert "key first` shows" in machine.console() and key["secret_key"] not in machine.console()
        machine._s3 = s3_client(f"http://127.0.0.1:{machine.port}", **key)
        check_simultaneous_uploads(machine)

        machine.press_keys("ctrl", "alt", "delete")
        machine.wait_until_console("the node has stopped")
        machine.wait_until_console(FIRMWARE_LINE)


def test_usb_boot_with_static_addresses_and_a_refusing_time_server(plain_image, home, tmp_path):
    """The node uses the addresses in the USB drive's node.toml, and queries the time server only
    once. The internal disk is from the same image, and has a system that has never become ready.
    The node backs itself up to `home`."""
    internal = plain_image.copy_with(node_toml(name="internal"))
    entries = ["-i", f"{internal}@@1M", "::/loader/entries"]
    subprocess.run(["mren", *entries[:2], "::/loader/entries/a.conf", "::/loader/entries/a+1-1.conf"], check=True)
    second_disk = [
        "-drive", f"if=none,id=internal,format=raw,cache=unsafe,file={internal}", "-device", "ide-hd,drive=internal",
    ]
    time_server = TimeServer(refusal=b"DENY")
    home.s3.create_bucket(Bucket="backups")
    more = STATIC + backup_section(**bucket_keys(home, "backups", f"http://10.0.2.2:{home.port}"))
    disk = plain_image.copy_with(node_toml(more=more, admin=[public(ssh_key())], clock=[time_server.address]))
    with Machine.start(disk, bus="usb", card="e1000", devices=second_disk) as machine:
        machine.wait_until_serving()
        console_text = machine.console()
        assert machine.name == "attic"
        assert console_text.count("restarting once to identify the boot disk") == 1
        assert "a+1-1.conf" in subprocess.run(["mdir", "-b", *entries], capture_output=True, text=True).stdout
        assert (
            "eth0 has 10.0.2.15/24 (static)" in console_text and "eth0 has fd00:5::15/64 (static)" in console_text
        )
        result = machine.ssh(ssh_key(), "status")
        assert result.returncode == 0 and "fd00:5::15" in result.stdout, result
        wait_until(lambda: "clock: error: no usable time server is left" in machine.console(), 60, "the log reports it")
        assert time_server.requests == 1
        check_scheduled_backup(machine, home, tmp_path)

        assert machine.ssh(ssh_key(), "poweroff").returncode == 0
        machine.wait_until_console("the node has stopped")
        machine.wait_until_off()
