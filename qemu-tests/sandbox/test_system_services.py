"""The services that keep the configuration, the disks, the systems and the uploads for init."""

import os
import signal
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from home import Home, wait_until
from idle_services import SYSTEM_SERVICES
from removable_disk import RemovableDisk

CAP_CHOWN, CAP_DAC_OVERRIDE = 1, 2


def wait_until_idle(home):
    wait_until(lambda: {home.services()[name]["state"] for name in SYSTEM_SERVICES} == {"idle"}, 60, "they exit")


def test_idle_node_has_no_process_for_them_and_status_starts_none():
    with Home.start() as home:
        wait_until((home.data / "trusted.nodes").exists, 60, "`console` has made its first call")
        wait_until_idle(home)
        assert home.run_json("status")["ready"]
        assert [home.services()[name]["pid"] for name in SYSTEM_SERVICES] == [None] * 4
        assert {row["name"] for row in home.run_json("caps") if row["idle"]} >= SYSTEM_SERVICES
        home.run_json("config", "set", "s3.other_regions=moon")
        wait_until_idle(home)
        # The next process knows what runs.
        assert home.run_json("config", "set", "s3.other_regions=moon")["changes"] == []
        assert "configuration: " in home.trousseau("logs", "init").stdout


@pytest.mark.parametrize("ending", ["confirm", "rollback"])
def test_unconfirmed_change_outlasts_a_crash_of_config(ending):
    with Home.start() as home:
        home.put("key", b"value")
        before = {name: home.pid(name) for name in ("init", "bus", "metadata")}
        home.run_json("config", "set", "s3.other_regions=moon", "--confirm-within", "10m")
        os.kill(home.pid("_config"), signal.SIGKILL)
        wait_until(lambda: home.services()["_config"]["restarts"] == 1, 60, "it restarts")
        home.run_json("config", ending)
        assert ("moon" in home.trousseau("config", "show").stdout) == (ending == "confirm")
        assert {name: home.pid(name) for name in before} == before


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a disk")
def test_hung_disks_service_blocks_only_its_own_commands():
    with closing(RemovableDisk(256)) as disk, Home.start() as home:
        home.run_json("disk", "add", disk.path)
        pid = home.pid("_disks")
        status = Path(f"/proc/{pid}/status").read_text()
        assert "Seccomp:\t2" in status and f"CapBnd:\t{CAP_CHOWN | CAP_DAC_OVERRIDE:016x}" in status
        assert "Name:\t_disks" in status and home.services()["_disks"]["state"] == "ready"
        assert "job._disks" in Path(f"/proc/{pid}/cgroup").read_text() or home.run_json("status")["limits_missing"]
        os.kill(pid, signal.SIGSTOP)
        command = [home.program, "--data", home.data, "disk", "drain", disk.path]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as waiting:
            with pytest.raises(subprocess.TimeoutExpired):
                waiting.wait(2)
            assert home.run_json("status")["ready"]
            assert not home.alarms()
            home.run_json("config", "set", "s3.other_regions=moon")
            home.run_json("restart", "disks")
            waiting.wait(30)
        wait_until(lambda: home.services()["_disks"]["restarts"] == 1, 60, "it restarts")
        assert str(disk.path) in home.trousseau("disk", "list").stdout
