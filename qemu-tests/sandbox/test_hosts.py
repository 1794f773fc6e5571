"""Hosts that differ from the build machine: docs/install.md."""

import errno
import os
import socket
import socketserver
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from guests import HTTPD, get, image, install
from home import NOBODY, Home, hostile_manifest, program, wait_until
from hosts import PROXMOX, denying, in_container, namespaces
from internet import SERVERS, Internet, Network
from mock_registry import CA, environment
from outside import DOMAIN
from ports import free_port
from registry import Registry
from replicated import output, shell_image
from webhook import Receiver, notification_to

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="creates namespaces")

IO_URING_SETUP = 425
INCUS = "0 100000 1000000000"
LIBRARIES = "/usr/lib/x86_64-linux-gnu"
DEAD_IPV6_ROUTE = (
    "link add near up type veth peer name far",
    "link set far up",
    "address add 2001:db8:1::2/64 dev near nodad",
    "neighbour add 2001:db8:1::1 lladdr 02:00:00:00:00:01 dev near",
    "route add ::/0 via 2001:db8:1::1",
)


def assert_objects_survive_a_crash(home):
    home.put("first")
    objects = {f"{size}-{number}": os.urandom(size) for size in (20_000, 1_000_000) for number in range(16)}
    with ThreadPoolExecutor(16) as clients:
        list(clients.map(home.put, objects, objects.values()))
    assert not any(home.restarts().values()), home.log()
    home.kill_tree()
    home.run()
    assert all(home.get(key) == body for key, body in objects.items())


def test_blocks_are_stored_without_io_uring():
    with Home.start(inside=denying(IO_URING_SETUP, errno.EPERM)) as home:
        assert_objects_survive_a_crash(home)
        assert "io_uring is unavailable (Operation not permitted); using threads" in home.log()
        assert any(one.startswith("io_uring") for one in home.run_json("status")["limits_missing"])
        assert not home.alarms()


def test_services_have_their_own_users_among_65536():
    with in_container(PROXMOX) as home:
        home.run()
        assert_objects_survive_a_crash(home)
        users = {Path(f"/proc/{home.pid(name)}").stat().st_uid for name in ("metadata", "block-store", "s3-frontend")}
        assert len(users) == 3 and all(140_000 <= user < 160_000 for user in users)

        address, archive = f"127.0.0.1:{free_port()}", image(home.directory / "a.tar", HTTPD, {"srv/page": b"hello"})
        assert "too few user IDs" in install(home, "a", archive, "--listen", address)
        assert get(address, "page") == "hello"
        (compose := home.directory / "compose.yaml").write_text("services: {a: {image: 'a:1'}}")
        assert "trousseau doctor" in install(home, "b", compose, fails=True)
        assert "cannot mount a volume" in install(home, "c", archive, "--replicated", fails=True)


def test_service_without_an_id_does_not_stop_the_node():
    with in_container(PROXMOX) as home:
        manifest = hostile_manifest(home.directory, "rare", 1, "", "guest", top="user = 30000\nroot = 'rare'")
        text = manifest.read_text().splitlines()
        manifest.write_text("\n".join(f"program = '{home.program}'" if "program =" in line else line for line in text))
        home.arguments += ["--service", manifest]
        home.run()
        wait_until(lambda: "`user` must be below 19000" in home.log(), 30, home.log)
        home.put("works")


@pytest.mark.parametrize(
    "id_map", [INCUS, f"{PROXMOX}\n1879048192 1879048192 268435456"], ids=["incus", "extended-proxmox"]
)
def test_containers_use_the_range_that_exists(id_map):
    with in_container(id_map) as home:
        home.run()
        address, script = f"127.0.0.1:{free_port()}", f"touch /a; chown {NOBODY} /a; stat -c %u /a >/srv/id; {HTTPD}"
        install(home, "a", image(home.directory / "a.tar", script), "--listen", address)
        assert get(address, "id") == f"{NOBODY}\n"


def test_containers_move_between_hosts_with_different_ids():
    address, rollback = f"127.0.0.1:{free_port()}", ("app", "rollback", "a", "--at", "now", "--yes", "--watch", 0)

    def assert_owners():
        assert output(address, "stat -c %u:%g /srv/file /bin/busybox") == "7:8\n0:0"

    # The IDs of Incus, as a copy that is made in the container has them.
    with in_container("0 0 1000000000") as home, in_container(PROXMOX) as proxmox, in_container(INCUS) as incus:
        home.run()
        install(home, "a", shell_image(home.directory / "a.tar"), "--listen", address)
        output(address, "touch /srv/file; chown 7:8 /srv/file")
        home.run_json("app", "backup", "a")
        home.stop()
        home.inside = []
        home.run()
        assert_owners()
        home.stop()

        for target in proxmox, incus:
            home.copy_data(target.data)
            subprocess.run(["chown", "-hR", "100000:100000", target.data], check=True)
        proxmox.run()
        for command in rollback, ("app", "backup", "a"):
            assert "trousseau doctor" in proxmox.trousseau(*command).stderr
        proxmox.stop()
        incus.run().run_json(*rollback)
        assert_owners()


@pytest.fixture
def odd_host(tmp_path):
    """A command prefix for a host whose NSS module crashes, and whose IPv6 route is dead."""
    (modules := tmp_path / "modules").mkdir()
    source = b"__attribute__((constructor)) void crash(void) { __builtin_trap(); }"
    subprocess.run(["cc", "-shared", "-xc", "-o", modules / "libnss_odd.so.2", "-"], input=source, check=True)
    addresses = [f"2001:db8:2::{number}" for number in range(1, 9)] + ["127.0.0.1"]
    files = {
        "nsswitch.conf": "passwd: odd files\ngroup: odd files\nhosts: odd files dns\n",
        "hosts": "".join(f"{address} far.test\n" for address in addresses),
        "host.conf": "multi on\n",
        "resolv.conf": "nameserver 127.0.0.1\n",
    }
    with Network() as network, network.entered(), namespaces("--mount") as (_, inside):
        network.ip(*DEAD_IPV6_ROUTE, "address add 192.0.2.2/24 dev near", "route add default dev near")
        for name, text in files.items():
            (tmp_path / name).write_text(text)
            network.run(*inside, "mount", "--bind", tmp_path / name, f"/etc/{name}")
        network.run(*inside, "mount", "-t", "overlay", "-o", f"lowerdir={modules}:{LIBRARIES}", "overlay", LIBRARIES)
        assert subprocess.run([*inside, "getent", "hosts", "far.test"]).returncode < 0
        yield inside


@contextmanager
def mdns_responder():
    """Answers that each name has the address 127.0.0.1."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            query, listener = self.request
            record = query[12:] + b"\0\0\0\x0a\0\x04" + socket.inet_aton("127.0.0.1")
            listener.sendto(query[:2] + b"\x84\0\0\0\0\x01\0\0\0\0" + record, self.client_address)

    with socketserver.UDPServer(("224.0.0.251", 5353), Handler) as server:
        server.socket.setsockopt(socket.SOL_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("224.0.0.251") + bytes(4))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield
        server.shutdown()


def test_pulls_need_neither_nss_nor_ipv6(odd_host, tmp_path):
    # Without HOME, the logins are looked up by the user's ID.
    inside = odd_host + [word for word in environment(tmp_path) if not word.startswith("DOCKER_CONFIG")]
    registry = Registry(tmp_path / "registry", certificate=CA.issue_cert("far.test", "nas.local"))
    with registry, mdns_responder(), Home.start(inside=inside) as home:
        reference = registry.push(image(tmp_path / "a.tar", HTTPD), "app:1")
        for host in "far.test", "nas.local":
            install(home, host[:3], reference.replace("127.0.0.1", host))


def test_backups_and_imports_need_neither_nss_nor_ipv6(odd_host, tmp_path):
    with Home.start() as store, Home.start(inside=odd_host) as home:
        keys = {"AWS_ACCESS_KEY_ID": store.ready["access_key"], "AWS_SECRET_ACCESS_KEY": store.ready["secret_key"]}
        for bucket, host in ("one", "far.test"), ("two", "s3.localhost"):
            home.inside = odd_host + environment(tmp_path, AWS_ENDPOINT_URL=f"http://{host}:{store.port}", **keys)
            store.put("old", b"content", bucket)
            home.run_json("import", f"s3://{bucket}")
            assert home.get("old", bucket) == b"content"
            home.run_json("backup", f"s3://{bucket}/backup")
            assert store.s3.list_objects_v2(Bucket=bucket, Prefix="backup/")["KeyCount"]


def test_completion_needs_no_nss(odd_host):
    line = "COMP_LINE=trousseau --data ~/"
    subprocess.run([*odd_host, "env", "-u", "HOME", line, program(), "complete"], check=True)


@pytest.mark.long
def test_services_need_no_ipv6_to_resolve_and_connect():
    servers = [f"2001:db8:2::{number}" for number in range(1, 16)] + [SERVERS]
    with Internet() as internet, internet.entered(), Receiver() as hook:
        internet.ip(*DEAD_IPV6_ROUTE)
        internet.set_records("hook", "2001:db8:2::1", "127.0.0.1")
        options = [f"--nameserver={server}" for server in servers]
        with Home.start(webhooks=[f"hook=http://hook.{DOMAIN}:{hook.port}/"], options=options) as home:
            home.put("before")
            configuration = notification_to("hook", "s3:ObjectCreated:*")
            home.s3.put_bucket_notification_configuration(Bucket="home", NotificationConfiguration=configuration)
            home.put("key")
            wait_until(lambda: hook.events("home"), 60, home.log)
