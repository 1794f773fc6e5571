"""Stop, start, run, logs, set, rollback and jobs: docs/operations/operate.md."""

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
