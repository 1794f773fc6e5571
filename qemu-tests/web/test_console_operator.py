"""The commands behind the operator's pages, as a browser sends them to one node."""

import base64
import hashlib
import json
import time
from functools import partial

import pytest

from console import command, node_fixtures, result
from guests import HTTPD, get, image
from home import wait_until, wait_until_passes
from logins import new_user
from node_messages import translate
from ports import free_port
from registry import Registry
from webhook import Receiver

PIECE_BYTES = 23_040

node, home = node_fixtures(web_domains=[])


@pytest.fixture
def run(home):
    return partial(result, home, home.ready)


@pytest.fixture
def refusal(home):
    def refusal(*args, **input):
        answer = command(home, home.ready, *args, **input)
        return answer.get("denied") or answer["failed"]

    return refusal


def finish(run):
    """Waits for the running `server` command, and returns its report."""
    return wait_until(lambda: not (job := run("server", "result"))["running"] and job, 120, "the command ends")


def wait_for_finding(run, kind):
    """The overview, and its only finding of this kind."""
    def find():
        overview = run("overview")
        return [(overview, finding) for finding in overview["findings"] if finding["kind"] == kind]

    [found] = wait_until(find, 60, f"the overview has the finding {kind}")
    return found


def test_overview_of_a_lone_node_asks_for_a_backup(home, run):
    home.put("a", b"abc")
    for name in "open", "blog":
        run("bucket", "create", name)
    run("bucket", "public", "open", "on")
    run("bucket", "website", "blog", "--public")

    def complete_overview():
        overview = run("overview")
        assert overview["stored"] and len(overview["findings"]) == 2 and not overview["incomplete"], overview
        return overview

    overview = wait_until_passes(complete_overview)
    assert (overview["state"], overview["summary"]) == (
        "at risk",
        "This is the only copy of your data. Set up a backup.",
    )
    assert translate([overview["summary_coded"]])[0].endswith("de vos données. Mettez en place une sauvegarde.")
    assert overview["stored"] == {"buckets": 3, "objects": 1, "bytes": 3}
    (zone,) = overview["homes"]
    assert (zone["nodes"], zone["if_lost"]["data"], zone["if_lost"]["sites"]) == (["attic"], "lost", "stop")
    no_backup, public = overview["findings"]
    assert (no_backup["kind"], public["kind"], public["parameters"]) == (
        "no-backup",
        "public-bucket",
        {"bucket": "open"},
    )
    run(*public["fix"]["words"])
    assert not run("bucket", "info", "open")["public"]
    wait_until(lambda: [one["kind"] for one in run("overview")["findings"]] == ["no-backup"], 60, "one finding is left")


def test_bucket_list_has_details_in_pages(home, run):
    for name in "list-a", "list-b", "list-c":
        run("bucket", "create", name)
    run("bucket", "website", "list-b", "--public")
    run("bucket", "quota", "list-b", "--max-size", "1MiB")
    home.put("index.html", b"hello", bucket="list-b")
    first = run("bucket", "list", "--details", "--search", "LIST-", "--limit", "2")
    private, site = first["buckets"]
    assert (private["public"], private["site_url"], private["changed_ms"], first["next"]) == (
        False,
        None,
        None,
        "list-b",
    )
    assert (site["public"], site["site"], site["bytes"], site["max_bytes"]) == (True, True, 5, 1 << 20)
    assert site["site_url"] == f"http://list-b.web.localhost:{home.web_port}"
    assert abs(site["changed_ms"] / 1000 - time.time()) < 600
    rest = run("bucket", "list", "--details", "--search", "list-", "--after", "list-b")
    assert ([row["name"] for row in rest["buckets"]], rest["next"]) == (["list-c"], None)

    home.restart_service("metadata")
    (row,) = wait_until(
        lambda: command(home, home.ready, "bucket", "list", "--details", "--search", "list-b").get("done"), 60, "list"
    )["buckets"]
    assert abs(row["changed_ms"] - site["changed_ms"]) < 60_000, "without the leader's memory, the newest object counts"

    session = new_user(home, "ada")
    result(home, session, "bucket", "create", "adas")
    assert [row["name"] for row in result(home, session, "bucket", "list", "--details")["buckets"]] == ["adas"]


def test_policy_is_checked_without_being_stored(home, run):
    run("bucket", "create", "checked")
    check = partial(run, "bucket", "check-policy", "checked", "--file", "-")
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::checked/*"}
    assert check(input=json.dumps({"Statement": statement})) == {"valid": True, "public": True, "error": None}
    assert "s3:GetObjekt" in check(input=json.dumps({"Statement": statement | {"Action": "s3:GetObjekt"}}))["error"]
    assert not check(input="{")["valid"] and not run("bucket", "info", "checked")["public"]


def test_console_changes_only_the_permitted_settings(home, run, refusal):
    home.run_json("config", "set", "webhooks.old=http://127.0.0.1:9/hunter2")
    file = home.data / "config.toml"
    file.write_text(f"# was hunter3\n{file.read_text()}")
    shown = run("config", "show")
    assert "hunter" not in str(shown) and shown["settings"]["webhooks.old"] == "<hidden>"
    home.run_json("config", "unset", "webhooks")

    assert run("config", "set", "s3.hosts=localhost,s3.example.org")["state"] == "saved"
    assert run("config", "set", "s3.url=https://s3.example.org", "--confirm-within", "5m")["state"] == "unconfirmed"
    assert run("whoami")["s3_url"] == "https://s3.example.org"
    assert run("config", "rollback")["state"] == "rolled-back"
    text = file.read_text()
    for setting, permission in [
        ("webhooks.new=http://127.0.0.1:9", "destinations"),
        ("nameservers=127.0.0.1", "destinations"),
        ("backup.keep=1", "destinations"),
        ("ssh.listen=127.0.0.1:2222", "host"),
        ("trusted_proxies=127.0.0.1", "host"),
    ]:
        assert f"console.allow+={permission}" in refusal("config", "set", "s3.region=a", setting)
    assert "console.allow+=host" in refusal("config", "apply", "-", input="alerts = []")
    assert "only on the node's host" in refusal("config", "set", "console.allow=host")
    assert file.read_text() == text

    home.run_json("config", "set", "console.allow=host")
    assert run("whoami")["allow"] == ["applications", "destinations", "host"]
    assert run("config", "set", "trusted_proxies=127.0.0.1", "--dry-run")["state"] == "dry-run"
    assert "run the command on the host" in refusal("config", "set", f"backup.target={home.directory}")
    assert "only on the node's host" in refusal("config", "unset", "console")
    assert any("s3.hosts" in entry["command"] and "from 127.0.0.1" in entry["by"] for entry in run("logs", "--audit"))


def test_errors_reach_the_browser_with_their_codes(home):
    def coded(*words):
        return command(home, home.ready, *words)["coded"]

    assert coded("config", "confirm") == {"code": "config-no-trial"}
    assert coded("user", "info", "nobody") == {"code": "no-such-user", "parameters": {"name": "nobody"}}


def test_root_key_cannot_install_code_by_default(run, refusal):
    assert (run("whoami")["allow"], run("server", "apps")["result"]) == ([], [])
    for words in "server install box:1", "server exec box -- ls", "server restore box --at now", "install piece 0":
        assert "console.allow+=applications" in refusal(*words.split())
    for words in "server run manifest.toml", "recovery-key replace", f"install complete sha256:{'0' * 64}":
        assert "console.allow+=host" in refusal(*words.split())


def test_compose_file_is_reviewed_installed_and_removed(home, run, refusal, tmp_path):
    home.run_json("config", "set", "console.allow=applications")
    address = f"127.0.0.1:{free_port()}"
    install = ["server", "install", "--name", "shop", "--local"]
    assert "empty" in refusal(*install, "--dry-run", input="\n")
    assert "privileged" in refusal(*install, "--dry-run", input="services: {web: {image: 'a:1', privileged: true}}")
    with Registry(tmp_path / "registry") as registry:
        reference = registry.push(image(tmp_path / "1.tar", f"echo started; echo -n 1 >/srv/note; {HTTPD}"), "web:1")
        text = json.dumps({"services": {"web": {"image": reference, "ports": [f"{address}:8080"]}}})
        review = run(*install, "--dry-run", input=text)["result"]
        assert review["name"] == "shop" and any(address in right for right in review["rights"])
        assert {"code": "listen", "parameters": {"addresses": [f"{address}:8080"]}} in review["permissions"]
        assert registry.blob_requests() == [] and "shop" not in home.services()
        assert run(*install, "--yes", input=text) == {"running": True}
        assert "result" in run("server", "apps"), "the list works during an installation"
        assert finish(run)["result"]["name"] == "shop" and get(address, "note") == "1"
        run("server", "update", "shop", "--watch", "0", "--restart-all")
        finish(run)
    (row,) = run("server", "apps")["result"]
    assert (row["name"], row["state"], row["version"]) == ("shop", "ready", 2)
    assert "started" in str(run("logs", "shop"))
    assert run("server", "exec", "shop", "--", "busybox", "cat", "/srv/note")["output"][0] == "1"
    overview, finding = wait_for_finding(run, "server-backup")
    assert overview["homes"][0]["if_lost"]["applications"] == [{"name": "shop", "outcome": "lost", "nodes": []}]
    run(*finding["fix"]["words"])
    finish(run)
    run("server", "uninstall", "shop")
    finish(run)
    assert run("server", "apps")["result"] == []


def test_upload_is_verified_by_its_sha256(home, run, refusal):
    home.run_json("config", "set", "console.allow=applications")
    content = b"#" * PIECE_BYTES + b"\nservices: {web: {image: 'a:1'}}\n"

    def send(content):
        for offset in range(0, len(content), PIECE_BYTES):
            run(
                "install", "piece", str(offset), input=base64.b64encode(content[offset : offset + PIECE_BYTES]).decode()
            )

    complete = ["server", "upload", f"sha256:{hashlib.sha256(content).hexdigest()}"]
    send(content[:-1])
    assert "corrupted" in refusal(*complete)
    send(content)
    run(*complete)
    assert run("server", "install", "--name", "large", "--dry-run")["result"]["name"] == "large"


def test_test_alert_reaches_its_receiver(home, run, refusal):
    assert "no receiver" in refusal("alerts", "test")
    home.run_json("config", "set", "console.allow=destinations")
    with Receiver() as hook:
        run("config", "set", f"webhooks.phone={hook.url}", "alerts=phone")
        assert run("alerts", "test") == {"receivers": ["phone"]}
        wait_until(lambda: "This is a test alert." in str(hook.alerts), 60, "the alert arrives")

        def is_logged_and_open():
            shown = run("alerts", "show")
            assert "sent an alert" in str(shown) and [finding["kind"] for finding in shown["findings"]] == ["test"]

        wait_until_passes(is_logged_and_open)
    run("config", "unset", "alerts", "webhooks")


def test_bucket_is_restored_from_a_scheduled_backup(home, run, refusal):
    assert "no [backup]" in refusal("backups", "list")
    run("bucket", "create", "precious")
    home.put("large", large := b"x" * 200_000, bucket="precious")
    (target := home.directory / "backups").mkdir()
    home.run_json("config", "set", f"backup.target={target}")
    wait_until(
        lambda: "backup_problem" in (status := home.trousseau("status", "--json").stdout) and "own file" in status,
        120,
        "it is refused",
    )
    assert "has no backups" in wait_until(
        lambda: "try again" not in (why := refusal("backups", "list")) and why, 30, "its turn"
    )
    _, finding = wait_for_finding(run, "backup-failed")
    assert finding["fix"] == {"words": ["backup", "now"], "node": "attic"}
    run("backup", "now", "--new")
    (backup,) = wait_until(lambda: command(home, home.ready, "backups", "list").get("done"), 120, "the backup ends")
    assert "precious" in backup["buckets"] and "no-backup" not in str(run("overview")["findings"])

    home.s3.delete_object(Bucket="precious", Key="large")
    assert "missing" in refusal("backups", "restore", "missing")
    for options, bucket in ([], "precious"), (["--as", "copy", "--backup", backup["backup"]], "copy"):
        run("backups", "restore", "precious", *options)
        wait_until(lambda: not run("backups", "result")["running"], 120, "the restore ends")
        assert home.get("large", bucket=bucket) == large
    assert not home.services()["backup-writer"]["denied"]
