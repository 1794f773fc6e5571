"""Damages the disk of one node, so that its replica is wrong or cannot grow: damaged files, no free
space, an old copy of the disk.

Only one disk is damaged at a time: three replicas survive two losses only if the first is repaired
in between.
"""

import os
import time
from contextlib import suppress

from samples import KIB, MIB
from small_disk import fill_until_free

KINDS = ["pages", "blocks", "bytes", "inodes", "copies"]
PAGE = 4 * KIB
DISK_MIB = 1536
TWO_NODES_S = 8
"""How long only two of the three nodes run: long enough to elect a new leader."""
START_TIMEOUT = 180
PROGRESS_DELAY = 3
"""Seconds until the nodes have exchanged their progress and written it to disk."""
FREE_BYTES = [0, 64 * KIB, 8 * MIB]


class DiskFault:
    """One kind of fault on `disk`, which holds the data of node `number`. `faults` kills and starts
    the nodes."""

    def __init__(self, kind, faults, number, disk, rng):
        self.kind, self.faults, self.number, self.disk, self.rng = kind, faults, number, disk, rng
        self.home = faults.homes[number]
        self.fillers = []
        self.copy = None

    def log(self, message):
        self.faults.log(f"n{self.number}: {message}")

    def prepare(self):
        """Copies the disk before the other faults of this round: the copy must be old when it is
        restored."""
        if self.kind != "copies":
            return
        is_running = self.rng.random() < 0.5
        if not is_running:
            assert self.home.stop() == 0
        self.copy = self.disk.copy()
        if not is_running:
            self.faults.homes.restart(self.number)
        self.log(f"its disk is copied while it {'runs' if is_running else 'is stopped'}")

    def inject(self):
        getattr(self, f"damage_{self.kind}")()

    def end(self):
        """Frees the disk space. The cluster has to repair everything else."""
        for filler in self.fillers:
            filler.unlink()

    def while_node_is_down(self, message, damage):
        """Runs `damage` while the node is down: a node sees damage below the file system only when
        it reads the disk again."""
        self.faults.kill({self.number} - self.faults.down)
        damage()
        self.log(message)

    def damage_pages(self):
        """Overwrites one page of the metadata files."""
        def damage():
            files = sorted(path for path in (self.home.data / "metadata").rglob("*") if path.is_file())
            pages = [(path, offset) for path in files for offset in used_pages(path)]
            path, offset = self.rng.choice(pages)
            overwrite(path, offset, self.rng.choice([bytes(PAGE), self.rng.randbytes(PAGE)]))
            self.log(
                f"the page at {offset} of {path.relative_to(self.home.data)} ({path.stat().st_size} bytes) is damaged"
            )

        self.while_node_is_down("a page of metadata is damaged", damage)

    def damage_blocks(self):
        """Changes, truncates or deletes a tenth of the block files, while the node runs or while it
        is down."""
        def damage():
            files = sorted(
                path
                for path in (self.home.data / "blocks").rglob("*")
                if path.is_file() and path.stat().st_size >= 1 * KIB
            )
            for path in self.rng.sample(files, len(files) // 10):
                with suppress(FileNotFoundError):  # The running node has just deleted it.
                    size = path.stat().st_size
                    kind = self.rng.choice(["changed", "short", "gone"])
                    if kind == "changed":
                        overwrite(path, self.rng.randrange(size), b"!")
                    elif kind == "short":
                        os.truncate(path, self.rng.randrange(size))
                    else:
                        path.unlink()

        if self.rng.random() < 0.5:
            self.while_node_is_down("a tenth of its blocks is damaged", damage)
        else:
            damage()
            self.log("a tenth of its blocks is damaged while it runs")

    def damage_bytes(self):
        filler = self.disk.path / "filler"
        self.fillers.append(filler)
        left = self.rng.choice(FREE_BYTES)
        fill_until_free(filler, left)
        self.log(f"{left} bytes are free on its disk")

    def damage_inodes(self):
        with suppress(OSError):
            for number in range(os.statvfs(self.disk.path).f_favail):
                filler = self.disk.path / f"filler-{number}"
                filler.touch()
                self.fillers.append(filler)
        self.log("its disk has no inode left")

    def damage_copies(self):
        """Restores an old copy of the disk in the worst case: the last acknowledged writes are only
        on this node and one other, which is down when the old copy returns. The third node has been
        in contact with this one since the copy was made; otherwise the rollback could not be
        detected."""
        lagging, observer = self.rng.sample(sorted({0, 1, 2} - {self.number}), 2)
        self.faults.heal()
        self.faults.resume_processes(force=True)
        self.faults.restart(sorted(self.faults.down))
        for home in self.faults.homes:
            home.wait_until_serving(START_TIMEOUT)
        time.sleep(PROGRESS_DELAY)
        self.faults.kill({lagging})
        self.log(f"only this node and n{observer} are running")
        time.sleep(TWO_NODES_S)
        self.while_node_is_down("an old copy of its disk is restored", lambda: self.disk.restore(self.copy))
        self.faults.kill({observer} - self.faults.down)
        self.faults.restart([self.number, lagging])
        time.sleep(TWO_NODES_S)


def used_pages(path):
    """The offsets of the pages that are not all zeros: logs are created at their full size."""
    data = path.read_bytes()
    return [offset for offset in range(0, len(data), PAGE) if data[offset:offset + PAGE].strip(b"\0")]


def overwrite(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)
