"""Programs for a node to run: packages, images and functions."""

import gzip
import hashlib
import io
import json
import os
import subprocess
import tarfile
import urllib.request
from pathlib import Path

from home import REPOSITORY, TARGET

POSTGRES = (
    "PATH=$(echo /usr/lib/postgresql/*/bin):$PATH; test -d /data/db || initdb -U postgres /data/db; "
    "exec postgres -D /data/db -k /tmp"
)
HTTPD = "exec httpd -f -p 8080 -h /srv"


def packages(*names):
    """Debian's packages with all that they depend on."""
    directory = TARGET / "qemu-tests/servers" / "+".join(names)
    if not directory.exists():
        own = directory.with_name(str(os.getpid()))  # another worker may want the same
        (own / "partial").mkdir(parents=True)
        options = ["-oDir::State::status=/dev/null", f"-oDir::Cache::archives={own}", "-oDebug::NoLocking=1"]
        subprocess.run(["apt-get", "install", "-dqqy", "--no-install-recommends", *options, *names], check=True)
        subprocess.run(["mv", "-nT", own, directory])
    return sorted(directory.glob("*.deb"))


def archive(files):
    """A tar archive. Each value is a content, or a Path as the target of a link."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, value in files.items():
            entry, content = tarfile.TarInfo(name), value
            if isinstance(value, Path):
                entry.type, entry.linkname, content = tarfile.SYMTYPE, str(value), b""
            entry.size, entry.mode = len(content), 0o4700
            tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def image(path, script, *layers, as_docker=False):
    """Writes an image with BusyBox that runs a script, and keeps /srv."""
    [package] = packages("busybox-static")
    base = subprocess.run(["dpkg-deb", "--fsys-tarfile", package], capture_output=True, check=True).stdout
    files = {}

    def blob(content):
        content = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(content).hexdigest()
        files[f"blobs/sha256/{digest}"] = content
        return f"blobs/sha256/{digest}" if as_docker else {"digest": f"sha256:{digest}"}

    start = {"Entrypoint": ["busybox", "sh", "-c"], "Cmd": [script], "Env": ["WORD=image"]}
    config = blob(
        {"architecture": "amd64", "config": start | {"ExposedPorts": {"8080/tcp": {}}, "Volumes": {"/srv": {}}}}
    )
    layers = [blob(base), *(blob(gzip.compress(archive(layer))) for layer in layers)]
    if as_docker:
        files["manifest.json"] = json.dumps([{"Config": config, "Layers": layers}]).encode()
    else:
        index = {"manifests": [blob({"config": config, "layers": layers})]}
        files |= {"oci-layout": b"{}", "index.json": json.dumps(index).encode()}
    path.write_bytes(archive(files))
    return path


def install(home, name, *words, fails=False):
    done = home.trousseau("install", "--yes", "--name", name, *words, within=300)
    assert bool(done.returncode) == fails, done.stderr
    return done.stderr


def get(address, path="", body=None):
    with urllib.request.urlopen(f"http://{address}/{path}", body, timeout=120) as answer:
        return answer.read().decode()


def compiled(source, directory):
    """The static program of a file in C."""
    program = directory / source.stem
    subprocess.run(["cc", "-static", "-O2", "-Wall", "-Wextra", "-Werror", "-o", program, source], check=True)
    return program


def probe_in(directory):
    """A function that does what the query of a request says."""
    return compiled(REPOSITORY / "benches/src/probe.c", directory)
