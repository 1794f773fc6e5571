"""Several computers on one network boot the image and form a cluster. With three of
them, any one can fail.

After booting, the third machine gets a time that is minutes ahead of the others, so its clock
jumps.
"""

import json
import re
import time
from contextlib import contextmanager
from functools import partial
from itertools import cycle

import pytest

from cable import Lan
from cluster import Writers
from home import wait_until
from machine import BOOT_TIMEOUT, Image, Machine, node_toml, public, ssh_key
from replicated import append_and_sync, output, shell, shell_image
from ssh import server_command
from systems import fingerprint, install, make_system, signed, system_of, with_correct_digest, without_sections
from time_server import TimeServer

MEMBERSHIP_TIMEOUT = 300
"""Seconds; three emulated computers share the CPUs."""
MARKER = b"never in the clear between two nodes"
BODIES = {f"size/{len(body)}": body for body in (MARKER, MARKER * 2_000, MARKER * 60_000)}
"""Inline, packed, and in separate blocks."""
AHEAD_S = 300
"""The third clock is ahead by this many seconds. That is below the clock skew at which requests
from clients with a correct clock are refused."""


def configuration(number, lan, time_server, join=None):
    """The text of the machine's node.toml."""
    lines = [
        f'zone = "z{number}"',
        "[cluster]",
        f'mesh = "{lan.cables[number].client}:3901"',
        *([f'join = "{join}"'] if join else []),
    ]
    clock = [time_server.address] if number == 2 else []
    return node_toml(name=f"n{number}", more="\n".join(lines), admin=[public(ssh_key())], clock=clock)


def start_machine(image, number, lan, time_server, join=None):
    disk = image.copy_with(configuration(number, lan, time_server, join))
    machine = Machine(disk, devices=lan.cables[number].devices)
    machine.switch_on()
    return machine


def run_command(machine, *args):
    """Runs an operator's command over ssh, and retries until it succeeds."""
    def succeeded():
        result = machine.ssh(ssh_key(), *args)
        print(result.stderr, end="")
        return result.returncode == 0 and (result.stdout or " ")

    return wait_until(succeeded, MEMBERSHIP_TIMEOUT, f"{args} succeeds")


@contextmanager
def filled_cluster(image, lan):
    """One machine on each cable of the network, with BODIES stored and read through all of them."""
    time_server = TimeServer(ahead_s=AHEAD_S)
    machines = [start_machine(image, 0, lan, time_server)]
    try:
        machines[0].wait_until_ready()
        tokens = [run_command(machines[0], "invite").split("\n")[0] for _ in lan.cables[1:]]
        machines += [start_machine(image, number, lan, time_server, token) for number, token in enumerate(tokens, 1)]
        for machine in machines[1:]:
            machine.wait_until_ready()
        form_cluster(machines)
        for machine, (key, body) in zip(cycle(machines), BODIES.items()):
            machine.wait_until_serving()
            machine.put(key, body)
        assert_readable_everywhere(machines, BODIES)
        yield machines
    finally:
        for machine in machines:
            machine.end()
            machine.disk.unlink()
            machine.disk.parent.rmdir()


def assert_replicated_and_encrypted(lan):
    """Returns the number of bytes that the machines have exchanged."""
    traffic_bytes = sum(map(len, lan.captured))
    assert traffic_bytes > (len(lan.cables) - 1) * sum(map(len, BODIES.values())), "each block went to all other nodes"
    assert not [frame for frame in lan.captured if MARKER in frame], "traffic between nodes is encrypted"
    return traffic_bytes


def test_two_machines_form_a_cluster(plain_image, tmp_path):
    lan = Lan(tmp_path, 2)
    with filled_cluster(plain_image, lan) as machines:
        assert_replicated_and_encrypted(lan)
        # Shares these machines, because a boot is expensive.
        assert_only_trusted_systems_are_passed_on(*machines, system_of(plain_image))


def trust(machine, key):
    run_command(machine, "config", "set", f"'upgrade.keys+={public(key)}'")


def status(machine):
    return json.loads(run_command(machine, "status --json"))


def assert_only_trusted_systems_are_passed_on(first, second, system):
    """The system is only a few pieces long, and cannot boot."""
    key, other_key = ssh_key("systems"), ssh_key("other")
    small = without_sections(system, b".linux", b".initrd")
    small = with_correct_digest(small[:-96] + bytes(range(256)) * 1_000 + small[-96:])
    trust(first, key)
    assert status(first)["upgrade_keys"] == [fingerprint(key)]
    forged = bytearray(signed(small, key))
    forged[-1000] ^= 1
    for refused, reason in [
        (small, "is not signed"),
        (signed(small, other_key), f"is signed with the key {fingerprint(other_key)}"),
        (with_correct_digest(forged), "its signature is invalid"),
    ]:
        assert reason in install(first, refused).stderr
    assert "upgrade" not in status(first)

    assert "Its signature is valid" in install(first, signed(small, key)).stdout
    first.ssh(ssh_key(), "upgrade")
    wait_until(lambda: "n1 refuses the system" in status(first)["rollout"], BOOT_TIMEOUT, "the refusal")
    assert "trusts no key" in status(first)["rollout"] and "upgrade" not in status(second)
    trust(second, key)
    first.ssh(ssh_key(), "upgrade")
    second.wait_until_console("installed the system from n0")
    upgrade = wait_until(lambda: status(second).get("upgrade"), 60, "init knows the new system")
    assert "`trousseau cluster upgrade` starts it" in upgrade
    # Two nodes cannot restart in turn, so the rollout ends here.
    wait_until(lambda: "No node was restarted" in status(first)["rollout"], BOOT_TIMEOUT, "the rollout ends")
    assert "n1 refuses" not in status(first)["rollout"]
    assert status(first)["rollout"].endswith("next boot of: this node, n1")


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_one_upload_upgrades_all_appliances(tmp_path):
    """The machines trust the key of their image, as those of a distributor do."""
    signing = ["--sign", ssh_key("systems")]
    image = Image(node_toml(), directory=tmp_path, options=signing, with_firmware=True)
    with filled_cluster(image, Lan(tmp_path, 3)) as machines:
        assert "Its signature is valid" in install(machines[1], make_system(*signing)).stdout
        for _ in range(2):
            run_command(machines[1], "upgrade")
        for machine in machines:
            machine.wait_until_console("rebooting into the installed system", within=900)
            machine.wait_until_ready_again()
            assert "the new system is confirmed" in machine.console()
        wait_until(lambda: "rolling_restart" not in status(machines[0]), MEMBERSHIP_TIMEOUT, "the restart ends")
        assert not [machine for machine in machines if "upgrade" in status(machine)]
        assert_readable_everywhere(machines, BODIES)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_cluster_of_three_machines_survives_a_loss(plain_image, tmp_path, report):
    lan = Lan(tmp_path, 3)
    with filled_cluster(plain_image, lan) as machines:
        # The jump may come before or after the machine was ready.
        jumped = re.compile(r"clock: info: stepped the clock by [23]\d\d\.\d+ s")
        wait_until(lambda: jumped.search(machines[2].console()), BOOT_TIMEOUT, "the clock of the third one jumps")

        traffic_bytes = assert_replicated_and_encrypted(lan)

        machines[1].cut_power()
        survivors = [machines[0], machines[2]]
        during_outage = {f"while-away/{number}": MARKER * 1_000 * (number + 1) for number in range(2)}
        for machine, (key, body) in zip(survivors, during_outage.items(), strict=True):
            machine.wait_until_serving()
            machine.put(key, body)
        assert_readable_everywhere(survivors, BODIES | during_outage)

        machines[1].switch_on()
        machines[1].wait_until_ready()
        assert_readable_everywhere(machines, BODIES | during_outage)
        assert_replicated_and_encrypted(lan)
        report(
            f"three machines, {traffic_bytes / 1e6:.1f} MB between them "
            f"for {sum(map(len, BODIES.values())) / 1e6:.1f} MB of objects; "
            "one was lost and came back"
        )


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_application_survives_power_cuts_of_its_machine(plain_image, tmp_path, report):
    def run(machine, script):
        return shell(f"127.0.0.1:{machine.guest_ports[8080]}", script, timeout=10)

    def hosting_machine():
        [state] = json.loads(machines[0].ssh(ssh_key(), "status --json").stdout or "{}").get("applications") or [{}]
        is_safe = state.get("serving") and len(state["can_restart_on"]) == 2
        return is_safe and machines[int(state["node"][1:])]

    def append(client, iteration):
        if run(machines[client], append_and_sync(line := f"{client}-{iteration}", "lines")) == (0, ""):
            acknowledged.append(line)

    def wait_for_lines():
        count = len(acknowledged) + len(machines)  # Requests in progress do not count.
        wait_until(lambda: len(acknowledged) > count, MEMBERSHIP_TIMEOUT, "a write", interval_max=0.2)

    acknowledged = []
    with filled_cluster(plain_image, Lan(tmp_path, 3)) as machines:
        ssh = partial(machines[0].ssh, ssh_key(), timeout=600)
        options = "--name notes --listen 0.0.0.0:8080 --disk 128 --wait 240 --yes"
        assert "is replicated" in server_command(ssh, f"install {options}", shell_image(tmp_path / "shell.tar"))
        with Writers(3, append, pause=0.5):
            for _ in range(2):
                machine = wait_until(hosting_machine, MEMBERSHIP_TIMEOUT, "both other machines can take over")
                wait_for_lines()
                machine.cut_power()
                start = time.monotonic()
                wait_for_lines()
                report(f"writes continue {time.monotonic() - start:.0f} s after the power cut")
                machine.switch_on()
                machine.wait_until_ready()
        lines = output(f"127.0.0.1:{machines[0].guest_ports[8080]}", "cat /srv/lines").split()
        assert set(acknowledged) <= set(lines)


def form_cluster(machines):
    """Applies a layout with one copy of each block on each machine."""
    first = machines[0]
    for number in range(len(machines)):
        run_command(first, "layout", "assign", f"n{number}")
    run_command(first, "layout", "copies", len(machines))
    run_command(first, "layout", "apply")
    wait_until(lambda: '"moving"' not in run_command(first, "layout", "--json"), BOOT_TIMEOUT, "all blocks have moved")


def assert_readable_everywhere(machines, bodies):
    for number, machine in enumerate(machines):
        machine.wait_until_serving()
        for key, body in bodies.items():
            assert machine.get(key) == body, f"{key} on machine {number}"
