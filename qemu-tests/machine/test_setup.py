"""The generic image: an owner claims the machine with a browser or a command, and it installs
itself."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect

from cable import CLIENT
from console import PICTURES, check_view
from drives import extra_disk
from home import Home, wait_until
from machine import SCREEN, public, ssh_key
from ports import free_port
from unconfigured import SETUP, Laptop, generic_stick, sees, setup_page, switched_on

MEMBER = "10.0.2.100:3901"
"""The address at which the machine reaches the cluster."""
LABEL = "Photos" if PICTURES else "<b>Photos</b>"
"""The label of the file system on the internal disk. It must stay text."""


def used_disk(path):
    with path.open("wb") as file:
        file.truncate(1 << 30)
    subprocess.run(["mke2fs", "-q", "-t", "ext4", "-L", LABEL, path], check=True)
    return path


def efi_file(disk, name):
    """The content of a file on the EFI partition, or None."""
    result = subprocess.run(["mtype", "-i", f"{disk}@@1M", f"::/{name}"], capture_output=True)
    return result.stdout.decode() if result.returncode == 0 else None


def put_efi_file(disk, name, content):
    subprocess.run(["mcopy", "-o", "-i", f"{disk}@@1M", "-", f"::/{name}"], input=content, check=True)


def read_qr_code(machine, picture):
    machine.screenshot(picture)
    result = subprocess.run(["zbarimg", "-q", "--raw", "--nodbus", picture], capture_output=True, text=True)
    return result.stdout.strip()


@pytest.fixture
def page():
    with setup_page() as page:
        yield page


def confirm(page):
    page.get_by_role("button", name="Continue").click()
    sees(page, "Erase and install?")
    page.get_by_label("Erase everything on nvme0n1").check()


@pytest.mark.timeout(1200)
def test_browser_installs_a_member_on_the_internal_disk(page, tmp_path):
    stick, disk, pictures = generic_stick(tmp_path), used_disk(tmp_path / "nvme"), Path(PICTURES or tmp_path)
    mesh = f"127.0.0.1:{free_port()}"
    with (
        Home.start(options=["--name", "lille", "--zone", "lille", "--mesh", mesh]) as member,
        switched_on(stick, [*SCREEN, *extra_disk(disk, "nvme")], tunnels={MEMBER: mesh}) as machine,
    ):
        url, code, _ = machine.wait_until_console(SETUP).groups()
        link = wait_until(lambda: read_qr_code(machine, pictures / "screen-setup.png"), 60, "the QR code is readable")
        assert link == f"{url}#{code}"

        page.goto(f"https://127.0.0.1:{machine.https_port}/#0000-0000-0000")
        sees(page, "wrong setup code")
        assert "nvme" not in page.content()
        page.get_by_label("Setup code").fill(code.lower())

        def is_claimed():  # A wrong code blocks its address for a moment.
            page.get_by_role("button", name="Continue").click()
            expect(page.locator("#claim button")).to_be_enabled(timeout=60_000)
            return page.get_by_label("Zone").is_visible()

        wait_until(is_claimed, 120, "the code is accepted")
        sees(page, f'ext4 "{LABEL}"')
        page.get_by_label("Name", exact=True).fill("attic")
        page.get_by_label("Zone").fill("nantes")
        page.get_by_role("radio", name="nvme0n1").check()
        page.get_by_label("Or choose its .pub file").set_input_files(ssh_key())
        sees(page, "This is a private key")
        page.get_by_label("Or choose its .pub file").set_input_files(ssh_key().with_suffix(".pub"))
        page.get_by_label("Join a cluster").check()
        member.invitation()
        token = member.run_json("invite", "--address", MEMBER)["token"]
        check_view(page, "setup-form")
        page.get_by_label("Invitation").fill(token[:-3])
        page.get_by_text("Advanced").click()
        page.get_by_label("Other settings").fill("clock.servers=[]")
        page.get_by_role("button", name="Continue").click()
        sees(page, "invalid token")
        page.get_by_label("Invitation").fill(token)
        page.get_by_label("SSH public key").fill(public(ssh_key())[:60])  # This is still valid base64.
        page.get_by_role("button", name="Continue").click()
        sees(page, "incomplete or damaged")
        page.get_by_label("SSH public key").fill(public(ssh_key()))
        confirm(page)
        assert LABEL.encode() in disk.open("rb").read(4096), "nothing is erased before the confirmation"
        check_view(page, "setup-confirm")

        # Only the cluster knows that the name is in use.
        page.get_by_role("button", name="Back").click()
        page.get_by_label("Name", exact=True).fill("lille")
        confirm(page)
        page.get_by_role("button", name="Erase and install").click()
        sees(page, "a member named lille already exists")
        page.get_by_label("Name", exact=True).fill("attic")
        confirm(page)
        page.get_by_role("button", name="Erase and install").click()
        expect(page.locator("#recovery")).to_be_visible(timeout=60_000)
        early_key = page.locator("#recovery-key").inner_text()
        assert page.locator("#progress").is_visible(), "a restart from now on must not lose the key"
        sees(page, "attic is ready")
        check_view(page, "setup-done")
        recovery_key = page.locator("#recovery-key").inner_text()
        assert recovery_key == early_key

        scan = ["ssh-keyscan", "-T", "60", "-t", "ed25519", "-p", str(machine.ssh_port), "127.0.0.1"]
        scanned = subprocess.run(scan, capture_output=True)
        host_key = subprocess.run(["ssh-keygen", "-lf", "-"], input=scanned.stdout, capture_output=True, check=True)
        sees(page, host_key.stdout.decode().split()[1])
        assert "attic" in member.trousseau("members").stdout
        machine.wait_until_console("setup ended")
        status = json.loads(machine.ssh(ssh_key(), "status", "--json").stdout)
        assert (status["node"], status["zone"]) == ("attic", "nantes")
        assert not read_qr_code(machine, pictures / "screen-summary.png")
        machine.press_power_button()
        machine.wait_until_off()
        assert recovery_key not in machine.console() and status["unlock_helpers"]
    assert efi_file(stick, "generic.txt") and efi_file(stick, "node.toml") is None
    assert efi_file(disk, "generic.txt") is None and "attic" in efi_file(disk, "node.toml")
    assert token not in efi_file(disk, "node.toml") and len(recovery_key) > 32
    assert efi_file(disk, "a.efi.extra.d/tag.cred") != efi_file(stick, "a.efi.extra.d/tag.cred")


def install(laptop, code, disk_name, *options):
    """Runs the command without the confirmation, and then with it."""
    command = ["--code", code, "--name", "attic", "--admin", ssh_key().with_suffix(".pub"), "--new-cluster",
               "--disk", disk_name, "--set", "clock.servers=[]", *options]  # fmt: skip
    laptop.wait_for_machine()
    (confirmation,) = re.findall(r"add --erase (\w+)", laptop.setup_error(*command))
    outcome = laptop.setup(*command, "--erase", confirmation)
    assert outcome["name"] == "attic" and str(CLIENT) in outcome["addresses"]
    assert laptop.setup(CLIENT, *command, "--erase", confirmation) == outcome, "repeating it is harmless"


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_command_claims_by_file_and_the_stick_may_stay(tmp_path):
    stick, disk, code = generic_stick(tmp_path), used_disk(tmp_path / "nvme"), "correct horse battery"
    put_efi_file(stick, "setup-code.txt.txt", f"{code}\r\n".encode("utf-16"))
    with Laptop(tmp_path) as laptop, switched_on(stick, [*laptop.devices, *extra_disk(disk, "nvme")]) as machine:
        assert machine.wait_until_console(SETUP)[2] == "setup-code.txt"
        install(laptop, code, "nvme0n1")
        key = machine.ssh(ssh_key(), "first-key").stdout
        assert efi_file(disk, "setup-code.txt.txt") is None and public(ssh_key()) in efi_file(disk, "node.toml")

        machine.press_keys("ctrl", "alt", "delete")
        machine.wait_until_ready_again()
        assert "starting the node on nvme0n1" in machine.console()
        assert key and machine.ssh(ssh_key(), "first-key").stdout == key
        machine.cut_power()
        assert "Trousseau".encode("utf-16-le") in (machine.directory / "settings").read_bytes(), "the boot entry"

        put_efi_file(stick, "reinstall.txt", b"")
        machine.switch_on()
        machine.wait_until_console(SETUP)
        laptop.wait_for_machine()
        disks = laptop.setup("--code", code)["disks"]
        assert "Trousseau data" in next(one["contents"] for one in disks if one["name"] == "nvme0n1")
    with switched_on(disk, bus="nvme") as machine:
        assert machine.wait_until_ready().name == "attic"


@pytest.mark.long
@pytest.mark.timeout(900)
def test_image_installs_in_place_and_is_never_claimed_again(tmp_path):
    disk = generic_stick(tmp_path)
    with Laptop(tmp_path) as laptop, switched_on(disk, laptop.devices, bus="virtio") as machine:
        install(laptop, machine.wait_until_console(SETUP)[2], "vda")
        machine.cut_power()
        subprocess.run(["mdel", "-i", f"{disk}@@1M", "::/node.toml"], check=True)
        put_efi_file(disk, "generic.txt", b"")
        machine.switch_on()
        assert machine.wait_until_ready().name == "attic"
        assert not re.search(SETUP, machine.console())
