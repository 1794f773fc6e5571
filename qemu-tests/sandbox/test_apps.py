"""The job `installer`: its sandbox, its results, and its profile. The node, a registry, a proxy
and a name server run in a network namespace of their own."""

import json
import os
import re
import signal
import socketserver
import subprocess
import threading
from pathlib import Path

import pytest

from guests import HTTPD, archive, counter_in, image, install
from home import REPOSITORY, wait_until
from internet import Network
from laptop import Laptop
from mock_registry import environment, serving
from ports import free_port
from ssh import Keys, SshHome, server_command

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

REGISTRY = "198.51.100.7"
FILE_CAPABILITIES = 0x100041B
"""CHOWN, DAC_OVERRIDE, FOWNER, FSETID, NET_BIND_SERVICE and SYS_RESOURCE."""
OPTIONAL_CALLS = "rt_sigaction|sigaltstack|landlock_|splice|sendfile|.*(TCGETS|AF_NETLINK|SIG_UNBLOCK)"
"""Their callers continue without them."""


class NameServer(socketserver.BaseRequestHandler):
    """Gives each name two loopback addresses, so that libc has to sort them."""

    def handle(self):
        query, server = self.request
        records = [bytes.fromhex(f"c00c 0001 0001 00000000 0004 7f00000{last}") for last in (1, 2) if query[-3] == 1]
        header = query[:2] + bytes([0x81, 0x80, 0, 1, 0, len(records), 0, 0, 0, 0])
        server.sendto(header + query[12:] + b"".join(records), self.client_address)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("apps")
    (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    with (
        Network() as network,
        network.entered(),
        serving("127.0.0.1") as proxy,
        socketserver.UDPServer(("127.0.0.1", 53), NameServer) as names,
    ):
        network.ip(f"address add {REGISTRY} dev lo")
        threading.Thread(target=names.serve_forever, daemon=True).start()
        network.callback(names.shutdown)
        script = f'mount --bind {directory}/resolv.conf /etc/resolv.conf && exec "$@"'
        inside = ["unshare", "--mount", "sh", "-c", script, "-"]
        inside += environment(directory, HTTPS_PROXY=f"http://proxy.test:{proxy.server_address[1]}")
        with SshHome.start(keys=Keys(directory), inside=inside) as home:
            home.proxy = proxy
            install(home, "box", image(directory / "box.tar", HTTPD))
            yield home


def running_job(node):
    """The job's row in `caps`, and its directory in /proc."""
    rows = node.run_json("caps")
    assert [(row["name"], row["unexplained"]) for row in rows if row["alarm"]] == []
    [row] = [row for row in rows if row["name"] == "installer"]
    assert (row["seccomp"], row["no_new_privs"]) == (2, True) and "identity:file" in row["declared"]
    return row, Path(f"/proc/{row['pid']}")


def assert_sees_only_applications(node, process):
    root, data = process / "root", process / "root" / node.data.relative_to("/")
    assert {path.name for path in root.iterdir()} == {"dev", "etc", "proc", node.data.parts[1]}
    assert (data / "servers.d/box.json").is_file() and not (root / "etc/passwd").exists()
    assert not any(list((data / name).iterdir()) for name in ("metadata", "blocks", "ssh"))
    assert (data / "seed").read_bytes() == (process / "environ").read_bytes() == b""


def test_command_is_confined_and_its_output_cannot_fake_success(node):
    script = r"printf 'a\tb\n\n\303'; sleep 1; printf '\251\nDone.\n'; sleep 600"
    assert "still running" in node.trousseau("server", "exec", "box", "--", "busybox", "sh", "-c", script).stdout
    wait_until(lambda: node.run_json("server", "result")["output"] == ["a\tb", "", "é", "Done."], 60, "its output")
    row, process = running_job(node)
    assert_sees_only_applications(node, process)
    assert int(re.search(r"CapPrm:\s(\w+)", (process / "status").read_text())[1], 16) & ~FILE_CAPABILITIES == 0
    assert {path.name for path in (process / "root/proc").iterdir()} == {"self", "sys"}, "sys has the boot id"
    assert "still running" in node.trousseau("server", "uninstall", "box").stderr
    assert node.run_json("server", "apps")["result"][0]["containers"] == {"box": "running"}
    os.kill(row["pid"], signal.SIGKILL)
    wait_until(lambda: "was interrupted" in node.trousseau("server", "result").stderr, 30, "it has failed")
    assert "--nonsense is not an option" in server_command(node.ssh, "update box --nonsense", fails=True)


def test_pull_uses_the_settings_of_the_node_and_raises_no_alarm(node, tmp_path):
    with serving(REGISTRY, image(tmp_path / "web.tar", HTTPD)) as registry:
        with registry.pause:
            node.run_json("server", "install", f"{registry.address}/pulled:latest", "--yes")
            wait_until(lambda: node.run_json("server", "result") and registry.requests, 60, "the pull has begun")
            assert_sees_only_applications(node, running_job(node)[1])
        job = wait_until(lambda: not (job := node.run_json("server", "result"))["running"] and job, 120, "it ends")
    assert (registry.address, None) in node.proxy.requests
    assert job["result"]["name"] == "pulled" and "stays on this node only" in job["warnings"][0]
    assert "installer" not in [row["name"] for row in node.run_json("caps")]


def exercise_apps(node, directory):
    def run(command, files=None):
        (upload := directory / "upload.tar").write_bytes(archive(files or {}))
        server_command(node.ssh, command, files and upload)

    script = f"cd /srv; touch a; ln -f a b; ln -sf a c; {HTTPD}"
    with serving(REGISTRY, image(directory / "shop.tar", script)) as registry:
        reference = f"{registry.address}/shop:latest"
        web = {"image": reference, "volumes": ["./link:/page:ro"]}
        job = {"image": reference, "command": ["echo ${WORD:-old}"]}
        files = {"compose.yaml": json.dumps({"services": {"web": web, "job": job}}).encode(), "a/page": b"1"}
        options = f"--listen [::]:{free_port()} --separate-networks --port web:8080"
        run(f"install --name shop {options} --yes", files | {"link": Path("a/../a/page")})
        run("update shop --watch 0 --restart-all")
        node.run_json("app", "set", "shop", "--env", "WORD=new", "--watch", 0, "--yes")
        run(f"install {reference} --name single --single-user --yes")
    assert "refused" in server_command(node.ssh, f"install 127.0.0.1:{free_port()}/absent:1 --yes", fails=True)
    run("backup --server single")
    run("restore single --at now --watch 0 --yes")
    run("volume replicate single --disk 128 --yes")
    run("backup --server single")
    node.run_json("volume", "export", "single", directory / "exported")
    node.run_json("volume", "export", "single", directory / "snapshot", "--at", "latest")
    run("volume files single")
    node.run_json("volume", "import", "single", directory / "exported", "--yes")
    run("exec shop --service web -- busybox true")
    laptop = Laptop(directory, node.keys.path("admin"))
    laptop.add("home", f"127.0.0.1:{node.ssh_port}")
    assert laptop.converse("app", "exec", "box", "--", "busybox", "stty", "size", dialogue=[(b"31 97", b"")]) == 0
    laptop.json("app", "install", directory / "shop.tar", "--name", "other", "--dry-run")
    laptop.json("backup", "create", "./backups")
    run("uninstall shop")
    manifest, _ = counter_in(directory)
    run("run counter.toml", {"counter.toml": manifest.read_bytes(), "counter": (directory / "counter").read_bytes()})


def test_profile_lacks_no_call_and_has_no_unused_rule(node, tmp_path):
    """The filter has no listener that could report the calls, so strace records them."""
    init = node.pid("init")
    with subprocess.Popen(["strace", "-qff", "-o", tmp_path / "calls", "-p", str(init)]) as strace:
        try:
            wait_until((tmp_path / f"calls.{init}").exists, 30, "strace sees init")
            exercise_apps(node, tmp_path)
        finally:
            strace.terminate()
    (tmp_path / f"calls.{init}").unlink()
    calls = set()
    for file in tmp_path.glob("calls.*"):
        before, _, after = file.read_text().partition("\nexecveat(")
        # The other files are from its threads, and from its jobs.
        calls |= set((after if 'PR_SET_NAME, "installer"' in after else before).splitlines())
    refused = [call for call in calls if "= -1 ENOSYS" in call and not re.match(OPTIONAL_CALLS, call)]
    unused = []
    for rule in json.loads((REPOSITORY / "sandbox-profiles/installer.json").read_text())["allow"]:
        constant = "".join(one["comment"] for one in rule.get("args", [])[-1:] if one["op"] == "eq")
        is_used = any(call.startswith(f"{rule['syscall']}(") and constant in call for call in calls)
        if not is_used and not rule.get("elsewhere"):
            unused.append((rule["syscall"], constant))
    assert not refused and not unused, f"refused: {refused}, unused: {unused}"
