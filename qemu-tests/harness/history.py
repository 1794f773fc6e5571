"""Clients that concurrently write, read and list the same keys through several nodes, and record
each result for linearizable.py to check.

An operation is one request: these clients do not retry, because a retried put may happen twice.
"""

import hashlib
import random
import threading
import time

from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    ConnectTimeoutError,
    EndpointConnectionError,
    HTTPClientError,
)

from crash_load import REJECTED, body_of, status_of
from linearizable import ABSENT, NEVER, History, created, deleted, not_created, not_replaced, read, replaced, wrote
from samples import INLINE_MAX, KIB, MIB, PACKED_MAX

BUCKET = "registers"
KEYS = 12
"""The number of keys in use at a time."""
OPERATIONS_PER_KEY = 60
"""After this many operations a key is retired, because short histories are faster to check. It is
read again at the end."""
SIZES = [(40, INLINE_MAX), (INLINE_MAX + 1, PACKED_MAX), (PACKED_MAX + 1, 500 * KIB), (4 * MIB, 9 * MIB)]
WEIGHTS = [12, 6, 3, 1]
PAUSE_S = 0.03
"""The pause between a client's operations; the nodes and the checker share a small machine."""
RESPONSE_TIMEOUT = 8
CONDITION_FAILED, CONFLICT, NOT_FOUND = 412, 409, 404
NOT_SENT = (EndpointConnectionError, ConnectTimeoutError)
FAILED = (ClientError, BotoCoreError, HTTPClientError, OSError)


class Registers:
    """The keys, the values that were written to them, and the recorded operations."""

    def __init__(self, seed, bucket=BUCKET):
        self.seed, self.bucket = seed, bucket
        self.lock = threading.Lock()
        self.history = History()
        self.violations = []
        self.names = {}  # ETag → the name of the value.
        self.etags = {}  # The name of the value → ETag.
        self.operation_counts = {}
        self.active = [f"k{number:02}-0" for number in range(KEYS)]
        self.keys = set(self.active)
        self.unanswered = self.answered = self.not_sent = 0

    def record(self, key, operation):
        with self.lock:
            self.history.record(key, operation)
            self.unanswered += operation.end == NEVER
            self.answered += operation.end != NEVER

    def choose(self, rng):
        """Returns a random key, and replaces it if it has reached its operation limit."""
        with self.lock:
            index = rng.randrange(KEYS)
            key = self.active[index]
            self.operation_counts[key] = self.operation_counts.get(key, 0) + 1
            if self.operation_counts[key] >= OPERATIONS_PER_KEY:
                name, _, generation = key.partition("-")
                self.active[index] = f"{name}-{int(generation) + 1}"
                self.keys.add(self.active[index])
            return key

    def new_value(self, name, size):
        """Returns a body that no other client writes, and records its name under its ETag."""
        body = body_of(name, size)
        etag = hashlib.md5(body).hexdigest()
        with self.lock:
            self.names[etag] = name
            self.etags[name] = etag
        return body

    def value_of(self, body):
        """The name of the value with exactly these bytes."""
        return self.names.get(hashlib.md5(body).hexdigest())

    def add_violation(self, message):
        with self.lock:
            self.violations.append(message)

    def check(self):
        """Fails if the recorded operations are not linearizable."""
        found = self.violations + self.history.violations()
        assert not found, "\n".join(found[:5])


class Client(threading.Thread):
    """One client, which sends each request to a random node."""

    def __init__(self, number, registers, homes):
        super().__init__(name=f"client-{number}", daemon=True)
        self.registers, self.number = registers, number
        self.s3s = [home.client(read_timeout=RESPONSE_TIMEOUT, connect_timeout=2) for home in homes]
        self.rng = random.Random(f"{registers.seed} client {number}")
        self.done = threading.Event()
        self.written = 0
        self.last_read = {}

    def run(self):
        operations = [self.put, self.create, self.replace, self.get, self.delete, self.list]
        while not self.done.wait(PAUSE_S):
            (operation,) = self.rng.choices(operations, [6, 3, 4, 9, 3, 1])
            try:
                operation(self.registers.choose(self.rng), self.rng.choice(self.s3s))
            except Exception as error:  # A client that ends early would test nothing.
                self.registers.add_violation(f"client {self.number}: {error!r}")
                raise

    def value(self):
        self.written += 1
        low, high = self.rng.choices(SIZES, WEIGHTS)[0]
        name = f"[{self.number}.{self.written}]"
        return name, self.registers.new_value(name, self.rng.randint(low, high))

    def change(self, key, call, applied, refused=None):
        """Makes a change and records its result. `refused` builds the operation to record if the
        precondition fails."""
        begin = time.monotonic()
        try:
            call()
        except NOT_SENT:
            self.registers.not_sent += 1
            return
        except FAILED as error:
            end, status = time.monotonic(), status_of(error)
            if refused and status in (CONDITION_FAILED, NOT_FOUND):
                absent = status == NOT_FOUND
                return self.registers.record(
                    key, read(ABSENT, begin, end, "replace") if absent else refused(begin, end)
                )
            if status == CONFLICT:
                return  # A concurrent write came first; this one did not happen.
            if status in REJECTED:
                self.registers.add_violation(f"{key}: a valid request was refused: {error}")
            # The outcome is unknown: the change has happened, will happen later, or will never
            # happen.
            return self.registers.record(key, applied(begin, NEVER))
        self.registers.record(key, applied(begin, time.monotonic()))

    def put(self, key, s3):
        name, body = self.value()
        self.change(
            key,
            lambda: s3.put_object(Bucket=self.registers.bucket, Key=key, Body=body),
            lambda begin, end: wrote(name, begin, end),
        )

    def create(self, key, s3):
        name, body = self.value()
        self.change(
            key, lambda: s3.put_object(Bucket=self.registers.bucket, Key=key, Body=body, IfNoneMatch="*"),
            lambda begin, end: created(name, begin, end), not_created,
        )

    def replace(self, key, s3):
        old = self.last_read.get(key)
        if not old:
            return self.get(key, s3)
        name, body = self.value()
        self.change(
            key,
            lambda: s3.put_object(Bucket=self.registers.bucket, Key=key, Body=body, IfMatch=self.registers.etags[old]),
            lambda begin, end: replaced(old, name, begin, end),
            lambda begin, end: not_replaced(old, begin, end),
        )

    def delete(self, key, s3):
        self.change(key, lambda: s3.delete_object(Bucket=self.registers.bucket, Key=key), deleted)

    def get(self, key, s3):
        """Reads and records the value; returns True if there was a response."""
        start = time.monotonic()
        try:
            body = s3.get_object(Bucket=self.registers.bucket, Key=key)["Body"].read()
        except FAILED as error:
            status = status_of(error)
            if status == NOT_FOUND and error.response["Error"]["Code"] == "NoSuchKey":
                self.last_read.pop(key, None)
                self.registers.record(key, read(ABSENT, start, time.monotonic()))
                return True
            if status in REJECTED:
                self.registers.add_violation(f"{key}: a valid request was refused: {error}")
            return False
        name = self.registers.value_of(body)
        if name is None:
            self.registers.add_violation(f"{key}: read {len(body)} bytes that no client wrote: {body[:40]!r}")
            return True
        self.last_read[key] = name
        self.registers.record(key, read(name, start, time.monotonic()))
        return True

    def list(self, _key, s3):
        """Records a listing as one read of every key, by ETag; returns True if there was a
        response."""
        begin = time.monotonic()
        with self.registers.lock:
            keys = sorted(self.registers.keys)
        try:
            response = s3.list_objects_v2(Bucket=self.registers.bucket)
        except FAILED as error:
            if status_of(error) in REJECTED:
                self.registers.add_violation(f"a valid listing was refused: {error}")
            return False
        end = time.monotonic()
        if response["IsTruncated"]:
            self.registers.add_violation("the keys do not fit on one page: shorten the run")
        listed = {one["Key"]: one["ETag"].strip('"') for one in response.get("Contents", [])}
        for key, etag in listed.items():
            if key not in self.registers.keys:
                self.registers.add_violation(f"{key} is listed but was never written")
            elif etag not in self.registers.names:
                self.registers.add_violation(f"{key} is listed with bytes that no client wrote")
        for key in keys:
            name = self.registers.names.get(listed.get(key), ABSENT)
            self.registers.record(key, read(name, begin, end, "list"))
        return True

    def read_all(self, s3, within):
        """Reads and lists everything through one node, with retries. Call it after all faults are
        repaired."""
        deadline = time.monotonic() + within
        reads = [lambda: self.list(None, s3)] + [
            lambda key=key: self.get(key, s3) for key in sorted(self.registers.keys)
        ]
        for attempt in reads:
            while not attempt():
                assert time.monotonic() < deadline, f"not everything can be read within {within} s"
                time.sleep(0.1)
