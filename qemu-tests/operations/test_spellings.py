"""A command has the same spelling on the command line, over ssh and in the web console, and its
aliases have the same output, role, limits and audit entry."""

import json
import os
import re
import subprocess

import pytest

from console import command, console_options
from home import wait_until
from replicated import shell_image
from ssh import Keys, SshHome


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with SshHome.start(keys=Keys(tmp_path_factory.mktemp("keys")), options=console_options()) as home:
        home.wait_until_serving()
        home.run_json("bucket", "create", "photos")
        yield home


def last_audit_entry(home):
    entry = home.run_json("logs", "--audit")[-1]
    return entry["command"], entry["result"]


@pytest.mark.parametrize("line", ["key first --json", "bucket list", "doctor"])
def test_output_to_a_full_disk_fails_and_to_a_closed_pipe_does_not(home, line):
    def run(stdout):
        words = home._as_user(["--data", home.data, *line.split()])
        done = subprocess.run(words, stdout=stdout, stderr=subprocess.PIPE, text=True, timeout=60)
        os.close(stdout)
        return done.returncode, done.stderr

    message = "trousseau: cannot write the output: No space left on device\n"
    assert run(os.open("/dev/full", os.O_WRONLY)) == (1, message)
    reader, writer = os.pipe()
    os.close(reader)
    assert run(writer) == (0, "")


def test_help_is_short(home):
    for text in home.trousseau("--help").stdout, home.ssh("help").stdout:
        assert len(text.splitlines()) < 50 and "\n  app " in text and "members" not in text
    assert "--internet" in home.ssh("app install --help").stdout
    volume = home.ssh("help app volume").stdout
    assert "app volume grow" in volume and "export" not in volume


@pytest.mark.parametrize(("line", "alias"), [
    ("node list", "members"), ("app list", "apps"), ("bucket show photos", "bucket info photos"),
    ("key first", "first-key"), ("user group list", "group list"),
])
def test_every_spelling_has_the_same_output_everywhere(home, line, alias):
    def outputs(words):
        texts = [re.sub(r"\d[\w ]* ago", "AGE", run(*words).stdout) for run in (home.trousseau, home.ssh)]
        over_ssh, in_browser = json.loads(home.ssh(*words, "--json").stdout), command(home, home.ready, *words)["done"]
        return texts, [home.run_json(*words), over_ssh, in_browser]

    # A new node still adds services to its row, so repeat if the state changes meanwhile.
    for _ in range(5):
        before, current, after = (outputs(words.split()) for words in (alias, line, alias))
        if before == after:
            break
    (text, _), (document, _, _) = before
    assert before == current == after == ([text] * 2, [document] * 3)


@pytest.mark.parametrize(("line", "audited"), [
    ("node poweroff", "poweroff"), ("cluster restart", "restart --rolling"), ("key first", "first-key"),
    ("apps", "server"), ("service stop mine", "server"), ("backup list", "backups list"),
])
def test_new_spellings_need_the_same_role(home, line, audited):
    assert "requires the admin role" in home.ssh(line, key="inspect").stderr
    assert last_audit_entry(home) == (audited, "denied")


def test_audit_log_has_one_spelling(home):
    assert home.ssh("user group create a").returncode == 0
    assert last_audit_entry(home)[0] == "group create a"
    home.run_json("user", "group", "delete", "a")
    assert last_audit_entry(home)[0] == "group delete a"


def test_web_console_has_the_same_limits(home):
    for line, reason in {
        "app install --name a --yes": "console.allow+=applications",
        "app rollback a --at now": "console.allow+=applications",
        "app restore a": "console.allow+=applications",
        "app exec a -- ls": "console.allow+=applications",
        "service run manifest.toml": "console.allow+=host",
        "service install manifest.toml": "console.allow+=host",
        "service restore a": "console.allow+=host",
        "node install": "console.allow+=host",
        "disk recovery-key replace": "console.allow+=host",
        "service trace metadata": "may not use",
    }.items():
        assert reason in command(home, home.ready, *line.split())["denied"], line


def test_secret_arguments_reach_no_log(home):
    outsider = home.run_json("key", "create", "outsider")
    for line in (
        "app install --name a --dry-run --env A=sesame", "app instal --env A=sesame", "app exec a -- login sesame",
        "app install --env 'A=sesame", "disk unlock sesame", "disk recovery-key confirm sesame",
    ):
        for key in "admin", "inspect":
            home.ssh(line, key=key)
        for key in home.ready, outsider:
            command(home, key, *line.split())
    home.trousseau("app", "rollback", "a", "--at", "now", "--env", "A=sesame")
    wait_until(lambda: '"recovery-key confirm"' in home.log(), 10, "the last command is logged")
    audit = home.trousseau("logs", "--audit").stdout
    assert "server exec" in audit and "restore a --at now" in audit
    assert "sesame" not in audit + home.log()


def test_application_is_managed_over_ssh(home, tmp_path):
    def run(line, **kwargs):
        ended = home.ssh(line, **kwargs)
        assert ended.returncode == 0, ended

    with shell_image(tmp_path / "image.tar").open("rb") as file:
        run("app install --name wiki --yes", stdin=file)
    assert [row["name"] for row in json.loads(home.ssh("app list --json").stdout)] == ["wiki"]
    rights = home.run_json("app", "list")[0]["rights"]
    assert rights and home.run_json("app", "show", "wiki")["rights"] == rights
    for shown in home.ssh("app show wiki").stdout, home.trousseau("app", "show", "wiki").stdout:
        assert "containers:\n  wiki running\n" in shown and all(right in shown for right in rights), shown
    run("app backup --keep 1 wiki")
    home.run_json("app", "rollback", "wiki", "--at", "now", "--watch", "0", "--yes")
    run("app uninstall wiki")
    assert home.run_json("app", "list") == []
    assert home.trousseau("app", "show", "wiki").returncode == 1


def test_one_node_is_shown(home):
    [row] = home.run_json("node", "list")
    assert home.run_json("node", "show", row["name"])["key"] == row["key"]
    assert row["key"] in home.ssh(f"node show {row['name']}", key="inspect").stdout
    unknown = home.trousseau("node", "show", "absent")
    assert unknown.returncode == 1 and 'unknown node "absent"' in unknown.stderr


def test_error_of_a_job_reaches_the_web_console_with_its_code(home):
    assert home.ssh("app uninstall absent").returncode == 1
    reason = {"code": "app-not-installed", "parameters": {"name": "absent"}}
    assert reason in command(home, home.ready, "app", "result")["coded"]


def test_backup_is_created_listed_and_restored(home, tmp_path):
    target = tmp_path / "target"
    home.run_json("backup", "create", target, "--bucket", "photos")
    assert home.run_json("backup", "list", target)
    home.run_json("backup", "restore", target, "--bucket", "photos", "--as", "copy")
    assert last_audit_entry(home)[0].startswith("note restore ")
    assert home.run_json("bucket", "show", "copy")
    assert home.trousseau("backup", "list").stderr == home.trousseau("backups", "list").stderr != ""
