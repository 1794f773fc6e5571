"""The backups that a node makes automatically, with [backup] in node.toml."""

import http.client
import json
import os
import subprocess
import threading
import time
from contextlib import ExitStack, closing

import pytest

from cluster import Cluster
from home import NOBODY, USERS, Home, wait_until
from outside import Outside, WebServer
from samples import bytes_of
from scheduled_backups import PASSPHRASE, backup_section, bucket_keys, read_target, wait_for_backup
from ssh import Keys, SshHome
from variants import long
from webhook import Receiver

BODIES = {f"size/{size}": bytes_of(size) for size in (100, 40_000, 300_000)}
OWN_MOUNTS = ["unshare", "--mount", "sh", "-c", 'mount --make-rshared / && exec "$@"', "-"]
"""Starts a node in a mount namespace whose later mounts it sees, as on a host with systemd."""


def configure(directory, **keys):
    """Writes node.toml, and returns the options that use it."""
    file = directory / "node.toml"
    file.write_text(backup_section(**keys))
    return ["--config", str(file)]


def fill(node):
    for key, body in BODIES.items():
        node.put(key, body)


def assert_restores(store, directory, target, bucket, inside=()):
    read_target(store, directory, "restore", target, "--bucket", "home", "--as", bucket, inside=inside)
    assert {key: store.get(key, bucket) for key in BODIES} == BODIES


def back_up(node):
    node.run_json("backup", "now")
    assert wait_for_backup(node)["backup_problem"] is None


def refusal(node):
    result = node.trousseau("backup", "now")
    assert result.returncode == 1, result
    return result.stderr


class Proxy(WebServer):
    """Gives a node's S3 a host name and TLS. While `stalls` is set, uploads of packs hang."""

    def __init__(self, store, outside):
        super().__init__("127.0.0.1", outside.tls(), self.forward, keep_alive=True)
        self.store, self.endpoint = store, f"https://s3.example.test:{self.server_port}"
        self.stalls, self.has_stalled = False, threading.Event()

    def forward(self, request, body):
        if self.stalls and request.command == "PUT" and "/packs/" in request.path:
            self.has_stalled.set()
            wait_until(lambda: not self.stalls, 120, "the test continues")
            return 503, {}, b""
        with closing(http.client.HTTPConnection("127.0.0.1", self.store.port)) as upstream:
            upstream.request(request.command, request.path, body, dict(request.headers))
            response = upstream.getresponse()
            return response.status, {}, response.read()


def test_node_backs_up_to_a_bucket_and_resumes_after_a_crash(home, bucket, tmp_path):
    with Outside() as outside, Proxy(home, outside) as proxy:
        keys = bucket_keys(home, bucket, proxy.endpoint)
        hour = (time.gmtime().tm_hour + 12) % 24
        options = [*outside.options, *configure(tmp_path, **keys, time=f"{hour:02}:30", keep=2)]
        with SshHome.start(keys=Keys(tmp_path), options=options) as node:
            status = wait_for_backup(node)
            assert time.gmtime(status["backup_next_ms"] / 1000)[3:6] == (hour, 30, 0)
            assert status["backup_target"] == f"s3://{bucket}/attic at {proxy.endpoint}"
            wait_until(lambda: node.services()["backup-writer"]["state"] == "idle", 30, "the service exits")
            assert f"s3.example.test:{proxy.server_port}" in node.trousseau("caps").stdout
            assert "requires the admin role" in node.ssh("backup", "now", key="inspect").stderr
            assert node.ssh("backup", "now").stdout.startswith("Created backup")

            fill(node)
            proxy.stalls = True
            with subprocess.Popen([node.program, "--data", node.data, "backup", "now"], stderr=subprocess.DEVNULL):
                assert proxy.has_stalled.wait(60)
                assert "already running" in refusal(node)
                assert "ALARM" not in node.trousseau("caps").stdout
                before = wait_until(lambda: "last_backup_ms" in (now := node.run_json("status")) and now, 30, node.log)
                assert before["backup_running"]
                node.kill_tree()
            proxy.stalls = False
            node.run()
            status = wait_until(
                lambda: (now := wait_for_backup(node)).get("last_backup_ms", 0) > before["last_backup_ms"] and now,
                30,
                "the backup is repeated at once, despite its old lock",
            )
            assert status["backup_problem"] is None and "findings" not in status
            assert "Contents" not in home.s3.list_objects_v2(Bucket=bucket, Prefix="attic/lock")
            assert node.restarts()["backup-writer"] == 0

            assert len(read_target(home, tmp_path, "backup", "list", keys["target"])) == 2
            assert_restores(home, tmp_path, keys["target"], "from-bucket")
            shown = node.log() + json.dumps([node.run_json(command) for command in ("status", "caps")])
            assert PASSPHRASE not in shown and keys["secret_key"] not in shown


def test_failure_is_reported_until_its_cause_is_removed(home, bucket, tmp_path):
    def restart(**keys):
        assert node.stop() == 0
        configure(tmp_path, **keys) if keys else (tmp_path / "node.toml").write_text("")
        node.run()

    keys = bucket_keys(home, bucket)
    with Home.start(options=configure(tmp_path, **keys | {"secret_key": "not-the-secret"})) as node:
        status = wait_for_backup(node, "backup_problem")
        assert "403 Forbidden" in status["backup_problem"] and "403 Forbidden" in status["findings"][0]["what"]
        assert 0 < status["backup_next_ms"] / 1000 - time.time() <= 60 and status["backup_last_success_ms"] is None
        assert "403 Forbidden" in refusal(node)
        assert 60 < node.run_json("status")["backup_next_ms"] / 1000 - time.time() <= 120
        alerts = wait_until(lambda: node.run_json("findings")["findings"], 30, "it raises an alert")
        assert "403 Forbidden" in alerts[0]["what"]

        restart(**keys)
        assert "findings" not in wait_for_backup(node)
        for entry in home.s3.list_objects_v2(Bucket=bucket)["Contents"]:
            home.s3.delete_object(Bucket=bucket, Key=entry["Key"])
        assert "the earlier backups are missing" in refusal(node)

        restart()
        assert "no [backup] section" in refusal(node) and "backup-writer" not in node.services()
        assert not {"findings", "backup_target"} & set(node.run_json("status"))


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a file system")
@pytest.mark.parametrize("owner", [0, long(NOBODY)])
def test_directory_is_used_only_while_its_disk_is_mounted(home, tmp_path, owner):
    disk, target = tmp_path / "disk", tmp_path / "usb"
    with Home.start(options=configure(tmp_path, target=str(target)), inside=OWN_MOUNTS) as node:
        inside = ["nsenter", "--mount", "--target", str(node.launcher.pid)]

        def shell(script):
            return subprocess.check_output([*inside, "sh", "-c", script], text=True, timeout=30)

        fill(node)
        assert "No such file" in wait_for_backup(node, "backup_problem")["backup_problem"]
        target.mkdir()
        assert "Is its disk mounted?" in refusal(node)

        shell(f"mkdir {disk} && mount -t tmpfs -o uid={owner},mode=700 disk {disk} && mount --bind {disk} {target}")
        node.run_json("backup", "now")
        assert shell(f"stat -c %u {disk}/trousseau-backup.json") == f"{owner}\n"
        shell(f"umount {target}")
        assert "Is its disk mounted?" in refusal(node)
        shell(f"mount -t tmpfs other {target}")
        assert "the earlier backups are missing" in refusal(node)
        assert shell(f"ls {target}") == "" and list(target.iterdir()) == []
        assert_restores(home, tmp_path, disk, f"from-disk-{owner}", inside)


@pytest.mark.parametrize("user", USERS[-1:])
def test_directory_on_the_same_disk_needs_confirmation(user):
    with Home(user) as node:
        target = node.directory / "backups"
        target.mkdir()
        os.chown(target, node.directory.stat().st_uid, -1)
        node.arguments += configure(node.directory, target=str(target), keep=1)
        node.run()
        status = wait_for_backup(node, "backup_problem")
        assert "own file system" in status["backup_problem"] and "coded" not in node.trousseau("status").stdout
        assert [part["code"] for part in status["backup_problem_coded"]] == ["cannot-back-up", "target-local"]
        node.run_json("backup", "now", "--new")
        name = node.run_json("backup", "now")["backup"]
        assert [file.name for file in (target / "backups").iterdir()] == [name]


def expire_locks(store, bucket):
    """Does what the next writer would do after 30 minutes."""
    for lock in store.s3.list_objects_v2(Bucket=bucket, Prefix="attic/lock")["Contents"]:
        store.s3.delete_object(Bucket=bucket, Key=lock["Key"])


@pytest.mark.parametrize("fault", ["crash", long("freeze")])
def test_another_node_finishes_the_backup_of_a_lost_one(home, bucket, tmp_path, fault):
    def agreed(nodes, field):
        values = [node.run_json("status").get(field) for node in nodes]
        return values.count(values[0]) == len(values) and values[0]

    with Outside() as outside, Proxy(home, outside) as proxy, Cluster() as cluster:
        for zone in "z0", "z1", "z2":
            cluster.add(zone, nameserver=outside.nameserver, authorities=outside.authorities)
        cluster.apply_layout(3)
        fill(cluster[0])
        proxy.stalls, keys = True, bucket_keys(home, bucket, proxy.endpoint) | {"passphrase": PASSPHRASE, "keep": 1}
        settings = [f"backup.{key}={value}" for key, value in keys.items()]
        changed = cluster[0].trousseau("config", "set", "--cluster", *settings, within=400)  # restarts each node
        assert changed.returncode == 0, changed
        wait_until(lambda: agreed(cluster, "backup_nodes") == ["n0", "n1", "n2"], 120, "all have the schedule")
        assert proxy.has_stalled.wait(60)
        lost = cluster[int(wait_until(lambda: agreed(cluster, "backup_node"), 60, "all name the writer")[1:])]
        others = [node for node in cluster if node is not lost]
        assert all(f"{lost.name} is writing" in refusal(node) for node in others)
        assert not any("starting a backup" in node.log() for node in others)

        with ExitStack() as faults:
            if fault == "crash":
                lost.kill_tree()
                faults.callback(lost.run)
            else:
                faults.enter_context(lost.paused())
                assert "locked it" in wait_until(lambda: agreed(others, "backup_problem"), 120, "they wait")
            proxy.stalls = False
            expire_locks(home, bucket)
            made_ms = wait_until(lambda: agreed(others, "backup_last_success_ms"), 180, "another takes over")
            wait_until(lambda: agreed(others, "backup_nodes") == [node.name for node in others], 60, "two remain")
        lost.wait_until_serving()
        for node in lost, *others:
            status = wait_for_backup(node, within=120)
            assert (status["backup_last_success_ms"], status["backup_problem"]) == (made_ms, None)
        assert sum(node.log().count("Created backup") for node in cluster) == 1
        (first,) = lost.run_json("backup", "list")
        back_up(lost)
        (kept,) = others[0].run_json("backup", "list")
        assert kept["backup"] > first["backup"]
        read_target(home, tmp_path, "backup", "check", keys["target"])
        assert_restores(home, tmp_path, keys["target"], f"after-{fault}")


@pytest.mark.long
def test_writer_that_has_lost_its_lock_writes_no_index(home, bucket, tmp_path):
    with Outside() as outside, Proxy(home, outside) as proxy:
        options = [*outside.options, *configure(tmp_path, **bucket_keys(home, bucket, proxy.endpoint))]
        with Home.start(options=options) as node:
            wait_for_backup(node)
            fill(node)
            before = home.s3.list_objects_v2(Bucket=bucket, Prefix="attic/index")["KeyCount"]
            proxy.stalls = True
            assert node.run_json("backup", "now")["running"]
            expire_locks(home, bucket)
            proxy.stalls = False
            assert "the lock has expired" in wait_for_backup(node, "backup_problem")["backup_problem"]
            assert home.s3.list_objects_v2(Bucket=bucket, Prefix="attic/index")["KeyCount"] == before


def test_new_cluster_makes_no_backup_before_its_restore(home, bucket, tmp_path):
    keys = bucket_keys(home, bucket)
    with Home.start(options=configure(tmp_path, **keys)) as old:
        wait_for_backup(old)
        fill(old)
        back_up(old)
    with Home.start(options=configure(tmp_path, **keys)) as new:
        assert "another cluster" in wait_for_backup(new, "backup_problem")["backup_problem"]
        read_target(home, tmp_path, "backup", "restore", keys["target"], node=new)
        assert {key: new.get(key) for key in BODIES} == BODIES
        back_up(new)
        assert len(new.run_json("backup", "list")) == 3


@pytest.mark.long
def test_missed_backup_is_made_up_and_the_next_is_on_time(home, bucket, tmp_path):
    with Home.start(options=configure(tmp_path, **bucket_keys(home, bucket), interval="1m")) as node:
        due_ms = wait_for_backup(node)["backup_next_ms"]
        assert node.stop() == 0
        time.sleep(max(0, due_ms / 1000 - time.time()))
        node.run()
        for within in (20, 80):
            wait_until(lambda: wait_for_backup(node)["backup_last_success_ms"] > due_ms, within, "a backup is made")
            due_ms = node.run_json("status")["backup_next_ms"]
        assert len(read_target(home, tmp_path, "backup", "list", f"s3://{bucket}/attic")) == 3


@pytest.mark.long
def test_nodes_share_a_schedule_and_alert_for_each_other(home, bucket, tmp_path):
    config = configure(tmp_path, **bucket_keys(home, bucket))[1]
    (tmp_path / "other").mkdir()
    with Receiver() as phone, Cluster() as cluster:
        first = cluster.add("z0", config=config, webhook=f"phone={phone.url}", alert="phone")
        made_ms = wait_for_backup(first)["backup_last_success_ms"]
        second = cluster.add("z1", config=config)
        assert wait_for_backup(second)["backup_last_success_ms"] == made_ms
        assert len(read_target(home, tmp_path, "backup", "list", f"s3://{bucket}/attic")) == 1

        third = cluster.add("z2", config=configure(tmp_path / "other", target=str(tmp_path / "unplugged"))[1])
        wait_for_backup(third, "backup_problem")
        wait_until(lambda: "backup on n2 has failed" in json.dumps(phone.alerts), 180, "the first retry fails, too")
