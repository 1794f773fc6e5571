"""Mixed load for the crash tests, with an exact record of all acknowledged operations.

Each thread writes only its own keys. So it knows every content that a read of a key may return: the
last acknowledged content, or the content of a later operation that got no response. Such an
operation took effect completely or not at all.
"""

import random
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field

from botocore.exceptions import BotoCoreError, ClientError, HTTPClientError

from samples import BLOCK_MAX, INLINE_MAX, KIB, MIB, PACKED_MAX, PART_MIN

ABSENT = "absent"
POOL = random.Random(1).randbytes(24 * MIB)
KEYS_PER_THREAD = 12
REJECTED = range(400, 500)
"""A status in this range means that the operation did not happen. After any other failure during a
kill, the result is unknown."""

SIZES = [
    (0, 0),
    (1, 100),
    (100, INLINE_MAX),
    (INLINE_MAX + 1, PACKED_MAX),
    (PACKED_MAX + 1, MIB),
    (MIB, BLOCK_MAX),
    (BLOCK_MAX + 1, 20 * MIB),
]
"""Size ranges for each storage format: empty, inline, packed, one file, several files."""
WEIGHTS = [1, 4, 6, 6, 4, 2, 1]


def body_of(name, size):
    """Content that is unique to this write: its name, then a slice of the pool whose offset depends
    on the name."""
    offset = random.Random(name).randrange(len(POOL) - size + 1) if size else 0
    head = name.encode()[:size]
    return head + POOL[offset + len(head):offset + size]


def status_of(error):
    """The HTTP status of an error; 0 if there was no response."""
    response = getattr(error, "response", None) or {}
    return response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)


@dataclass
class Content:
    """One write, identified by a unique name, which is also in the object's metadata."""

    name: str
    size: int
    parts: list = field(default_factory=list)

    def body(self):
        if self.parts:
            return b"".join(body_of(name, size) for name, size in self.parts)
        return body_of(self.name, self.size)


@dataclass
class Counts:
    """The counters of one thread."""

    acknowledged: int = 0
    uncertain: int = 0
    reads: int = 0
    failed_reads: int = 0
    slowest: float = 0.0


class Worker(threading.Thread):
    """One load thread with its own keys."""

    def __init__(self, number, seed, client, bucket, pause):
        super().__init__(name=f"load-{number}", daemon=True)
        self.rng = random.Random(f"{seed} worker {number}")
        self.number, self.client, self.bucket, self.pause = number, client, bucket, pause
        self.done = threading.Event()
        self.possible = {f"w{number}/{key:02}": {ABSENT: None} for key in range(KEYS_PER_THREAD)}
        self.written = 0
        self.counts = Counts()
        self.violations = []

    def run(self):
        operations = [self.put, self.delete, self.multipart, self.read, self.list]
        while not self.done.wait(self.pause) and not self.violations:
            (operation,) = self.rng.choices(operations, [10, 4, 1, 8, 2])
            start = time.monotonic()
            try:
                operation(self.rng.choice(sorted(self.possible)))
            except Exception as error:  # A worker that ends early would test nothing.
                self.violations.append(f"worker {self.number}: {error!r}")
            self.counts.slowest = max(self.counts.slowest, time.monotonic() - start)

    # Writes.

    def attempt(self, key, content, call):
        """Changes a key and records its new content. Without a response, both the old and the new
        content remain possible."""
        name = content.name if content else ABSENT
        try:
            call()
            self.possible[key] = {name: content}
            self.counts.acknowledged += 1
        except (ClientError, BotoCoreError, HTTPClientError) as error:
            if status_of(error) in REJECTED:
                self.violations.append(f"{key}: a valid request was refused: {error}")
            self.possible[key] |= {name: content}
            self.counts.uncertain += 1
            time.sleep(0.02)  # Immediate retries would dominate the load.

    def new_content(self):
        low, high = self.rng.choices(SIZES, WEIGHTS)[0]
        self.written += 1
        return Content(f"[{self.number}.{self.written}]", self.rng.randint(low, high))

    def put(self, key):
        content = self.new_content()
        self.attempt(key, content, lambda: self.client.put_object(
            Bucket=self.bucket, Key=key, Body=content.body(), Metadata={"content": content.name},
        ))

    def delete(self, key):
        self.attempt(key, None, lambda: self.client.delete_object(Bucket=self.bucket, Key=key))

    def multipart(self, key):
        content = self.new_content()
        sizes = [PART_MIN, PART_MIN + self.rng.randrange(MIB), self.rng.randrange(1, 100 * KIB)]
        content.parts = [(f"{content.name}part{number}", size) for number, size in enumerate(sizes, 1)]
        content.size = sum(sizes)
        target = {"Bucket": self.bucket, "Key": key}
        try:
            upload = self.client.create_multipart_upload(**target, Metadata={"content": content.name})["UploadId"]
            parts = []
            for number, (name, size) in enumerate(content.parts, 1):
                part = self.client.upload_part(**target, UploadId=upload, PartNumber=number, Body=body_of(name, size))
                parts.append({"PartNumber": number, "ETag": part["ETag"]})
        except (ClientError, BotoCoreError, HTTPClientError) as error:
            if status_of(error) in REJECTED:
                self.violations.append(f"{key}: an acknowledged upload was lost: {error}")
            return  # Parts of an upload that was not completed are not visible.
        self.attempt(key, content, lambda: self.client.complete_multipart_upload(
            **target, UploadId=upload, MultipartUpload={"Parts": parts},
        ))

    # Reads.

    def read(self, key, settle=False):
        """Compares an object with its possible contents; returns True if there was a response."""
        possible = dict(self.possible[key])
        try:
            response = self.client.get_object(Bucket=self.bucket, Key=key)
            body = response["Body"].read()
            name = response["Metadata"].get("content", "no name")
        except ClientError as error:
            if error.response["Error"]["Code"] != "NoSuchKey":
                self.counts.failed_reads += 1
                if status_of(error) in REJECTED:
                    self.violations.append(f"{key}: {error}")
                return False
            name, body = ABSENT, b""
        except (BotoCoreError, HTTPClientError, OSError):
            self.counts.failed_reads += 1
            return False
        self.counts.reads += 1
        if name not in possible:
            self.violations.append(f"{key} holds {name}, expected one of {sorted(possible)}")
        elif name != ABSENT and body != possible[name].body():
            expected = possible[name].body()
            shorter = min(len(body), len(expected))
            at = next((at for at in range(shorter) if body[at] != expected[at]), shorter)
            self.violations.append(
                f"{key}: {name} has {len(body)} of {len(expected)} bytes, and differs from byte {at} on"
            )
        elif settle or name in list(possible)[1:]:
            # A value that was read once is committed: older values must not reappear.
            self.possible[key] = {name: possible[name]}
        return True

    def list(self, _key):
        prefix = f"w{self.number}/"
        try:
            entries = self.client.list_objects_v2(Bucket=self.bucket, Prefix=prefix).get("Contents", [])
        except (ClientError, BotoCoreError, HTTPClientError):
            self.counts.failed_reads += 1
            return
        self.counts.reads += 1
        listed = {entry["Key"]: entry["Size"] for entry in entries}
        for key, possible in self.possible.items():
            sizes = {content.size if content else None for content in possible.values()}
            if listed.get(key) not in sizes:
                self.violations.append(f"{key} is listed with {listed.get(key)} bytes, expected one of {sizes}")

    def read_all(self):
        """Reads every key once, with retries. Call it after the last kill."""
        for key in self.possible:
            deadline = time.monotonic() + 30
            while not self.read(key, settle=True):
                if time.monotonic() > deadline:
                    self.violations.append(f"{key} cannot be read")
                    break
                time.sleep(0.1)
        self.list(None)


class Load:
    """Several workers in parallel, each with `pause` seconds between its operations."""

    def __init__(self, home, seed, threads=6, bucket="crash", pause=0):
        client = home.client(read_timeout=30, connect_timeout=10)
        with suppress(ClientError):
            client.create_bucket(Bucket=bucket)
        self.workers = [Worker(number, seed, client, bucket, pause) for number in range(threads)]

    def start(self):
        for worker in self.workers:
            worker.start()
        return self

    def stop(self):
        """Stops the load once the operations in progress have finished."""
        for worker in self.workers:
            worker.done.set()
        for worker in self.workers:
            worker.join()

    def check(self):
        """Reads every key and fails if any content is wrong."""
        for worker in self.workers:
            if not worker.violations:
                worker.read_all()
        violations = self.violations()
        assert not violations, "\n".join(violations)

    def violations(self):
        return [violation for worker in self.workers for violation in worker.violations]

    def summary(self):
        total = Counts()
        for worker in self.workers:
            for name in ("acknowledged", "uncertain", "reads", "failed_reads"):
                setattr(total, name, getattr(total, name) + getattr(worker.counts, name))
            total.slowest = max(total.slowest, worker.counts.slowest)
        return total
