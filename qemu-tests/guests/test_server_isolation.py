"""What an installed server sees of its clients and of its host, and what its files can do there.
The node runs in its own network namespace, and the clients' addresses are in that namespace too."""

import hashlib
import io
import json
import re
import socket
import tarfile
import time
from pathlib import Path

import pytest

from guests import HTTPD, archive, compiled, get, image, install, minimal_packages
from home import REPOSITORY, Home, wait_until
from internet import Network

REMOTE, REMOTE_V6 = "198.51.100.7", "2001:db8::7"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("isolation")
    (config := directory / "etc/node.toml").parent.mkdir()
    config.touch()
    with Network() as network, network.entered():
        network.ip(f"address add {REMOTE} dev lo", f"address add {REMOTE_V6} dev lo nodad")
        with Home.start(web_domains=[], options=["--config", config]) as home:
            home.config = config
            home.peer = {"peer": compiled(REPOSITORY / "qemu-tests/servers/peer.c", directory).read_bytes()}
            file = image(directory / "peer.tar", "exec /peer", home.peer)
            install(home, "peer", file, "--listen", "[::]:8001", "--site", "peer", "--memory", 64)
            yield home


def exchange(source, port, request=b"GET / HTTP/1.0\r\n\r\n"):
    """Sends a request from this source address, and returns the response."""
    with socket.create_connection((source, port), 30, (source, 0)) as client:
        client.sendall(request)
        return client.recv(4096).decode()


def source_seen_by_server(source, port):
    return exchange(source, port).rpartition("\n")[2]


def findings(node):
    return json.dumps(node.run_json("status").get("findings"))


def test_image_sees_real_addresses_and_never_loopback(node, tmp_path):
    for source, expected in [
        (REMOTE, REMOTE),
        (REMOTE_V6, REMOTE_V6),
        ("127.0.0.1", "240.0.0.1"),
        ("::1", "240.0.0.1"),
    ]:
        assert source_seen_by_server(source, 8001) == expected
    assert node.visit("peer.web.localhost")[2] == b"240.0.0.2"
    file = image(tmp_path / "app.tar", "wget -O /srv/seen http://peer:8080/; exec httpd -f -p 80 -h /srv")
    install(node, "app", file, "--port", 80, "--use", "peer", "--listen", "127.0.0.1:8002")
    assert get("127.0.0.1:8002", "seen") == "240.0.0.3"
    assert not node.alarms()


def test_protected_mode_of_redis_admits_only_this_host(node):
    command = ["redis-server", "--protected-mode", "yes", "--bind", "127.0.0.1", "--dir", "/data"]
    install(node, "redis", *minimal_packages("redis-server"), "--port", 6379, "--listen", "[::]:6379", "--", *command)
    for source, response in [(REMOTE, "-DENIED"), (REMOTE_V6, "-DENIED"), ("127.0.0.1", "+PONG"), ("::1", "+PONG")]:
        assert exchange(source, 6379, b"PING\r\n").startswith(response), source


def test_server_from_release_0_2_keeps_loopback_but_not_secrets(node, tmp_path):
    file = image(tmp_path / "old.tar", "echo folder has $(ls /folder) only; exec /peer ipv4", node.peer)
    install(node, "old", file, "--listen", "[::]:8003", "--single-user")
    path = node.data / "servers.d/old.json"
    record = json.loads(path.read_text()) | {"folder": str(node.directory)}
    later = {"loopback_clients", "has_no_image", "hosts", "sources", "containers"}
    path.write_text(json.dumps({name: record[name] for name in record.keys() - later}))
    node.stop()
    node.run()
    assert source_seen_by_server(REMOTE, 8003) == "127.0.0.1"
    wait_until(lambda: "folder has only" in node.trousseau("logs", "old").stdout, 30, node.log)
    for right in ("--loopback-clients", "--folder"):
        assert f"`trousseau app withdraw old {right}`" in findings(node)
        node.run_json("withdraw", "old", right)
        assert f"withdraw old {right}" not in findings(node)
    assert (source_seen_by_server(REMOTE, 8003), source_seen_by_server("127.0.0.1", 8003)) == (REMOTE, "240.0.0.1")
    assert source_seen_by_server(REMOTE_V6, 8003).startswith("241.")


def test_program_cannot_limit_its_init_or_open_unusual_sockets(node):
    source_seen_by_server(REMOTE, 8001)
    log = node.trousseau("logs", "peer").stdout
    for call in ("limit of init", "limit of its thread", "SCTP", "DCCP", "packets"):
        assert f"{call}: ENOSYS" in log
    assert "own limit: works" in log and "UDP: works" in log


def test_unreadable_rights_file_closes_all_connections(node):
    rights_file = node.data / "servers.d/peer.1/.orders/rights.json"
    rights = rights_file.read_text()
    source_seen_by_server(REMOTE, 8001)
    with socket.create_connection((REMOTE, 8001), 10) as idle:
        wait_until(
            lambda: Path(f"/proc/{node.pid('peer')}/net/tcp").read_text().count(" 01 "),
            30,
            "the connection is forwarded",
        )
        rights_file.write_text("damaged")
        try:
            assert idle.recv(1) == b""
        finally:
            rights_file.write_text(rights)
    assert source_seen_by_server(REMOTE, 8001) == REMOTE


def wake_ups(pid):
    threads = [path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status")]
    return sum(int(re.search(r"^voluntary_ctxt_switches:\s+(\d+)", text, re.MULTILINE)[1]) for text in threads)


@pytest.mark.parametrize("name, options", [("contained", []), ("single", ["--single-user"])])
def test_init_of_an_idle_server_does_not_poll(node, tmp_path, name, options):
    install(node, name, image(tmp_path / "box.tar", HTTPD), *options)
    pid = node.pid(name)
    start, before = time.monotonic(), wake_ups(pid)
    time.sleep(6)
    # Its heartbeats wake it every 3 s.
    assert wake_ups(pid) - before < 3 * (time.monotonic() - start)
    node.run_json("uninstall", name)


def test_memory_limit_includes_swap(node):
    for name in ("peer", "metadata", "bus"):
        lines = Path(f"/proc/{node.pid(name)}/cgroup").read_text().splitlines()
        cgroups = dict(line.split(":", 2)[1:] for line in lines)
        if "memory" in cgroups:
            own = Path("/sys/fs/cgroup/memory" + cgroups["memory"])
            assert (own / "memory.memsw.limit_in_bytes").read_text() == (own / "memory.limit_in_bytes").read_text()
        else:
            assert Path("/sys/fs/cgroup" + cgroups[""], "memory.swap.max").read_text() == "0\n"


def test_folder_with_secrets_is_refused(node, tmp_path):
    file = image(tmp_path / "box.tar", HTTPD)
    (tmp_path / "link").symlink_to(node.data / "metadata")
    for folder in (node.data, node.directory, tmp_path / "link", "/", node.config.parent):
        assert "holds secrets" in install(node, "box", file, "--folder", folder, fails=True), folder
    assert "box" not in node.services()


def test_link_that_appears_in_a_folder_is_not_followed(node, tmp_path):
    (music := tmp_path / "disk/data").mkdir(parents=True)
    install(node, "music", image(tmp_path / "box.tar", HTTPD), "--folder", music)
    music.parent.rename(tmp_path / "moved")
    music.parent.symlink_to(node.directory)
    node.run_json("restart", "music")
    wait_until(lambda: "symbolic links" in node.services()["music"]["last_reason"], 30, node.log)
    node.run_json("uninstall", "music")


def docker_archive(layer, *, unpacked=None, **config):
    """An image as `docker save` wrote it before version 25. `unpacked` replaces its layer."""
    rootfs = {"diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = json.dumps({"config": {"Cmd": ["/peer"], "ExposedPorts": {"8080/tcp": {}}} | config, "rootfs": rootfs})
    name = f"{hashlib.sha256(config.encode()).hexdigest()}.json"
    manifest = json.dumps([{"Config": name, "Layers": ["1/layer.tar"]}])
    return archive({"manifest.json": manifest.encode(), name: config.encode(), "1/layer.tar": unpacked or layer})


def test_changed_and_hostile_images_are_refused(node, tmp_path):
    layer = archive(node.peer | {"note": b"original", "root": Path("/")})
    oci = image(tmp_path / "oci.tar", HTTPD).read_bytes()
    with tarfile.open(fileobj=(pax := io.BytesIO()), mode="w") as tar:
        entry = tarfile.TarInfo("file")
        entry.pax_headers = {"comment": "x" * (2 << 20)}
        tar.addfile(entry)
    for content, error in [
        (oci.replace(b"WORD=image", b"WORD=other"), "does not match the digest"),
        (oci.replace(b"BusyBox is", b"BusyBox IS"), "does not match the digest"),
        (docker_archive(layer, unpacked=layer.replace(b"original", b"replaced")), "does not match the digest"),
        (docker_archive(layer).replace(b'["/peer"]', b'["/evil"]'), "does not match the digest"),
        (docker_archive(layer, Volumes={"/.orders": {}}), "is reserved"),
        (docker_archive(layer, Volumes={"/root/.orders/rights.new": {}}), "is reserved"),
        (pax.getvalue(), "headers of an entry"),
        (docker_archive(pax.getvalue()), "headers of an entry"),
    ]:
        (tmp_path / "file").write_bytes(content)
        # A container's volumes are stored outside its root file system, so only single-user mode
        # has reserved paths.
        for options in [["--single-user"]] if "reserved" in error else [["--single-user"], []]:
            assert error in install(node, "bad", tmp_path / "file", *options, fails=True)
    (tmp_path / "file").write_bytes(docker_archive(layer))
    install(node, "bad", tmp_path / "file")
