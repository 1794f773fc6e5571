"""Docker and Trousseau behind one interface, to run the same Compose files on both. Each engine has
its own network namespace, without a route to the host's network. Both need root.

    with docker(image) as engine:
        engine.up(directory)
        engine.exec(directory, "web", "id -u")
"""

import hashlib
import io
import json
import subprocess
import tarfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import cgroups
from conda import conda_program
from guests import archive, cached, packages
from home import Home, wait_until
from images import PATH, add
from internet import Network

DOCKER_PACKAGES = (
    "docker.io", "containerd", "runc", "tini", "iptables", "libdevmapper", "libip4tc", "libip6tc", "libmnl",
    "libnetfilter", "libnfnetlink", "libnftnl", "libseccomp", "libxtables",
)
"""Prefixes of names. The host provides the other dependencies, such as the C library."""

PRIVATE_MOUNTS = """set -e
mount -t tmpfs tmpfs /run
for path in /etc /opt; do
    mkdir -p "$HOME/upper$path" "$HOME/work$path"
    mount -t overlay -o "lowerdir=$path,upperdir=$HOME/upper$path,workdir=$HOME/work$path" overlay $path
done
rm -rf /etc/docker /etc/resolv.conf
echo nameserver 127.0.0.1 >/etc/resolv.conf
exec tini-static -- "$@"
"""
"""The daemon writes to these directories, whatever its options say."""

Result = subprocess.CompletedProcess[str]
Layer = Callable[[tarfile.TarFile], None]


def run(*words: object) -> Result:
    return subprocess.run([*map(str, words)], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)


def check(result: Result) -> None:
    assert result.returncode == 0, result.stdout + result.stderr


@dataclass
class Docker:
    """An application is named after the directory of its Compose file."""

    network: Network
    pid: int
    environment: list[str]

    def compose(self, project: Path, *words: str) -> Result:
        program = conda_program("docker-compose")
        return run(*self.network.inside, "env", "-C", project, *self.environment, program, *words)

    def up(self, project: Path, *_options: str) -> None:
        check(self.compose(project, "up", "--detach", "--pull", "never"))

    def exec(self, project: Path, service: str, script: str) -> Result:
        return self.compose(project, "exec", "-T", service, "sh", "-c", script)

    def down(self, project: Path) -> None:
        check(self.compose(project, "down", "--volumes", "--timeout", "0"))

    def stop(self, project: Path) -> None:
        check(self.compose(project, "stop"))

    def start(self, project: Path) -> None:
        check(self.compose(project, "start"))


@dataclass
class Trousseau:
    network: Network
    pid: int
    home: Home
    image: Path

    def app(self, *words: object) -> Result:
        return self.home.trousseau("app", *words, within=300)

    def up(self, project: Path, *options: str) -> None:
        check(self.app("install", project / "compose.yaml", self.image, "--name", project.name, "--yes", *options))

    def exec(self, project: Path, service: str, script: str) -> Result:
        return self.app("exec", project.name, "--service", service, "--", "sh", "-c", script)

    def down(self, project: Path) -> None:
        check(self.app("uninstall", project.name))

    def stop(self, project: Path) -> None:
        check(self.app("stop", project.name))

    def start(self, project: Path) -> None:
        check(self.app("start", project.name))


def unpack_docker(tree: Path) -> None:
    for package in packages("docker.io"):
        if package.name.startswith(DOCKER_PACKAGES):
            check(run("dpkg-deb", "-x", package, tree))
    (tree / "usr/sbin/iptables").symlink_to("iptables-legacy")
    (tree / "usr/bin/docker-init").unlink(missing_ok=True)
    (tree / "usr/bin/docker-init").symlink_to("tini-static")


@contextmanager
def docker(image: Path) -> Iterator[Docker]:
    """Debian's Docker daemon, which is not installed on the host. It also has its own mount and PID
    namespaces, so its containers end with it."""
    tree = cached("docker-daemon", unpack_docker)
    with Network() as network:
        work, libraries = network.directory, f"{tree}/usr/lib/x86_64-linux-gnu"
        socket, cgroup = f"unix://{work}/socket", f"docker-{work.name}"
        environment = [
            "env", "-i", f"HOME={work}", f"DOCKER_HOST={socket}", f"PATH={tree}/usr/bin:{tree}/usr/sbin:{PATH}",
            f"LD_LIBRARY_PATH={libraries}:{tree}/lib/x86_64-linux-gnu", f"XTABLES_LIBDIR={libraries}/xtables",
        ]
        network.callback(wait_until, lambda: cgroups.remove(cgroup), 60, "Docker's containers end")
        daemon = network.start(
            *environment, "unshare", "--mount", "--pid", "--mount-proc", "--kill-child",
            "sh", "-c", PRIVATE_MOUNTS, "sh",
            "dockerd", "--host", socket, "--data-root", work / "data", "--cgroup-parent", f"/{cgroup}",
            "--default-address-pool", "base=172.20.0.0/14,size=24",
        )
        client, log = [*network.inside, *environment, "docker"], work / "log"
        wait_until(lambda: daemon.poll() is not None or run(*client, "version").returncode == 0, 120, log.read_text)
        assert daemon.poll() is None, log.read_text()
        check(run(*client, "load", "--input", image))
        yield Docker(network, daemon.pid, environment)


@contextmanager
def trousseau(image: Path, program: Path | None = None) -> Iterator[Trousseau]:
    options = ["--nameserver", "127.0.0.1:53"]
    with Network() as network, Home.start(built=program, inside=network.inside, options=options) as home:
        yield Trousseau(network, home.launcher.pid, home, image)


def add_busybox(tar: tarfile.TarFile) -> None:
    [package] = packages("busybox-static")
    [busybox] = cached("busybox-tree", lambda tree: check(run("dpkg-deb", "-x", package, tree))).rglob("bin/busybox")
    for name, mode in {"bin": 0o755, "etc": 0o755, "tmp": 0o1777}.items():
        add(tar, name, None, mode)
    add(tar, "bin/busybox", busybox.read_bytes())
    for name in sorted(set(run(busybox, "--list").stdout.split()) - {"busybox"}):
        add(tar, f"bin/{name}", Path("busybox"))


def box_image(path: Path, command: list[str], *layers: Layer) -> Path:
    """Writes the image `box`, with BusyBox below these layers."""
    files = {}
    for fill in add_busybox, *layers:
        with tarfile.open(fileobj=(layer := io.BytesIO()), mode="w") as tar:
            fill(tar)
        files[hashlib.sha256(layer.getvalue()).hexdigest()] = layer.getvalue()
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Cmd": command, "Env": ["PATH=/bin", "PAGE=image"], "StopSignal": "SIGKILL"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in files]},
    }
    manifest = [{"Config": "config.json", "RepoTags": ["box:latest"], "Layers": list(files)}]
    files |= {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    path.write_bytes(archive(files))
    return path
