"""A machine that has booted the generic image, and a laptop in its network.

Such a machine sends multicast, and takes no node.toml that could disable its time servers. It is
therefore cut off from the host's network.
"""

import json
import shutil
import subprocess
from contextlib import contextmanager, suppress
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from cable import CLIENT, DhcpCable
from home import program, wait_until
from machine import Machine, make_image

SETUP = r"trousseau: setup url=(https://[\d.]+/) code=(\S+) host=(\S+)\n"
"""The line on the serial console. One with an IPv6 address may come before it."""


def generic_stick(directory, built=None, options=()):
    """Returns the path of a new stick with the generic image, made with these `options`."""
    stick = Path(directory) / "stick"
    result = make_image("-o", stick, *options, built=built)
    assert result.returncode == 0, result.stderr
    return stick


def switched_on(stick, devices=(), bus="usb", is_isolated=True, **options):
    """A machine that is booting from the stick."""
    machine = Machine(stick, bus=bus, memory_mb=1024, devices=devices, is_isolated=is_isolated, **options)
    machine.switch_on()
    return machine


@contextmanager
def setup_page():
    """A page in Chromium that accepts the machine's certificate. No script may fail in it."""
    errors = []
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = chromium.new_context(ignore_https_errors=True).new_page()
        page.set_default_timeout(240_000)
        page.on("pageerror", lambda error: errors.append(error.stack))
        yield page
    assert errors == []


def sees(page, text):
    expect(page.get_by_role("main")).to_contain_text(text, use_inner_text=True, timeout=400_000)


class Laptop(DhcpCable):
    """A network namespace at the other end of a machine's cable."""

    def __init__(self, directory):
        self.path = str(Path(directory) / "laptop")
        super().__init__(directory)
        tap = f"TUN:{CLIENT + 1}/24,tun-type=tap,iff-no-pi,iff-up"
        cable = f"UNIX-SENDTO:{self.socket.getsockname()},bind={self.path}"
        self.process = subprocess.Popen(["unshare", "--net", "socat", tap, cable])
        wait_until(Path(self.path).exists, 30, "the laptop has its network card")

    def _forward(self, frame):
        if not frame[6:12].startswith(bytes.fromhex("5254000000")):  # It is not from the machine.
            return self.deliver(frame)
        with suppress(OSError):
            self.socket.sendto(frame, self.path)

    def run(self, *command):
        inside = ["nsenter", "--net", "--target", self.process.pid, *command]
        return subprocess.run(list(map(str, inside)), capture_output=True, text=True, timeout=600)

    def setup(self, *args):
        """Runs `trousseau setup ARGS… --json`, which must succeed."""
        result = self.run(program(), "setup", *args, "--json")
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def wait_for_machine(self):
        """Waits until mDNS finds a machine."""
        wait_until(lambda: self.run(program(), "setup").returncode == 0, 120, "mDNS finds the machine")

    def setup_error(self, *args):
        result = self.run(program(), "setup", *args)
        assert result.returncode == 1, result
        return result.stderr

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
