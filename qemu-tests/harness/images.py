"""Images in the format of `docker save`, built from Debian and conda-forge packages.

An image has a layer with a Debian base system, one with its packages, and one with the files of
guests/images/NAME. No maintainer script runs, so these files include all configuration. Layers are
copied from archive to archive, which keeps owners and modes and needs no root.
"""

import hashlib
import io
import json
import os
import re
import subprocess
import tarfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from conda import require_micromamba
from guests import UNUSED, cached, in_release, locked, packages, wheels
from home import REPOSITORY

FILES = REPOSITORY / "qemu-tests/guests/images"
BASE = ("bash", "coreutils", "dash", "findutils", "gosu", "grep", "hostname", "libc-bin", "netbase", "sed")
MERGED = ("bin", "sbin", "lib", "lib64")
"""Links to the directories of the same name in /usr, as in Debian's own image."""

OMITTED = re.compile(r"usr/share/(doc|info|lintian|locale|man)/|usr/lib/[^/]+/gconv/")
ALSO_UNUSED = re.compile(r"(e2fsprogs|fonts-.*|lib(aom|rav1e|svtav1enc|x265).*|mariadb-client|php.*-cli|util-linux)_")
"""Large dependencies that no program of these images loads."""

USERS = {"root": (0, "/root"), "www-data": (33, "/var/www"), "nobody": (65534, "/nonexistent")}
"""Name → id and home directory. Each user has a group with the same name and id."""

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
SECOND = 10**9


def fingerprint(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:12]


def add(tar: tarfile.TarFile, name: str, value: bytes | Path | None, mode: int = 0o755, owner: int = 0) -> None:
    """Adds a file (for content), a symlink (for a Path) or a directory (for None)."""
    entry = tarfile.TarInfo(name)
    entry.mode, entry.uid, entry.gid = mode, owner, owner
    if isinstance(value, bytes):
        entry.size = len(value)
        tar.addfile(entry, io.BytesIO(value))
    else:
        entry.type, entry.linkname = (tarfile.SYMTYPE, str(value)) if value else (tarfile.DIRTYPE, "")
        tar.addfile(entry)


def layer(name: str, fill: Callable[[tarfile.TarFile], None]) -> Path:
    """A cached archive, written by `fill` and named after its digest."""

    def write(directory: Path) -> None:
        with tarfile.open(directory / "layer", "w", format=tarfile.GNU_FORMAT) as tar:
            fill(tar)
        with (directory / "layer").open("rb") as file:
            (directory / "layer").rename(directory / hashlib.file_digest(file, "sha256").hexdigest())

    [file] = cached(f"layer-{name}", write).iterdir()
    return file


def merged(name: str) -> str:
    name = name.removeprefix("./")
    return f"usr/{name}" if name.partition("/")[0] in MERGED else name


def copy_packages(tar: tarfile.TarFile, files: Iterable[Path]) -> None:
    seen = {"."}
    for package in files:
        if UNUSED.match(package.name) or ALSO_UNUSED.match(package.name):
            continue
        with subprocess.Popen(["dpkg-deb", "--fsys-tarfile", package], stdout=subprocess.PIPE) as unpacker:
            with tarfile.open(fileobj=unpacker.stdout, mode="r|") as source:
                for entry in source:
                    entry.name = merged(entry.name)
                    if entry.islnk():
                        entry.linkname = merged(entry.linkname)
                    if entry.name not in seen and not OMITTED.match(entry.name):
                        seen.add(entry.name)
                        tar.addfile(entry, source.extractfile(entry) if entry.isreg() else None)
            unpacker.stdout.read()  # The padding after the last entry.
        assert unpacker.returncode == 0, package


def base(release: str | None = None) -> Path:
    def fill(tar: tarfile.TarFile) -> None:
        copy_packages(tar, packages(*BASE, release=release))
        for name in MERGED:
            add(tar, name, Path("usr", name))
        for name in ("dev", "home", "opt", "proc", "run", "sys", "usr/local", "usr/local/bin", "var/log"):
            add(tar, name, None)
        for name, mode in {"root": 0o700, "tmp": 0o1777, "var/tmp": 0o1777}.items():
            add(tar, name, None, mode)
        add(tar, "var/run", Path("/run"))
        add(tar, "etc/nsswitch.conf", b"passwd: files\ngroup: files\nhosts: files dns\n", 0o644)

    return layer(in_release(f"base-{fingerprint(BASE, OMITTED, UNUSED, ALSO_UNUSED)}", release), fill)


def debian(*names: str, release: str | None = None) -> Path:
    """A layer with these packages, and with their dependencies that are not in `base`."""

    def fill(tar: tarfile.TarFile) -> None:
        present = {package.name for package in packages(*BASE, release=release)}
        copy_packages(tar, (package for package in packages(*names, release=release) if package.name not in present))

    return layer(f"{names[0]}-{fingerprint(names, base(release).name)}", fill)


def program(package: str, name: str) -> list[str]:
    """The command that runs a program of a Debian package on the host, without installing it."""
    source = debian(package)
    tree = cached(f"tree-{source.name[:12]}", lambda to: subprocess.run(["tar", "xf", source, "-C", to], check=True))
    return ["env", f"LD_LIBRARY_PATH={tree}/usr/lib/x86_64-linux-gnu", f"{tree}/usr/bin/{name}"]


def conda(*specifications: str, dependencies: bool = False) -> Path:
    """A directory with conda-forge packages."""
    require_micromamba(" ".join(specifications))

    def download(directory: Path) -> None:
        options = ["-qy", "--override-channels", "-c", "conda-forge", "-p", directory / "prefix"]
        options += [] if dependencies else ["--no-deps"]
        with locked("conda"):
            subprocess.run(["micromamba", "create", *options, *specifications], check=True)

    return cached("+".join(specifications), download) / "prefix"


def copied(name: str, sources: dict[str, Path]) -> Path:
    """A layer with files and directories from the host. `sources` maps paths in the image to host
    paths."""

    def owned_by_root(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "root", "root"
        entry.mode = 0o755 if entry.mode & 0o100 else 0o644
        return entry

    def fill(tar: tarfile.TarFile) -> None:
        for path, source in sources.items():
            tar.add(source, path, filter=owned_by_root)

    return layer(f"{name}-{fingerprint(sources)}", fill)


def own_files(name: str, users: dict[str, tuple[int, str]], directories: dict[str, str]) -> Path:
    """A layer with guests/images/NAME and the users. `directories` maps extra directories to their
    owners."""
    users = USERS | users
    files = {
        str(path.relative_to(FILES / name)): path.read_bytes() if path.is_file() else None
        for path in sorted((FILES / name).rglob("*"))
    }
    accounts = (f"{user}:*:{number}:{number}::{home}:/bin/sh\n" for user, (number, home) in users.items())
    files["etc/passwd"] = "".join(accounts).encode()
    files["etc/group"] = "".join(f"{user}:*:{number}:\n" for user, (number, _) in users.items()).encode()

    def fill(tar: tarfile.TarFile) -> None:
        for path, content in files.items():
            add(tar, path, content, 0o755 if content is None or content.startswith(b"#!") else 0o644)
        for path, owner in directories.items():
            add(tar, path.removeprefix("/"), None, owner=users[owner][0])

    return layer(f"{name}-files-{fingerprint(files, directories)}", fill)


def build(
    tag: str,
    *layers: Path,
    command: Sequence[str],
    ports: Sequence[str],
    volumes: dict[str, str] | None = None,
    users: dict[str, tuple[int, str]] | None = None,
    environment: Sequence[str] = (),
    health: str | None = None,
    release: str | None = None,
    **more: str,
) -> Path:
    """Builds the archive of an image. `volumes` maps each path to its owner in the image. `more`
    adds configuration keys, such as `User`. The file entrypoint.sh, if any, is the entry point."""
    name, volumes = tag.rpartition("/")[2].partition(":")[0], volumes or {}
    layers = (base(release), *layers, own_files(name, users or {}, volumes))
    start = {
        "Cmd": list(command),
        "Env": [f"PATH={PATH}", *environment],
        "ExposedPorts": {port: {} for port in ports},
        "Volumes": {path: {} for path in volumes} or None,
        **more,
    }
    if (FILES / name / "usr/local/bin/entrypoint.sh").exists():
        start["Entrypoint"] = ["entrypoint.sh"]
    if health:
        start["Healthcheck"] = {"Test": ["CMD-SHELL", health], "Interval": 2 * SECOND, "StartPeriod": 120 * SECOND}
    root = {"type": "layers", "diff_ids": [f"sha256:{file.name}" for file in layers]}
    config = json.dumps({"architecture": "amd64", "os": "linux", "config": start, "rootfs": root}).encode()
    config_path = f"blobs/sha256/{hashlib.sha256(config).hexdigest()}"
    paths = [f"blobs/sha256/{file.name}" for file in layers]

    def write(directory: Path) -> None:
        manifest = [{"Config": config_path, "RepoTags": [tag], "Layers": paths}]
        with tarfile.open(directory / f"{name}.tar", "w", copybufsize=1 << 20) as tar:
            for file, path in zip(layers, paths, strict=True):
                tar.add(file, path)
            add(tar, config_path, config, 0o644)
            add(tar, "manifest.json", json.dumps(manifest).encode(), 0o644)

    return cached(f"image-{name}-{fingerprint(tag, config)}", write) / f"{name}.tar"


def accepts(port: int) -> str:
    """A health check that connects to a port."""
    return f"bash -c ': </dev/tcp/127.0.0.1/{port}'"


def wordpress() -> Path:
    return build(
        "wordpress:6",
        debian("wordpress", "wordpress-theme-twentytwentythree", "apache2", "libapache2-mod-php"),
        command=["apache2", "-DFOREGROUND"],
        ports=["80/tcp"],
        volumes={"/var/www/html": "www-data"},
        WorkingDir="/var/www/html",
        StopSignal="SIGWINCH",
    )


def mariadb() -> Path:
    return build(
        "mariadb:11",
        debian("mariadb-server-core", "mariadb-client-core"),
        command=["mariadbd"],
        ports=["3306/tcp"],
        volumes={"/var/lib/mysql": "root"},
        users={"mysql": (999, "/var/lib/mysql")},
    )


def gitea() -> Path:
    """s6 is PID 1, and supervises Gitea and OpenSSH."""
    return build(
        "gitea:1",
        copied("gitea", {"usr/local/bin/gitea": conda("gitea=1.25.5") / "bin/gitea"}),
        debian("git", "openssh-server", "s6"),
        command=["s6-svscan", "/etc/s6"],
        ports=["22/tcp", "3000/tcp"],
        volumes={"/data": "root"},
        users={"git": (1000, "/data/git"), "sshd": (100, "/run/sshd")},
        environment=["GITEA_WORK_DIR=/data/gitea"],
        health=f"{accepts(3000)} && {accepts(22)}",
    )


def synapse() -> Path:
    """Like the official image, it has curl, but neither an S3 client nor compiled Python files."""
    archive = wheels("synapse")

    def fill(tar: tarfile.TarFile) -> None:
        with tarfile.open(archive) as source:
            for entry in source:
                tar.addfile(entry, source.extractfile(entry) if entry.isreg() else None)
        add(tar, "usr/local/bin/python", Path("/usr/bin/python3"))

    return build(
        "ghcr.io/element-hq/synapse:v1.167.1",
        debian("python3-psycopg2", "curl"),
        layer(archive.parent.name, fill),
        command=[],
        ports=["8008/tcp", "8009/tcp", "8448/tcp"],
        Entrypoint=["/start.py"],
    )


def apache_openidc() -> Path:
    return build(
        "apache-openidc:2",
        debian("libapache2-mod-auth-openidc", "apache2-bin", "curl"),
        command=["apache2", "-DFOREGROUND"],
        ports=["80/tcp"],
    )


def dovecot_ldap() -> Path:
    return build(
        "dovecot-ldap:2.3",
        debian("dovecot-imapd", "dovecot-ldap"),
        command=["dovecot", "-F"],
        ports=["143/tcp"],
        volumes={"/var/mail": "vmail"},
        users={"dovecot": (101, "/nonexistent"), "dovenull": (102, "/nonexistent"), "vmail": (5000, "/var/mail")},
    )


def nodejs() -> Path:
    """Node.js 26 from conda-forge, under the tag that the recipe `calls` names."""
    prefix = conda("nodejs=26.10.0", dependencies=True)
    return build(
        "node:26.15.1-bookworm-slim",
        copied("node", {f"usr/local/{name}": prefix / name for name in ("bin/node", "lib")}),
        command=["node"],
        ports=[],
        users={"node": (1000, "/home/node")},
        # The loader needs /proc to resolve $ORIGIN, and OpenSSL would look in conda's prefix.
        environment=["LD_LIBRARY_PATH=/usr/local/lib", "OPENSSL_CONF=/dev/null"],
    )


def chat() -> Path:
    """A Node application that listens on port 80 as an ordinary user."""
    return build(
        "chat:1",
        debian("nodejs", "node-ws"),
        command=["node", "server.js"],
        ports=["80/tcp"],
        users={"node": (1000, "/app")},
        health="""node -e 'require("http").get("http://127.0.0.1/", got => process.exit(got.statusCode - 200))'""",
        User="node",
        WorkingDir="/app",
    )


def coturn() -> Path:
    return build(
        "coturn:4",
        debian("coturn"),
        command=["turnserver"],
        ports=["3478/tcp", "3478/udp"],
        volumes={"/var/lib/turn": "nobody"},
        User="nobody:nobody",
    )


def prosody() -> Path:
    return build(
        "prosody:0.12",
        debian("prosody", "openssl"),
        command=["prosody", "-F"],
        ports=["5222/tcp", "5223/tcp"],
        volumes={"/var/lib/prosody": "root"},
        users={"prosody": (101, "/var/lib/prosody")},
        health=f"{accepts(5222)} && {accepts(5223)}",
    )


def postfix() -> Path:
    return build(
        "postfix:3",
        debian("postfix", "diffutils"),
        command=["postfix", "start-fg"],
        ports=["25/tcp"],
        volumes={"/var/spool/postfix": "root", "/var/mail": "root"},
        users={"postfix": (101, "/var/spool/postfix"), "postdrop": (102, "/"), "vmail": (5000, "/var/mail")},
        health=accepts(25),
    )


def mongodb() -> Path:
    prefix = conda("mongodb=8.0", dependencies=True)
    return build(
        "mongo:8",
        copied("mongodb", {f"usr/local/{name}": prefix / name for name in ("bin/mongod", "lib")}),
        command=["mongod", "--bind_ip_all"],
        ports=["27017/tcp"],
        volumes={"/data/db": "mongodb"},
        users={"mongodb": (999, "/data/db")},
        User="mongodb",
    )


def java() -> Path:
    return build(
        "java:17",
        debian("default-jre-headless"),
        command=["/usr/lib/jvm/default-java/bin/java", "-XX:MaxRAMPercentage=50", "/app/Server.java"],
        ports=["8080/tcp"],
        health=accepts(8080),
    )


def dotnet() -> Path:
    """An ASP.NET Core application. The compiler is invoked directly, because `dotnet build` needs
    NuGet."""
    home = conda("dotnet-runtime=8.0", "dotnet-aspnetcore=8.0", "dotnet-sdk=8.0") / "lib/dotnet"
    source = FILES / "dotnet/app/Server.cs"

    def compile_server(directory: Path) -> None:
        [compiler] = home.glob("sdk/*/Roslyn/bincore/csc.dll")
        # The paths are relative, because the compiler interprets a "=" in a path as an alias.
        references = [f"-r:{library.relative_to(home)}" for library in home.glob("shared/*/*/*.dll")]
        command = [home / "dotnet", compiler, "-nologo", f"-out:{directory}/Server.dll", *references, source]
        subprocess.run(command, cwd=home, env=os.environ | {"DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "1"}, check=True)

    files = {f"opt/{name}": home / name for name in ("dotnet", "host", "shared")}
    files["app"] = cached(f"dotnet-server-{fingerprint(home, source.read_bytes())}", compile_server)
    return build(
        "dotnet:8",
        debian("libstdc++6", "libssl3"),
        copied("dotnet", files),
        command=["/opt/dotnet", "Server.dll"],
        ports=["8080/tcp"],
        volumes={"/var/lib/notes": "app"},
        users={"app": (1654, "/app")},
        environment=["ASPNETCORE_HTTP_PORTS=8080", "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1"],
        health=accepts(8080),
        User="1654",
        WorkingDir="/app",
    )
