"""`trousseau install`: unmodified servers from Debian's packages and from images, following the
steps in docs/operations/applications.md."""

import gzip
import json
import os
import shutil
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from browser import browse
from cluster import Cluster
from drives import HEALTH_JOBS
from guests import HTTPD, POSTGRES, archive, get, image, install, minimal_packages, packages
from home import REPOSITORY, Home, wait_until
from internet import SERVERS, Internet
from outside import DOMAIN
from ports import free_port
from router import Router
from samples import MIB
from small_disk import small_disk


def test_nginx_serves_many_clients(tmp_path):
    address, large = f"127.0.0.1:{free_port()}", os.urandom(4 * MIB).hex()
    site = b"server { listen 80; root /srv; }"
    (tmp_path / "site.tar").write_bytes(archive({"etc/nginx/conf.d/site.conf": site, "srv/large": large.encode()}))
    https = free_port()
    with Home.start(options=["--https", f"127.0.0.1:{https}"]) as home:
        options = ["--port", 80, "--listen", address, "--keep", "/var/lib/nginx", "--keep", "/var/log/nginx"]
        options += ["--site", "wiki"]
        rights = install(
            home, "site", *packages("nginx"), tmp_path / "site.tar", *options, "--", "nginx", "-g", "daemon off;"
        )
        assert f"listen on {address}" in rights and "internet" not in rights
        with ThreadPoolExecutor(8) as pool:
            assert all(pool.map(lambda _: get(address, "large") == large, range(16)))
        root = tmp_path / "root.pem"
        root.write_text(home.certificate_authority())
        assert browse(https, "wiki.web.localhost", root, "/large")[1] == large.encode()
        assert home.run_json("caps", "--can", "web", "site")["can"]
        alarms = {item["name"]: item["alarm"] for item in home.run_json("caps")}
        assert not any(alarms.values()) and set(alarms) - HEALTH_JOBS == set(home.services()) - HEALTH_JOBS, alarms


def test_package_owns_its_data_directory_and_stops_by_its_signal(own_home):
    home, address = own_home, f"127.0.0.1:{free_port()}"
    # These names have a meaning only in a sandbox with images.
    (extra := home.directory / "extra.tar").write_bytes(archive({".application.json": b"damaged"}))
    script = """cd /data; echo start | tee -a scratch >>control.sock; umask >umask
        trap 'sleep 1; echo stop >>scratch; exit' USR1
        orphan=$(sleep 0.2 >/dev/null & echo $!); while test -e /proc/$orphan; do sleep 0.1; done
        httpd -f -p 80 & wait"""
    package = shutil.copy(*packages("busybox-static"), home.directory)
    options = [package, extra, "--port", 80, "--listen", address, "--stop", "SIGUSR1", "--"]
    assert "cannot run none: No such file" in install(home, "plain", *options, "none", fails=True)
    killed = install(home, "plain", *options, "busybox", "sh", "-c", "kill -9 $$", fails=True)
    assert "plain exited with status 137" in killed
    install(home, "plain", *options, "busybox", "sh", "-c", script)
    home.run_json("restart", "plain")
    wait_until(lambda: (home.data / "server:plain:1/scratch").read_text() == "start\nstop\nstart\n", 60, home.log)
    assert (get(address, "control.sock"), get(address, "umask")) == ("start\nstart\n", "0077\n")
    home.run_json("uninstall", "plain")


def test_image_update_succeeds_or_changes_nothing(own_home):
    home, address = own_home, f"127.0.0.1:{free_port()}"
    file, outside = home.directory / "image.tar", home.directory / "outside"
    lower = {"srv/kept": b"1", "srv/old": b"", "srv/all/old": b"", "up": Path("../../../.."), "up/outside": b""}
    upper = {"srv/.wh.old": b"", "srv/all/new": b"", "srv/all/.wh..wh..opq": b"", str(outside): b""}
    image(file, f"cd /srv; echo $WORD * all/* >/tmp/x; cp -n /tmp/x seen; {HTTPD}", lower, upper)
    assert "installation cancelled" in home.trousseau("install", file, "--name", "box").stderr
    install(home, "box", file, "--listen", address)
    assert get(address, "seen") == "image all kept all/new\n" and not outside.exists()
    image(file, "rm -r /srv/*; echo the migration has failed; exit 3")
    assert "the migration has failed" in install(home, "box", file, fails=True)
    assert get(address, "kept") == "1"
    image(file, f"echo $WORD >/srv/word; {HTTPD}", as_docker=True)
    install(home, "box", file, "--env", "WORD=a=b", "--watch", 0)
    assert (get(address, "kept"), get(address, "word")) == ("1", "a=b\n")
    kept = Path(home.run_json("uninstall", "box")["data"])
    assert kept.is_relative_to(home.data / "server:box:2") and (kept / "srv/word").read_text() == "a=b\n"
    assert "box" not in home.services()
    install(home, "box", file, "--listen", address)
    assert (get(address, "kept"), get(address, "word")) == ("1", "image\n")
    assert sorted(path.name for path in (home.data / "servers.d").iterdir()) == ["box.3", "box.json", "change"]


@pytest.mark.parametrize("recovery", ["restart", "reload", "update"])
def test_interrupted_update_keeps_the_previous_version(tmp_path, recovery):
    address, file = f"127.0.0.1:{free_port()}", tmp_path / "image.tar"
    with Home.start() as home:
        install(home, "box", image(file, HTTPD, {"srv/kept": b"1"}), "--listen", address)
        image(file, "rm /srv/kept; echo migrating; sleep 600")
        options = ["--name", "box", "--yes", "--wait", "600"]
        with subprocess.Popen([home.program, "--data", home.data, "install", file, *options]) as update:
            wait_until(lambda: "migrating" in home.log(), 60, home.log)
            update.send_signal(signal.SIGKILL)
        if recovery == "restart":
            home.stop()
            home.run()
        elif recovery == "reload":
            home.run_json("reload")
        else:
            install(home, "box", image(file, HTTPD), "--watch", 0)
        assert get(address, "kept") == "1"


def test_update_that_hangs_or_fills_the_disk_changes_nothing(tmp_path, report):
    address, file = f"127.0.0.1:{free_port()}", tmp_path / "image.tar"
    with small_disk() as disk, Home() as home:
        home.data = disk / "data"
        home.run()
        install(home, "box", image(file, HTTPD, {"srv/kept": b"1" * 4 * MIB}), "--listen", address)
        start = time.monotonic()
        assert "--wait" in install(home, "box", image(file, "rm /srv/kept; exec sleep 600"), fails=True)
        assert len(get(address, "kept")) == 4 * MIB
        report(f"the previous version responds {time.monotonic() - start:.1f} s after the command")
        image(file, f"cp /srv/kept /srv/second && {HTTPD}")
        for free_mib, step in [(1, "image.tar"), (5, "cannot copy its data"), (9, "failed to start")]:
            with (disk / "filler").open("wb") as filler:
                os.fsync(filler.fileno())
                free = os.statvfs(disk)
                os.posix_fallocate(filler.fileno(), 0, free.f_bavail * free.f_frsize - free_mib * MIB)
            error = install(home, "box", file, fails=True)
            assert step in error and "No space left" in error and "Nothing has changed" in error
            assert len(get(address, "kept")) == 4 * MIB


def test_folder_is_read_only_and_rights_are_revoked_at_runtime(own_home):
    home, port = own_home, free_port()
    (music := home.directory / "music").mkdir()
    music.chmod(0o777)
    (music / "song").write_text("la")
    file = image(home.directory / "image.tar", f"(cat /folder/song; touch /folder/new) >/srv/seen 2>&1; {HTTPD}")
    install(home, "box", file, "--folder", music, "--listen", f"127.0.0.1:{port}")
    assert get(f"127.0.0.1:{port}", "seen") == "latouch: /folder/new: Read-only file system\n"
    home.run_json("withdraw", "box", "--folder")
    assert "No such file" in get(f"127.0.0.1:{port}", "seen")
    pid = home.pid("box")
    with socket.create_connection(("127.0.0.1", port), timeout=30) as idle:
        get(f"127.0.0.1:{port}", "seen")  # So the earlier connection has been accepted.
        home.run_json("withdraw", "box", "--listen")
        assert idle.recv(1) == b"" and home.pid("box") == pid
    with pytest.raises(OSError, match="refused"):
        get(f"127.0.0.1:{port}")


def test_point_in_time_backup_is_restored_on_another_node(tmp_path):
    first, second = (f"127.0.0.1:{free_port()}" for _ in range(2))
    file = image(tmp_path / "image.tar", f"echo -n x >>/srv/starts; echo -n $AWS_ACCESS_KEY_ID >/srv/key; {HTTPD}")
    with Cluster.of(2) as (origin, target):
        origin.run_json("bucket", "create", "notes")
        install(origin, "box", file, "--listen", first, "--bucket", "notes")
        backups = [get(first, "starts") and origin.run_json("backup", "--server", "box", "--keep", 2) for _ in range(3)]
        assert backups[2]["written_bytes"] < 1000 < backups[0]["written_bytes"] and get(first, "starts") == "xxxx"
        for time_, error in [(backups[0]["backup"], "no backup at or before"), ("yesterday", "expected now")]:
            assert error in target.trousseau("restore", "box", "--at", time_).stderr
        target.run_json("restore", "box", "--at", backups[1]["backup"], "--listen", second, "--yes", "--watch", 0)
        assert get(second, "starts") == "xxx" and get(second, "key") not in ("", get(first, "key"))
        wait_until(lambda: target.trousseau("bucket", "info", "notes").returncode == 0, 60, target.log)
        old_data = target.run_json("restore", "box", "--at", "now", "--yes", "--watch", 0)["former_data"]
        assert get(second, "starts") == "xxxx" and Path(old_data, "srv/starts").read_text() == "xxx"


def test_server_over_its_disk_quota_is_stopped(tmp_path):
    script = "mkdir -m 300 /data/d; while :; do head -c 1000000 /dev/zero >$(mktemp -p /data/d); sleep 0.05; done"
    with Home.start() as home:
        assert "more than 8 MiB" in install(home, "box", image(tmp_path / "image.tar", script), "--disk", 8, fails=True)
        home.wait_until_serving()
        assert not list(home.data.glob("server:*"))


def test_damaged_archives_fail_and_leave_nothing_behind(home, tmp_path, rng):
    layer = archive({"a/file": b"text" * 500, "link": Path("a"), "link/.wh.file": b""})
    saved = b'[{"Config": "config", "Layers": ["layer"]}]'
    samples = [layer, archive({"manifest.json": saved, "config": b"{}", "layer": layer})]
    (tmp_path / "package/DEBIAN").mkdir(parents=True)
    (tmp_path / "package/DEBIAN/control").write_bytes(layer)
    (tmp_path / "package/file").write_bytes(layer)
    for compression in ("gzip", "xz", "zstd"):
        subprocess.run(["dpkg-deb", "--nocheck", f"-Z{compression}", "-b", "package", "file"], cwd=tmp_path, check=True)
        samples.append((tmp_path / "file").read_bytes())
    for damaged in map(bytearray, samples * 20):
        damaged[rng.choice([at for at, byte in enumerate(damaged) if byte])] = rng.randrange(256)
        (tmp_path / "file").write_bytes(damaged[: rng.randrange(3 * len(damaged))])
        error = install(home, "damaged", tmp_path / "file", fails=True)
        assert f"{tmp_path}/file: " in error or "specify the port" in error
    assert not list(home.data.rglob("*damaged?1"))


def test_invalid_installation_restarts_nothing(home, tmp_path):
    good, init = image(tmp_path / "good.tar", HTTPD), home.pid("init")
    files = {
        "text": b"hello\n" * 200,
        "cut": good.read_bytes()[:100_000],
        "packed": gzip.compress(good.read_bytes(), 1),
    }
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    for orphan in ("lost:1", "updated:3"):
        (home.data / f"server:{orphan}").mkdir()
    for name, args, error in [
        ("box", [tmp_path / "text"], "not a package, image or tar archive"),
        ("box", [tmp_path / "cut"], "cut: "),
        ("box", [tmp_path / "packed"], "decompress the image first"),
        ("box", packages("busybox-static"), "--port N"),
        ("box", [good, "--use", "metadata"], "install this application first"),
        ("box", [good, "--bucket", "none"], "--bucket none"),
        ("box", [good, "--keep", "/a/../b"], "absolute path"),
        ("box", [good, "--listen", f"127.0.0.1:{home.port}"], "in use"),
        ("lost", [good], "move or remove it first"),
        ("updated", [good], "server:updated:3 does not belong"),
        ("../box", [good], "beginning with a letter"),
        ("web", [good], "name of another service"),
    ]:
        assert error in install(home, name, *args, fails=True), args
    assert home.pid("init") == init and [path.name for path in (home.data / "servers.d").iterdir()] == ["change"]


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    """Python with PostgreSQL, a bucket and the internet, in a home behind a router. All following
    tests run in that home's network namespace."""
    source = tmp_path_factory.mktemp("app") / "app.tar"
    source.write_bytes(archive({"app.py": (REPOSITORY / "qemu-tests/harness/script_server.py").read_bytes()}))
    database, python = minimal_packages("postgresql", "dash"), minimal_packages("python3-psycopg2", "python3-botocore")
    with (
        Internet() as internet,
        Router(internet) as router,
        router.lan.entered(),
        Home.start(options=["--nameserver", internet.nameserver]) as home,
    ):
        home.put("greeting", b"hello", bucket="notes")
        home.put("secret", bucket="private")
        install(home, "db", *database, "--port", 5432, "--stop", "SIGINT", "--", "sh", "-c", POSTGRES)
        options = ["--port", 8000, "--listen", "127.0.0.1:8000", "--use", "db", "--bucket", "notes", "--internet"]
        install(home, "app", *python, source, *options, "--", "python3", "/app.py")
        home.router = router
        yield home


def run(script):
    return json.loads(get("127.0.0.1:8000", body=f"import ctypes, os, socket, urllib.request\n{script}".encode()))


def sql(statement):
    return run(f"""import psycopg2
with psycopg2.connect("host=db user=postgres") as connection, connection.cursor() as cursor:
    cursor.execute({statement!r})
    result = cursor.fetchall()""")


def test_postgresql_keeps_its_rows_when_it_is_killed(app):
    wait_until(lambda: sql("select 1") == [[1]], 60, app.log)
    assert sql("create table notes as select generate_series(1, 1000) n; select 1") == [[1]]
    for kill in (lambda: app.kill("db"), lambda: (app.kill_tree(), app.run())):
        expected = sql("insert into notes values (7); select count(*) from notes")
        kill()
        wait_until(lambda: sql("select count(*) from notes") == expected, 60, app.log)
    assert expected == [[1002]]
    wait_until(lambda: "database system is ready" in app.trousseau("logs", "db").stdout, 30, app.log)
    assert (
        app.run_json("caps", "--can", "app", "db")["can"]
        and not app.run_json("caps", "--can", "db", "outside:s3")["can"]
    )
    assert "run `trousseau app withdraw app --use db` first" in app.trousseau("uninstall", "db").stderr
    app.run_json("withdraw", "app", "--use", "db")
    assert "could not translate host name" in sql("select 1")
    app.wait_until_no_alarm()


def test_server_reaches_its_bucket_and_no_other(app):
    def read(bucket, key):
        return run(f"""import botocore.session
s3 = botocore.session.Session().create_client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
result = s3.get_object(Bucket={bucket!r}, Key={key!r})["Body"].read().decode()""")

    assert read("notes", "greeting") == "hello" and "AccessDenied" in read("private", "secret")


def test_internet_access_excludes_the_lan_and_this_host(app):
    def visit(host):
        return run(f"result = urllib.request.urlopen('http://{host}/', timeout=30).status")

    internet, lan = app.router.internet, app.router.lan
    lan.ip("address add 9.9.5.5/32 dev lan")
    for network in (internet, app.router, lan):
        network.start(
            "python3",
            "-c",
            "import http.server as h, socketserver as s; "
            "s.TCPServer(('', 80), h.SimpleHTTPRequestHandler).serve_forever()",
        )
    internet.set_records("far", SERVERS)
    wait_until(lambda: visit(f"far.{DOMAIN}") == 200, 30, app.log)
    wait_until(lambda: f"connected to far.{DOMAIN}:80" in app.log(), 30, app.log)
    for address in ("192.168.7.1", app.router.node, "127.0.0.1", "9.9.5.5"):
        wait_until(lambda: lan.run("curl", "-s", "--noproxy", "*", address, check=False), 30, "the host reaches it")
        internet.set_records("near", address)
        assert visit(f"near.{DOMAIN}").startswith("failed") and visit(address).startswith("failed"), address
    app.run_json("withdraw", "app", "--internet")
    assert "not known" in visit(f"far.{DOMAIN}")
    app.wait_until_no_alarm()


DELETE_LOOPBACK = """(lambda s, struct: s.send(struct.pack("IHHII4xi8x", 32, 17, 5, 0, 0, 1))
and struct.unpack_from("i", s.recv(99), 16))(socket.socket(socket.AF_NETLINK, socket.SOCK_RAW), __import__("struct"))"""
"""An expression that returns the error number of RTM_DELLINK."""


def test_server_executes_what_it_writes_and_lists_interfaces(app):
    for directory in ("/data", "/tmp", "/run"):
        hook = f"{directory}/hook"
        write = f"import pathlib; pathlib.Path('{hook}').write_text('#!/bin/sh\\nexit 7'); os.chmod('{hook}', 0o700)"
        assert run(f"{write}; import subprocess; result = subprocess.run('{hook}').returncode") == 7
    assert run("os.sched_setaffinity(0, os.sched_getaffinity(0)); result = socket.if_nameindex()") == [[1, "lo"]]


def test_server_cannot_leave_its_sandbox(app):
    for script, error in [
        ("os.mkdir('/etc/new')", "Read-only"),
        (f"os.listdir('{app.data}')", "No such file"),
        ("open('/proc/1/mem')", "Permission denied"),
        ("os.readlink('/proc/1/fd/3')", "Permission denied"),
        ("os.listdir('/proc/sys')", "No such file"),
        (f"socket.create_connection(('127.0.0.1', {app.port}))", "refused"),
        ("socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 12)", "not implemented"),  # netfilter
        (f"result = {DELETE_LOOPBACK}", "[-1]"),  # EPERM
        ("os.chroot('/data')", "not implemented"),
        ("os.setuid(0)", "Invalid argument"),
        ("os.mknod('/data/null', 0o20600, os.makedev(1, 3))", "not permitted"),
    ]:
        assert error in str(run(script)), script
    calls = {
        "ptrace": 101,
        "mount": 165,
        "keyctl": 250,
        "unshare": 272,
        "bpf": 321,
        "io_uring_setup": 425,
        "clone3": 435,
        "pidfd_getfd": 438,
    }
    for name, number in calls.items():
        assert (
            run(f"ctypes.CDLL(None, use_errno=True).syscall({number}, -1, 0, 0); result = ctypes.get_errno()") == 38
        ), name
    wait_until(lambda: "app: warn: denied system call: ptrace" in app.log(), 10, "a denied call is logged")
    # stdin, stdout, stderr, its listener, this request, and the directory that is being listed.
    assert run("result = len(os.listdir('/proc/self/fd'))") == 6
