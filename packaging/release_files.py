"""Checksums and signs the files of a build, and publishes them only when all are complete."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NAMESPACE = "trousseau-release"
"""It differs from that of systems, so one key can sign both."""


def source_commit(repository: Path, must_be_clean: bool, output: Path) -> str:
    """The commit of the sources, with `-dirty` if they differ from it. New files in the directory
    `output` do not count."""
    if not (repository / ".git").exists():
        return "unknown"

    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=repository, text=True)

    def is_output(change: str) -> bool:
        is_apart = not repository.is_relative_to(output)
        return is_apart and change.startswith("??") and (repository / change[3:]).is_relative_to(output)

    status = git("status", "--porcelain", "-z", "--no-renames", "--untracked-files=all")
    changes = [change for change in status.split("\0") if change and not is_output(change)]
    if changes and must_be_clean:
        sys.exit("\n".join(["a signed build must match a commit; commit or remove these changes:", *changes]))
    return git("rev-parse", "HEAD").strip() + ("-dirty" if changes else "")


def check_key(key: Path) -> None:
    """Ends this script unless `key` can sign, because the build takes minutes."""
    key.open("rb").close()
    described = subprocess.run(["ssh-keygen", "-l", "-f", key], capture_output=True, text=True).stdout
    if not described.rstrip().endswith("(ED25519)"):
        sys.exit(f"{key} is not an Ed25519 key; create one with `ssh-keygen -t ed25519`")
    with tempfile.TemporaryDirectory() as directory:
        empty = Path(directory) / "empty"
        empty.touch()
        sign(empty, key)


@contextmanager
def staging_directory(directory: Path) -> Iterator[Path]:
    """An empty directory in `directory`. It replaces the one that a killed build has left."""
    directory.mkdir(parents=True, exist_ok=True)
    lock = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another build is writing to {directory}")
    staging = directory / ".incomplete-build"
    try:
        shutil.rmtree(staging, ignore_errors=True)
        staging.mkdir()
        yield staging
    finally:
        shutil.rmtree(staging, ignore_errors=True)
        os.close(lock)


def publish(staging: Path, stem: str, key: Path | None) -> list[Path]:
    """Adds the checksums and their signature, and moves all files to the parent of `staging`.
    The checksums move last, so they exist only beside a complete build."""
    files, checksums = sorted(staging.iterdir()), staging / f"{stem}.sha256"
    checksums.write_text("".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files))
    if key:
        files.append(sign(checksums, key))
    for name in checksums.name, f"{checksums.name}.sig":
        (staging.parent / name).unlink(missing_ok=True)
    return [file.replace(staging.parent / file.name) for file in [*files, checksums]]


def sign(file: Path, key: Path) -> Path:
    if subprocess.call(["ssh-keygen", "-q", "-Y", "sign", "-n", NAMESPACE, "-f", key, file]):
        sys.exit(f"cannot sign with {key}; see the output above")
    return Path(f"{file}.sig")
