"""The current program reads all data written by earlier releases: single nodes, three-node clusters
and backups."""

import time

import pytest

from console import console_options
from guests import get
from home import Home, s3_client, wait_until
from hosted import check_application, check_site, check_users, next_counts
from ports import free_port
from stored import (
    QUOTA_OBJECTS,
    RELEASE_0_3,
    RELEASED,
    check,
    check_new,
    check_snapshot,
    description,
    fill,
    released,
    run_command,
    sha256,
    unpack,
    write_more,
)

NAMES = sorted(path.stem for path in RELEASED.glob("*.json"))
COUNTER_ADDRESS = "127.0.0.1:3976"
"""The address of the `count` server in the saved data from release 0.2."""
WEB_PORT, CONSOLE_PORT = 3970, 3980
"""The nodes of a stored cluster also use the ports that follow these."""


def clients(home, expected):
    """One client for each node. A node that has just started may refuse requests for a moment, so
    these clients retry."""
    urls = [node["s3"] for node in home.ready.get("nodes", [])] or [home.url]
    retries = {"total_max_attempts": 8, "mode": "standard"}
    return [
        s3_client(url, expected["access_key"], expected["secret_key"], home.ready["region"], retries=retries)
        for url in urls
    ]


@pytest.mark.parametrize("name", NAMES)
def test_data_of_a_released_program_is_fully_readable(name):
    with released(name) as (home, expected):
        home.run()
        for s3 in clients(home, expected):
            check(s3, expected)
        assert run_command(home, "bucket", "info", "plain")["max_objects"] == QUOTA_OBJECTS
        write_more(clients(home, expected)[0], expected)
        assert home.stop() == 0
        # The second start reads what the first one has migrated.
        home.run()
        for s3 in clients(home, expected):
            check(s3, expected)
            check_new(s3)
        check_snapshot(home, clients(home, expected)[0], expected)
        assert home.stop() == 0


def test_function_server_and_backup_from_release_0_2_work():
    """The server `count` responds with its request count. Its backup was made after the third
    request."""
    with released("ad8588a") as (home, _):
        home.web_port = free_port()
        home.arguments += ["--web", f"127.0.0.1:{home.web_port}"]
        home.run()
        status, _, body = home.visit("hello.localhost", "/hello")
        assert (status, body) == (200, b"hello\n")
        wait_until(lambda: home.services()["count"]["state"] == "ready", 60, "the server is ready")
        assert [int(get(COUNTER_ADDRESS)), int(get(COUNTER_ADDRESS))] == [4, 5]
        home.run_json("restore", "count", "--at", "now", "--yes", "--watch", 0)
        assert int(get(COUNTER_ADDRESS)) == 4


def unpacked_backups(commit, source, directory):
    """The backups of a release, and a description of what they have of the data set `source`."""
    backups, expected = directory / "backups", description(source)
    unpack(f"{commit}-backups", backups)
    expected["objects"] = [item for item in expected["objects"] if item["key"] != "multi"]
    return backups, expected


def check_that_target_accepts_backups(home, *target):
    """The check also covers the old backups, after their index has been converted and pruned."""
    name = home.run_json("backup", *target)["backup"]
    home.run_json("backup", "check", *target)
    home.run_json("backup", "delete", *target, "--backup", name)
    assert home.run_json("backup", "check", *target)["backups"] > 0


def test_backups_of_release_0_2_restore_completely(tmp_path):
    backups, expected = unpacked_backups("ad8588a", "ad8588a", tmp_path)
    with Home.start() as home:
        home.run_json("backup", "check", backups / "plain")
        home.run_json("restore", backups / "plain")
        check(home.client(expected), expected)
        check_that_target_accepts_backups(home, backups / "plain")
    with Home.start() as home:
        home.run_json("restore", backups / "encrypted", "--passphrase-file", backups / "passphrase")
        (page,) = (item for item in expected["objects"] if item["bucket"] == "site")
        assert sha256(home.get(page["key"], bucket="site")) == page["sha256"]


@pytest.mark.parametrize("name", [RELEASE_0_3, f"{RELEASE_0_3}-cluster"])
def test_users_site_and_application_from_release_0_3_work(name):
    with released(name) as (home, expected):
        home.web_port = WEB_PORT
        home.arguments += ["--web", f"127.0.0.1:{WEB_PORT}", "--console", f"127.0.0.1:{CONSOLE_PORT}"]
        # The data is over a day old, so the application takes a scheduled snapshot when it starts.
        before_start = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(time.time() - 1))
        home.run()
        check_application(home, expected)
        check_users(home, expected)
        check_site(home)
        run_command(home, "restore", "pair", "--at", before_start, "--yes", "--watch", 0)
        assert next_counts(home) == [3, 3]
        if name == RELEASE_0_3:
            result = home.trousseau("app", "set", "pair", "--separate-networks", "--yes", "--watch", "0")
            assert result.returncode == 0 and "did not read `networks`" in result.stderr, result.stderr
            wait_until(lambda: home.visit("pair.localhost", "/count")[2].strip() == b"4", 30, "it keeps its data")


def test_backup_of_release_0_3_restores_completely(tmp_path):
    backups, expected = unpacked_backups(RELEASE_0_3, f"{RELEASE_0_3}-cluster", tmp_path)
    with Home.start(web_domains=[], options=console_options()) as home:
        run_command(home, "restore", backups / "encrypted", "--passphrase-file", backups / "passphrase")
        run_command(home, "restore", "pair", "--at", "latest", "--yes", "--watch", 0)
        check(home.client(expected), expected)
        check_application(home, expected)
        check_users(home, expected)
        check_site(home)
        check_that_target_accepts_backups(home, backups / "encrypted", "--passphrase-file", backups / "passphrase")


def test_data_of_the_current_program_survives_a_restart():
    """This is the data that stored.py saves for later releases."""
    with Home.start() as home:
        expected = fill(home)
        assert home.stop() == 0
        home.run()
        check(home.s3, expected)
        write_more(home.s3, expected)
        check_new(home.s3)
        check_snapshot(home, home.s3, expected)
