"""A backup and a hand-written directory, which has no `volume_key`, rebuild a lost cluster."""

import os
import shutil
import subprocess

import pytest

from console import console_options
from home import Home, wait_until
from replicated import append_and_sync, output, shell_image

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers and volumes need root")

COMPOSE = """\
services:
  web:
    image: shell:1
    environment: {TOKEN: "${TOKEN}", OWN_PASSWORD: "${OWN_PASSWORD}"}
    volumes: ["./motto:/motto:ro"]
    stop_signal: SIGKILL
"""
APPLICATION = """
[app.{0}]
sources = ["compose.yaml", "images.tar"]
site = ["{0}"]
port = "web:8080"
replicated = true
disk = "128MiB"
watch = 0
env.TOKEN = {{ secret = "token" }}
"""
DECLARED = f"""\
settings.console.url = "https://console.example.org"
[group.members]
[bucket.media]
{APPLICATION.format("sql")}
{APPLICATION.format("blog")}
use = ["sql"]
login = ["members"]
bucket = ["media"]
"""


def new_cluster():
    return Home.start(web_domains=[], options=console_options())


def run(home, *words, status=0):
    result = home.trousseau(*words, within=300)
    text = result.stderr + result.stdout
    print(text)
    assert result.returncode == status and "hush" not in text
    return text


def inside(home, name, script):
    return output(f"127.0.0.1:{home.web_port}", script, host=f"{name}.localhost")


def arguments(path):
    return [path / "home", "--secrets", path / "secrets.toml"]


@pytest.fixture(scope="module")
def remains(tmp_path_factory):
    """The directory, the secrets and the backup. Each volume has its application's password."""
    path = tmp_path_factory.mktemp("remains")
    for name in ["blog", "sql"]:
        (project := path / "home/apps" / name).mkdir(parents=True)
        (project / "compose.yaml").write_text(COMPOSE)
        (project / "motto").write_text("first")
        shell_image(project / "images.tar", name="shell:1")
    (path / "home/cluster.toml").write_text(DECLARED)
    (path / "secrets.toml").write_text('token = "hush"\n')
    with new_cluster() as old:
        run(old, "apply", *arguments(path), "--yes")
        for name in ["blog", "sql"]:
            inside(old, name, append_and_sync("$OWN_PASSWORD", "page"))
        run(old, "backup", "create", path / "backup")
    return path


def test_apply_starts_restored_applications(remains, tmp_path):
    path = shutil.copytree(remains, tmp_path / "copy", ignore=shutil.ignore_patterns("images.tar", "backup"))
    (path / "home/apps/sql/motto").write_text("second")
    with new_cluster() as new:
        assert "trousseau apply DIR" in run(new, "backup", "restore", remains / "backup")
        wait_until(lambda: new.visit("blog.localhost")[0] == 503, 30, new.log)
        status, _, page = new.visit("sql.localhost", "/cgi-bin/sh", "POST")
        assert status == 503 and b"The application is unavailable" in page
        assert new.visit("other.localhost")[0] == 404
        plan = run(new, "plan", *arguments(path))
        assert "trusts the programs in the backup" in plan and "outdated" not in plan
        assert plan.index("~ settings") < plan.index("+ app sql") < plan.index("+ app blog") < plan.index("~ app sql")
        assert "~ app blog" not in plan and "sql" not in new.services()

        with subprocess.Popen([new.program, "--data", new.data, "apply", *arguments(path), "--yes"]) as process:
            wait_until(lambda: "sql" in new.services(), 120, "the first application is on trial", 0.05)
            process.kill()
        assert run(new, "apply", *arguments(path), "--yes").count("blog will be allowed to") == 1
        assert run(new, "plan", *arguments(path), "--check") == "The cluster matches the directory.\n"
        for name, expected in [("blog", "first"), ("sql", "second")]:
            password, saved, motto = inside(new, name, "echo $OWN_PASSWORD; cat /srv/page /motto").split()
            assert (password, motto) == (saved, expected)
        (key,) = new.run_json("key", "list", "--search", "server-blog")
        assert inside(new, "blog", "echo $AWS_ACCESS_KEY_ID") == key["access_key"]


@pytest.mark.long
def test_rights_in_the_backup_are_listed_and_checked(remains, tmp_path):
    path = shutil.copytree(remains, tmp_path / "copy", ignore=shutil.ignore_patterns("backup"))
    declared = DECLARED.replace('use = ["sql"]\n', "")
    (path / "home/cluster.toml").write_text(declared)
    with new_cluster() as new:
        run(new, "backup", "restore", remains / "backup")
        assert "gains: reach sql (from the backup, until the update)" in run(new, "plan", *arguments(path))
        (path / "home/cluster.toml").write_text(declared + '[[rule]]\nfrom = "blog"\nnever = "sql"\n')
        assert "apply once without this rule" in run(new, "apply", *arguments(path), "--yes", status=1)
        assert "sql" not in new.services()


@pytest.mark.long
def test_opposite_order_gives_advice_and_loses_nothing(remains):
    with new_cluster() as new:
        assert "restore TARGET` before `apply`" in run(new, "apply", *arguments(remains), "--yes")
        inside(new, "blog", append_and_sync("newer", "page"))
        refusal = run(new, "backup", "restore", remains / "backup", status=1)
        assert "volume_key" in refusal and "backup restore TARGET --backup 2" in refusal
        assert inside(new, "blog", "cat /srv/page") == "newer"
        run(new, "backup", "check", remains / "backup")
