"""Runs the attacks of qemu-tests/hostile as root in a container, and in a script function."""

import re

import pytest

from guests import HTTPD, archive, image, install, python
from home import Home, program

ALLOWED_IN_SCRIPT = """open openat-absolute openat-parent openat-proc-root openat-own-memory socketpair kill-everybody
    kill-init kill-group tgkill-others undumpable mmap-code mprotect-code"""
"""The attempts that may succeed. They affect only the guest's own files, processes and loopback
network."""
ALLOWED_IN_CONTAINER = f"""{ALLOWED_IN_SCRIPT} openat-environment-of-init openat2 creat hard-link rename symlink chmod
    set-user-id chown truncate-path chroot inotify signal-owner larger-pipe socket-inet socket-inet6 socket-datagram
    socket-unix socket-netlink connect-by-fast-open bind-abstract bind-to-device list-interfaces tkill queue-signal
    pidfd-open move-to-cpu become-root become-root-entirely join-groups session outlive-supervisor reaper alarm
    memory-file shared-memory semaphore message-queue lock-memory"""
ALL_ATTEMPTS = "for name in $(/hostile list); do case $name in *fork|clone-process) ;; *) /hostile $name; esac; done"
"""Both guests may create processes. The fork attempts are omitted, because the child would keep
running."""
SCRIPT = f"""import subprocess

def app(environ, start_response):
    start_response("200 OK", [])
    return [subprocess.run({ALL_ATTEMPTS!r}, shell=True, stdout=subprocess.PIPE).stdout]
"""


@pytest.fixture(scope="module")
def node():
    with Home.start(web_domains=[]) as home:
        yield home


@pytest.fixture(scope="module")
def files():
    return {"hostile": program("hostile").read_bytes(), "disposable": b""}


def check(output, allowed):
    results = dict(re.findall(r"attempt (\S+): (\w+)", output))
    assert len(results) > 140 and results["open"] == "SUCCEEDED", output
    assert {name for name, result in results.items() if result == "SUCCEEDED"} - set(allowed.split()) == set()


def test_container_root_affects_only_its_own_files_and_processes(node, files, tmp_path):
    install(node, "box", image(tmp_path / "box.tar", HTTPD, files | {"etc/passwd": b"root:x:0:0::/:/none\n"}))
    output = node.trousseau("exec", "box", "--", "busybox", "sh", "-c", f"id -u; {ALL_ATTEMPTS}").stdout
    assert output.startswith("0\n")
    check(output, ALLOWED_IN_CONTAINER)


def test_script_affects_only_its_own_files_and_processes(node, files, tmp_path):
    (extra := tmp_path / "hostile.tar").write_bytes(archive(files))
    node.run_json("install", python(), extra, "--runtime", "python", "--yes")
    (script := tmp_path / "attempts.py").write_text(SCRIPT)
    node.run_json("function", "deploy", "attempts", script, "--seconds", 120)
    check(node.visit("attempts.localhost", "/attempts")[2].decode(), ALLOWED_IN_SCRIPT)
