"""`trousseau config` on a host, from its command line and over ssh. machine/test_machine.py tests
it on an appliance."""

import json
import socket
import stat
import subprocess
import time

import pytest

from console import command, console_options
from home import Home, wait_until
from idle_services import permanent_pids
from ports import free_port
from ssh import Keys, SshHome
from webhook import Receiver, notification_to

SECRET = "hunter2-hunter2"


@pytest.fixture(scope="module")
def keys(tmp_path_factory):
    return Keys(tmp_path_factory.mktemp("keys"))


@pytest.fixture(scope="module")
def file(keys, tmp_path_factory):
    """The node's file. It is given to `up` as a symbolic link."""
    file = tmp_path_factory.mktemp("etc") / "node.toml"
    file.write_text(f"""\
# The node in the attic.
name = "attic"

[web]
listen = "127.0.0.1:{free_port()}" # behind the proxy

[ssh]
admin = ["{keys.public("admin")}"]
inspect = ["{keys.public("inspect")}"]
""")
    file.chmod(0o640)
    file.with_name("link.toml").symlink_to(file)
    return file


@pytest.fixture(scope="module")
def home(keys, file):
    with SshHome.start(keys=keys, options=["--config", file.with_name("link.toml"), *console_options()]) as home:
        yield home


def pids(home):
    return permanent_pids(home.services().values())


def is_listening(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def wait_for_restart(home, init):
    def has_restarted():
        status = home.trousseau("status", "--json")
        return status.returncode == 0 and json.loads(status.stdout)["ready"] and home.pid("init") != init

    wait_until(has_restarted, 60, home.log)


def test_change_restarts_exactly_what_it_announces(home, file):
    text, before = file.read_text(), pids(home)
    plan = home.run_json("config", "set", "web.domains+=example.org", "--dry-run")
    assert (file.read_text(), pids(home)) == (text, before)

    result = home.run_json("config", "set", "web.domains+=example.org")
    changed = [name for name, pid in pids(home).items() if pid != before[name]]
    assert changed == result["restarts"] == plan["restarts"] == ["s3-frontend", "web"]
    assert file.read_text() == text.replace("proxy\n", 'proxy\ndomains = ["example.org"]\n')
    assert stat.S_IMODE(file.stat().st_mode) == 0o640

    home.put("index.html", b"hello", bucket="site")
    home.run_json("bucket", "website", "site", "--public")
    home.web_port = int(text.split("127.0.0.1:")[1].split('"')[0])
    wait_until(lambda: home.visit("site.example.org")[2] == b"hello", 30, "the new domain is served")
    assert home.run_json("config", "set", "web.domains+=example.org")["state"] == "unchanged"


def test_webhook_set_over_ssh_works_and_its_password_stays_secret(home, file):
    with Receiver(user=f"me:{SECRET}") as hook:
        result = home.ssh("config", "set", f"webhooks.hook={hook.url}")
        assert "Starts: notifier" in result.stdout, result
        rules = notification_to("hook", "s3:ObjectCreated:*")
        home.s3.create_bucket(Bucket="events")
        home.s3.put_bucket_notification_configuration(Bucket="events", NotificationConfiguration=rules)
        home.put("a", bucket="events")
        wait_until(lambda: hook.events("events"), 60, "the event is delivered")

    shown = home.ssh("config show").stdout
    applied = home.ssh("config apply -", input='alerts = ["hook"]\r\n' + shown)
    assert 'alerts: ["hook"]' in applied.stdout and hook.url in file.read_text(), applied
    assert home.ssh(f"config set 'webhooks.hook={hook.url}").returncode == 2
    for mistake in "trousseau config set", "confg set":
        assert home.ssh(f"{mistake} dns.token={SECRET}").returncode == 2
    audit = home.trousseau("logs", "--audit").stdout
    assert "config set saved webhooks.hook: <hidden>" in audit
    assert SECRET not in result.stdout + shown + audit + home.log()
    assert home.run_json("config", "unset", "alerts", "webhooks")["stops"] == ["notifier"]


def test_refused_change_changes_nothing(home, file):
    text, before = file.read_text(), pids(home)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for arguments, reason in [
            ("set s3.region=a s3.regoin=b", "unknown field `regoin`"),
            ("set alerts=nobody", "no webhook is named"),
            ("set name=cellar", "only at the first start"),
            ("set s3.listen=127.0.0.1:1", "an option of `trousseau up` overrides s3.listen"),
            (f"set https.listen=127.0.0.1:{taken.getsockname()[1]}", "is in use"),
            (f"set https.listen=127.0.0.1:{free_port()} https.certificates={file}", "cannot be changed over ssh"),
            (f"set dns.token=@{file}", "only on the node's host"),
            (f"apply {file}", "config apply - < FILE"),
            ("apply -", "is empty"),
            ("confirm", "no change is waiting"),
        ]:
            result = home.ssh("config", arguments)
            assert result.returncode and reason in result.stderr, result
    assert "larger than" in home.ssh("config apply -", input="#" * 100_000).stderr
    assert "requires the admin role" in home.ssh("config show", key="inspect").stderr
    assert "is locked in the web console" in str(command(home, home.ready, "config", "unset", "ssh"))
    assert (file.read_text(), pids(home)) == (text, before)


def test_ssh_keys_roll_back_unless_they_are_confirmed(home, keys, file):
    text, replace = file.read_text(), f"config set 'ssh.admin={keys.public('unknown')}'"
    assert "config confirm" in home.ssh(replace, "--confirm-within 15s").stdout
    assert home.ssh("config confirm").returncode == 255
    assert "not confirmed yet" in home.trousseau("config", "set", "s3.region=a").stderr
    wait_until(lambda: "it was not confirmed in time" in home.log(), 30, "the rollback")
    wait_until(lambda: home.ssh("status").returncode == 0, 30, "the old key works again")
    assert "rolled back already" in home.ssh("config confirm").stderr
    assert file.read_text() == text

    assert home.ssh(replace).returncode == 0
    for subcommand in "confirm", "rollback":
        assert "is locked in the web console" in str(command(home, home.ready, "config", subcommand))
    wait_until(lambda: home.ssh("config confirm", key="unknown").returncode == 0, 30, "the confirmation")
    assert keys.public("unknown") in file.read_text()
    # The owner of the host needs no confirmation.
    assert home.run_json("config", "set", f"ssh.admin=@{keys.path('admin')}.pub")["state"] == "saved"
    assert home.ssh("status").returncode == 0


def test_status_reports_a_change_until_it_is_confirmed_or_rolled_back():
    def kinds():
        return [finding["kind"] for finding in home.run_json("status").get("findings", [])]

    with Home.start() as home:
        for end in "rollback", "confirm":
            home.run_json("config", "set", "s3.other_regions=moon", "--confirm-within", "1h")
            assert "config-unconfirmed" in kinds()
            assert "is not confirmed, and rolls back in" in home.trousseau("status").stdout
            home.run_json("config", end)
            assert "config-unconfirmed" not in kinds()


def test_crash_rolls_back_and_edited_file_is_applied(home, file):
    home.run_json("config", "set", "s3.region=trial", "--confirm-within", "1h")
    assert home.run_json("status")["region"] == "trial"
    assert "is not confirmed" in home.trousseau("status").stdout
    home.kill_tree()
    assert home.run().ready["region"] == "us-east-1"
    assert "was rolled back" in home.trousseau("config", "show").stdout

    file.write_text(file.read_text() + '[s3]\nregion = "edited"\n')
    assert home.run_json("config", "apply")["changes"] == ['s3.region: "edited"']
    assert home.run_json("status")["region"] == "edited"


def test_node_without_a_file_moves_a_listener_and_survives_a_failed_start():
    first, second = free_port(), free_port()
    with Home.start() as home:
        for port in (first, second):
            init = home.pid("init")
            assert home.run_json("config", "set", f"web.listen=127.0.0.1:{port}")["restarts_node"]
            wait_for_restart(home, init)
            assert is_listening(port)
        assert not is_listening(first)
        saved = (home.data / "config.toml").read_text()
        assert saved == f'[web]\nlisten = "127.0.0.1:{second}"\n'

        # Only TCP ports are checked before the restart.
        with socket.socket(type=socket.SOCK_DGRAM) as taken:
            taken.bind(("127.0.0.1", first))
            init = home.pid("init")
            home.run_json("config", "set", f"cluster.mesh=127.0.0.1:{first}")
            wait_for_restart(home, init)
        assert "was rolled back" in home.trousseau("config", "show").stdout
        assert (home.data / "config.toml").read_text() == saved and is_listening(second)

        # The node neither rolls back to an invalid file, nor restarts with it.
        home.run_json("config", "set", "s3.region=trial", "--confirm-within", "1h")
        (home.data / "config.toml").write_text('[web]\nlisten = "typo"\n')
        assert "cannot roll back" in home.trousseau("config", "rollback").stderr
        (home.data / "config.toml").write_text(saved)
        home.run_json("config", "rollback")
        (home.data / "config.toml").write_text('[web]\nlisten = "typo"\n')
        init = home.pid("init")
        home.run_json("config", "set", f"web.listen=127.0.0.1:{first}")
        wait_for_restart(home, init)
        assert is_listening(first)

        apply = [home.program, "--data", home.data, "config", "apply", "-"]
        result = subprocess.run(apply, input="[web\n", capture_output=True, text=True)
        assert result.returncode == 1 and "the new file:1:" in result.stderr, result


def test_scheduled_backups_are_enabled_while_the_node_runs(tmp_path):
    with Home.start() as home:
        home.put("key")
        init = home.pid("init")
        home.run_json("config", "set", f"backup.target={tmp_path}", f"backup.passphrase={SECRET}")
        wait_for_restart(home, init)
        wait_until(lambda: home.trousseau("backup", "now", "--new").returncode == 0, 30, home.log)
        console = home.pid("console")
        home.run_json("config", "set", "backup.interval=7d", "backup.keep=2")
        in_six_days_ms = (time.time() + 6 * 86_400) * 1000
        # There is no next time while a backup runs.
        wait_until(lambda: (home.run_json("status")["backup_next_ms"] or 0) > in_six_days_ms, 30, "the new interval")
        assert home.pid("console") == console
        assert "not a command" in home.trousseau("backup", "nwo").stderr
        assert "old one" in home.trousseau("config", "set", "backup.passphrase=other", "--dry-run").stdout
        assert SECRET not in home.trousseau("config", "show").stdout + home.log()
