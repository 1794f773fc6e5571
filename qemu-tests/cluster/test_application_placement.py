"""Where replicated applications run: updates in place, places, proxies, and nodes that cannot start
them."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import Sites
from guests import app_install, image, install
from home import wait_until
from registry import Registry
from replicated import output, owner, shell_image, state_of

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")

COMPOSE = """services:
  web:
    image: shell:1
    init: true
    environment: {WORD: $WORD}
    volumes: ["pages:/srv", "./start:/start:ro"]
volumes:
  pages:
"""


@pytest.fixture(scope="module")
def cluster():
    with Sites.of(3) as cluster:
        yield cluster


def run(home, name, script):
    return output(f"127.0.0.1:{home.web_port}", script, host=f"{name}.localhost")


def install_project(home, name, directory, registry=None):
    """Its container runs the file `start` first."""
    directory.mkdir()
    for file, text in {"compose.yaml": COMPOSE, ".env": "WORD=kept", "start": "echo $WORD >>/srv/starts"}.items():
        (directory / file).write_text(text)
    image = shell_image(directory / "shell.tar", ". /start", name="shell:1")
    if registry:
        (directory / "compose.yaml").write_text(COMPOSE.replace("shell:1", registry.push(image, "shell:1")))
    install(home, name, directory / "compose.yaml", *([] if registry else [image]), "--site", name, "--disk", 128)


def test_update_needs_no_original_files_and_does_not_move(cluster, tmp_path):
    first, second, third = cluster
    with Registry(tmp_path / "registry") as registry:
        install_project(first, "blog", tmp_path / "blog", registry)
        assert owner(cluster, "blog") == 0
        shutil.rmtree(tmp_path / "blog")
        assert "is up to date" in second.trousseau("app", "update", "blog").stdout
        second.run_json("app", "update", "blog", "--watch", 0, "--restart-all")
    assert owner(cluster, "blog") == 0
    assert [home.services()["blog"]["pid"] for home in (second, third)] == [None, None]
    assert run(third, "blog", "cat /srv/starts").split() == ["kept", "kept"]
    assert [row["version"] for home in cluster for row in home.run_json("app", "list")] == [2, 2, 2]


def test_apply_spreads_only_its_new_applications(cluster, tmp_path):
    first, names, declared = cluster[0], ["one", "two"], ""
    for name in names:
        (files := tmp_path / "apps" / name).mkdir(parents=True)
        shell_image(files / "shell.tar")
        declared += f'[app.{name}]\nsources = ["shell.tar"]\nsite = ["{name}"]\ndisk = "128MiB"\nsingle_user = true\n'
    (tmp_path / "cluster.toml").write_text(declared)
    applied = first.trousseau("apply", tmp_path, "--yes", within=300)
    assert applied.returncode == 0, applied.stderr
    assert "cannot spread" not in applied.stderr
    assert owner(cluster, "one") != owner(cluster, "two"), applied.stderr
    assert cluster[1].run_json("destination", "unknown", "one,two") == {"node": None, "awaits_download": False}
    assert run(first, "two", "echo here") == "here"

    first.run_json("app", "move", "two", f"n{owner(cluster, 'one')}")
    first.run_json("apply", tmp_path, "--yes")
    assert owner(cluster, "one") == owner(cluster, "two")


@pytest.mark.long
def test_failed_update_from_another_node_is_undone(cluster, tmp_path):
    install_project(cluster[0], "shop", tmp_path / "shop")
    owner(cluster, "shop")
    (tmp_path / "shop/shell.tar").unlink()
    (tmp_path / "shop/start").write_text("echo damaged >/srv/starts; sync; echo no licence; exit 1")
    failed = cluster[1].trousseau("app", "update", "shop", within=300)
    assert failed.returncode == 1 and "no licence" in failed.stderr and "Nothing has changed" in failed.stderr
    assert set(run(cluster[1], "shop", "cat /srv/starts").split()) == {"kept"}
    assert owner(cluster, "shop") == 0


@pytest.mark.long
def test_node_takes_commands_while_another_tries_its_update(cluster, tmp_path):
    first, second, _ = cluster
    project = tmp_path / "slow"
    install_project(first, "slow", project)
    owner(cluster, "slow")
    first.run_json("bucket", "create", "media")
    (project / "start").write_text("echo held back; until grep -q '^#go' /start; do sleep 0.2; done\n")
    options = [project / "compose.yaml", project / "shell.tar", "--bucket", "media", "--watch", 0]
    with ThreadPoolExecutor() as pool:
        update = pool.submit(app_install, second, "slow", *options)
        wait_until(lambda: "held back" in first.log(), 120, first.log)
        refused = second.trousseau("app", "install", "--yes", "--name", "slow", *options)
        with (first.data / "servers.d/slow.2/project/start").open("a") as script:
            script.write("#go\n")
        update.result()
    assert "another update of slow is in progress" in refused.stderr
    assert str(first.run_json("key", "list")).count("server-slow-") == 1
    assert owner(cluster, "slow") == 0

    shutil.rmtree(project)
    assert "nothing to update from" in second.trousseau("app", "update", "slow").stderr
    assert "of version 1" in second.trousseau("app", "rollback", "slow").stderr


def test_application_runs_only_in_its_places(cluster, tmp_path):
    first = cluster[0]
    options = [shell_image(tmp_path / "mail.tar"), "--site", "mail", "--disk", 128, "--single-user"]
    assert 'no zone "z9"' in install(first, "mail", *options, "--in-zone", "z9", fails=True)
    install(first, "mail", *options, "--in-zone", "z2")
    assert owner(cluster, "mail", 0) == 2
    assert wait_until(lambda: state_of(first, "mail"), 30, "status lists it")["can_restart_on"] == []
    assert run(first, "mail", "echo here") == "here"
    assert "--in-zone" in first.trousseau("app", "move", "mail", "n1").stderr
    options[0].unlink()
    assert "nothing to update from" in first.trousseau("app", "update", "mail").stderr


@pytest.mark.long
def test_places_and_variables_change_without_the_archive(cluster, tmp_path):
    first, second, _ = cluster
    file = shell_image(tmp_path / "chat.tar", "echo $WORD >/srv/word")
    install(first, "chat", file, "--site", "chat", "--disk", 128, "--single-user")
    owner(cluster, "chat")
    file.unlink()
    second.run_json("app", "set", "chat", "--env", "WORD=new", "--on-node", "n2", "--watch", 0, "--yes")
    assert (owner(cluster, "chat", 0), run(first, "chat", "cat /srv/word")) == (2, "new")
    first.run_json("app", "rollback", "chat", "--at", "latest", "--watch", 0, "--yes")
    assert owner(cluster, "chat", 0) == 2
    first.run_json("app", "set", "chat", "--anywhere", "--watch", 0, "--yes")
    assert owner(cluster, "chat") == 2


@pytest.mark.long
def test_rights_change_for_containers_without_kept_sources(cluster, tmp_path):
    first = cluster[0]
    install_project(first, "old", tmp_path / "old")
    shutil.rmtree(tmp_path / "old")
    for added_in_0_4 in "compose.yaml", "images/0.json":
        (first.data / "servers.d/old.1" / added_in_0_4).unlink()
    for words in ["update", "old"], ["set", "old", "--env", "WORD=new"]:
        assert "needs the original files" in first.trousseau("app", *words, "--yes").stderr
    first.run_json("app", "set", "old", "--memory", 99, "--watch", 0, "--yes")
    assert "99 MiB" in str(first.run_json("app", "list")) and run(first, "old", "uniq /srv/starts") == "kept"


@pytest.mark.long
def test_proxy_exits_when_idle_and_starts_again(cluster, tmp_path):
    first, second, _ = cluster
    install(first, "rare", shell_image(tmp_path / "rare.tar"), "--site", "rare", "--disk", 128, "--idle", "2s")
    owner(cluster, "rare")
    for count in "12":
        assert run(second, "rare", "echo >>/srv/requests; sleep 4; wc -l </srv/requests") == count
        wait_until(lambda: second.services()["rare"]["pid"] is None, 60, second.log)
    assert second.services()["rare"]["crashes"] == 0


@pytest.mark.long
def test_damaged_files_are_repaired_or_the_application_moves(cluster, tmp_path):
    first, second, third = cluster
    file = shell_image(tmp_path / "wiki.tar", "test -e /fault && exit 1")
    install(first, "wiki", file, "--site", "wiki", "--disk", 128)
    owner(cluster, "wiki")
    (second.data / "servers.d/wiki.1/images/0/bin/busybox").write_text("damaged")
    first.run_json("app", "move", "wiki", "n1", "--no-wait")
    wait_until(lambda: "repaired 1 damaged file of wiki" in second.log(), 120, second.log)
    assert owner(cluster, "wiki") == 1

    (third.data / "servers.d/wiki.1/images/0/fault").touch()
    first.run_json("app", "move", "wiki", "n2", "--no-wait")
    wait_until(lambda: "the files of wiki are intact" in third.log(), 120, third.log)
    assert owner(cluster, "wiki") != 2


@pytest.mark.long
def test_application_moves_if_its_container_keeps_restarting(cluster, tmp_path):
    first, second, _ = cluster
    (tmp_path / "compose.yaml").write_text("services: {web: {image: 'shell:1', init: true, restart: always}}")
    file = shell_image(tmp_path / "loop.tar", "test -e /fault && exit 1", name="shell:1")
    app_install(first, "loop", tmp_path / "compose.yaml", file, "--site", "loop", "--disk", 128)
    owner(cluster, "loop")
    (second.data / "servers.d/loop.1/images/0/fault").touch()
    first.run_json("app", "move", "loop", "n1", "--no-wait")
    wait_until(lambda: "the files of loop are intact" in second.log(), 120, second.log)
    wait_until(lambda: state_of(first, "loop").get("serving"), 300, second.log)
    assert owner(cluster, "loop") != 1


@pytest.mark.long
@pytest.mark.parametrize("restart", ["no", "always"])
def test_application_without_a_port_moves_if_it_cannot_start(cluster, tmp_path, restart):
    first, second, _ = cluster
    name = f"worker-{restart}"
    (tmp_path / "compose.yaml").write_text(f"services: {{job: {{image: 'job:1', init: true, restart: '{restart}'}}}}")
    script = "sleep 1; test -e /fault && exit 1; exec sleep 9999"
    file = image(tmp_path / "job.tar", script, name="job:1", ExposedPorts={})
    app_install(first, name, tmp_path / "compose.yaml", file, "--disk", 128)
    owner(cluster, name)
    (second.data / f"servers.d/{name}.1/images/0/fault").touch()
    first.run_json("app", "move", name, "n1", "--no-wait")
    wait_until(lambda: f"{name} is ready \n" in second.log(), 120, second.log)
    wait_until(lambda: state_of(first, name).get("node") in ("n0", "n2"), 300, second.log)
    assert owner(cluster, name) != 1


@pytest.mark.long
def test_trust_outlasts_a_first_node_that_installed_nothing(tmp_path):
    with Sites.of(3) as cluster:
        first, second, third = cluster
        key = third.run_json("node", "list")[0]["key"]
        wait_until(lambda: any(key in file.read_text() for file in second.data.glob("*.nodes")), 60, second.log)
        first.kill_tree()
        wait_until(lambda: third.trousseau("node", "revoke", "n0").returncode == 0, 120, third.log)
        third.wait_until_serving(120)
        install(third, "late", shell_image(tmp_path / "late.tar"), "--replicated", "--disk", 128)
        assert owner(cluster, "late", standbys=1) == 2
