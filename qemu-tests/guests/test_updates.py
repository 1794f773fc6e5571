"""The trial of an update, the previous version, crash loops, and sync(2) with local data."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from guests import HTTPD, app_install, get, image, install
from home import Home, wait_until
from ports import free_port
from replicated import crash_loops, output, shell_image
from small_disk import small_disk

SANDBOXES = pytest.mark.parametrize("name, options", [("box", []), ("plain", ["--single-user"])])
FRAGILE = "httpd -p 8080; until test -e /srv/fail; do sleep 0.1; done; sleep 1; exit 1"
"""It runs until `begin_crash_loop`, because `install` fails unless it sees the program ready."""


@pytest.fixture(scope="module")
def node():
    """It has its own file system, which no other test flushes."""
    with small_disk() as disk, Home(web_domains=[]) as home:
        home.data = disk / "data"
        home.run()
        yield home


def row_of(node, name):
    return next(row for row in node.run_json("apps") if row["name"] == name)


def begin_crash_loop(node, name):
    for volume in node.data.glob(f"server:{name}:*/**/srv"):
        (volume / "fail").touch()
    wait_until(lambda: crash_loops(node) == [name], 30, node.log)


def test_update_with_a_dying_back_end_is_rolled_back(node, tmp_path):
    def deploy(script, *options, fails=False):
        common = {"image": "a:1", "restart": "always", "volumes": ["data:/srv"], "stop_signal": "SIGKILL"}
        compose.write_text(json.dumps({"services": {"proxy": common, "back": common | {"command": [script]}}}))
        return install(node, "shop", compose, file, "--site", "shop", *options, fails=fails)

    compose = tmp_path / "compose.yaml"
    file = image(tmp_path / "a.tar", HTTPD, {"srv/page": b"old"}, name="a:1")
    deploy("sleep 600")
    with ThreadPoolExecutor() as pool:
        update = pool.submit(deploy, "echo migrated | tee /srv/page; sleep 5; exit 1", fails=True)
        wait_until(lambda: "back | migrated" in node.log(), 60, node.log)
        assert b"old" in node.visit("shop.localhost", "/page"), "a visitor waits for the rollback"
        assert "back exited with status 1" in update.result()
    assert row_of(node, "shop")["version"] == 1

    exits_once = "mkdir /srv/once && sleep 2 && exit 1; until test -e /srv/fail; do sleep 0.2; done; exit 1"
    deploy(exits_once, "--watch", 8)
    assert (row_of(node, "shop")["state"], crash_loops(node)) == ("ready", [])
    (node.data / "server:shop:2/volumes/data/fail").touch()
    wait_until(lambda: crash_loops(node) == ["shop"], 30, node.log)
    assert [row_of(node, "shop")[key] for key in ("state", "health")] == ["crashing", "back crashing"]
    status = node.trousseau("status").stdout
    assert "shop is in a crash loop" in status and "app rollback shop --at previous" in status
    node.run_json("restore", "shop", "--at", "previous", "--yes", "--watch", 0)
    assert (row_of(node, "shop")["state"], crash_loops(node)) == ("ready", [])


def test_command_and_clients_wait_for_a_slow_previous_version(node, tmp_path):
    address, compose = f"127.0.0.1:{free_port()}", tmp_path / "compose.yaml"
    common = {"image": "a:1", "stop_signal": "SIGKILL"}
    slow = {
        "command": ["echo version ${STATUS:-0}; test ${STATUS:-0} = 0 && sleep 6 && exec httpd -f -p 81 -h /srv"],
        "healthcheck": {"test": ["CMD", "busybox", "wget", "-qO-", "http://127.0.0.1:81/page"]},
    }
    compose.write_text(json.dumps({"services": {"front": common, "slow": common | slow}}))
    file = image(tmp_path / "a.tar", HTTPD, {"srv/page": b"old"}, name="a:1")
    app_install(node, "late", compose, file, "--port", "front:8080", "--listen", f"{address}:slow:81")

    def visit():
        wait_until(lambda: "slow | version 1" in node.log(), 60, node.log)
        return get(address, "page")

    with ThreadPoolExecutor() as pool:
        page = pool.submit(visit)
        failed = node.trousseau("app", "set", "late", "--env=STATUS=1", "--restart-all", "--yes", within=120)
        assert failed.stderr.endswith("Nothing has changed.\n"), failed.stderr
        assert (row_of(node, "late")["health"], page.result()) == ("healthy", "old")
    node.run_json("uninstall", "late")


def test_program_that_dies_after_it_is_ready_is_noticed(node, tmp_path):
    file = tmp_path / "a.tar"
    install(node, "brief", image(file, HTTPD), "--single-user")
    image(file, "httpd -p 8080; sleep 2; exit 1")
    assert "Nothing has changed" in install(node, "brief", file, fails=True)
    install(node, "brief", image(file, FRAGILE), "--watch", 0)
    begin_crash_loop(node, "brief")
    assert row_of(node, "brief")["state"] == "crashing"
    node.run_json("uninstall", "brief")


def test_first_version_has_no_previous_one_to_advise(node, tmp_path):
    install(node, "first", image(tmp_path / "a.tar", FRAGILE), "--single-user")
    begin_crash_loop(node, "first")
    status = node.trousseau("status").stdout
    assert "logs first`" in status and "--at previous" not in status
    node.run_json("uninstall", "first")


@SANDBOXES
def test_one_previous_version_is_kept_and_can_be_restored(node, tmp_path, name, options):
    address, file = f"127.0.0.1:{free_port()}", tmp_path / "a.tar"
    for version in "123":
        image(file, f"cat /version >>/srv/starts; {HTTPD}", {"version": version.encode()})
        install(node, name, file, "--listen", address, "--watch", 0, *options)
    install(node, name, image(file, "exit 1"), fails=True)
    kept = [*node.data.glob(f"server:{name}:*"), *node.data.glob(f"servers.d/{name}.?")]
    assert sorted(path.name[-1] for path in kept) == ["2", "2", "3", "3"]
    for _ in range(2):  # An operator repeats the command.
        before = get(address, "starts")
        replaced = node.run_json("restore", name, "--at", "previous", "--yes", "--watch", 0)["former_data"]
        assert (get(address, "starts"), Path(replaced, "srv/starts").read_text()) == ("122", before)


@SANDBOXES
def test_sync_flushes_the_data_and_not_the_host(node, tmp_path, name, options):
    def is_flushed(path):
        return b"delalloc" not in subprocess.check_output(["/usr/sbin/filefrag", "-v", path])

    address, name = f"127.0.0.1:{free_port()}", f"sync-{name}"
    script = "trap 'sync; echo done >/srv/stop; exit' TERM; httpd -p 8080 -h /www; while :; do sleep 0.2; done"
    install(node, name, shell_image(tmp_path / "a.tar", script), "--listen", address, *options)
    (of_host := node.data.with_name(name)).write_text("not flushed")
    output(address, "mkdir -p /srv/d; for n in 1 2 3 4; do (echo $n >>/srv/d/$n; sync) & done; wait")
    written = node.data.glob(f"server:{name}:1/**/srv/d/*")
    assert [is_flushed(path) for path in [*written, of_host]] == [True, True, True, True, False]
    assert Path(node.run_json("uninstall", name)["data"], "srv/stop").exists(), "sync returns during a stop"
