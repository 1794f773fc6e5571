"""Free ports for tests that run in parallel.

A port is unbound until its server starts, and while the server restarts. So each process also
reserves its ports, with a lock on the byte of that number in a shared file."""

import fcntl
import os
import random
import socket
import tempfile
import threading
from collections import deque
from contextlib import suppress
from functools import cache
from pathlib import Path

PORTS = range(20_000, 32_000)
"""These are below the ephemeral port range (ip_local_port_range), so the kernel assigns none."""
RESERVED_MAX = 600
"""The number of ports that a process keeps reserved. It releases the oldest first."""

_reserved = deque()
_mutex = threading.Lock()


@cache
def _lock_file():
    path = Path(tempfile.gettempdir()) / f"ports-of-trousseau-tests-{os.geteuid()}"
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)


def _reserve(port):
    """Raises OSError if the port is reserved or bound."""
    if port in _reserved:
        raise OSError("reserved by this process")
    # The lock comes first, so that the probe cannot disturb another process's server.
    fcntl.lockf(_lock_file(), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    _reserved.append(port)
    if len(_reserved) > RESERVED_MAX:
        fcntl.lockf(_lock_file(), fcntl.LOCK_UN, 1, _reserved.popleft())
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(type=kind) as probe:
            probe.bind(("127.0.0.1", port))


def free_port(*offsets):
    """A port on 127.0.0.1 that is free for TCP and UDP, as are those at the `offsets` from it."""
    for _ in PORTS:
        port = random.choice(PORTS)
        with _mutex, suppress(OSError):
            for offset in (0, *offsets):
                _reserve(port + offset)
            return port
    raise AssertionError("no port is free")
