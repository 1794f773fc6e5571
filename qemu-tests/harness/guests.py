"""Programs for a node to run: packages, images and functions."""

import fcntl
import gzip
import hashlib
import io
import json
import re
import shutil
import subprocess
import sys
import tarfile
import urllib.request
from contextlib import contextmanager
from pathlib import Path

from home import REPOSITORY, TARGET
from internet import host_network
from ports import free_port

POSTGRES = (
    "PATH=$(echo /usr/lib/postgresql/*/bin):$PATH; test -d /data/db || initdb -U postgres /data/db; "
    "exec postgres -D /data/db -k /tmp"
)
EXAMPLES = REPOSITORY / "services/platform/libraries/runtime/examples"
HTTPD = "exec httpd -f -p 8080 -h /srv"
DEBIANS_PYTHON = "/usr/bin/python3"  # the tests may use a different Python
CACHE = TARGET / "qemu-tests/servers"
UNUSED = re.compile(r"(libllvm\d+|libz3-4|libperl.*|perl.*|locales|libc-l10n|dpkg|tar|passwd)_")
"""Large packages that only package maintainer scripts and PostgreSQL's JIT compiler need."""


@contextmanager
def locked(name):
    """Holds a named lock, so that only one worker at a time runs the `with` block."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def cached(name, fill):
    """A directory that `fill(directory)` fills once, for all tests and later runs."""
    directory = CACHE / name
    with locked(name):
        if not directory.exists():
            partial = CACHE / f"{name}.partial"
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir()
            with host_network():  # the test may have entered a network without a route to the registries
                fill(partial)
            partial.rename(directory)
    return directory


def update_package_lists(*options):
    subprocess.run(["apt-get", "update", "-qq", *options], check=True)


def apt_options(release):
    """They select a release of Debian on the host's mirrors. None is the host's release."""
    if not release:
        return [f"-oDir::Cache::srcpkgcache={CACHE}/index"]  # otherwise apt parses its lists each time

    def write_sources(directory):
        update_package_lists()
        query = ["--format", "$(REPO_URI) $(CODENAME)", "Origin: Debian", "Identifier: Packages"]
        mirrors = subprocess.check_output(["apt-get", "indextargets", *query], text=True)
        keys = "[signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]"
        found = set(re.findall(r"^(\S+) [a-z]+(-security|)$", mirrors, re.M))
        assert found, "apt knows no mirror of Debian"
        (directory / "sources.list").write_text("".join(f"deb {keys} {url} {release}{x} main\n" for url, x in found))
        (directory / "lists/partial").mkdir(parents=True)

    own = cached(f"apt-{release}", write_sources)
    paths = {"Etc::sourcelist": own / "sources.list", "Etc::sourceparts": "/dev/null", "State::lists": own / "lists"}
    return [f"-oDir::{name}={path}" for name, path in (paths | {"Cache": own}).items()]


def packages(*names, release=None):
    """Debian packages with all their dependencies."""

    def download(directory):
        (directory / "partial").mkdir(exist_ok=True)
        options = ["-oDir::State::status=/dev/null", f"-oDir::Cache::archives={directory}", "-oDebug::NoLocking=1"]
        with locked("index"):  # All downloads share the index.
            sources = apt_options(release)
            command = ["apt-get", "install", "-dqqy", "--no-install-recommends", *sources, *options, *names]
            if subprocess.run(command).returncode:  # The package lists are missing or outdated.
                update_package_lists(*sources)
                subprocess.run(command, check=True)

    return sorted(cached(in_release("+".join(names), release), download).glob("*.deb"))


def in_release(name, release):
    return f"{name}-{release}" if release else name


def python(release=None):
    """Debian's Python and a shell as one archive. The standard library is precompiled, as the
    maintainer scripts would do, so that no test has to decompress or compile it again."""

    def unpack(directory):
        tree = directory / "tree"
        for package in packages("python3", "dash", release=release):
            if not UNUSED.match(package.name):
                subprocess.run(["dpkg-deb", "-x", package, tree], check=True)
        libraries = [tree / prefix / "lib/x86_64-linux-gnu" for prefix in (".", "usr")]
        [loader] = (file for path in libraries for file in path.glob("ld-linux-*"))
        interpreter = [loader, "--library-path", ":".join(map(str, libraries)), tree / "usr/bin/python3", "-BS"]
        options = ["-fqx", "/(test|lib2to3|pydoc_data)/", "--invalidation-mode=unchecked-hash", "-s", tree, "-p", "/"]
        command = [*interpreter, "-m", "compileall", *options, *tree.glob("usr/lib/python3.*")]
        subprocess.run(command, env={"PYTHONHOME": tree / "usr"}, check=True)
        subprocess.run(["tar", "cf", "../python.tar", "--exclude=gconv", "--exclude=doc", "."], cwd=tree, check=True)
        shutil.rmtree(tree)

    return cached(in_release("python", release), unpack) / "python.tar"


def minimal_packages(*names):
    """Like `packages`, but quicker to install: omits UNUSED, and uses `python()` for Python."""
    files = [package for package in packages(*names) if not UNUSED.match(package.name)]
    if not any(package.name.startswith("python3_") for package in files):
        return files
    shared = {package.name for package in packages("python3", "dash")}
    return [*(package for package in files if package.name not in shared), python()]


def wheels(name):
    """An archive whose /app holds the PyPI packages listed in servers/NAME.txt."""
    listed = REPOSITORY / f"qemu-tests/servers/{name}.txt"

    def download(directory):
        options = ["--no-deps", "--no-compile", "--only-binary", ":all:", "--python-version", "3.11"]
        pip = [sys.executable, "-m", "pip", "install", "-q", *options, "--target", "app", "-r", listed]
        subprocess.run(pip, cwd=directory, check=True)
        subprocess.run(["tar", "cf", "app.tar", "--remove-files", "app"], cwd=directory, check=True)

    return cached(f"{name}-{hashlib.sha256(listed.read_bytes()).hexdigest()[:8]}", download) / "app.tar"


def archive(files):
    """A tar archive. Each value is file content, a Path as the target of a link, or a pair of
    content and PAX headers."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, value in files.items():
            entry, content = tarfile.TarInfo(name), value
            if isinstance(value, Path):
                entry.type, entry.linkname, content = tarfile.SYMTYPE, str(value), b""
            entry.mode = 0o4700
            if isinstance(value, tuple):
                (content, entry.pax_headers), entry.mode = value, 0o755
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def image(path, script, *layers, as_docker=False, name=None, arm64_busybox=None, **kwargs):
    """Writes an image with BusyBox that runs a script, with /srv as a volume. `kwargs` overrides
    fields of its configuration. With the path `arm64_busybox`, the image is for arm64."""
    if arm64_busybox:
        architecture, base = "arm64", archive({"bin/busybox": arm64_busybox.read_bytes()})
    else:
        architecture, [package] = "amd64", packages("busybox-static")
        base = subprocess.run(["dpkg-deb", "--fsys-tarfile", package], capture_output=True, check=True).stdout
    files, oci = {}, "application/vnd.oci.image"

    def blob(content, kind):
        content = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(content).hexdigest()
        files[f"blobs/sha256/{digest}"] = content
        descriptor = {"mediaType": f"{oci}.{kind}", "digest": f"sha256:{digest}", "size": len(content)}
        return f"blobs/sha256/{digest}" if as_docker else descriptor

    start = {"Entrypoint": ["busybox", "sh", "-c"], "Cmd": [script], "Env": ["WORD=image"]}
    start |= {"ExposedPorts": {"8080/tcp": {}}, "Volumes": {"/srv": {}}} | kwargs
    config = blob({"architecture": architecture, "os": "linux", "config": start}, "config.v1+json")
    layers = [
        blob(base, "layer.v1.tar"),
        *(blob(gzip.compress(archive(layer)), "layer.v1.tar+gzip") for layer in layers),
    ]
    if as_docker:
        files["manifest.json"] = json.dumps([{"Config": config, "Layers": layers, "RepoTags": [name]}]).encode()
    else:
        manifest = blob({"schemaVersion": 2, "config": config, "layers": layers}, "manifest.v1+json")
        manifest["annotations"] = {"io.containerd.image.name": name} if name else {}
        index = {"schemaVersion": 2, "manifests": [manifest]}
        files |= {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}', "index.json": json.dumps(index).encode()}
    path.write_bytes(archive(files))
    return path


def install(home, name, *args, fails=False):
    result = home.trousseau("install", "--yes", "--name", name, *args, within=300)
    assert bool(result.returncode) == fails, result.stderr
    return result.stderr


def app_install(home, name, *args):
    """Like `install`, but each container gets its own network."""
    result = home.trousseau("app", "install", "--yes", "--name", name, *args, within=300)
    assert result.returncode == 0, result.stderr
    return result.stderr


def get(address, path="", body=None):
    with urllib.request.urlopen(f"http://{address}/{path}", body, timeout=120) as response:
        return response.read().decode()


def compiled(source, directory, compiler="cc"):
    """Compiles a C file into a static executable."""
    program = directory / source.stem
    subprocess.run([compiler, "-static", "-O2", "-Wall", "-Wextra", "-Werror", "-o", program, source], check=True)
    return program


def probe_in(directory, compiler="cc"):
    """Builds a function that performs the action named in the query string."""
    return compiled(REPOSITORY / "benches/src/probe.c", directory, compiler)


def at_free_port(manifest):
    port = free_port()
    manifest.write_text(re.sub(r"127.0.0.1:\d+", f"127.0.0.1:{port}", manifest.read_text()))
    return port


def counter_in(directory):
    """Builds the C example. Returns its manifest and its port."""
    compiled(EXAMPLES / "counter.c", directory)
    shutil.copy(EXAMPLES / "counter.toml", directory)
    return directory / "counter.toml", at_free_port(directory / "counter.toml")
