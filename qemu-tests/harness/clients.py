"""Shared code for the tests of third-party clients: it runs a client with credentials, and compares
directory trees."""

import filecmp
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from home import TARGET
from samples import MIB, SIZES, bytes_of

BIN = Path(sys.executable).parent
"""The clients from PyPI are installed next to the Python interpreter that runs the tests."""

JAVASCRIPT = TARGET / "qemu-tests/javascript"
"""The clients from npm are installed here."""


def need(program):
    """Fails if a client is not installed: a skipped test would hide that."""
    if not shutil.which(program):
        pytest.fail(f"{program} is not installed; qemu-tests/all installs it")


def environment(home, tmp_path):
    """The environment of a client: the credentials, and none of the host's configuration."""
    return {
        "PATH": f"{BIN}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "LC_ALL": "C.UTF-8",
        "NODE_PATH": str(JAVASCRIPT / "node_modules"),
        "AWS_ACCESS_KEY_ID": home.ready["access_key"],
        "AWS_SECRET_ACCESS_KEY": home.ready["secret_key"],
        "AWS_DEFAULT_REGION": home.ready["region"],
        "AWS_ENDPOINT_URL": home.url,
        "AWS_MAX_ATTEMPTS": "1",
    }


@pytest.fixture
def run(home, tmp_path):
    """Runs a client with the credentials and extra environment variables; returns its output."""
    def run(program, *args, fails=False, **kwargs):
        args = [str(word) for word in args]
        result = subprocess.run(
            [program, *args],
            env=environment(home, tmp_path) | kwargs,
            cwd=tmp_path,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=300,
        )
        assert (result.returncode != 0) == fails, (
            f"{program} {' '.join(args)}: {result.returncode}\n{result.stdout[-2000:]}\n{result.stderr[-4000:]}"
        )
        return result.stdout
    return run


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    """A directory with files of every size class, and with names that need quoting."""
    root = tmp_path_factory.mktemp("tree")
    for number, size in enumerate(SIZES):
        path = root / f"sizes/{size}"
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(bytes_of(size, number))
    for number, name in enumerate(
        ["a b", "a+b", "a%20b", "ü", "日本", "x&y=z", "it's", "#1", "~", "[x]", "{y}", "deep/er/than/this", "🎉"]
    ):
        path = root / "names" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(bytes_of(100 + number, name))
    return root


@pytest.fixture(scope="module")
def big(tmp_path_factory):
    """A file that every client uploads in parts."""
    path = tmp_path_factory.mktemp("big") / "big file.bin"
    path.write_bytes(bytes_of(40 * MIB + 12_345))
    return path


def assert_same(left, right):
    """Checks that two directories hold the same files with the same bytes."""
    def files(root):
        return sorted(path.relative_to(root) for path in root.rglob("*") if path.is_file())

    assert files(left) == files(right)
    for path in files(left):
        assert filecmp.cmp(left / path, right / path, shallow=False), path
