"""An extra disk that can die, hang, and be unmounted and mounted while its node runs."""

import fcntl
import os
import struct
import subprocess
from contextlib import contextmanager

from small_disk import Disk

EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


class RemovableDisk(Disk):
    """Must be created before the node starts."""

    is_shared = False

    def _mount(self):
        # A running node sees mounts and unmounts only below a shared mount, as systemd's `/` is.
        if not self.is_shared:
            subprocess.run(["mount", "--bind", "--make-shared", self.directory, self.directory], check=True)
            self.is_shared = True
        return super()._mount()

    def mount(self):
        subprocess.run(self._mount(), check=True)

    def unmount(self):
        self._unmount()

    def die(self):
        """Every later access to the file system fails with EIO, until it is mounted again."""
        directory = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(directory)

    @contextmanager
    def frozen(self):
        """Within the block, every change of the file system hangs."""
        subprocess.run(["fsfreeze", "--freeze", self.path], check=True)
        try:
            yield
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", self.path], check=True)

    def blocks(self):
        """The names of its blocks, in the form of `Home.blocks`."""
        return {path.stem for path in self.path.glob("blocks-*/files/*/*")}

    def close(self):
        subprocess.run(["umount", "--recursive", "--lazy", self.directory], check=True)
        self.image.unlink()
        self.path.rmdir()
        self.directory.rmdir()
