"""An idle node stays below its memory limit, because unused services have no process."""

import os
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from browser import browse
from console import console_options, fetch
from home import Home, is_alive, program, wait_until
from idle_services import connect_to_backup
from ports import free_port

IDLE_KB_MAX = 40 * 1024
SETTLE_S = 30
"""The limit applies this long after the start."""


@pytest.fixture
def home():
    with Home.start(options=console_options()) as home, home.without_restarts():
        yield home


def state(home, name):
    return home.services()[name]["state"]


@pytest.mark.skipif("debug" in program().parts, reason="the limit applies to release builds")
def test_idle_node_uses_at_most_40_mib(tmp_path, report):
    # Other nodes that run the same file would share its pages, and lower this node's figure.
    built = shutil.copy(program(), tmp_path)
    two_cores = ["taskset", "-c", ",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))]
    with Home.start(built=built, inside=two_cores, options=console_options()) as home:
        time.sleep(SETTLE_S)
        status = home.run_json("status")
    os.unlink(built)
    report(f"{status['memory_kb'] / 1024:.1f} MiB")
    used = {service["name"]: service["memory_kb"] for service in status["services"]}
    assert status["ready"] and used["init"] and used["metadata"]
    assert status["memory_kb"] <= IDLE_KB_MAX, used


def test_backup_runs_only_while_it_has_clients(home, tmp_path):
    assert state(home, "backup") == "idle"
    home.put("key", b"value")
    with connect_to_backup(home):
        pid = home.pid("backup")
        time.sleep(12)  # longer than its idle timeout
        assert is_alive(pid)
    wait_until(lambda: not is_alive(pid) and state(home, "backup") == "idle", 60, "the service exits")
    assert home.run_json("backup", tmp_path / "backup")["versions"] == 1


def test_first_requests_start_pages(home):
    assert state(home, "pages") == "idle"
    with ThreadPoolExecutor(8) as threads:
        assert set(threads.map(lambda _: fetch(home, "/")[0], range(8))) == {200}
    assert state(home, "pages") == "ready"


def test_first_tls_connection_starts_pages(tmp_path):
    port, root = free_port(), tmp_path / "root.pem"
    with Home.start(options=["--https", f"127.0.0.1:{free_port()}", "--console", f"0.0.0.0:{port}"]) as home:
        root.write_text(home.certificate_authority())
        assert state(home, "pages") == "idle"
        assert browse(port, "localhost", root)[0] == 200


def test_caps_show_the_rights_of_an_idle_service(home):
    def caps():
        rows = home.run_json("caps")
        assert sorted(row["name"] for row in rows) == sorted(home.services())
        assert not [row for row in rows if row["alarm"]]
        return next(row for row in rows if row["name"] == "backup")

    idle, text = caps(), home.trousseau("caps").stdout
    assert re.search(r"^backup +idle +0 +none +\d+ allowed +none$", text, re.MULTILINE), text
    assert re.search(r"^  backup +metadata:backup block-store:object-blocks$", text, re.MULTILINE), text
    with connect_to_backup(home):
        running = caps()
        assert (running["idle"], running["pid"]) == (False, home.pid("backup")) and running["actual"]
    assert idle == running | {"idle": True, "pid": None, "given": [], "actual": [], "descriptors": 0}


def test_commands_accept_an_idle_service(home):
    assert home.run_json("fds", "pages") == []
    assert home.run_json("trace", "pages", "--seconds", 1)["calls"] == []
    metrics = {row["metric"]: row["value"] for row in home.run_json("metrics") if row["of"] == "pages"}
    assert (metrics["ready"], metrics["memory_proportional_bytes"], metrics["descriptors"]) == (1, 0, 0)
    assert home.run_json("restart", "pages") == {"restarted": "pages"}
    wait_until(lambda: state(home, "pages") == "ready", 60, "the service starts")


@pytest.mark.long
@pytest.mark.timeout(600)
def test_pages_stops_after_its_last_connection(home):
    with closing(HTTPConnection(urlsplit(home.ready["console"]).netloc, timeout=60)) as browser:
        for pause_s in (50, 50, 0):  # together longer than its idle timeout
            browser.request("GET", "/")
            assert browser.getresponse().read()
            time.sleep(pause_s)
        pid = home.pid("pages")
    wait_until(lambda: not is_alive(pid), 120, "the service exits")
    wait_until(lambda: state(home, "pages") == "idle", 60, "the service is idle")
    assert fetch(home, "/")[0] == 200
