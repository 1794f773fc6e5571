"""An encrypted appliance: the members that unlock it, and tools that read its disk."""

import os
import re
import subprocess
from contextlib import contextmanager

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from cluster import Cluster
from internet import Network
from ports import free_port

HOSTS = "192.0.2.1"
"""The address of the nodes on the host. QEMU puts the appliance behind NAT."""
SECTOR = 4096
HEADER_BYTES = 2 << 20


class Helpers(Cluster):
    def mesh(self):
        return f"{HOSTS}:{free_port()}"


@contextmanager
def hosts_of_helpers():
    """A cluster of two nodes in two zones. The `with` block runs in their network namespace."""
    with Network() as network, network.entered():
        network.ip(f"address add {HOSTS}/32 dev lo")
        with Helpers() as cluster:
            for zone in ("z0", "z1"):
                cluster.add(zone=zone)
            yield cluster


def extract_data_partition(disk, target):
    listing = subprocess.run(["/sbin/sgdisk", "-i", "2", disk], capture_output=True, text=True, check=True).stdout
    start, sectors = (int(re.search(rf"{name}: (\d+)", listing)[1]) for name in ("First sector", "Partition size"))
    with target.open("wb") as partition:
        partition.truncate(sectors * 512)
        for offset, sector in written_sectors(disk):
            if 0 <= offset - start * 512 < sectors * 512:
                os.pwrite(partition.fileno(), sector, offset - start * 512)
    return target


def written_sectors(path):
    zeros = bytes(SECTOR)
    with path.open("rb") as file:
        for number, sector in enumerate(iter(lambda: file.read(SECTOR), b"")):
            if sector != zeros:
                yield number * SECTOR, sector


def volume_key(partition, recovery_key):
    """Asks cryptsetup; None if it refuses the key."""
    command = ["/sbin/cryptsetup", "luksDump", "-q", "--dump-volume-key", partition]
    result = subprocess.run(command, input=f"{recovery_key}\n", capture_output=True, text=True)
    return bytes.fromhex(result.stdout.split("MK dump:")[1]) if result.returncode == 0 else None


def decrypt(key, offset, sector):
    tweak = ((offset - HEADER_BYTES) // 512).to_bytes(16, "little")
    return Cipher(algorithms.AES(key), modes.XTS(tweak)).decryptor().update(sector)
