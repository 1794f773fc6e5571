"""A complete computer, emulated by QEMU: UEFI firmware boots the image that `trousseau image` made,
as a PC does.

    with Machine.start(disk=image.copy()) as machine:
        machine.put("hello", b"bytes")
        machine.press_power_button()
        machine.wait_until_off()

The machine has only the content of the image. Tests see its serial console, its S3 and ssh services
through forwarded ports of 127.0.0.1, and its power button. QEMU is killed only by the pid that the
test started.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import ClassVar

from botocore.exceptions import BotoCoreError, ClientError, HTTPClientError

from home import Store, program, s3_client, wait_until
from ports import free_port

FIRMWARE = Path("/usr/share/OVMF")
ACCESS_KEY = "GKaaaabbbbccccdddd"
SECRET_KEY = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"

BOOT_TIMEOUT = 240
POWER_OFF_TIMEOUT = 120
"""Timeouts in seconds, for an emulated CPU on a busy machine; the measured times are printed."""

READY = re.compile(r"trousseau: ready name=(\S+) s3=(\S+)")
BOOT_TIMES = re.compile(r"trousseau: boot took (\d+) ms, of which (\d+) ms in init")
KERNEL_ENTRY = "Linux version "
FIRMWARE_LINE = "BdsDxe: starting "

WITHOUT_TSC = "-tsc,-tsc-deadline"
BOARD = "q35,hpet=off"
"""Two clock sources are disabled, the TSC and the HPET. The kernel measures the speed of the time
stamp counter against another timer. If the emulation is preempted, the result is far off, and so is
the kernel's clock. An emulated HPET that misses its own first tick never ticks. Without them, the
kernel uses the ACPI timer and the i8254."""
WITHOUT_FAST_STRINGS = "-erms,-fsrm"
"""With these features, the guest copies and clears memory with instructions that QEMU emulates byte
by byte."""
HUGE_PAGES = {"GLIBC_TUNABLES": "glibc.malloc.hugetlb=1"}
"""Makes QEMU's heap use huge pages. Its lookups of translated code are random accesses to a large
table."""

DISKS = {
    # QEMU merges requests up to the host's limit of buffers, which the write log then exceeds.
    "virtio": ["-device", "virtio-blk-pci,drive=disk,write-cache=on,request-merging=off"],
    "nvme": ["-device", "nvme,drive=disk,serial=trousseau"],
    "sata": ["-device", "ide-hd,drive=disk"],
    "usb": ["-device", "qemu-xhci", "-device", "usb-storage,drive=disk,bootindex=0"],
}
"""The QEMU devices for each disk bus. q35 has a built-in AHCI controller."""
SECURE_FLASH = ["-machine", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on"]
"""The firmware for Secure Boot keeps its variables where only its own code can write."""
KEYBOARD = ["-device", "qemu-xhci,id=usb", "-device", "usb-kbd,bus=usb.0"]
SCREEN = ["-device", "VGA,xres=1024,yres=768"]


def node_toml(name="attic", more="", admin=(), s3="", clock=()):
    """The text of a node.toml with the keys that these tests use. `clock` lists time servers,
    because tests must not use the public ones."""
    return f"""\
name = "{name}"
{more}
[clock]
servers = {json.dumps(list(clock))}
[s3]
access_key = "{ACCESS_KEY}"
secret_key = "{SECRET_KEY}"
{s3}
[ssh]
admin = {json.dumps(list(admin))}
"""


class Image:
    """A disk image as a user gets it: made once, and written to a new disk for every machine."""

    def __init__(self, text, size="1G", services=(), directory=None, built=None, options=(), with_firmware=False):
        """`text` is the content of node.toml. `services` lists manifests for --service. `built` is
        the path of a different build. `options` are further options of `trousseau image`."""
        self.directory = Path(directory or tempfile.mkdtemp(prefix="trousseau-image-"))
        self.path = self.directory / "node.img"
        configuration = self.directory / "node.toml"
        configuration.write_text(text)
        result = make_image("--node", configuration, "-o", self.path, "--size", size, "--json", *options,
                          *(word for manifest in services for word in ("--service", manifest)),
                          built=built, with_firmware=with_firmware)
        assert result.returncode == 0, result.stderr
        self.facts = json.loads(result.stdout)

    def copy(self, name="disk"):
        """A new disk with this image."""
        return copy_disk(self.path, Path(tempfile.mkdtemp(prefix="trousseau-disk-")) / name)

    def copy_with(self, text):
        """A new disk with this image, on which the owner has replaced node.toml. This is much
        faster than building a new image."""
        disk = self.copy()
        changed = self.directory / "changed.toml"
        changed.write_text(text)
        subprocess.run(["mcopy", "-o", "-i", f"{disk}@@1M", changed, "::/node.toml"], check=True)
        return disk

    def remove(self):
        shutil.rmtree(self.directory)


def make_image(*args, built=None, with_firmware=False):
    """Runs `trousseau image ARGS…`, with the kernel in the variable TROUSSEAU_KERNEL if it is
    set. QEMU needs no firmware and no microcode, so most tests save the time for them."""
    kernel = os.environ.get("TROUSSEAU_KERNEL")
    args = [*args, *(("--kernel", kernel) if kernel else ()), *(() if with_firmware else ("--no-firmware",))]
    command = [built or program(), "image", *map(str, args)]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)


def copy_disk(source, target):
    """Copies a disk and keeps it sparse."""
    subprocess.run(["cp", "--sparse=always", source, target], check=True)
    return target


class Machine(Store):
    """A running computer. `Machine.start(disk)` switches it on and waits for S3."""

    running: ClassVar[list] = []  # Not removed yet: conftest.py prints their serial logs.

    @classmethod
    def start(cls, disk, **options):
        """See `__init__` for the options."""
        machine = cls(disk, **options)
        try:
            machine.switch_on()
            machine.wait_until_ready()
        except BaseException:
            machine.end()
            raise
        return machine

    def __init__(
        self, disk, bus="virtio", card="virtio-net-pci", write_log=None, memory_mb=512, processors=1, devices=(),
        model="max", is_isolated=False, tunnels=(), secure_boot=False, is_debug_build=False,
    ):  # fmt: skip
        """`bus` is a key of DISKS. `card` and `model` are QEMU's names for the network card and the
        CPU. `write_log` is a file that records every write and flush. With `secure_boot`, the
        firmware starts only files that are signed with the test key of Debian's OVMF.

        A machine that `is_isolated` reaches nothing through QEMU's network, except for `tunnels`:
        TCP addresses in that network, each with the address on the host that it forwards to."""
        self.network = ",restrict=on" * is_isolated + "".join(
            f",guestfwd=tcp:{inside}-cmd:socat - TCP:{outside}" for inside, outside in dict(tunnels).items()
        )
        self.directory = Path(tempfile.mkdtemp(prefix="trousseau-machine-"))
        self.disk = Path(disk)
        self.niceness = -12 if is_debug_build else -3  # A debug build needs a whole core.
        self.bus, self.card, self.model, self.write_log = bus, card, model, write_log
        self.memory_mb, self.processors, self.devices = memory_mb, processors, list(devices)
        self.port, self.ssh_port, self.https_port, self.pages_port = (free_port() for _ in range(4))
        self.guest_ports = {inside: free_port() for inside in (80, 5432, 8080)}
        self.console_path = self.directory / "console"
        self.s3_key = ACCESS_KEY, SECRET_KEY
        self.process = None
        self._s3 = None
        self.seen = 0
        # The firmware writes its settings (the boot order) to this copy of the empty template.
        variant = ".snakeoil" if secure_boot else ""
        shutil.copy(FIRMWARE / f"OVMF_VARS_4M{variant}.fd", self.directory / "settings")
        self.firmware = FIRMWARE / f"OVMF_CODE_4M{variant}.fd"
        self.devices += SECURE_FLASH if secure_boot else []

    def switch_on(self):
        """Starts the machine without waiting for it."""
        drive = f"file,filename={self.disk},cache.no-flush=on"  # the data must survive a kill of QEMU, not a host crash
        if self.write_log:
            Path(self.write_log).touch()
            block = f"driver=blklogwrites,node-name=disk,file.driver={drive.replace(',', ',file.')}"
            block += f",log.driver=file,log.filename={self.write_log},log.cache.no-flush=on"
        else:
            block = f"driver=raw,node-name=disk,file.driver={drive.replace(',', ',file.')}"
        ports = {self.port: 3900, self.ssh_port: 22, self.https_port: 443, self.pages_port: 3909}
        ports |= {port: inside for inside, port in self.guest_ports.items()}
        forwards = ",".join(f"hostfwd=tcp:127.0.0.1:{port}-:{inside}" for port, inside in ports.items())
        settings = self.directory / "settings"
        # QEMU truncates this file, but not immediately: a reader must not find the output of the
        # previous boot.
        self.console_path.unlink(missing_ok=True)
        self.seen = 0
        self.process = subprocess.Popen([
            # A guest that gets too little CPU time loses clock ticks, so it takes precedence over
            # the other tests. Without root, nice only warns.
            "nice", "-n", str(self.niceness),
            "qemu-system-x86_64", "-name", "trousseau", "-nodefaults", "-display", "none",
            "-machine", BOARD, "-accel", "tcg,thread=multi",
            "-cpu", f"{self.model},{WITHOUT_TSC},{WITHOUT_FAST_STRINGS}",
            "-smp", str(self.processors), "-m", str(self.memory_mb),
            "-drive", f"if=pflash,format=raw,unit=0,readonly=on,file={self.firmware}",
            "-drive", f"if=pflash,format=raw,unit=1,file={settings}",
            "-blockdev", block, *DISKS[self.bus],
            "-netdev", f"user,id=net,{forwards}{self.network}", "-device", f"{self.card},netdev=net,romfile=",
            "-serial", f"file:{self.console_path}",
            "-qmp", f"unix:{self.directory / 'qmp'},server=on,wait=off",
            "-gdb", f"unix:{self.directory / 'debugger'},server=on,wait=off",
            *self.devices,
        ], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=(self.directory / "qemu").open("w"),
            env=os.environ | HUGE_PAGES)
        self.switched_on = time.monotonic()
        if self not in Machine.running:
            Machine.running.append(self)

    # The serial console.

    def console(self):
        """The output on the serial console so far, without control sequences."""
        with suppress(FileNotFoundError):
            text = self.console_path.read_text(errors="replace")
            return re.sub(r"\x1b\[[0-9;=?]*[A-Za-z]", "", text).replace("\r", "")
        return ""

    def wait_until_console(self, pattern, within=BOOT_TIMEOUT):
        """Waits for a match after the previous one; returns the match."""
        def found():
            match = re.compile(pattern).search(self.console(), self.seen)
            if not match and self.process.poll() is not None:
                raise AssertionError(
                    f"QEMU exited ({self.process.returncode}): {(self.directory / 'qemu').read_text()}\n"
                    f"{self.console()[-3000:]}"
                )
            return match

        match = wait_until(found, within, lambda: f"{pattern!r} on the console, which says:\n{self.console()[-6000:]}")
        self.seen = match.end()
        return match

    def wait_until_ready(self):
        """Waits until the machine reports that it is ready, and records the boot times. `boot_s` is
        measured here, from the kernel's first line. The machine measures `kernel_ms` from the start
        of the kernel, and `init_ms` from the start of init."""
        self.wait_until_console(KERNEL_ENTRY)
        start = time.monotonic()
        self.firmware_s = start - self.switched_on
        times = self.wait_until_console(BOOT_TIMES)
        match = self.wait_until_console(READY)
        self.boot_s = time.monotonic() - start
        self.kernel_ms, self.init_ms = int(times[1]), int(times[2])
        self.name, self.s3_address = match.group(1), match.group(2)
        return self

    def wait_until_serving(self, within=BOOT_TIMEOUT):
        """Waits until an object can be written and read, whatever the serial console shows."""
        def serves():
            assert self.is_on(), f"QEMU exited: {(self.directory / 'qemu').read_text()}"
            try:
                self.put("until-serving", b"x" * 40_000)
                return self.get("until-serving") == b"x" * 40_000
            except (ClientError, BotoCoreError, HTTPClientError):
                return False

        wait_until(serves, within, lambda: f"S3 serves; the console says:\n{self.console()[-6000:]}")

    # Power.

    def _monitor(self, command, **arguments):
        with socket.socket(socket.AF_UNIX) as monitor:
            monitor.settimeout(30)
            monitor.connect(str(self.directory / "qmp"))
            lines = monitor.makefile("rw")
            lines.readline()  # the greeting
            for message in ({"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments}):
                lines.write(json.dumps(message))
                lines.flush()
                while "return" not in (reply := json.loads(lines.readline())):
                    assert "event" in reply, reply

    def press_power_button(self):
        """Sends an ACPI power button event; the machine decides how to react."""
        self._monitor("system_powerdown")

    def press_keys(self, *keys):
        """Presses these keys together; they are given by QEMU's key names."""
        self._monitor("send-key", keys=[{"type": "qcode", "data": key} for key in keys])

    def screenshot(self, path):
        """Saves the picture of a SCREEN as a PNG."""
        self._monitor("screendump", filename=str(path), format="png")

    def wait_until_reboot(self):
        """Waits for the next boot. Connections of the previous boot are unusable: QEMU keeps them
        open, but the machine has lost their state."""
        self.wait_until_console(FIRMWARE_LINE)
        self._s3 = None
        self.switched_on = time.monotonic()

    def wait_until_ready_again(self):
        self.wait_until_reboot()
        return self.wait_until_ready()

    def wait_until_off(self, within=POWER_OFF_TIMEOUT):
        """Waits until the machine has switched itself off."""
        try:
            status = self.process.wait(within)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"still on after {within} s:\n{self.console()[-3000:]}") from None
        assert status == 0, f"QEMU exited with {status}"
        self._mark_off()

    def cut_power(self):
        """Cuts the power immediately. The disk may lose writes that were not flushed (see
        power_cut.py)."""
        self.process.kill()
        self.process.wait()
        self._mark_off()

    def is_on(self):
        return self.process is not None and self.process.poll() is None

    def _mark_off(self):
        self._s3 = None
        self.seen = len(self.console())
        if self in Machine.running:
            Machine.running.remove(self)

    def end(self):
        """Cuts the power if it is still on, and removes everything except the disk."""
        if self.is_on():
            self.cut_power()
        if self in Machine.running:
            Machine.running.remove(self)
        shutil.rmtree(self.directory, ignore_errors=True)

    last_output = None

    def __enter__(self):
        return self

    def __exit__(self, *failure):
        if failure[0]:
            Machine.last_output = f"console of {self.directory.name}:\n" + "\n".join(self.console().splitlines()[-200:])
        self.end()

    # The client's view.

    def client(self, **config):
        """A boto3 client with `s3_key`; its timeouts allow for an emulated CPU."""
        settings = {"connect_timeout": 30, "max_pool_connections": 32} | config
        return s3_client(f"http://127.0.0.1:{self.port}", *self.s3_key, "us-east-1", **settings)

    @property
    def s3(self):
        if self._s3 is None:
            self._s3 = self.client()
        return self._s3

    # The operator's view.

    def ssh(self, key, *args, user="root", options=(), timeout=180, stdin=subprocess.DEVNULL):
        """Runs OpenSSH's client with a private key and without the user's own configuration;
        returns the finished process."""
        command = ["ssh", "-F", "none", "-p", str(self.ssh_port), "-i", str(key)]
        for option in (
            "IdentitiesOnly=yes",
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
            "LogLevel=ERROR",
            "BatchMode=yes",
        ):
            command += ["-o", option]
        command += [*options, f"{user}@127.0.0.1", *map(str, args)]
        return subprocess.run(command, stdin=stdin, capture_output=True, text=True, timeout=timeout)

    def command(self, *args):
        """Returns the output of an administrator's command. It retries until that succeeds."""
        results = []

        def succeeds():
            results.append(self.ssh(ssh_key(), *args))
            return results[-1].returncode == 0

        wait_until(succeeds, BOOT_TIMEOUT, lambda: f"{args} succeeds: {results[-1].stderr}")
        return results[-1].stdout

    def status(self):
        return json.loads(self.command("status", "--json"))


@cache
def ssh_key(name="admin"):
    """Creates a key pair for this run; returns the path of its private key."""
    directory = Path(tempfile.mkdtemp(prefix="trousseau-key-"))
    path = directory / name
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", name, "-f", path], check=True)
    return path


def public(key):
    """The public key, as a line for node.toml."""
    return key.with_suffix(".pub").read_text().strip()
