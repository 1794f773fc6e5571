"""Replicated volumes in use: install, move, update, snapshots, copies, backups."""

import os
import re
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from cluster import Sites
from guests import archive, image, install, minimal_packages, python
from home import Home, wait_until
from ports import free_port
from replicated import SERVE, SHELL, append_and_sync, output, owner, shell, shell_image, state_of
from site_passwords import CREDENTIALS, protected

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")

BUCKET = "trousseau-app-wiki-volume"
UDP_ECHO = b"""import socket
own = socket.socket(type=socket.SOCK_DGRAM)
own.bind(("", 5300))
listener = socket.create_server(("", 5300))
while packet := own.recvfrom(65536):
    own.sendto(packet[0] + str(packet[1][1]).encode(), packet[1])
"""


@pytest.fixture(scope="module")
def cluster():
    with Sites.of(3) as cluster:
        yield cluster


def run_on_site(home, name, script):
    return output(f"127.0.0.1:{home.web_port}", script, host=f"{name}.localhost")


def refusal(home, *args):
    result = home.trousseau(*args, within=300)
    assert result.returncode == 1, result
    return result.stderr


def test_application_is_reached_from_every_node_and_keeps_its_data(cluster, tmp_path):
    first, second, third = cluster
    options = [shell_image(tmp_path / "notes.tar"), "--site", "notes", "--disk", 128]
    preview = third.run_json("install", "--name", "notes", *options, "--dry-run")["rights"]
    rights = install(third, "notes", *options)
    assert preview == [line.removeprefix("  - ") for line in rights.splitlines() if line.startswith("  - ")]
    assert "in a replicated volume, and run on any node" in rights
    assert owner(cluster, "notes") == 2
    for home in cluster:
        run_on_site(home, "notes", f"echo secret-of-{home.name} >> /srv/notes")
    expected = "secret-of-n0\nsecret-of-n1\nsecret-of-n2"

    assert second.run_json("move", "notes", "n0") == {"name": "notes", "node": "n0"}
    assert [run_on_site(home, "notes", "cat /srv/notes") for home in cluster] == [expected] * 3
    assert [(row["node"], row["replicated"]) for row in third.run_json("apps")] == [("n0", True)]
    assert first.trousseau("exec", "notes", "--", "busybox", "cat", "/srv/notes").stdout.strip() == expected
    assert third.trousseau("exec", "notes", "--", "busybox", "cat", "/srv/notes").stdout.strip() == expected
    assert "app restart notes" in refusal(third, "restart", "notes")
    assert [home.files_with(b"secret-of-n") for home in cluster] == [[], [], []]

    with protected(second, "notes"):
        for home in cluster:
            script = ("notes.localhost", "/cgi-bin/sh", "POST", "true")
            assert (home.visit(*script)[0], home.visit(*script, **CREDENTIALS)[0]) == (401, 200)

    def load():
        run_on_site(first, "notes", append_and_sync("line", "load"))
        volume = third.run_json("apps")[0]["volume"]
        return volume and volume["write_bytes_per_second"] and volume["flush_us"]

    wait_until(load, 60, "another node shows the load of the volume")
    wait_until(lambda: re.search(r"B/s +\d+ ms", third.trousseau("apps").stdout), 20, "the table has the load")
    metric = 'trousseau_volume_flush_seconds{of="notes"}'
    wait_until(lambda: metric in second.trousseau("metrics", "--prometheus").stdout, 20, metric)

    first.run_json("node", "drain", "n0")
    wait_until(lambda: owner(cluster, "notes", 1) != 0, 60, "a drained node hands its applications over")
    assert run_on_site(first, "notes", "cat /srv/notes") == expected
    first.run_json("node", "undrain", "n0")


def test_failed_update_is_undone_and_snapshots_are_restored(cluster, tmp_path):
    first, second, third = cluster
    install(first, "wiki", shell_image(tmp_path / "1.tar"), "--site", "wiki", "--disk", 128)
    owner(cluster, "wiki")
    run_on_site(first, "wiki", "echo one > /srv/page")
    backup = first.run_json("backup", "--server", "wiki")["backup"]
    run_on_site(first, "wiki", "echo two > /srv/page")

    broken = shell_image(tmp_path / "2.tar", "echo damaged > /srv/page; sync; exit 1")
    assert "Nothing has changed" in install(second, "wiki", broken, fails=True)
    assert run_on_site(third, "wiki", "cat /srv/page") == "two"
    assert [item["name"].split("-")[0] for item in first.run_json("snapshot", "list", BUCKET)] == ["manual"]

    full = shell(f"127.0.0.1:{first.web_port}", "dd if=/dev/zero of=/srv/1 bs=1M count=128", "wiki.localhost")
    assert "No space left on device" in full[1]
    assert "cannot shrink" in install(third, "wiki", tmp_path / "1.tar", "--disk", 64, fails=True)
    install(third, "wiki", shell_image(tmp_path / "3.tar", "touch /srv/updated"), "--disk", 256, "--watch", 0)
    assert owner(cluster, "wiki") == 2
    run_on_site(first, "wiki", "dd if=/dev/zero of=/srv/2 bs=1M count=60 conv=fsync")
    assert "cannot shrink" in refusal(first, "volume", "grow", "wiki", "--disk", 128)
    for _ in range(2):  # An operator repeats an interrupted command.
        assert first.run_json("volume", "grow", "wiki", "--disk", 512) == {"name": "wiki", "disk_mb": 512}
    run_on_site(second, "wiki", "dd if=/dev/zero of=/srv/2 bs=1M count=300 conv=fsync")
    assert owner(cluster, "wiki") == 2
    assert run_on_site(first, "wiki", "ls /srv").split() == ["1", "2", "page", "updated"]

    assert "no snapshot at or before" in refusal(first, "restore", "wiki", "--at", "2020-01-01", "--yes")
    snapshot = first.run_json("snapshot", "list", BUCKET)[-1]["name"]
    assert "would damage the volume" in refusal(first, "snapshot", "restore", BUCKET, snapshot)
    assert first.run_json("restore", "wiki", "--at", "now", "--yes", "--watch", 0)["backup"] == backup
    assert run_on_site(second, "wiki", "cat /srv/page; ls /srv").split() == ["one", "page", "updated"]
    assert second.run_json("backup", "--server", "wiki", "--keep", 1)["removed"] == [backup]

    assert "uninstall wiki` first" in refusal(first, "volume", "delete", "wiki", "--yes")
    second.run_json("uninstall", "wiki")
    wait_until(lambda: all("wiki" not in home.services() for home in cluster), 60, "all nodes remove it")
    install(third, "wiki", tmp_path / "1.tar", "--site", "wiki")
    assert run_on_site(first, "wiki", "cat /srv/page") == "one"
    third.run_json("uninstall", "wiki")
    wait_until(lambda: all("wiki" not in home.services() for home in cluster), 60, "all nodes remove it")
    assert "nothing was deleted" in refusal(first, "volume", "delete", "wiki")
    first.run_json("volume", "delete", "wiki", "--yes")
    assert BUCKET not in first.trousseau("bucket", "list").stdout
    install(second, "wiki", tmp_path / "1.tar", "--site", "wiki")
    assert run_on_site(second, "wiki", "ls /srv") == ""
    second.run_json("uninstall", "wiki")


@pytest.mark.parametrize("kind", ["image", "package"])
def test_backup_from_any_node_includes_unsynced_writes(cluster, tmp_path, kind):
    options = ["--site", kind, "--disk", 128, "--watch", 0]
    if kind == "image":
        install(cluster[0], kind, shell_image(tmp_path / "image.tar"), *options)
    else:
        (tmp_path / "shell.tar").write_bytes(archive({"www/cgi-bin/sh": SHELL}))
        files, command = [*minimal_packages("busybox-static"), tmp_path / "shell.tar"], SERVE.split()[1:]
        install(cluster[0], kind, *files, *options, "--port", 8080, "--", "busybox", *command)
    assert owner(cluster, kind) == 0
    of_store = ["backup", "create", tmp_path / "usb", "--bucket", f"trousseau-app-{kind}-volume"]
    for number, (words, time_of_copy) in enumerate([(of_store, "latest"), (["app", "backup", kind], "now")] * 2):
        run_on_site(cluster[0], kind, f"echo unsynced > {'/srv' if kind == 'image' else '/data'}/file-{number}")
        ended = cluster[number // 2].trousseau(*words)
        assert ended.returncode == 0 and "may lack" not in ended.stderr, ended
        cluster[2].run_json("app", "volume", "export", kind, copy := tmp_path / str(number), "--at", time_of_copy)
        assert [file.read_text() for file in copy.rglob(f"file-{number}")] == ["unsynced\n"]
    cluster[0].run_json("uninstall", kind)


@contextmanager
def failing_request(home, name):
    """Takes the place of an application's proxy, and answers one request with an I/O error."""
    def answer():
        with listener.accept()[0] as client:
            client.recv(4096)
            client.send(b'{"Err": "Input/output error"}')

    [path] = [path for path in home.data.rglob("control.sock") if name in str(path.relative_to(home.data))]
    path.unlink()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener, ThreadPoolExecutor() as threads:
        listener.settimeout(60)
        listener.bind(str(path))
        listener.listen()
        threads.submit(answer)
        yield


@pytest.mark.long
def test_backup_without_a_flush_deletes_no_older_one(cluster, tmp_path):
    first, second, _ = cluster
    install(first, "worn", shell_image(tmp_path / "image.tar"), "--site", "worn", "--disk", 128, "--watch", 0)
    words = "app", "backup", "worn", "--keep", 1
    flushed = second.run_json(*words)["backup"]
    with failing_request(second, "worn"):
        ended = second.trousseau(*words)
    assert ended.returncode == 0 and "output error; all older snapshots are kept" in ended.stderr, ended
    removed = first.run_json(*words)["removed"]
    assert len(removed) == 2 and removed[0] == flushed

    target = tmp_path / "backups"
    words = "backup", "create", target, "--keep", 1
    first.run_json(*words)
    with failing_request(second, "worn"):
        ended = second.trousseau(*words)
    assert ended.returncode == 0 and "all older backups are kept" in ended.stderr, ended
    assert len(first.run_json("backup", "list", target)) == 2
    first.run_json(*words)
    assert len(first.run_json("backup", "list", target)) == 1
    first.run_json("uninstall", "worn")


def test_local_server_is_converted_and_files_are_copied_in_and_out(cluster, tmp_path):
    first, second, _ = cluster
    install(first, "files", shell_image(tmp_path / "files.tar"), "--site", "files", "--local", "--disk", 128)
    run_on_site(first, "files", "echo local > /srv/file; chown 999 /srv/file; ln -s /etc /srv/link")
    assert state_of(first, "files") == {}
    assert "no replicated volume" in refusal(first, "volume", "grow", "files", "--disk", 20480)
    assert "volume replicate files" in install(first, "files", tmp_path / "files.tar", "--replicated", fails=True)
    first.run_json("volume", "replicate", "files", "--yes")
    owner(cluster, "files")
    first.run_json("move", "files", "n1")
    assert run_on_site(first, "files", "cat /srv/file; stat -c %u /srv/file").split() == ["local", "999"]

    exported = tmp_path / "exported"
    first.run_json("volume", "export", "files", exported, "--path", "/srv")
    assert ((exported / "file").read_text(), (exported / "file").stat().st_uid) == ("local\n", 999)
    assert "already exists" in refusal(first, "volume", "export", "files", exported)
    (exported / "file").write_text("imported")
    through_link = refusal(first, "volume", "import", "files", exported, "--path", "srv/link/new", "--yes")
    assert "not a directory of its volume" in through_link
    second.run_json("volume", "import", "files", exported, "--path", "srv", "--yes")
    assert run_on_site(first, "files", "cat /srv/file; stat -c :%u /srv/file") == "imported:999"
    second.run_json("uninstall", "files")

    wait_until(lambda: "files" not in first.services(), 60, "the node removes it")
    install(first, "files", tmp_path / "files.tar", "--local")
    assert "another volume named files" in refusal(first, "volume", "replicate", "files", "--yes")
    assert (first.data / "server:files:1/volumes/srv/file").read_text() == "local\n"
    first.run_json("uninstall", "files")


def test_rights_follow_the_application(cluster, tmp_path):
    first, second, third = cluster
    address = f"127.0.0.1:{free_port()}"
    options = ["--port", 9000, "--disk", 128, "--write-lag", "--", "busybox", "sh", "-c"]
    script = "ls -A /data > /data/index.html; exec busybox httpd -f -p 9000 -h /data"
    install(first, "back", *minimal_packages("busybox-static"), *options, script)
    install(second, "front", shell_image(tmp_path / "front.tar"), "--use", "back", "--listen", address)
    assert (owner(cluster, "back"), owner(cluster, "front")) == (0, 1)
    fetch = "wget -qO- http://back:9000/"
    assert output(address, fetch) == "index.html"
    third.wait_for_status("can lose 1000 ms of acknowledged writes")
    third.run_json("withdraw", "front", "--use", "back")
    assert shell(address, fetch)[0], "the node that runs it has applied the change"
    for name in ("front", "back"):
        first.run_json("uninstall", name)
        assert not [home.name for home in cluster if home.services().get(name, {}).get("pid")]


def test_udp_is_forwarded_from_another_node_and_follows_a_move(cluster, tmp_path):
    first = cluster[0]
    (source := tmp_path / "echo.tar").write_bytes(archive({"echo.py": UDP_ECHO}))
    address = ("127.0.0.1", free_port())
    options = ["--port", 5300, "--listen", f"127.0.0.1:{address[1]}:5300/udp", "--disk", 128]
    install(first, "echo", python(), source, *options, "--", "python3", "/echo.py")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(1)
        client.connect(address)

        def is_echoed(packet):
            client.send(packet)
            with suppress(TimeoutError):
                return client.recv(65536) == packet + str(client.getsockname()[1]).encode()

        # The nodes share one host address, and the first node keeps it bound.
        for node in ("n1", "n2", "n0"):
            owner(cluster, "echo")
            first.run_json("move", "echo", node)
            for packet in (node.encode(), b"", b"x" * 60_000):
                wait_until(partial(is_echoed, packet), 30, f"{len(packet)} bytes return from {node}")
    first.run_json("uninstall", "echo")


@pytest.mark.long
def test_volume_larger_than_memory_is_written_and_then_idle(cluster, tmp_path):
    def listing():
        return first.s3.list_objects_v2(Bucket="trousseau-app-small-volume")["Contents"]

    def is_unchanged():
        before = listing()
        time.sleep(12)  # Longer than the delays of the journal and of a checkpoint.
        return listing() == before

    first = cluster[0]
    install(first, "small", shell_image(tmp_path / "small.tar"), "--site", "small", "--disk", 128, "--memory", 24)
    written = run_on_site(first, "small", "head -c 60000000 /dev/urandom | tee /srv/large | md5sum; sync /srv/large")
    assert first.services()["small"]["restarts"] == 0
    first.run_json("move", "small", "n1")
    assert run_on_site(first, "small", "md5sum < /srv/large") == written
    run_on_site(first, "small", "head -c 20000000 /dev/urandom >/srv/large; sync /srv/large")
    wait_until(is_unchanged, 90, "an idle volume writes nothing")
    [name] = [name for name in cluster[1].services() if name.startswith("volume-")]
    memory = Path(f"/proc/{cluster[1].pid(name)}/smaps_rollup")
    wait_until(lambda: int(re.search(r"Pss: +(\d+)", memory.read_text())[1]) < 5 << 10, 30, memory.read_text)
    first.run_json("uninstall", "small")


def test_idle_compose_application_survives_restarts_of_its_nodes(cluster, tmp_path):
    first = cluster[0]
    file = shell_image(tmp_path / "shell.tar", name="shell:1")
    compose = tmp_path / "compose.yaml"
    compose.write_text("services:\n  web:\n    image: shell:1\n    volumes: [pages:/srv]\nvolumes:\n  pages:\n")
    install(first, "blog", compose, file, "--site", "blog", "--idle", "3s", "--disk", 128)
    run_on_site(first, "blog", "echo not flushed > /srv/post")
    wait_until(lambda: first.services()["blog"]["state"] == "idle", 60, "it stops, and unmounts its volume")
    assert run_on_site(cluster[1], "blog", "cat /srv/post") == "not flushed"

    logs = {home: len(home.log()) for home in cluster}
    first.run_json("restart", "--rolling")
    wait_until(lambda: any("rolling restart: complete" in home.log() for home in cluster), 300, first.log)
    number = owner(cluster, "blog")
    moves = sum(home.log()[start:].count("scheduled blog on") for home, start in logs.items())
    assert 0 < moves <= 2, "only the first node has no restarted node to move it to"
    run_on_site(first, "blog", "echo twice >> /srv/post")
    assert cluster[number].stop() == 0
    assert run_on_site(cluster[number - 1], "blog", "cat /srv/post") == "not flushed\ntwice"
    cluster.restart(number)
    first.run_json("uninstall", "blog")


def test_restored_application_starts_only_on_command(cluster, tmp_path):
    first = cluster[0]
    install(first, "diary", shell_image(tmp_path / "diary.tar"), "--site", "diary", "--disk", 128)
    run_on_site(first, "diary", append_and_sync("kept", "entries"))
    first.run_json("backup", tmp_path / "backup")
    with Home.start(web_domains=[]) as new:
        new.run_json("restore", tmp_path / "backup")
        wait_until(lambda: "app rollback diary --at latest" in new.trousseau("status").stdout, 60, new.log)
        assert "diary" not in new.services()
        new.run_json("restore", "diary", "--at", "latest", "--yes", "--watch", 0)
        assert run_on_site(new, "diary", "cat /srv/entries") == "kept"
        warning = install(new, "plain", image(tmp_path / "plain.tar", SERVE.replace("/www", "/srv")))
        assert "stays on this node only, because this node is not part of a cluster" in warning


def test_new_nodes_applications_run_only_after_it_is_trusted(cluster, tmp_path):
    first = cluster[0]
    new = cluster.add(zone="z3")
    wait_until(lambda: len(new.run_json("members")) == 4, 60, "the node knows the cluster")
    install(new, "late", shell_image(tmp_path / "late.tar"), "--replicated", "--disk", 128)
    wait_until(lambda: "trust n3" in first.trousseau("status").stdout, 60, first.log)
    wait_until(lambda: "trust n3" in str(first.run_json("findings")), 60, "it raises an alert")
    assert "late" not in first.services()
    assert "has an application named late" in install(first, "late", tmp_path / "late.tar", "--local", fails=True)
    wait_until(lambda: "diary" in new.services(), 60, new.log)
    command = ["app", "exec", "diary", "--", "busybox", "mkdir", "/srv/by-n3"]
    assert "does not trust this node" in refusal(new, *command)
    first.run_json("trust", "n3")
    wait_until(lambda: new.trousseau(*command).returncode == 0, 60, "its commands are accepted")
    assert owner(cluster, "late", standbys=3) == 3
    wait_until(lambda: "trust n3" not in str(first.run_json("findings")), 60, "the alert is resolved")
