"""cgroup v2 in the machine: a service that exceeds its limits is contained and restarted, with
little effect on the others."""

import time

import pytest

from home import hostile_manifest
from machine import Image, Machine, node_toml

GREEDY = {
    "eater": ("memory-flood", "memory limit"),
    "forker": ("fork", "filter violation fork"),
    "spinner": ("processor-flood", "hang"),
}
"""Service → what it attempts after each start, and why it is terminated."""


def manifest(directory, name, number):
    attempt, _ = GREEDY[name]
    return hostile_manifest(directory, name, number, attempt, "s3-frontend", amount=1 << 30)


@pytest.mark.timeout(600)
def test_greedy_services_are_contained_and_others_serve(tmp_path, report):
    image = Image(node_toml(), services=[manifest(tmp_path, name, number) for number, name in enumerate(GREEDY)])
    with Machine(image.copy(), bus="sata", processors=2) as machine:
        machine.switch_on()
        # These services may keep the node from reporting ready, but it must serve requests.
        machine.wait_until_serving()
        durations = []
        for number in range(20):
            start = time.monotonic()
            machine.put("meanwhile", bytes([number]) * 50_000)
            assert machine.get("meanwhile") == bytes([number]) * 50_000
            durations.append(time.monotonic() - start)
        for name, (_, reason) in GREEDY.items():
            machine.seen = 0
            machine.wait_until_console(rf"{name}\b.*{reason}")
        report(
            f"put and get next to memory, fork and CPU hogs: "
            f"median {sorted(durations)[10] * 1000:.0f} ms, slowest {max(durations) * 1000:.0f} ms"
        )
    image.remove()
