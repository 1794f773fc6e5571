"""The same Compose files and clients on Docker and on Trousseau.

Each table in like_docker/*.toml is a case:

    compose     the Compose file
    files       the files beside it
    options     for `app install`; the default `--port 80` spares a single service the startup delay
    checks      [service or "host", shell script, its output on Docker]

An intended difference adds two items to its check: the output on Trousseau, and the subject of its
row in docs/reference/compose.md. The long variant verifies the outputs on Docker.
"""

import io
import json
import os
import re
import stat
import struct
import subprocess
import sys
import tarfile
import tomllib
from functools import partial
from pathlib import Path

import pytest

from engines import Trousseau, box_image, docker, run, trousseau
from guests import compiled
from home import REPOSITORY, wait_until_passes
from images import add
from internet import Network
from variants import long

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need root")
only_trousseau = pytest.mark.parametrize("engine", [trousseau], indirect=True, scope="module")

FILES = Path(__file__).with_name("like_docker")
CASES = {name: case for file in sorted(FILES.glob("*.toml")) for name, case in tomllib.loads(file.read_text()).items()}
HOST, OUTSIDE = "198.51.100.1", "198.51.100.7"
"""The addresses of the engine, and of a web server in a second network namespace."""
CAP_CHOWN, CAP_NET_ADMIN, CAP_NET_RAW = 1 << 0, 1 << 12, 1 << 13
SERVE = b"""#!/bin/sh
mkdir -p /dev/shm/$$; echo $PAGE >/dev/shm/$$/index.html
exec httpd -f -p ${1:-80} -h /dev/shm/$$
"""
GET = 'get() { timeout ${2:-20} wget -qO- "http://$1" || echo unreachable; }'
GET_ON_HOST = 'get() { curl -sm 20 --noproxy "*" "http://$1" || echo unreachable; }'


def add_entry(tar, name, content=b"", **attributes):
    entry = tarfile.TarInfo(name)
    for key, value in ({"size": len(content), "mode": 0o755} | attributes).items():
        setattr(entry, key, value)
    tar.addfile(entry, io.BytesIO(content))


def lower_layer(probe, tar):
    add(tar, "etc/passwd", b"root:x:0:0::/root:/bin/sh\nann:x:1000:1000::/tmp:/bin/sh\n", 0o644)
    add(tar, "etc/group", b"root:x:0:\nmail:x:8:ann\nann:x:1000:\n", 0o644)
    add(tar, "bin/serve", SERVE)
    add(tar, "bin/probe", probe)
    add(tar, "bin/as-root", probe, 0o4755)
    add(tar, "bin/as-mail", probe, 0o2755, 8)
    for name, permitted in {"chown": CAP_CHOWN, "raw": CAP_NET_RAW, "admin": CAP_NET_ADMIN}.items():
        value = struct.pack("<5I", 0x0200_0001, permitted, 0, 0, 0).decode()
        add_entry(tar, f"bin/with-{name}", probe, pax_headers={"SCHILY.xattr.security.capability": value})
    for name in "app", "app/default", "opaque", "seed":
        add(tar, name, None, owner=1000)
    for name in "app/default/kept", "opaque/old", "seed/file":
        add(tar, name, b"from the image", 0o640, 1000)
    for name in "app/removed", "app/replaced":
        add(tar, name, b"", 0o4755)
    add_entry(tar, "app/linked", type=tarfile.LNKTYPE, linkname="app/removed", mode=0o4755)
    add_entry(tar, "app/fifo", type=tarfile.FIFOTYPE, mode=0o622, uid=1000, gid=8)
    add(tar, "app/conf", Path("default"))


def upper_layer(tar):
    for name in "app", "app/conf", "opaque":
        add(tar, name, None)
    for name in "app/replaced", "app/.wh.removed":
        add(tar, name, b"")
    for name in "app/conf", "opaque":
        add(tar, f"{name}/.wh..wh..opq", b"")
        add(tar, f"{name}/new", b"")


@pytest.fixture(scope="module", params=[trousseau, long(docker)])
def engine(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("box")
    probe = compiled(FILES / "probe.c", directory).read_bytes()
    image = box_image(directory / "box.tar", ["serve"], partial(lower_layer, probe), upper_layer)
    (directory / "index.html").write_text("outside\n")
    with request.param(image) as engine, Network() as outside:
        engine.network.ip(f"link add wan type veth peer name wan netns {outside.pid}")
        for network, address in (engine.network, HOST), (outside, OUTSIDE):
            network.ip(f"address add {address}/24 dev wan", "link set wan up")
        outside.start(sys.executable, "-m", "http.server", "-b", OUTSIDE, "-d", directory, "80")
        yield engine


def write_project(project, case):
    for name, text in {"compose.yaml": case["compose"], **case.get("files", {})}.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    return project


def check(engine, project, place, script, on_docker, on_trousseau=None, subject=None):
    if place == "host":
        result = run(*engine.network.inside, "env", "-C", project, "bash", "-c", f"{GET_ON_HOST}; {script}")
    else:
        result = engine.exec(project, place, f"{GET}; {script}")
    expected = on_trousseau if subject and isinstance(engine, Trousseau) else on_docker
    assert " ".join(result.stdout.split()) == expected, (place, script, result.stdout, result.stderr)


@pytest.mark.parametrize("name", CASES)
def test_compose_file_gives_the_recorded_output(engine, name, tmp_path):
    project = write_project(tmp_path / f"case-{list(CASES).index(name)}", CASES[name])
    engine.up(project, *CASES[name].get("options", ["--port", "80"]))
    try:
        for row in CASES[name]["checks"]:
            wait_until_passes(partial(check, engine, project, *row))
    finally:
        engine.down(project)


def test_reference_lists_each_intended_difference():
    page = (REPOSITORY / "docs/reference/compose.md").read_text()
    section = page.partition("\n## Differences from Docker\n")[2].partition("\n## ")[0]
    tested = {row[4] for case in CASES.values() for row in case["checks"] if len(row) > 3}
    assert tested == set(re.findall(r"^\| (.+?) \|", section.replace("`", ""), re.MULTILINE)) - {"subject"}


@only_trousseau
def test_host_gets_no_privileged_program_even_from_a_backup(engine, tmp_path):
    home, case = engine.home, {"compose": "services: {a: {image: box, volumes: [data:/v]}}\nvolumes: {data: }"}
    engine.up(project := write_project(tmp_path / "kept", case), "--port", "80")

    def privileged():
        """The directories of this application, two levels deep, that have a privileged file."""
        trees = [*home.data.glob("server:kept:*"), *home.data.glob("servers.d/kept.*/")]
        assert len(trees) >= 2
        files = [file for tree in trees for file in tree.rglob("*") if stat.S_ISREG(file.lstat().st_mode)]
        found = [file for file in files if file.stat().st_mode & 0o6000 or "security.capability" in os.listxattr(file)]
        for file in found:
            assert (home.data / file.relative_to(home.data).parts[0]).stat().st_mode & 0o077 == 0
            with pytest.raises(PermissionError):
                subprocess.run([file], user="nobody")
        return {file.relative_to(home.data).parts[1] for file in found}

    check(engine, project, "a", "cp -p /bin/as-root /v; chmod 777 / /v /v/..; stat -c %a /v/*", "4755")
    assert privileged() == {"scratch", "volumes"}
    home.run_json("backup", "--server", "kept")
    home.run_json("restore", "kept", "--at", "now", "--yes", "--watch", 0)
    script = "stat -c %a /v/*; su ann -c 'as-root; with-chown'"
    check(engine, project, "a", script, "755 0 1000 800405fb 1000 1000 1")
    assert privileged() <= {"scratch", "volumes"}
    engine.down(project)


@only_trousseau
def test_container_from_release_0_3_gains_no_privileges(engine, tmp_path):
    engine.up(project := write_project(tmp_path / "old", CASES["set-user-id"]), "--port", "80")
    [file] = engine.home.data.glob("servers.d/old.*/.application.json")
    application = json.loads(file.read_text())
    del application["containers"]["a"]["special_files"]
    file.write_text(json.dumps(application))
    engine.home.kill("old")
    script = "as-root; grep NoNew /proc/1/status"
    wait_until_passes(partial(check, engine, project, "a", script, "1000 1000 0 NoNewPrivs: 1"))
    engine.down(project)
