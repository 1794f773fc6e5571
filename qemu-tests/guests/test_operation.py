"""Stop, start, run, logs, set, rollback and jobs: docs/operations/applications.md#operate."""

import json
import os
import pty
import subprocess
import termios
from contextlib import contextmanager

import pytest

from cluster import Cluster
from guests import HTTPD, get, image, install
from home import Home, wait_until
from ports import free_port
from replicated import owner

DATABASE = {"command": ["echo db starts; echo rows >/srv/db; exec httpd -f -p 5432 -h /srv"], "volumes": []}
WEB = {"command": [f"cat /srv/key && {HTTPD}"], "depends_on": ["db"], "restart": "always"}


@pytest.fixture(scope="module")
def node():
    with Home.start() as home:
        yield home


def deploy(home, name, services, *options, fails=False):
    """The image's entry point is `sh -c`. The sources are deleted afterwards."""
    common = {"image": "a:1", "volumes": ["data:/srv"], "stop_signal": "SIGKILL"}
    files = [home.directory / "compose.yaml", image(home.directory / "a.tar", HTTPD, name="a:1")]
    files[0].write_text(json.dumps({"services": {key: common | item for key, item in services.items()}}))
    result = home.trousseau("app", "install", *files, "--name", name, "--yes", "--watch", 0, *options, within=300)
    assert result.returncode == int(fails), result
    for file in files:
        file.unlink()
    return result.stdout + result.stderr


def app(home, *words, status=0):
    result = home.trousseau("app", *words, within=300)
    assert result.returncode == status, result
    return result.stderr if status else result.stdout


def shell(home, name, service, script, **options):
    return app(home, "exec", name, "--service", service, "--", "busybox", "sh", "-c", script, **options)


def row_of(home, name):
    return next(row for row in home.run_json("app", "list") if row["name"] == name)


@contextmanager
def in_background(home, *words, **streams):
    with subprocess.Popen([home.program, "--data", home.data, "app", *words], **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def test_application_is_prepared_started_and_stopped(node):
    address = f"127.0.0.1:{free_port()}"
    deploy(node, "shop", {"db": DATABASE, "web": WEB}, "--no-start", "--port", 8080, "--listen", address)
    assert (row_of(node, "shop")["state"], app(node, "logs", "shop")) == ("stopped", "")
    assert "is stopped" in shell(node, "shop", "web", "true", status=1)
    assert node.trousseau("restart", "shop").returncode == 1
    prepare = "until wget -qO /srv/key http://db:5432/db; do sleep 0.1; done; touch /mark; exit 7"
    app(node, "run", "shop", "--service", "web", "--", prepare, status=7)
    assert "wget" not in node.trousseau("logs", "--audit").stdout
    app(node, "start", "shop")
    assert get(address, "key") == "rows\n"

    for service in ["db", "web"]:
        shell(node, "shop", service, "mkdir /mark")
    app(node, "restart", "shop", "--service", "web")
    shell(node, "shop", "web", "test ! -e /mark")
    shell(node, "shop", "db", "test -e /mark")
    app(node, "stop", "shop", "--service", "db")
    shell(node, "shop", "web", "wget -O- http://db:5432/db", status=1)
    assert "stay stopped" in app(node, "restart", "shop")
    assert row_of(node, "shop")["containers"] == {"db": "stopped", "web": "running"}
    lines = node.run_json("app", "logs", "shop", "--service", "db")
    assert [line.split(" ", 1)[1] for line in lines] == ["db | db starts"] * 2, "for `run`, and for `start`"
    app(node, "uninstall", "shop")


def test_jobs_do_not_overlap_and_unhealthy_containers_restart(node):
    job = "echo begins; until test -e /srv/go; do sleep 0.1; done; exit 3"
    check = {"test": ["CMD", "busybox", "test", "!", "-e", "/sick"], "interval": "200ms", "retries": 1}
    services = {
        "job": {"command": [job], "x-schedule": "@every 1s"},
        "clock": {"command": ["echo tick"], "x-schedule": "@every 1s"},
        "once": {"command": ["echo prepared"]},
        "web": {"healthcheck": check, "x-restart-unhealthy": True},
    }
    deploy(node, "jobs", services)
    wait_until(lambda: app(node, "logs", "jobs").partition("begins")[2].count("tick") >= 3, 60, node.log)
    assert app(node, "logs", "jobs").count("begins") == 1
    app(node, "start", "jobs", "--service", "once")
    wait_until(lambda: app(node, "logs", "jobs", "--service", "once").count("prepared") == 2, 60, node.log)
    assert "already running" in app(node, "run", "jobs", "--service", "job", status=1)
    node.trousseau("app", "exec", "jobs", "--service", "web", "--", "busybox", "touch", "/srv/go", "/sick")
    wait_until(lambda: "web has failed its health check; restarting it" in node.log(), 60, node.log)
    wait_until(lambda: row_of(node, "jobs")["health"] == "job failed", 60, node.log)
    app(node, "uninstall", "jobs")


def test_rollback_undoes_settings_and_data_but_no_withdrawal(node):
    deploy(node, "wiki", {"web": {"command": [f"echo $WORD >>/srv/words; {HTTPD}"]}}, "--env", "WORD=old", "--internet")
    rights = row_of(node, "wiki")["rights"]
    app(node, "set", "wiki", "--env", "WORD=new", "--memory", 99, "--yes", "--watch", 0)
    assert shell(node, "wiki", "web", "cat /srv/words") == "old\nnew\n"
    assert "99 MiB" in row_of(node, "wiki")["rights"][0]
    app(node, "set", "wiki", "--yes", status=2)
    assert "no longer return to version 1" in app(node, "set", "wiki", "--env", "WORD=newer", status=1)
    app(node, "withdraw", "wiki", "--internet")
    assert "discards all that it has written to its data since" in app(node, "rollback", "wiki", status=1)
    app(node, "rollback", "wiki", "--yes", "--watch", 0)
    assert shell(node, "wiki", "web", "cat /srv/words") == "old\nold\n"
    assert row_of(node, "wiki")["rights"] == [right for right in rights if "internet" not in right]


@pytest.mark.long
def test_stop_of_a_single_program_survives_a_reboot():
    with Home.start(user="nobody") as home:
        install(home, "plain", image(home.directory / "a.tar", f"echo started $NOTE | tee -a /srv/starts; {HTTPD}"))
        app(home, "stop", "plain")
        home.stop()
        home.run()
        wait_until(lambda: home.services()["plain"]["state"] == "idle", 60, home.log)
        app(home, "start", "plain")
        assert (home.data / "server:plain:1/srv/starts").read_text() == "started\n" * 2
        assert "started" in app(home, "logs", "plain")
        for options in [["--env", "NOTE=set"], ["--unset-env", "NOTE", "--yes"]]:
            app(home, "set", "plain", *options, "--watch", 0)
        assert (home.data / "server:plain:3/srv/starts").read_text().endswith("started set\nstarted\n")


@pytest.mark.long
def test_restart_policy_applies_during_the_first_start(node):
    script = f"echo >>/srv/starts; test $$(wc -l </srv/starts) -gt 7 && {HTTPD}"
    assert "keeps exiting" in deploy(node, "late", {"web": {"command": [script], "restart": "on-failure"}})
    broken = {"web": {"command": ["exit 1"], "restart": "always"}}
    assert "web exited with status 1" in deploy(node, "late", broken, fails=True)
    shell(node, "late", "web", "rm /srv/starts")
    assert "web keeps exiting" in app(node, "restart", "late", status=1)


@pytest.mark.long
def test_log_keeps_its_end_within_the_limit(node):
    script = f"for n in $$(seq 20); do seq 100 | xargs printf '%02000d\\n'; sleep 0.2; done; echo last; {HTTPD}"
    deploy(node, "noisy", {"web": {"command": [script]}})
    wait_until(lambda: "last" in app(node, "logs", "noisy", "--lines", 1), 60, "the last line")
    assert 1 << 20 < sum(file.stat().st_size for file in node.data.glob("server:noisy:1/log/*")) < 2.01 * (1 << 20)


@pytest.mark.long
def test_every_command_works_from_another_node(tmp_path):
    with Cluster.of(3) as cluster:
        first, second, third = cluster
        deploy(first, "shop", {"db": DATABASE, "web": WEB}, "--no-start", "--disk", 128)
        wait_until(lambda: first.services()["shop"]["state"] == "idle", 60, first.log)
        app(first, "volume", "export", "shop", tmp_path / "export")
        wait_until(lambda: first.services()["shop"]["state"] == "idle", 60, first.log)
        data, run = os.urandom(3 << 20), ["run", "shop", "--service", "web", "--"]
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        with in_background(second, *run, "cat; echo key | tee /srv/key >&2; exit 7", **pipes) as process:
            output, errors = process.communicate(data, 120)
            assert (errors, process.returncode, output == data) == (b"key\n", 7, True)
        app(second, "start", "shop")
        assert shell(third, "shop", "db", "mkdir /mark; sleep 600 & echo done") == "done\n"
        for options in [["--service", "db"], []]:
            app(third, "restart", "shop", *options)
            shell(first, "shop", "db", "mkdir /mark")
        assert owner(cluster, "shop") == 0

        master, slave = pty.openpty()
        termios.tcsetwinsize(master, (31, 97))
        script = ["busybox", "sh", "-c", "stty size; read word; echo got $word; exec sleep 600"]
        with in_background(second, "exec", "shop", "--service", "db", "--", *script, stdin=slave, stdout=slave) as tty:
            os.close(slave)
            for expected, typed in [(b"31 97", b"it\r"), (b"got it", b"\x03")]:
                seen = b""
                while expected not in seen:
                    seen += os.read(master, 100)
                os.write(master, typed)
            assert tty.wait(60) == 130

        log = tmp_path / "log"
        with log.open("w") as file, in_background(third, "logs", "shop", "--follow", stdout=file):
            wait_until(lambda: log.read_text().count("db starts") == 4, 60, log.read_text)
            app(second, "stop", "shop")
            first.stop()
            wait_until(lambda: row_of(second, "shop")["node"] in ("n1", "n2"), 120, second.log)
            assert app(second, "logs", "shop").count("db starts") == 4
            app(third, "start", "shop")
            wait_until(lambda: log.read_text().count("db starts") == 5, 60, log.read_text)

        rights = row_of(third, "shop")["rights"]
        app(third, "set", "shop", "--memory", 99, "--yes", "--watch", 0)
        shell(third, "shop", "web", "touch /srv/later")
        app(second, "rollback", "shop", "--yes", "--watch", 0)
        assert (shell(second, "shop", "web", "ls /srv"), row_of(second, "shop")["rights"]) == ("key\n", rights)


def deploy_pair(home, name, *options, page=b"1"):
    """`web` has its own image and logs its starts. `db` counts in one volume, then another."""
    count = "n=0; while :; do n=$$((n + 1)); echo $$n >>/a/n; echo $$n >>/b/n; sleep 0.01; done"
    db = {"image": "db:1", "command": [count], "volumes": ["a:/a", "b:/b", "./config:/config:ro"]}
    start = f"echo $WORD$$(cat /page) >>/srv/starts; test $WORD != bad && {HTTPD}"
    web = {"image": "web:1", "command": [start], "volumes": ["data:/srv", "$WORD:/new"], "depends_on": ["db"]}
    services = {key: item | {"stop_signal": "SIGKILL"} for key, item in {"db": db, "web": web}.items()}
    (home.directory / "config").mkdir(exist_ok=True)
    (home.directory / "config/file").write_text("mounted")
    (compose := home.directory / "pair.yaml").write_text(json.dumps({"services": services}))
    images = [image(home.directory / "db.tar", HTTPD, {"file": b"image "}, name="db:1")]
    images.append(image(home.directory / "web.tar", HTTPD, {"page": page}, name="web:1"))
    return change(home, "install", compose, *images, "--name", name, *options)


def change(home, *words, status=0):
    result = home.trousseau("app", *words, "--yes", "--watch", 0, within=300)
    assert result.returncode == status, result
    return result.stdout + result.stderr


def starts(home, name):
    return shell(home, name, "web", "cat /srv/starts").split()


def test_update_restarts_only_the_changed_container(node):
    address = f"127.0.0.1:{free_port()}"
    deploy_pair(node, "pair", "--env", "WORD=old", "--listen", address)
    shell(node, "pair", "db", "touch /mark /a/before")
    assert "Only these containers restart: web\n" in deploy_pair(node, "pair", page=b"2")
    assert "is up to date" in change(node, "update", "pair")
    assert get(address, "starts") == "old1\nold2\n"
    shell(node, "pair", "db", "rm /mark /a/before")
    change(node, "rollback", "pair")
    assert starts(node, "pair") == ["old1", "old1"]
    shell(node, "pair", "db", "rm /a/before")
    app(node, "uninstall", "pair")
    assert [path.name for path in node.data.glob("servers.d/pair.*")] == ["pair.json"]


def check_partial_updates(first, second, interrupt):
    """`first` runs the application until `interrupt` is called."""
    first.run_json("bucket", "create", "media")
    deploy_pair(first, "pair", "--env", "WORD=old", "--disk", 128, "--bucket", "media", "--port", 8080)
    shell(first, "pair", "db", "touch /mark")
    deploy_pair(second, "pair", page=b"2")
    change(first, "set", "pair", "--env", "WORD=new")
    assert "The data was not reset" in change(second, "set", "pair", "--env", "WORD=bad", status=1)
    assert starts(second, "pair") == ["old1", "old2", "new2", "bad2", "new2"]
    assert not (first.data / "servers.d/pair.1/images").exists()
    assert shell(second, "pair", "db", "cat /mark /file /config/file; sync") == "image mounted"
    assert str(first.run_json("key", "list")).count("server-pair-") == 1
    interrupt()
    read = ["app", "exec", "pair", "--service", "web", "--", "busybox", "cat", "/srv/starts"]
    wait_until(lambda: second.trousseau(*read, within=120).stdout.endswith("bad2\nnew2\nnew2\n"), 120, second.log)
    change(second, "rollback", "pair")
    assert starts(second, "pair") == ["old1", "old2", "new2", "new2"]
    change(second, "set", "pair", "--env", "WORD=last")
    assert "All of pair restarts, because its rights" in change(second, "set", "pair", "--memory", 99)
    change(second, "rollback", "pair")
    change(second, "set", "pair", "--env", "WORD=saved")
    second.run_json("backup", "--server", "pair")
    change(second, "rollback", "pair", "--at", "now")
    assert starts(second, "pair")[4:] == ["last2", "last2", "saved2", "saved2"]


@pytest.mark.long
def test_partial_updates_survive_a_reboot():
    with Home.start() as home:
        check_partial_updates(home, home, lambda: (home.stop(), home.run()))


@pytest.mark.long
def test_partial_updates_survive_a_failover():
    with Cluster.of(3) as cluster:
        check_partial_updates(cluster[0], cluster[1], cluster[0].stop)


@pytest.mark.long
def test_data_of_running_containers_is_copied_at_one_instant(node):
    deploy_pair(node, "busy", "--env", "WORD=old")
    shell(node, "busy", "db", "for d in /a /b; do cd $d; seq 3000 | xargs touch; done")
    change(node, "set", "busy", "--env", "WORD=new")
    a, b = (len((node.data / f"server:busy:1.kept/volumes/{name}/n").read_text().split()) for name in "ab")
    assert a - b in (0, 1)
    app(node, "uninstall", "busy")


@pytest.mark.long
def test_identical_update_of_a_program_keeps_the_rollback(node, tmp_path):
    for word in "old", "new":
        install(node, "same", image(tmp_path / "a.tar", f"echo {word}; {HTTPD}"), "--single-user", "--watch", 0)
    pid = node.pid("same")
    assert "is up to date" in change(node, "update", "same") and node.pid("same") == pid
    assert "of version 1" in app(node, "rollback", "same", status=1)
    node.run_json("update", "same", "--watch", 0)
    assert node.pid("same") != pid, "the spelling of release 0.3 always restarts"


@pytest.mark.long
def test_failed_installation_keeps_its_files_until_it_stops(node):
    script = "trap 'ls /bin | sed s/^/stops-with-/; exit' TERM; while :; do sleep 0.1; done"
    deploy(node, "deaf", {"a": {"command": [script], "stop_signal": "SIGTERM"}}, "--port", 1, "--wait", 10, fails=True)
    wait_until(lambda: "stops-with-busybox" in node.log(), 30, node.log)


def test_dry_run_checks_the_ports_and_describes_sites(node, tmp_path):
    def dry_run(ports, site, status):
        services = {name: {"image": "a:1", "expose": [port]} for name, port in zip("ab", ports, strict=True)}
        (compose := tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
        return app(node, "install", compose, "--site", site, "--dry-run", status=status)

    assert "--port N; its containers expose [80, 81]" in dry_run([80, 81], "pad", 1)
    assert "--port CONTAINER:80" in dry_run([80, 80], "pad", 1)
    assert "site pad to all visitors, from the container b, at its port 80\n" in dry_run([80, 80], "pad=b:80", 0)


@pytest.mark.long
def test_identical_update_of_a_crashing_application_fails(node):
    web = {"command": ["until test -e /srv/$WORD; do sleep 0.1; done; exit 1"], "restart": "always"}
    deploy(node, "loop", {"db": {"command": [HTTPD]}, "web": web}, "--env", "WORD=old")
    words = "set", "loop", "--env", "WORD=new"
    change(node, *words)
    assert "is up to date" in change(node, *words)
    shell(node, "loop", "db", "touch /srv/new")
    wait_until(lambda: row_of(node, "loop")["state"] == "crashing", 60, node.log)
    assert "does not keep running" in change(node, *words, status=1)
    assert "of version 1" in app(node, "rollback", "loop", status=1)
    app(node, "uninstall", "loop")


@pytest.mark.long
def test_second_failed_update_keeps_the_undamaged_data(node):
    deploy_pair(node, "retry", "--env", "WORD=old", "--port", 8080)
    for text in "The data was not reset", "because its last update failed":
        assert text in change(node, "set", "retry", "--env", "WORD=bad", status=1)
    change(node, "rollback", "retry")
    assert starts(node, "retry") == ["old1", "old1"]
    app(node, "uninstall", "retry")


@pytest.mark.long
def test_partial_updates_keep_the_image_of_a_one_off_container(node):
    deploy_pair(node, "held", "--env", "WORD=old")
    words = "run", "held", "--service", "web", "--", "echo up; read line; cat /page"
    with in_background(node, *words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"up\n"
        for page in b"2", b"3":
            deploy_pair(node, "held", page=page)
        assert process.communicate(b"\n", timeout=60)[0] == b"1"
    app(node, "uninstall", "held")
