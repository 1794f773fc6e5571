"""The commands of callers without a role run in `self-service`, which starts on demand."""

import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from console import command, result, send, sign
from domains import hosting
from home import wait_until
from logins import new_user

IDLE_S = 30


@pytest.fixture(scope="module")
def home():
    with hosting([]) as world:
        yield world.home
        assert not world.home.services()["_self-service"].get("denied")


def state(home):
    return home.services()["_self-service"]["state"]


def audited(home, user):
    rows = home.run_json("logs", "--audit")
    return [(row["command"], row["result"]) for row in rows if row["by"].startswith(f"user {user} ")]


def test_service_has_no_path_to_a_supervisor_or_a_secret(home):
    scopes = "metadata:keys", "metadata:cluster", "metadata:vault"
    for target in "init", "orchestrator", "spawn", "console", "network", *scopes:
        assert not home.run_json("caps", "--can", "self-service", target)["can"], target


def test_idle_exit_keeps_used_signatures_and_the_audit_log(home):
    result(home, home.ready, "bucket", "list")
    assert "denied" in command(home, home.ready | {"secret_key": "wrong"}, "whoami")
    assert state(home) == "idle", "operators and outsiders do not start it"
    ana = new_user(home, "ana")
    signed = sign(home, ana, "bucket", "create", "once")
    assert "done" in send(home, *signed) and state(home) == "ready"
    assert not home.alarms()
    wait_until(lambda: state(home) == "idle", 3 * IDLE_S, "the service exits")
    assert send(home, *signed)["denied"] == "this signature was used already"

    for url in "https://while-idle.example.test", "https://while-running.example.test":
        home.run_json("config", "set", f"s3.url={url}")
        wait_until(lambda: result(home, ana, "whoami")["s3_url"] == url, 30, "the setting applies")
    assert "failed" in command(home, ana, "bucket", "create", "once")
    assert "denied" in command(home, ana, "reboot")
    created = "bucket create once"
    assert audited(home, "ana") == [(created, "done"), (created, "failed"), ("reboot", "denied")]


@pytest.mark.parametrize("role", ["none", "inspect"])
def test_console_does_not_run_what_a_role_lacks(home, role):
    session = new_user(home, role)
    home.run_json("user", "role", role, role)
    result(home, session, "user", "info", role)
    pid = home.pid("_self-service")
    os.kill(pid, signal.SIGSTOP)
    with ThreadPoolExecutor() as pool:
        running = pool.submit(result, home, session, "bucket", "create", role)
        assert wait([running], 2).not_done
        assert role not in [row["name"] for row in result(home, home.ready, "bucket", "list")]
        os.kill(pid, signal.SIGKILL)
        assert running.result()["user"] == role, "the next process runs it"
    assert audited(home, role) == [(f"bucket create {role}", "done")]


def test_output_can_be_longer_than_a_message(home):
    ben = new_user(home, "ben")
    result(home, ben, "bucket", "create", "long")
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::long/*"}
    policy = {"Statement": [statement] * 150}
    home.client(ben).put_bucket_policy(Bucket="long", Policy=json.dumps(policy))
    for number in range(18):
        home.run_json("bucket", "key", "add", "long", f"friend{number}")
    assert sum(len(row["because"]) for row in result(home, ben, "explain", "long/a")) > 128 * 1024
    assert "words" in command(home, ben, "bucket", "create", *["x"] * 400)["failed"]


def test_service_stays_while_it_counts_checks_of_domains(home):
    eve = new_user(home, "eve")
    result(home, eve, "bucket", "create", "site")
    result(home, eve, "domain", "add", "eve.test", "--site", "site")
    for _ in range(10):  # The counter falls by one every six seconds.
        assert "no TXT record" in command(home, eve, "domain", "verify", "eve.test")["failed"]
    time.sleep(IDLE_S + 5)
    assert state(home) == "ready"


def test_scope_covers_site_snapshots_policies_and_bucket_keys(home, tmp_path):
    dan = new_user(home, "dan")
    result(home, dan, "bucket", "create", "blog")
    result(home, dan, "bucket", "website", "blog", "--public")
    (tmp_path / "index.html").write_text("page")
    home.run_json("site", "deploy", tmp_path, "--site", "blog")
    home.run_json("function", "allow", "blog")
    home.run_json("bucket", "key", "add", "blog", "friend")
    for line in (
        "snapshot create blog --name then", "snapshot restore blog then", "snapshot delete blog then",
        "bucket key remove blog friend", "bucket public blog on", "bucket list --details", "bucket info blog",
    ):
        result(home, dan, *line.split())
    assert not result(home, dan, "bucket", "check-policy", "blog", "--file", "-", input="{}")["valid"]
