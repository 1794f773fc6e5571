"""A host in QEMU that runs shell commands for a test, and has the Debian package of the program."""

import shlex
import subprocess

from home import Store, json_of, wait_until
from replicated import shell

GATEWAY, ADDRESS = "192.0.2.1", "192.0.2.2"
TAP = "tap0"
DATA = "/var/lib/trousseau"
TIMEOUT = 300


class EmulatedHost(Store):
    """A computer with one CPU, whose system serves `replicated.SHELL` on port 23."""

    def __init__(self, directory):
        self.directory, self.qemu, self.s3 = directory, None, None

    def boot(self, command):
        """`command` is QEMU with the options for the board, the kernel and the disks."""
        console = self.directory / "console"
        self.qemu = subprocess.Popen([
            *command, "-nodefaults", "-display", "none", "-no-reboot", "-smp", "1", "-m", "2048",
            "-netdev", f"tap,id=net,ifname={TAP},script=no,downscript=no", "-device", "virtio-net,netdev=net,romfile=",
            "-device", "virtio-rng",
            "-chardev", f"file,id=console,append=on,path={console}", "-serial", "chardev:console",
        ], stdin=subprocess.DEVNULL)

        def has_booted():
            assert self.qemu.poll() is None, self.log()
            return shell(f"{ADDRESS}:23", "true", timeout=5)

        wait_until(has_booted, TIMEOUT, self.log)

    def cut_power(self):
        if self.qemu:
            self.qemu.kill()
            self.qemu.wait()

    def __enter__(self):
        return self

    def __exit__(self, *failure):
        self.cut_power()
        if failure[0]:
            print("console of the emulated host:", *self.log().splitlines()[-200:], sep="\n")

    def log(self):
        """The console, with everything that the node has logged since the first boot."""
        console = self.directory / "console"
        return console.read_text(errors="replace") if console.exists() else ""

    def shell(self, script):
        """The exit status and the output of a script that runs in /root."""
        result = shell(f"{ADDRESS}:23", f"cd /root; {script}", timeout=2 * TIMEOUT)
        assert result, f"no response to {script}"
        return result

    def trousseau(self, *args):
        """As `Home.trousseau`, but with the timeout of `shell`, because emulation is slow."""
        command = shlex.join(["/usr/bin/trousseau", "--data", DATA, *map(str, args)])
        status, text = self.shell(f"{command} 2>/tmp/errors && :; status=$?; echo -n @@; cat /tmp/errors; exit $status")
        stdout, _, stderr = text.rpartition("@@")
        return subprocess.CompletedProcess(command, status, stdout, stderr)

    def run_json(self, *args):
        return json_of(self.trousseau(*args, "--json"))
