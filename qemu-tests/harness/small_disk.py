"""A separate file system for a node's data, small enough to be filled, which can be copied and
restored.

    with small_disk() as disk, Home.start(data=disk / "data") as home:
        …
"""

import errno
import os
import shutil
import subprocess
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from home import STOP_TIMEOUT, wait_until
from samples import MIB

DISK_MIB = 768
BYTES_PER_INODE = 65_536
"""The same inode ratio as on an appliance (disks/ext4/make-template.py)."""


class Disk:
    """An ext4 file system in a file, mounted at `path`. Not tmpfs: its pages count as memory of the
    service that wrote them, which would then reach its memory limit."""

    def __init__(self, size_mib=DISK_MIB, *options):
        self.directory = Path(tempfile.mkdtemp(prefix="trousseau-disk-"))
        self.directory.chmod(0o755)
        self.image, self.path = self.directory / "image", self.directory / "disk"
        self.path.mkdir()
        with self.image.open("wb") as file:
            file.truncate(size_mib * MIB)
        for command in (["mkfs.ext4", "-q", "-m", "0", *options, self.image], self._mount()):
            result = subprocess.run(command, capture_output=True, text=True)
            if result.returncode:
                shutil.rmtree(self.directory)
                pytest.skip(
                    f"SMALL DISKS ARE NOT TESTED: this host cannot mount a small file system: {result.stderr.strip()}"
                )

    def _mount(self):
        return ["mount", "-o", "loop", self.image, self.path]

    def _unmount(self):
        # The last process of a killed node may still be exiting.
        wait_until(
            lambda: subprocess.run(["umount", self.path], capture_output=True).returncode == 0,
            STOP_TIMEOUT,
            f"{self.path} is not in use any more",
        )

    def copy(self):
        """Copies the disk as it is at this instant, even during writes, like a snapshot below the
        file system; returns the file of the copy."""
        copy = self.directory / "copy"
        with self.frozen():
            subprocess.run(["cp", "--sparse=always", self.image, copy], check=True)
        return copy

    @contextmanager
    def frozen(self):
        """Every write to the disk hangs until the end of the `with` block."""
        subprocess.run(["fsfreeze", "--freeze", self.path], check=True)
        try:
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", self.path], check=True)

    def restore(self, copy):
        """Restores a copy of the disk. Nothing may use the disk at this time."""
        self._unmount()
        copy.replace(self.image)
        subprocess.run(self._mount(), check=True)

    def close(self):
        self._unmount()
        shutil.rmtree(self.directory)


def fill_until_free(filler, free_bytes):
    """Creates or extends a file until its disk has at most this number of bytes free."""
    try:
        with filler.open("ab") as file:
            os.posix_fallocate(file.fileno(), file.tell(), max(1, shutil.disk_usage(filler).free - free_bytes))
    except OSError as error:
        # A node has written meanwhile. The file keeps what was left.
        if error.errno != errno.ENOSPC:
            raise


@contextmanager
def small_disk(inodes=None):
    """Yields the mount point of a small disk. `inodes` overrides the number of inodes."""
    with closing(Disk(DISK_MIB, *(["-N", str(inodes)] if inodes else []))) as disk:
        yield disk.path
