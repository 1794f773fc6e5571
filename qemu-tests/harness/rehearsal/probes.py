"""Clients that use each service all the time, and record what it has acknowledged."""

import itertools
import threading
import time

from samples import KIB, bytes_of

from .volunteer import ARCHIVIST

DELIVERY_S = 150
"""Accepted mail can stay in its queue for this long."""


class S3Client:
    """This class and the next have the `node`, `write` and `read` of a `RecipeClient`."""

    SIZES = (100, 9 * KIB, 70 * KIB)

    def __init__(self, world):
        self.s3 = world.s3(ARCHIVIST)

    def body(self, text):
        return bytes_of(self.SIZES[ord(text[-1]) % len(self.SIZES)], text)

    def write(self, text):
        self.s3.put_object(Bucket="archive", Key=f"new/{text}", Body=self.body(text))
        self.s3.close()  # The next request goes to another home.

    def is_intact(self, text):
        return self.s3.get_object(Bucket="archive", Key=f"new/{text}")["Body"].read() == self.body(text)

    def read(self):
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket="archive", Prefix="new/")
        return set(filter(self.is_intact, (key.removeprefix("new/") for key in pages.search("Contents[].Key"))))


class Visitor:
    def __init__(self, content):
        self.content, self.sites = content, itertools.cycle(content.sites)

    def write(self, _text):
        self.content.visit(next(self.sites), self.node)

    def read(self):
        return None


class Probe:
    """Runs one client in the background, within a `with` block."""

    def __init__(self, client, interval):
        self.client, self.interval = client, interval
        self.successes = []
        """Their times."""
        self.acknowledged = {}
        """The time of each word that must be stored."""
        self.errors = []
        self.stopped, self.in_use = threading.Event(), threading.Lock()
        self.thread = threading.Thread(target=self.work)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.thread.join()

    def work(self):
        for number in itertools.count():
            with self.in_use:
                self.client.node = number
                try:
                    self.client.write(word := f"word{number}")
                except Exception as error:  # Each library has its own.
                    self.errors.append((time.monotonic(), repr(error)[:300]))
                else:
                    self.successes.append(time.monotonic())
                    self.acknowledged[word] = time.monotonic()
            if self.stopped.wait(self.interval):
                return

    def has_succeeded_since(self, moment):
        return any(success > moment for success in self.successes[-1:])

    def pauses(self, start, end):
        """The periods in which the client waited for a success, without its own interval."""
        moments = [start, *(success for success in self.successes if start < success < end), end]
        return [(min(last + self.interval, following), following) for last, following in itertools.pairwise(moments)]

    def longest_pause(self, start, end):
        return max(until - since for since, until in self.pauses(start, end))

    def accept_loss(self, start, end):
        with self.in_use:
            self.acknowledged = {word: at for word, at in self.acknowledged.items() if not start <= at <= end}

    def lost(self):
        deadline = time.monotonic() + DELIVERY_S
        with self.in_use:
            while True:
                stored = self.client.read()
                lost = [] if stored is None else [word for word in self.acknowledged if word not in stored]
                if not lost or time.monotonic() > deadline:
                    return lost
                time.sleep(5)
