"""Alerts and the metrics for Prometheus come from `monitor`, which can only read."""

import os
import signal

import pytest

from console import console_options, scrape
from guests import HTTPD, image, install
from home import Home, wait_until, wait_until_passes

READ_ONLY = {
    "init:status", "orchestrator:status", "app-spawner:status", "membership:members", "metadata:monitor",
    "block-store:room", "s3-frontend:traffic", "web:traffic", "portmap:mappings", "reach:results",
}


@pytest.fixture
def home():
    with Home.start(options=console_options()) as home:
        yield home
        assert not home.services()["_monitor"]["denied"]


def state(home):
    return home.services()["_monitor"]["state"]


def test_monitor_and_notifier_have_no_path_to_init(home):
    assert set(home.run_json("caps", "--can", "monitor", "init")["reachable"]) == READ_ONLY
    reachable = home.run_json("caps", "--can", "notifier", "init")["reachable"]
    assert [name for name in reachable if name.startswith(("console", "init"))] == ["init:status"]


def test_scrape_starts_it_and_status_does_not_need_it(home):
    assert home.run_json("status")["ready"] and state(home) == "idle"
    assert scrape(home, home.ready)[0] == 200 and state(home) == "ready"

    def assert_complete():
        text = scrape(home, home.ready)[1]
        for metric in "connections", "disk_free_bytes", "drive_problems", "shard_leader", "leased_reads_total":
            assert f"\ntrousseau_{metric}{{" in text

    wait_until_passes(assert_complete)
    assert not home.alarms()
    pid = home.pid("_monitor")
    os.kill(pid, signal.SIGSTOP)
    assert home.run_json("status")["disk"]["free_bytes"] and home.pid("_monitor") == pid
    os.kill(pid, signal.SIGKILL)
    assert scrape(home, home.ready)[0] == 200


def test_findings_follow_a_server_and_its_backup(home, tmp_path):
    def alerts():
        return [one for one in home.run_json("findings")["findings"] if "backup of server box" in one["subject"]]

    assert not alerts()
    pid = home.pid("_monitor")
    install(home, "box", image(tmp_path / "box.tar", HTTPD))
    wait_until(alerts, 30, "the server has no backup")
    home.run_json("backup", "--server", "box")
    wait_until(lambda: not alerts(), 30, "the time of the backup is read")
    assert home.pid("_monitor") == pid


@pytest.mark.long
@pytest.mark.timeout(600)
def test_monitor_stops_after_its_last_call(home):
    assert scrape(home, home.ready)[0] == 200
    wait_until(lambda: state(home) == "idle", 200, "the service exits")
    assert scrape(home, home.ready)[0] == 200 and home.services()["_monitor"]["restarts"] == 0


def test_status_says_when_checks_have_timed_out(home):
    pid = home.pid("metadata")
    os.kill(pid, signal.SIGSTOP)
    try:
        assert home.run_json("status")["incomplete"] is True
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_until(lambda: "incomplete" not in home.run_json("status"), 60, "all checks finish")
