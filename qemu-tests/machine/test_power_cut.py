"""Power cuts at many moments while clients write: no acknowledged write is lost, and the node
recovers automatically.

One machine runs under load on a disk that logs every write and flush. Then the log is replayed to
build many disk images that a power cut may leave (power_cut.py). Some of them are booted in a
machine. Most are checked faster: e2fsck replays the file system's journal and checks the result,
and `trousseau up`, run directly on the host, starts the node on the extracted files.
"""

import random
import shutil
import subprocess
import threading
from dataclasses import dataclass

import pytest

from home import Home, wait_until
from machine import Image, Machine, node_toml
from power_cut import CutDisk, WriteLog
from samples import INLINE_MAX, KIB, MIB, PACKED_MAX
from variants import long

THREADS = 4
KEYS_PER_THREAD = 8
SIZES = [(1, INLINE_MAX), (INLINE_MAX + 1, PACKED_MAX), (PACKED_MAX + 1, 300 * KIB), (MIB, 2 * MIB)]
WEIGHTS = [8, 6, 4, 1]
FIRST_BOOT_CUTS = 1
LOAD_TIMEOUT = 300
DATA_AT = 65 << 20
"""The offset of the data partition in the image of `trousseau image`."""

ABSENT = None


@dataclass
class Change:
    """One write or deletion, and the positions of the disk's log before and after it. `after` is
    None if there was no response."""

    content: bytes | None
    before: int
    after: int | None


class Writer(threading.Thread):
    """Changes its own keys, one after the other, until the machine is off."""

    def __init__(self, number, seed, machine, log):
        super().__init__(daemon=True)
        self.rng = random.Random(f"{seed} writer {number}")
        self.client = machine.client(read_timeout=60)
        self.number, self.log = number, log
        self.history = {f"w{number}/{key}": [Change(ABSENT, 0, 0)] for key in range(KEYS_PER_THREAD)}
        self.done = threading.Event()

    def run(self):
        while not self.done.is_set():
            key = self.rng.choice(sorted(self.history))
            content = ABSENT if self.rng.random() < 0.15 else self.body(key)
            change = Change(content, self.log.position(), None)
            self.history[key].append(change)
            try:
                if content is ABSENT:
                    self.client.delete_object(Bucket="home", Key=key)
                else:
                    self.client.put_object(Bucket="home", Key=key, Body=content)
            except Exception:  # after a power cut, the result of this change is unknown
                return
            change.after = self.log.position()

    def body(self, key):
        low, high = self.rng.choices(SIZES, WEIGHTS)[0]
        head = f"{key} {len(self.history[key])} ".encode()
        return (head + self.rng.randbytes(self.rng.randint(low, high)))[:high]

    def acknowledged(self):
        return (
            sum(change.after is not None for changes in self.history.values() for change in changes) - KEYS_PER_THREAD
        )


def possible_contents(changes, position):
    """The possible contents of a key on a disk that was cut at `position` of the log."""
    started = [change for change in changes if change.before <= position]
    acknowledged = [
        number for number, change in enumerate(started) if change.after is not None and change.after <= position
    ]
    return [change.content for change in started[max(acknowledged):]]


def check(client, writers, position):
    """Compares every object with its possible contents; returns the number of objects."""
    seen = 0
    for writer in writers:
        for key, changes in writer.history.items():
            try:
                content = client.get_object(Bucket="home", Key=key)["Body"].read()
                seen += 1
            except client.exceptions.NoSuchKey:
                content = ABSENT
            allowed = possible_contents(changes, position)
            assert content in allowed, (
                f"{key} holds {content[:40] if content else content}, "
                f"expected one of {[body and body[:40] for body in allowed]}"
            )
    return seen


def record(operations, seed, directory):
    """Records a first boot and this many acknowledged operations. Returns the initial disk with the
    write log, the position of the log when S3 was ready, and the writers."""
    image = Image(node_toml(), size="512M", directory=directory)
    disk = image.copy()
    log = WriteLog(directory / "writes")
    with Machine.start(disk, write_log=log.path, processors=2) as machine:
        machine.s3.create_bucket(Bucket="home")
        ready = log.position()
        writers = [Writer(number, seed, machine, log) for number in range(THREADS)]
        for writer in writers:
            writer.start()
        wait_until(lambda: sum(map(Writer.acknowledged, writers)) >= operations, LOAD_TIMEOUT, "the load is written")
        machine.cut_power()
        for writer in writers:
            writer.done.set()
            writer.join()
    shutil.rmtree(disk.parent)
    return CutDisk(image.path, log), ready, writers


def cuts(entries, first, last, count, rng):
    """Entry numbers between two log positions: one at random from each of several equal
    intervals."""
    candidates = [number for number in range(1, len(entries) + 1) if first < entries[number - 1].end <= last]
    assert len(candidates) >= count, "the machine wrote too little"
    part = len(candidates) / count
    return [candidates[int(part * (number + rng.random()))] for number in range(count)]


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("operations, booted, checked", [(150, 1, 8), long(1_000, 2, 20)])
def test_power_cut_loses_no_acknowledged_write(operations, booted, checked, request, rng, report, tmp_path):
    disk, ready, writers = record(operations, request.config.getoption("seed"), tmp_path)
    acknowledged = sum(writer.acknowledged() for writer in writers)
    end = disk.entries[-1].end
    plan = [(cut, boot_first) for cut in cuts(disk.entries, 0, ready, FIRST_BOOT_CUTS, rng)]
    plan += [(cut, boot_again) for cut in cuts(disk.entries, ready, end, booted, rng)]
    plan += [(cut, check_files) for cut in cuts(disk.entries, ready, end, checked, rng)]
    objects = 0
    for cut, verify in sorted(plan, key=lambda one: one[0]):
        cut_image = disk.after(cut, rng, tmp_path / "left")
        try:
            objects += verify(cut_image, writers, disk.position(cut))
        except BaseException:
            report(f"cut after entry {cut} of {len(disk.entries)} (flushes: {len(disk.flushes())})")
            raise
    report(
        f"{len(plan)} cuts of {len(disk.entries)} writes and flushes ({len(disk.flushes())} flushes): "
        f"{acknowledged} operations acknowledged, {objects} objects verified",
    )


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_power_cut_before_each_flush_of_the_first_boot(request, rng, report, tmp_path):
    disk, ready, _ = record(0, request.config.getoption("seed"), tmp_path)
    flushes = [flush for flush in disk.flushes() if disk.position(flush) <= ready]
    for cut in flushes:
        print(f"cut after entry {cut}")
        cut_image = disk.after(cut, rng, tmp_path / "left")
        listing = subprocess.run(["/sbin/debugfs", "-R", "ls", f"{cut_image}?offset={DATA_AT}"], capture_output=True)
        (check_files if b"lost+found" in listing.stdout else boot_first)(cut_image, [], 0)
    report(f"{len(flushes)} cuts")


def boot_first(disk, _writers, _position):
    """After a power cut during the first boot, the next boot completes the setup."""
    with Machine.start(disk) as machine:
        machine.put("hello", b"after all")
        assert machine.get("hello") == b"after all"
    return 0


def boot_again(disk, writers, position):
    with Machine.start(disk) as machine:
        seen = check(machine.s3, writers, position)
        machine.put("hello", b"after all")
        assert machine.get("hello") == b"after all"
    return seen


def check_files(disk, writers, position):
    """Replays the journal. After that, the file system and its files must be correct."""
    # This uses a separate partition file, because e2fsck loses the partition offset after it has
    # replayed the journal.
    partition, data = disk.with_name("partition"), disk.with_name("data")
    subprocess.run(
        ["dd", f"if={disk}", f"of={partition}", "bs=1M", f"skip={DATA_AT >> 20}", "conv=sparse"],
        check=True,
        capture_output=True,
    )
    replayed = subprocess.run(["/sbin/e2fsck", "-y", "-E", "journal_only", partition], capture_output=True, text=True)
    assert replayed.returncode in (0, 1), replayed.stdout + replayed.stderr
    checked = subprocess.run(["/sbin/e2fsck", "-fn", partition], capture_output=True, text=True)
    assert checked.returncode == 0, checked.stdout
    data.mkdir()
    subprocess.run(["/sbin/debugfs", "-R", f"rdump / {data}", partition], check=True, capture_output=True)
    partition.unlink()
    shutil.rmtree(data / "lost+found")
    with Home.start(data=data) as home:
        seen = check(home.s3, writers, position)
    shutil.rmtree(data, ignore_errors=True)
    return seen
