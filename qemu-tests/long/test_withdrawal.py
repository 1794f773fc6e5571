"""A rollout whose rolling restart stops before it reaches the appliance."""

import shutil
import subprocess

import pytest

from encrypted import hosts_of_helpers
from home import wait_until
from machine import Machine, node_toml, public, ssh_key
from systems import install, signed, system_of, without_sections

TIMEOUT = 600
"""A rolling restart waits five minutes for a node."""


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_system_is_withdrawn_when_another_node_does_not_return(plain_image):
    key = ssh_key("systems")
    with hosts_of_helpers() as cluster:
        # Zones restart in the order of their names.
        more = f'zone = "z9"\n[upgrade]\nkeys = ["{public(key)}"]\n[cluster]\njoin = "{cluster.invitation()}"'
        disk = plain_image.copy_with(node_toml(more=more, admin=[public(ssh_key())]))

        def entries():
            command = ["mdir", "-b", "-i", f"{disk}@@1M", "::/loader/entries"]
            return subprocess.run(command, check=True, capture_output=True, text=True).stdout.split()

        with Machine.start(disk, memory_mb=1024) as machine:
            cluster.assign(machine)
            cluster.apply_layout(3)
            small = signed(without_sections(system_of(plain_image), b".linux", b".initrd"), key)
            assert "Its signature is valid" in install(machine, small).stdout
            assert len(entries()) == 2
            machine.command("upgrade")
            wait_until(lambda: "rolling_restart" in cluster[0].run_json("status"), TIMEOUT, "the restart begins")
            cluster[1].kill_tree()

            machine.wait_until_console("the new system is withdrawn", within=TIMEOUT)
            status = machine.status()
            assert "was withdrawn" in status["rollout"] and "upgrade" not in status
            assert entries() == ["::/loader/entries/a.conf"]
        shutil.rmtree(disk.parent)
