"""Images and Compose files as containers: docs/operations/applications.md."""

import json
import os
import pty
import re
import subprocess
from pathlib import Path

import pytest

from cluster import Cluster
from guests import HTTPD, get, image, install
from home import Home, wait_until
from ports import free_port
from registry import Registry

ACCOUNTS = {
    "etc/passwd": b"root:x:0:0::/root:/bin/sh\ngit:x:1000:1000::/home/git:/bin/sh\n",
    "etc/group": b"root:x:0:\ngit:x:1000:\n",
    "bin/sh": Path("/bin/busybox"),
}
ENTRY_POINT = """set -e; ls /written 2>/dev/null || echo fresh >>/srv/roots; touch /written
mkdir -p /srv/git; chown git:git /srv/git; printf '#!/bin/sh\\nid -u' >/srv/git/hook; chmod 755 /srv/git/hook
su git -c '/srv/git/hook >/srv/git/id; echo reopened >/dev/stdout'; logger by syslog
hostname -i >/srv/address; echo $$ >/srv/pid; exec httpd -f -p 80 -h /srv"""

COMPOSE = """\ufeffname: Shop\r
services:
  db:
    image: tools:1
    command:
      - 'test -e /db/password || echo $$PASSWORD >/db/password; (sleep 1; touch /db/up) &
         trap "rm /db/up; echo stops after web; exit" TERM; httpd -p 5432 -h /db; while :; do sleep 0.1; done'
    environment: ["PASSWORD=${DB_PASSWORD}"]
    volumes: [db:/db]
    healthcheck: {test: test -e /db/up, interval: 200ms, retries: 2, start_period: 30s}
  migrate:
    image: docker.io/library/tools:1
    command: ["wget -qO /shared/password http://db:5432/password && exit ${STATUS:-0}"]
    volumes: [shared:/shared]
    depends_on: {db: {condition: service_healthy}}
  web:
    image: web:2
    user: git
    init: true
    restart: always
    ports: ["127.0.0.1:${PORT}:8080"]
    volumes: [shared:/www/shared:ro, ./config/greeting:/www/greeting, ./config:/www/config:ro]
    depends_on: {migrate: {condition: service_completed_successfully}}
"""


@pytest.fixture(scope="module")
def node():
    """The node ignores signals, as under nohup(1); its containers must not inherit that."""
    with Home.start(inside=["env", "--ignore-signal=HUP,INT,QUIT"]) as home:
        yield home


@pytest.fixture(scope="module")
def box(node):
    """The address of a container that starts as root, as many images do."""
    address = f"127.0.0.1:{free_port()}"
    file = image(node.directory / "box.tar", ENTRY_POINT, ACCOUNTS | {"srv/initial": b"from the image"})
    install(node, "box", file, "--listen", f"{address}:80", "--memory", 64)
    return address


def shell(node, name, script, *options):
    return node.trousseau("exec", name, *options, "--", "busybox", "sh", "-c", script)


def test_entry_point_runs_as_root_in_its_own_user_namespace(node, box):
    expected = {"initial": "from the image", "git/id": "1000\n", "pid": "1\n", "address": "10.88.0.2\n"}
    assert {path: get(box, path) for path in expected} == expected
    wait_until(lambda: re.search("(?s)reopened.*by syslog|by syslog.*reopened", node.log()), 10, node.log)
    volume = node.data / "server:box:1/volumes/srv"
    assert volume.stat().st_uid > 1 << 30 and (volume / "git/id").stat().st_uid == volume.stat().st_uid + 1000
    limit = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    assert shell(node, "box", limit).stdout == f"{64 << 20}\n"
    node.kill("box")
    assert get(box, "roots") == "fresh\nfresh\n", "the root file system is discarded, and the volume is not"
    assert not node.alarms()


def test_container_root_has_no_privileges_on_the_host(node, box):
    wait_until(lambda: get(box, "pid"), 30, node.log)
    for script, error in [
        ("mount -t tmpfs none /tmp", "denied"),
        ("umount /proc", "not permitted"),
        ("unshare -m true", "not permitted"),
        ("unshare -U true", "not implemented"),
        ("mknod /srv/disk b 8 0", "not permitted"),
        ("ip link set lo down", "not implemented"),
        ("ip route del local default table local", "not permitted"),
        ("hostname other", "not permitted"),
        ("echo 1 >/proc/sys/vm/drop_caches", "denied"),
        ("echo h >/proc/sysrq-trigger", "denied|nonexistent"),
        ("for f in /sys/fs/cgroup/*.max /sys/fs/cgroup/*/*.max; do echo max >$f; done", "Read-only"),
        (f"ls {node.data} /.sandbox /data/control.sock /.application.json", "(?s)(No such file.*){4}"),
        (f"wget -O- http://127.0.0.1:{node.port}", "refused"),
        ("dmesg", "not implemented"),
    ]:
        result = shell(node, "box", script)
        assert result.returncode and re.search(error, result.stderr), (script, result)
    wait_until(lambda: "box: warn: denied system call: syslog" in node.log(), 30, node.log)
    status = shell(node, "box", "cat /proc/self/status /proc/1/status").stdout
    assert set(re.findall(r"Cap(?:Prm|Bnd):\s+(\w+)", status)) == {"00000000800405fb"}
    assert shell(node, "box", "ls /proc/1/fd; cat /proc/1/comm").stdout.split()[:5] == ["0", "1", "2", "3", "httpd"]


def test_exec_passes_input_status_user_and_a_terminal(node, box):
    command = [node.program, "--data", node.data, "exec", "box", "--user", "git", "--", "busybox", "sh", "-c"]
    data = os.urandom(3 << 20)
    result = subprocess.run(
        [*command, "cat; id -u >&2; sleep 60 & exit 7"], input=data, capture_output=True, timeout=30
    )
    assert (result.returncode, result.stdout == data, result.stderr) == (7, True, b"1000\n")
    missing = node.trousseau("exec", "box", "--", "none")
    assert missing.returncode == 127 and "cannot run none: No such file" in missing.stderr
    master, slave = pty.openpty()
    script = "test -t 0 && echo terminal; read word; echo got $word; exec sleep 60"
    with subprocess.Popen([*command, script], stdin=slave, stdout=slave) as session:
        for expected, typed in [(b"terminal", b"it\r"), (b"got it", b"\x03")]:
            seen = b""
            while expected not in seen:
                seen += os.read(master, 100)
            os.write(master, typed)
        assert session.wait(30) == 130, "Ctrl-C interrupts the command"
    assert "exec box box busybox" in node.trousseau("logs", "--audit").stdout


def test_compose_file_is_one_application(node, tmp_path):
    port, compose = free_port(), tmp_path / "compose.yaml"
    address = f"127.0.0.1:{port}"
    compose.write_text(COMPOSE)
    (tmp_path / ".env").write_text(f"PORT={port}\n")
    (tmp_path / "config").mkdir()
    (tmp_path / "config/greeting").write_text("hello")
    web = 'trap "echo web stops; exit" TERM; httpd -p 8080 -h /www; while :; do sleep 0.1; done'
    images = [
        image(tmp_path / "tools.tar", "", ACCOUNTS, name="tools:1", as_docker=True, ExposedPorts={}),
        image(tmp_path / "web.tar", web, ACCOUNTS, name="docker.io/library/web:2"),
    ]
    assert node.run_json("install", compose, "--dry-run")["rights"] == [
        "run its containers (db, migrate, web) and use 1.5 GiB of memory",
        "store 10 GiB of data",
        f"listen on {address}:8080",
        "read these files beside its Compose file: .env, config, config/greeting",
    ]
    assert node.run_json("install", compose, *images, "--yes") == {"name": "shop", "addresses": [address]}
    password = get(address, "shared/password")
    assert re.fullmatch(r"\w{32}\n", password) and get(address, "greeting") == "hello"

    def app():
        [found] = [item for item in node.run_json("apps") if item["name"] == "shop"]
        return found

    assert app()["containers"] == {"db": "healthy", "migrate": "completed", "web": "running"}
    assert re.search(rf"shop +ready +\S+ +{address} +healthy +[\d.]+ MiB +1", node.trousseau("apps").stdout)
    assert "--container: db, migrate, web" in shell(node, "shop", "true").stderr
    assert "Read-only" in shell(node, "shop", "touch /www/config/new", "--service", "web", "--user", "0").stderr

    pid = node.pid("shop")
    shell(node, "shop", "kill 1", "--service", "web")
    wait_until(lambda: "web exited with status 0; restarting it" in node.log(), 30, node.log)
    shell(node, "shop", "rm /db/up", "--service", "db")
    wait_until(lambda: app()["health"] == "db unhealthy", 30, app)
    shell(node, "shop", "touch /db/up", "--service", "db")
    assert node.pid("shop") == pid

    (tmp_path / "config/greeting").write_text("changed")
    node.run_json("update", "shop", "--watch", 1)
    assert re.search(r"(?s).*web \| web stops.*db \| stops after web", node.log())
    assert get(address, "greeting") == get(address, "config/greeting") == "changed"
    assert shell(node, "shop", "echo $PASSWORD", "--service", "db").stdout == password

    (tmp_path / ".env").write_text(f"PORT={port}\nSTATUS=3\n")
    failed = node.trousseau("update", "shop")
    assert "migrate exited with status 3" in failed.stderr and "Nothing has changed" in failed.stderr
    assert get(address, "shared/password") == password and app()["version"] == 2

    node.run_json("backup", "--server", "shop")
    shell(node, "shop", "rm /db/password", "--service", "db")
    node.run_json("restore", "shop", "--at", "now", "--yes", "--watch", 0)
    assert get(address, "shared/password") == password
    assert "was installed from a Compose file" in install(node, "shop", images[1], fails=True)


def test_compose_file_cannot_access_the_host(node, tmp_path):
    compose, file = tmp_path / "compose.yml", image(tmp_path / "a.tar", HTTPD, name="a:1")
    (tmp_path / "link").symlink_to(node.data)
    for service, options, error in [
        ({"privileged": True}, [], "services.a.privileged"),
        ({"volumes": ["/var/run/docker.sock:/docker.sock"]}, [], "Docker"),
        ({"volumes": ["./link:/secrets"]}, [], "link to something outside"),
        ({"env_file": "link/seed"}, [], "link to something outside"),
        ({"user": "nobody"}, [], 'no user "nobody"'),
        ({"expose": [9000]}, ["--site", "abc"], "--port N; its containers expose [8080, 9000]"),
        ({"healthcheck": {"test": ["CMD", "busybox", "ls", "/x"], "interval": "100ms"}}, [], "ls: /x: No such"),
    ]:
        compose.write_text(json.dumps({"services": {"a": {"image": "a:1"} | service}}))
        assert error in install(node, "a", compose, file, *options, fails=True), service
    assert not list(node.data.rglob("*[:/]a[:.]1")) and "a" not in node.services()


def test_containers_share_a_directory_but_cannot_redirect_a_mount(node, tmp_path):
    compose, file = tmp_path / "compose.yml", image(tmp_path / "a.tar", HTTPD, name="a:1")
    (tmp_path / "html").mkdir()
    (tmp_path / "html/v").symlink_to("/.sandbox/data")
    services = {
        "writer": {"command": ["echo new >/html/page"], "volumes": ["./html:/html"]},
        "reader": {"volumes": ["./html:/html:ro", "./html:/.sandbox/data/volumes", "v:/z"], "mem_limit": "64m"},
        "worker": {"command": ["test ! -e /z/fail && exec sleep 600"], "volumes": ["v:/z"], "restart": "always"},
    }

    def write():
        compose.write_text(json.dumps({"services": {name: {"image": "a:1"} | item for name, item in services.items()}}))

    write()
    install(node, "pair", compose, file, "--port", 8080)
    script = "until test -s /html/page; do sleep 0.1; done; cat /html/page; ls -A /z; touch /z/fail"
    assert shell(node, "pair", script, "--service", "reader").stdout == "new\n"
    node.kill("pair")
    wait_until(lambda: "worker exited with status 1; restarting it" in node.log(), 30, node.log)
    wait_until(lambda: node.services()["pair"]["state"] == "ready", 30, "the others serve without the worker")
    services["reader"]["mem_limit"] = "1g"
    write()
    assert "use 2 GiB of memory" in node.trousseau("update", "pair").stderr and node.services()["pair"]["restarts"] == 1
    node.run_json("uninstall", "pair")


def test_unprivileged_node_explains_what_is_unsupported(tmp_path):
    with Home.start(user="nobody") as home:
        (compose := home.directory / "compose.yaml").write_text("services: {a: {image: 'a:1'}}")
        assert "needs a node that runs as root" in install(home, "a", compose, fails=True)
        assert "chown, su, gosu" in install(home, "a", image(home.directory / "a.tar", HTTPD))


def test_cluster_pulls_each_layer_once(tmp_path):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    with Registry(tmp_path / "registry") as registry, Cluster.of(2) as homes:
        reference = registry.push(image(tmp_path / "1.tar", HTTPD, {"srv/page": b"1"}), "team/wiki:stable")
        for home, address in zip(homes, addresses, strict=True):
            assert home.run_json("install", reference, "--listen", address, "--yes")["name"] == "wiki"
            assert get(address, "page") == "1"
        assert len(registry.blob_requests()) == 3, "the configuration and two layers"
        script = f"cp /page /srv; {HTTPD}"
        registry.push(image(tmp_path / "2.tar", script, {"page": b"2"}), "team/wiki:stable")
        homes[0].run_json("update", "wiki", "--watch", 0)
        assert get(addresses[0], "page") == "2" and len(registry.blob_requests()) == 5
        other = reference.replace("stable", "none")
        assert "pass --name wiki" in homes[0].trousseau("install", other, "--yes").stderr
        assert other in install(homes[0], "wiki", other, fails=True)
        assert not (homes[0].data / "servers.d/downloads").exists()
