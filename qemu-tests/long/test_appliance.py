"""The life of an appliance: setup in a browser, a dead disk, an upgrade, and a theft."""

import re

import pytest

from drives import disks, drives, extra_disk, new_drive
from encrypted import HEADER_BYTES, decrypt, extract_data_partition, hosts_of_helpers, volume_key, written_sectors
from home import wait_until
from machine import READY, public, ssh_key
from samples import bytes_of
from systems import fingerprint, install, make_system
from unconfigured import SETUP, generic_stick, sees, setup_page, switched_on

TIMEOUT = 600
MARKER = b"a thief must not read this"
OBJECTS = {f"large-{number}": bytes_of(700_000, number) + MARKER + bytes_of(300_000, -number) for number in range(8)}
"""They are random, so that compression does not hide the marker."""
SMALL = MARKER + bytes_of(500)


def set_up(machine, token, trusted_key):
    """Returns the recovery key."""
    code = machine.wait_until_console(SETUP)[2]
    with setup_page() as page:
        page.goto(f"https://127.0.0.1:{machine.https_port}/#{code}")
        page.get_by_label("Name", exact=True).fill("attic")
        page.get_by_label("Zone").fill("nantes")
        page.get_by_role("radio", name="nvme0n1").check()
        for serial in ("left", "right"):
            page.get_by_role("checkbox", name=f"serial {serial}").check()
        page.get_by_label("SSH public key").fill(public(ssh_key()))
        page.get_by_label("Join a cluster").check()
        page.get_by_label("Invitation").fill(token)
        page.get_by_text("Advanced").click()
        page.get_by_label("Other settings").fill(f"clock.servers=[]\nupgrade.keys+={public(trusted_key)}")
        page.get_by_role("button", name="Continue").click()
        sees(page, "Its disks will be encrypted")
        assert re.findall(r"serial (\w+)", page.locator("#erased").inner_text()) in (
            ["system", "left", "right"],
            ["system", "right", "left"],
        )
        page.get_by_label(re.compile(r"Erase everything on nvme0n1, sd., sd.\.")).check()
        page.get_by_role("button", name="Erase and install").click()
        sees(page, re.compile("attic is ready|Setup has failed"))
        assert page.locator("#done").is_visible(), page.locator("#error").inner_text()
        return page.locator("#recovery-key").inner_text()


def extra_disks(machine):
    return {disk["path"]: disk for disk in disks(machine) if disk.get("path")}


def wait_for_all_blocks(machine, host, paths):
    """Waits until these disks together have as many blocks as a node that has all."""
    def counts():
        found = extra_disks(machine)
        return [found[path]["blocks"] or 0 for path in paths]

    wait_until(
        lambda: sum(counts()) >= len(host.blocks()) > 0,
        TIMEOUT,
        lambda: f"{len(host.blocks())} blocks are on {paths}: {extra_disks(machine)}",
    )
    assert all(counts())


def wait_until_unlocked(machine):
    machine.wait_until_console("a member has unlocked the disk")
    machine.wait_until_console(READY)
    machine.wait_until_serving()
    for name, body in (OBJECTS | {"small": SMALL, "encrypted": SMALL}).items():
        assert machine.get(name) == body, name


def fill(machine, cluster):
    """Returns the paths of the disks `left` and `right`."""
    machine.name = "attic"
    machine.s3_key = cluster[0].ready["access_key"], cluster[0].ready["secret_key"]
    cluster.assign(machine)
    cluster.apply_layout(3)
    machine.wait_until_serving()
    for name, body in (OBJECTS | {"small": SMALL}).items():
        machine.put(name, body)
    machine.put("encrypted", SMALL, ServerSideEncryption="AES256")
    found = drives(machine)
    [left], [right] = found["left"]["paths"], found["right"]["paths"]
    wait_for_all_blocks(machine, cluster[0], [left, right])
    assert machine.status()["unlock_helpers"] == ["n0", "n1"]
    return left, right


def boot_without_a_disk(machine, cluster, kept, removed):
    machine.switch_on()
    machine.wait_until_console("starting the node on nvme0n1")
    wait_until_unlocked(machine)
    assert extra_disks(machine)[removed]["state"] == "missing"
    assert f"Disk {removed} is missing" in machine.command("status")
    wait_for_all_blocks(machine, cluster[0], [kept])
    machine.command("disk", "remove", removed, "--accept-loss")
    assert list(extra_disks(machine)) == [kept]


def upgrade(machine, old_key, new_key):
    """The appliance trusts the key of its running system, so its keys show which system runs."""
    assert machine.status()["upgrade_keys"] == [fingerprint(new_key), fingerprint(old_key)]
    result = install(machine, make_system("--sign", new_key))
    assert "Its signature is valid" in result.stdout, result
    machine.command("upgrade")
    machine.wait_until_console("rebooting into the installed system", within=TIMEOUT)
    machine.wait_until_console("the next boot starts the system on nvme0n1")
    machine.wait_until_reboot()
    wait_until_unlocked(machine)
    wait_until(lambda: "the new system is confirmed" in machine.console(), TIMEOUT, "the system is confirmed")
    wait_until(lambda: "rolling_restart" not in machine.status(), TIMEOUT, lambda: machine.command("status"))
    status = machine.status()
    assert status["upgrade_keys"] == [fingerprint(new_key)] and "upgrade" not in status


def search_as_a_thief(stolen, system, host, token, recovery_key):
    master_key = (host.data / "metadata/encryption-keys").read_text().split()[-1]
    partition = extract_data_partition(system, system.with_name("partition"))
    key = volume_key(partition, recovery_key)
    secrets = {
        "the marker": MARKER,
        "the root secret key": host.ready["secret_key"].encode(),
        "the master key": master_key.encode(),
        "the master key's bytes": bytes.fromhex(master_key),
        "the invitation": token.encode(),
        "the recovery key": recovery_key.encode(),
        "the volume key": key,
    }
    for disk in stolen:
        content = b"".join(sector for _, sector in written_sectors(disk))
        assert len(content) > 1_000_000, f"{disk.name} was not used"
        assert not [name for name, secret in secrets.items() if secret in content], disk.name

    # The same search succeeds without encryption.
    assert any(MARKER in path.read_bytes() for path in host.blocks().values())
    sectors = written_sectors(partition)
    rescued = b"".join(decrypt(key, offset, sector) for offset, sector in sectors if offset >= HEADER_BYTES)
    for name in ("the marker", "the master key"):
        is_found = secrets[name] in rescued
        assert is_found, name


def boot_after_the_revocation(machine, cluster):
    cluster[0].run_json("node", "revoke", "attic")
    wait_until(lambda: "revocation_unconfirmed_by" not in cluster[0].run_json("status"), TIMEOUT, "n1 confirms")
    machine.switch_on()
    machine.wait_until_console("the next boot starts the system on nvme0n1")
    refusals = [home.log().count("invalid datagram") for home in cluster]
    machine.wait_until_console("locked name=attic helpers=n0,n1")
    for home, before in zip(cluster, refusals, strict=True):
        wait_until(lambda: home.log().count("invalid datagram") > before, TIMEOUT, f"{home.name} refuses")
    assert machine.status()["disk_encryption"] == "locked"
    assert "has unlocked the disk" not in machine.console()


@pytest.mark.long
@pytest.mark.timeout(3000)
def test_from_the_stick_to_the_thief(tmp_path):
    old_key, new_key = ssh_key("systems"), ssh_key("other")
    stick = generic_stick(tmp_path, options=["--sign", old_key])
    system, left, right = (new_drive(tmp_path / name) for name in ("system", "left", "right"))
    # The firmware prefers the stick. OVMF deletes the boot entries of disks without a boot index.
    remaining = [*extra_disk(system, "nvme", "bootindex=1"), *extra_disk(left, "sata", "bus=ide.0")]
    devices = [*remaining, *extra_disk(right, "sata", "bus=ide.1")]
    # The hosts' network namespace has no other route, so it isolates the machine.
    with hosts_of_helpers() as cluster, switched_on(stick, devices, is_isolated=False) as machine:
        token = cluster.invitation()
        recovery_key = set_up(machine, token, new_key)
        kept, removed = fill(machine, cluster)
        machine.press_power_button()
        machine.wait_until_off()
        assert "cannot unmount" not in machine.console() and recovery_key not in machine.console()

        machine.devices = remaining
        boot_without_a_disk(machine, cluster, kept, removed)
        upgrade(machine, old_key, new_key)

        machine.cut_power()
        search_as_a_thief([stick, system, left, right], system, cluster[0], token, recovery_key)
        boot_after_the_revocation(machine, cluster)
