"""How recipes are installed, changed, declared and added: docs/operations/recipes.md."""

import json
import os
import pty
import shutil
import subprocess
import tomllib

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, launch_chromium
from guests import HTTPD, image
from home import Home, program
from laptop import Laptop
from logins import new_user
from ports import free_port
from recipes import RECIPES
from registry import Registry
from ssh import Keys, SshHome

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

DEFINITION = """
title = "Notice board"
description = "Shows <b>one</b> line."
fr = { title = "Panneau", description = "Affiche une ligne." }
notes = "${APP} shows ${LINE}."
question = [
  { name = "LINE", text = "The line" },
  { name = "TOKEN", text = "A token", secret = true },
  { name = "RELAY", text = "A relay", default = "" },
]
with.RELAY.connect = ["${RELAY}:25"]

[options]
site = ["${APP}=web:8080"]
bucket = ["${APP}-media"]
connect = ["a.invalid:1"]
internet = true
env.EDITION = "first"
"""
ANSWERS = ["--env=LINE=hello", "--env=TOKEN=hush"]
AT_ONCE = ["--yes", "--watch=0"]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    home = SshHome(keys=Keys(tmp_path_factory.mktemp("keys")), web_domains=[])
    home.arguments += ["--console", f"127.0.0.1:{free_port()}"]
    with home:
        yield home.run()


@pytest.fixture(scope="module")
def registry(tmp_path_factory):
    with Registry(tmp_path_factory.mktemp("images") / "registry") as registry:
        yield registry


@pytest.fixture
def archive(tmp_path, registry):
    """The image of the recipe, which is not in the registry under this tag."""
    name = registry.push(image(tmp_path / "pushed.tar", ". /start.sh"), "board:pushed").replace("pushed", "saved")
    return name, image(tmp_path / "images.tar", ". /start.sh", name=name)


@pytest.fixture
def recipe(tmp_path, archive):
    (directory := tmp_path / "recipes/board").mkdir(parents=True)
    web = {
        "image": archive[0], "volumes": ["./start.sh:/start.sh:ro", "data:/srv"], "stop_signal": "SIGKILL",
        "environment": {"PAGE": "${EDITION} ${LINE} ${TOKEN}"},
    }
    (directory / "compose.yaml").write_text(json.dumps({"services": {"web": web}, "volumes": {"data": {}}}))
    (directory / "start.sh").write_text(f'echo -n "$PAGE" >/srv/index.html\n{HTTPD}\n', newline="\r\n")
    (directory / "recipe.toml").write_text(DEFINITION, encoding="utf-8-sig", newline="\r\n")
    return directory


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def page(home, site):
    return home.visit(site)[2].decode()


def rights(home, name):
    return " ".join(home.run_json("app", "show", name)["rights"])


def test_built_in_recipes_are_valid_compose_files(tmp_path):
    def run(*args):
        result = subprocess.run([program(), "--data", tmp_path, "--json", *args], input=b"", capture_output=True)
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    names = [row["name"] for row in run("app", "recipe", "list")]
    assert names == sorted(path.name for path in RECIPES.iterdir())
    for name in names:
        questions = run("app", "recipe", "show", name)["questions"]
        answers = [f"--env={one['name']}=example.org" for one in questions if one["default"] is None]
        assert run("app", "install", "--recipe", name, "--dry-run", *answers)["name"] == name


def test_mistakes_change_nothing(home, recipe, archive):
    def refusal(*args):
        result = home.trousseau("app", "install", "--name=wrong", "--recipe", *args)
        assert result.returncode != 0
        return result.stderr

    assert "app recipe list" in refusal("board")
    assert "--env LINE=VALUE  The line\n  --env TOKEN=VALUE  A token\n" in refusal(recipe)
    review = refusal(recipe, *ANSWERS, "--env=RELAI=b.invalid")
    assert "creates the bucket wrong-media" in review
    assert "RELAI` has no effect" in review and "RELAY` has no effect" not in review
    assert "user group create absent" in refusal(recipe, *ANSWERS, "--login=absent", "--yes")
    assert "HOST:PORT" in refusal(recipe, *ANSWERS, "--env=RELAY=b.invalid:1 --connect c.invalid")
    assert "archive of images" in refusal(recipe, recipe / "compose.yaml")
    (recipe / "link").symlink_to(archive[1])
    assert "not a regular file" in refusal(recipe)
    (recipe / "link").unlink()
    shutil.copy(archive[1], recipe)
    assert "larger than 256 KiB" in refusal(recipe)
    assert "wrong" not in home.trousseau("bucket", "list").stdout


def test_bucket_of_a_user_is_not_taken(home, recipe):
    home.client(new_user(home, "ana")).create_bucket(Bucket="taken-media")
    result = home.trousseau("app", "install", "--recipe", recipe, "--name=taken", *ANSWERS, "--yes")
    assert result.returncode == 2 and "taken-media belongs to user ana" in result.stderr


@pytest.mark.long
def test_naming_one_bucket_grants_no_other(home, recipe, archive):
    home.run_json("app", "install", "--recipe", recipe, archive[1], "--name=lost", *ANSWERS, *AT_ONCE)
    home.run_json("bucket", "delete", "lost-media")
    home.client(new_user(home, "ben")).create_bucket(Bucket="lost-media")
    result = home.trousseau("app", "set", "lost", "--bucket=other", *AT_ONCE)
    assert result.returncode != 0 and "lost-media" in result.stderr and "ben" in result.stderr
    home.run_json("app", "uninstall", "lost")


def test_updates_keep_the_choices_of_the_operator(home, recipe, archive):
    home.run_json("app", "install", "--recipe", recipe, archive[1], *ANSWERS, "--site=news=web:8080", *AT_ONCE)
    assert page(home, "news") == "first hello hush"
    assert "up to date" in home.trousseau("app", "install", "--recipe", recipe, *AT_ONCE).stdout
    assert "internet" in rights(home, "board")
    home.run_json("app", "withdraw", "board", "--internet")
    edit(recipe / "recipe.toml", "first", "second")
    edit(recipe / "recipe.toml", "a.invalid", "c.invalid")
    line = '"${TOKEN}" --internet'
    home.run_json("app", "set", "board", "--env=RELAY=b.invalid", f"--env=LINE={line}", *AT_ONCE)
    assert page(home, "news") == f"first {line} hush"

    home.run_json("app", "update", "board", *AT_ONCE)
    assert page(home, "news") == f"second {line} hush"
    now = rights(home, "board")
    assert [part in now for part in ["a.invalid", "b.invalid", "c.invalid", "internet"]] == [False, True, True, False]
    shown = home.run_json("app", "show", "board")
    assert (shown["notes"], shown["overridden"]) == (f"board shows {line}.", ["internet", "site"])
    assert "hush" not in str(shown)
    home.run_json("app", "rollback", "board", *AT_ONCE)
    shutil.rmtree(recipe)
    assert "using the installed copy" in home.trousseau("app", "update", "board", *AT_ONCE).stderr
    assert page(home, "news") == f"first {line} hush"
    assert home.run_json("app", "show", "board")["overridden"] == ["internet", "site"]


def test_context_prompts_and_ssh_installs_an_added_recipe(home, recipe, archive, tmp_path):
    laptop = Laptop(tmp_path, home.keys.path("admin"))
    laptop.add("home", f"127.0.0.1:{home.ssh_port}")
    master, slave = pty.openpty()
    command = ["app", "install", "--recipe", recipe, archive[1], "--name=asked"]
    with open(master, "r+b", 0) as terminal, laptop.start(*command, stdin=slave, stderr=slave) as process:
        os.close(slave)
        seen = b""
        for prompt, answer in [(b"line: ", b"typed"), (b"token: ", b"hush"), (b"(optional): ", b""), (b"N] ", b"y")]:
            while not seen.endswith(prompt):
                seen += terminal.read(1)
            terminal.write(answer + b"\n")
        assert process.wait(120) == 0 and b"typed" in seen and b"hush" not in seen
    edit(recipe / "recipe.toml", "first", "second")
    laptop.json("app", "update", "asked", *AT_ONCE)
    assert page(home, "asked") == "second typed hush"

    assert laptop.json("app", "recipe", "add", recipe.parent) == {"added": ["board"]}
    laptop.json("app", "recipe", "export", "board", "copy")
    assert (laptop.home / "copy/start.sh").read_text() == (recipe / "start.sh").read_text()
    assert "needs the command line" in home.ssh("app", "install", "--recipe", str(recipe)).stderr
    command = ["root@127.0.0.1", "app", "install", "-", "--recipe=board", "--name=sent", *ANSWERS, "--yes"]
    sent = subprocess.run([*home.ssh_command(), *command], input=archive[1].read_bytes(), capture_output=True)
    assert b"sent shows hello." in sent.stdout, sent.stderr
    laptop.json("app", "recipe", "remove", "board")
    assert "board" not in [row["name"] for row in laptop.json("app", "recipe", "list")]


def test_directory_and_backup_rebuild_it(recipe, archive, tmp_path):
    (tmp_path / "apps/board").mkdir(parents=True)
    shutil.copy(archive[1], tmp_path / "apps/board")
    (tmp_path / "cluster.toml").write_text("""[app.board]
        recipe = "./recipes/board"
        sources = ["images.tar"]
        replicated = true
        disk = "64MiB"
        internet = false
        env = { LINE = "hello", TOKEN = "hush" }""")
    exported = [tmp_path / "exported", "--secrets", tmp_path / "secrets.toml"]
    with Home.start(web_domains=[]) as old:
        old.run_json("apply", tmp_path, "--yes")
        old.run_json("bucket", "quota", "board-media", "--max-objects=5")
        assert not old.run_json("plan", tmp_path, "--prune")["differs"]
        edit(recipe / "recipe.toml", "shows", "displays")
        assert old.run_json("apply", tmp_path, "--yes")["changes"][0]["details"] == ["its recipe has changed"]
        old.run_json("export", *exported)
        assert not old.run_json("plan", *exported)["differs"]
        old.trousseau("app", "exec", "board", "--", "busybox", "sh", "-c", "echo -n kept >/srv/note; busybox sync")
        old.put("photo", b"photo", "board-media")
        old.run_json("backup", "create", tmp_path / "backup")
    table = tomllib.loads((exported[0] / "cluster.toml").read_text())["app"]["board"]
    assert table["env"] == {"LINE": "hello", "RELAY": "", "TOKEN": {"secret": "board-TOKEN"}}
    assert table["internet"] is False and "site" not in table
    shutil.rmtree(recipe)
    shutil.copy(archive[1], exported[0] / "apps/board")
    with Home.start(web_domains=[]) as new:
        new.run_json("apply", *exported, "--yes")
        restored = new.trousseau("backup", "restore", tmp_path / "backup", within=300)
        assert restored.returncode == 0, restored.stderr
        assert (new.visit("board", "/note")[2], new.get("photo", "board-media")) == (b"kept", b"photo")
        assert not new.run_json("plan", *exported)["differs"]
        assert new.run_json("app", "show", "board")["overridden"] == ["disk", "internet"]


def test_console_installs_from_the_list(home, recipe):
    edit(recipe / "compose.yaml", ":saved", ":pushed")
    home.run_json("app", "recipe", "add", recipe)
    home.run_json("config", "set", "console.allow=applications")
    with launch_chromium() as chromium, browser_profile(chromium) as profile:
        (tab := profile.new_page()).goto(home.ready["console"])
        user = ConsoleUser(tab, home.ready)
        user.go("Applications", "Install an application")
        user.sees("Shows <b>one</b> line.")
        user.check_view("recipes")
        user.go("Notice board")
        for label, value in {"Name": "form", "The line": "<i>hi</i>", "A token": "hush"}.items():
            user.main.get_by_label(label, exact=True).fill(value)
        user.click("Review its rights")
        user.sees("creates the bucket form-media")
        assert "hush" not in user.main.inner_html()
        user.check_view("recipe-review")
        user.click("Install")
        expect(user.main).to_contain_text("form shows <i>hi</i>.", timeout=120_000)
        user.go("Open form")
        user.click("More actions")
        user.go("Change")
        expect(user.main.get_by_label("The line")).to_have_value("<i>hi</i>")
        user.main.get_by_label("The line").fill("changed")
        user.check_view("recipe-answers")
        user.click("Change")
        expect(user.main).to_contain_text("Health", timeout=120_000)
    assert page(home, "form") == "first changed hush"
    assert "hush" not in home.trousseau("logs", "--audit").stdout + home.log()
