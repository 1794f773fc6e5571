"""Three computers boot the image from their firmware in one network. They form one cluster, and any
of them can fail.

The third one gets another time than the others, minutes ahead, after its start: its clock jumps.
"""

import re

import pytest

from cable import Lan
from home import wait_until
from machine import BOOT_WITHIN, Image, Machine, node_toml, public, ssh_key
from time_server import TimeServer

KNOWN_WITHIN = 300
"""Seconds; three emulated computers share the CPUs."""
MARK = b"never in the clear between two nodes"
BODIES = {f"size/{len(body)}": body for body in (MARK, MARK * 2_000, MARK * 60_000)}
"""Inline, packed, and in separate blocks."""
AHEAD_S = 300
"""The third clock is ahead by this time. It is less than the difference at which requests of
clients with a correct clock are refused."""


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


def switched_on(number, lan, time_server, join=None):
    image = Image(configuration(number, lan, time_server, join))
    try:
        machine = Machine(image.copy(), devices=lan.cables[number].devices, processors=1)
    finally:
        image.remove()
    machine.switch_on()
    return machine


def run_command(machine, *words):
    """Runs an operator's command by ssh, repeatedly until it succeeds."""
    def succeeded():
        done = machine.ssh(ssh_key(), *words)
        print(done.stderr, end="")
        return done.returncode == 0 and (done.stdout or " ")

    return wait_until(succeeded, KNOWN_WITHIN, f"{words} succeeds")


@pytest.mark.timeout(1800)
def test_cluster_of_three_machines_survives_a_loss(tmp_path, report):
    lan, time_server = Lan(tmp_path, 3), TimeServer(ahead_s=AHEAD_S)
    machines = [switched_on(0, lan, time_server)]
    try:
        machines[0].wait_until_ready()
        tokens = [run_command(machines[0], "invite").split("\n")[0] for _ in range(2)]
        machines += [switched_on(number, lan, time_server, token) for number, token in enumerate(tokens, 1)]
        for machine in machines[1:]:
            machine.wait_until_ready()
        form_cluster(machines)
        for machine, (key, body) in zip(machines, BODIES.items(), strict=True):
            machine.wait_until_serving()
            machine.put(key, body)
        is_read_everywhere(machines, BODIES)
        # The jump may come before or after the machine was ready.
        jumped = re.compile(r"clock: info: the clock was [23]\d\d\.\d+ s behind and is set")
        wait_until(lambda: jumped.search(machines[2].console()), BOOT_WITHIN, "the clock of the third one jumps")

        between = sum(map(len, lan.captured))
        assert between > 2 * sum(map(len, BODIES.values())), "each block went to two others"
        assert not [frame for frame in lan.captured if MARK in frame], "what is between two nodes is encrypted"

        machines[1].cut_power()
        left = [machines[0], machines[2]]
        while_away = {f"while-away/{number}": MARK * 1_000 * (number + 1) for number in range(2)}
        for machine, (key, body) in zip(left, while_away.items(), strict=True):
            machine.wait_until_serving()
            machine.put(key, body)
        is_read_everywhere(left, BODIES | while_away)

        machines[1].switch_on()
        machines[1].wait_until_ready()
        is_read_everywhere(machines, BODIES | while_away)
        assert not [frame for frame in lan.captured if MARK in frame], "what is between two nodes is encrypted"
        report(
            f"three machines, {between / 1e6:.1f} MB between them "
            f"for {sum(map(len, BODIES.values())) / 1e6:.1f} MB of objects; "
            "one was lost and came back"
        )
    finally:
        for machine in machines:
            machine.end()
            machine.disk.unlink()
            machine.disk.parent.rmdir()


def form_cluster(machines):
    """Applies a layout with three copies of each block, one on each machine."""
    first = machines[0]
    for number in range(len(machines)):
        run_command(first, "layout", "assign", f"n{number}")
    run_command(first, "layout", "copies", "3")
    run_command(first, "layout", "apply")
    wait_until(lambda: '"moving"' not in run_command(first, "layout", "--json"), BOOT_WITHIN, "all blocks are in place")


def is_read_everywhere(machines, bodies):
    for number, machine in enumerate(machines):
        machine.wait_until_serving()
        for key, body in bodies.items():
            assert machine.get(key) == body, f"{key} at the machine {number}"
