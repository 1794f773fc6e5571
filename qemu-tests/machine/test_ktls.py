"""Kernel TLS between two processes that only received socket descriptors. The emulated machine runs
nothing but qemu-tests/ktls."""

import os
import subprocess
from pathlib import Path

from home import REPOSITORY, program
from machine import BOARD, WITHOUT_TSC

ENDINGS = {"hang-up": "an orderly shutdown", "crash": "a truncated stream", "half-message": "a truncated stream"}
"""How a client ends its connection, and what the server on the other node sees."""
CIPHERS = ["AES-128-GCM", "AES-256-GCM", "ChaCha20-Poly1305"]


def kernel():
    """The machine's kernel; it is built if necessary."""
    override = os.environ.get("TROUSSEAU_KERNEL")
    built = (
        override
        or subprocess.run(
            [REPOSITORY / "packaging/kernel/build"], stdout=subprocess.PIPE, text=True, check=True
        ).stdout.strip()
    )
    return Path(built) / "bzImage"


def test_processes_without_tls_code_communicate_over_tls(tmp_path):
    init = tmp_path / "init"
    init.write_bytes(program("ktls").read_bytes())
    init.chmod(0o755)
    initramfs = tmp_path / "initramfs"
    with initramfs.open("wb") as file:
        packed = subprocess.Popen(
            ["cpio", "-o", "--quiet", "-H", "newc", "-D", tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        compressed = subprocess.Popen(["lz4", "-l", "-c"], stdin=packed.stdout, stdout=file)
        packed.stdin.write(b"init\n")
        packed.stdin.close()
        assert (packed.wait(), compressed.wait()) == (0, 0)
    result = subprocess.run(
        [
            "qemu-system-x86_64",
            "-nodefaults",
            "-display",
            "none",
            "-no-reboot",
            "-machine",
            BOARD,
            "-accel",
            "tcg",
            "-cpu",
            f"max,{WITHOUT_TSC}",
            "-m",
            "256",
            "-kernel",
            kernel(),
            "-initrd",
            initramfs,
            "-serial",
            "stdio",
        ],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=240,
    )
    output = [line.split("ktls: ")[1].strip() for line in result.stdout.splitlines() if "ktls: " in line]
    expected = []
    for cipher in CIPHERS:
        expected += [f"{cipher}, both ends have keys", "the reader found the text"]
        expected += [f"{cipher}, the reader has none", "the reader found a TLS record"]
    # The bus's own code, and two services that communicate as between nodes.
    expected += ["the bus reports that kernel TLS is available"]
    for ending, found in ENDINGS.items():
        expected += [f"{ending}: the response matches the request: true", f"the server found: {found}"]
    assert output == [*expected, "done"], result.stdout + result.stderr
