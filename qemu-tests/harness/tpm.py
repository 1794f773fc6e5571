"""A TPM 2.0 for a `Machine`, emulated by swtpm."""

import subprocess

from home import wait_until


class Tpm:
    """A chip whose state is in `directory`. `interface` is `tis` or `crb`."""

    def __init__(self, directory, interface):
        directory.mkdir()
        self.directory, self.socket, self.process = directory, directory / "socket", None
        self.devices = [
            "-chardev", f"socket,id=swtpm,path={self.socket}",
            "-tpmdev", "emulator,id=tpm,chardev=swtpm", "-device", f"tpm-{interface},tpmdev=tpm",
        ]  # fmt: skip

    def switch_on(self):
        """Must precede each start of QEMU."""
        self.close()
        self.socket.unlink(missing_ok=True)
        options = ["--tpmstate", f"dir={self.directory}", "--ctrl", f"type=unixio,path={self.socket}"]
        self.process = subprocess.Popen(["swtpm", "socket", "--tpm2", *options], stderr=subprocess.DEVNULL)
        wait_until(self.socket.exists, 30, "swtpm listens")

    def close(self):
        if self.process:
            self.process.kill()
            self.process.wait()
