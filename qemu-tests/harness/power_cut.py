"""The possible contents of a disk after a power cut, computed from the log of all writes and
flushes of a machine.

QEMU's driver `blklogwrites` logs each write and each flush in the order in which the disk finished
them (in the format of Linux's dm-log-writes). A disk may lose or keep any write since the last
flush: `CutDisk.after` chooses at random.
"""

import os
import struct
from dataclasses import dataclass
from pathlib import Path

from machine import copy_disk

SECTOR = 512
FLUSH, FUA, DISCARD, MARK = 1, 2, 4, 8
MAGIC = 0x6A736677736872


@dataclass
class Entry:
    """One write, flush or discard; `end` is its end offset in the log."""

    sector: int
    sectors: int
    flags: int
    data_at: int
    end: int


class WriteLog:
    """A log that may still be growing."""

    def __init__(self, path):
        self.path = Path(path)

    def position(self):
        """The current size of the log. Everything that the machine has acknowledged so far depends
        only on entries before this position."""
        return os.stat(self.path).st_size

    def entries(self):
        """All entries, in order."""
        entries = []
        with self.path.open("rb") as log:
            magic, version, _, sector_bytes = struct.unpack("<QQQI", log.read(28))
            assert (magic, version, sector_bytes) == (MAGIC, 1, SECTOR), "not a log of writes"
            offset, size = SECTOR, self.position()
            while offset + SECTOR <= size:
                log.seek(offset)
                sector, sectors, flags, _ = struct.unpack("<QQQQ", log.read(32))
                if not sectors and not flags:
                    break  # The power was cut before this entry was written.
                data = 0 if flags & DISCARD else sectors * SECTOR
                end = offset + SECTOR + data
                if end > size:
                    break
                entries.append(Entry(sector, sectors, flags, offset + SECTOR, end))
                offset = end
        return entries


class CutDisk:
    """Builds the disk images that power cuts may leave, from the initial disk and the write log, in
    the order of the cuts."""

    def __init__(self, before, log):
        self.log = log
        self.entries = log.entries()
        # Everything that is certainly durable at the last requested cut.
        self.durable = copy_disk(before, Path(before).with_name("durable"))
        self.applied = 0

    def flushes(self):
        """The numbers of the entries that are flushes."""
        return [number for number, entry in enumerate(self.entries) if entry.flags & FLUSH]

    def position(self, cut):
        """The log position after this many entries. Everything acknowledged before that position
        must survive the cut."""
        return self.entries[cut - 1].end if cut else 0

    def after(self, cut, rng, target):
        """Writes to `target` one disk that a cut after the first `cut` entries may leave. Cuts must
        be requested in ascending order.

        All writes before the last flush are present. Each later write, which the disk held in its
        cache, is complete, missing, or torn at a sector boundary. Writes can therefore appear
        reordered.
        """
        flushed = max((number + 1 for number in self.flushes() if number < cut), default=0)
        assert flushed >= self.applied, "cuts must be requested in ascending order"
        loss_rate = rng.random()  # Sometimes nearly all writes arrive, sometimes nearly none.
        with self.log.path.open("rb") as log:
            with self.durable.open("r+b") as disk:
                for entry in self.entries[self.applied:flushed]:
                    apply(entry, log, disk, entry.sectors)
            self.applied = flushed
            copy_disk(self.durable, target)
            with target.open("r+b") as disk:
                for entry in self.entries[flushed:cut]:
                    if entry.flags & FUA or rng.random() >= loss_rate:
                        torn = not entry.flags & FUA and rng.random() < 0.2
                        apply(entry, log, disk, rng.randint(0, entry.sectors) if torn else entry.sectors)
        return target


def apply(entry, log, disk, sectors):
    """Applies the first `sectors` of a write."""
    disk.seek(entry.sector * SECTOR)
    if entry.flags & DISCARD:
        disk.write(bytes(sectors * SECTOR))
    else:
        log.seek(entry.data_at)
        disk.write(log.read(sectors * SECTOR))
