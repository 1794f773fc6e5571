#!/usr/bin/env python3
"""Generates data.template: the empty ext4 file system that the first boot writes to the data
partition and then extends.

    services/platform/libraries/disk-jobs/ext4/make-template.py

This needs mke2fs 1.47 or later; the same version gives the same bytes.

Format: a u32 count of the non-zero 64-byte pieces, then for each piece its u32 index and its
64 bytes. All numbers are little-endian.
"""
import os
import struct
import subprocess
import tempfile
from pathlib import Path

MIB = 128                       # ext4::TEMPLATE_BYTES
FEATURES = ",".join([
    "verity",                   # blocks can be sealed by their hash
    "metadata_csum_seed",       # the UUID can change without new checksums
    "meta_bg", "^resize_inode", # can grow to any size without a reserved table
    "64bit",
    "quota",                    # disk limits for the operator's programs
])
UUID = "74726f75-7373-4561-8075-646174610002"

with tempfile.TemporaryDirectory() as directory:
    image = Path(directory) / "image"
    subprocess.run(
        ["/sbin/mke2fs", "-q", "-t", "ext4", "-b", "4096", "-I", "256", "-O", FEATURES, "-L", "trousseau-data",
         "-U", UUID,
         "-i", "65536",         # few, large files: an inode table of 0.4 % instead of 1.6 %
         "-m", "0",             # no process is privileged enough to use reserved blocks
         "-e", "remount-ro",    # see ext4.rs for the reason
         "-J", "size=32",       # cannot change later; enough for grouped commits, small on a USB stick
         "-E", f"lazy_itable_init=1,lazy_journal_init=1,nodiscard,quotatype=usrquota,root_owner=0:0,hash_seed={UUID}",
         str(image), f"{MIB}M"],
        check=True, env={"E2FSPROGS_FAKE_TIME": "1", "PATH": os.environ["PATH"]})
    data = image.read_bytes()

pieces = [
    struct.pack("<I", at // 64) + data[at : at + 64]
    for at in range(0, len(data), 64)
    if data[at : at + 64].count(0) != 64
]
target = Path(__file__).with_name("data.template")
target.write_bytes(struct.pack("<I", len(pieces)) + b"".join(pieces))
print(target, len(pieces), "pieces,", target.stat().st_size, "bytes")
