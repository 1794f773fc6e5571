"""Systems for `install`: real ones, and modified ones."""

import base64
import hashlib
import struct
import subprocess
import tempfile
from pathlib import Path

from machine import make_image, ssh_key


def make_system(*options):
    """The bytes of `trousseau image --efi FILE OPTIONS…`."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "BOOTX64.EFI"
        result = make_image("--efi", file, *options)
        assert result.returncode == 0, result.stderr
        return file.read_bytes()


def system_of(image):
    """The bytes of the system in a disk image."""
    return subprocess.run(["mcopy", "-i", f"{image.path}@@1M", "::/a.efi", "-"], check=True, capture_output=True).stdout


def install(machine, content):
    with tempfile.TemporaryFile() as file:
        file.write(content)
        file.seek(0)
        return machine.ssh(ssh_key(), "install", stdin=file, timeout=600)


def with_correct_digest(system):
    """Recomputes the trailer of a modified system image."""
    image, magic, last = system[:-96], system[-96:-80], system[-48:]
    return image + magic + hashlib.sha256(image + last).digest() + last


def without_sections(system, *names):
    """A system image with a correct digest, in which a page of zeros replaces the last
    sections. An emulated machine needs seconds to receive each megabyte."""
    headers = [system.index(name.ljust(8, b"\0"), 0, 1024) for name in names]  # in the section table
    (offset,) = struct.unpack_from("<I", system, headers[0] + 20)
    short = bytearray(system[:offset] + bytes(4096) + system[-96:])
    for header in headers:
        struct.pack_into("<I", short, header + 8, 4096)
        struct.pack_into("<II", short, header + 16, 4096, offset)
    return with_correct_digest(short)


def signed(system, key, version="99.0.0"):
    """Adds a signature to an unsigned system, as docs/internals/machine.md describes it."""
    image, last = bytes(system[:-96]) + b"trousseau number" + version.ljust(32).encode(), system[-48:]
    command = ["ssh-keygen", "-q", "-Y", "sign", "-n", "trousseau-system", "-f", key]
    pem = subprocess.run(command, input=hashlib.sha256(image + last).digest(), check=True, capture_output=True).stdout
    signature = base64.b64decode(b"".join(pem.splitlines()[1:-1]))[-64:]
    public_key = base64.b64decode(key.with_suffix(".pub").read_text().split()[1])[-32:]
    return with_correct_digest(image + b"trousseau signer" + public_key + signature + system[-96:])


def fingerprint(key):
    return subprocess.run(["ssh-keygen", "-lf", key], check=True, capture_output=True, text=True).stdout.split()[1]
