"""With more clients than the host's open file limit allows, the node reports the lower limit, and
closes idle connections to accept new ones."""

import selectors
import socket
from urllib.parse import urlsplit

from home import USERS, Home, wait_until

OPEN_FILES = 1024
"""The limit of an ordinary user on many hosts."""
CONNECTIONS_MAX = 384
"""The maximum number of connections that a service keeps open under this limit."""
REQUEST = b"GET /nothing HTTP/1.1\r\nHost: localhost\r\n\r\n"


def connect(home):
    """An idle connection that has received one response."""
    connection = socket.create_connection(("127.0.0.1", home.port), timeout=60)
    connection.sendall(REQUEST)
    assert connection.recv(4096).startswith(b"HTTP/1.1 ")
    return connection


def begin_upload(home, key):
    """A connection that has sent the headers and the first byte of a PUT of ten bytes; it may then
    pause for 30 seconds."""
    url = urlsplit(home.s3.generate_presigned_url("put_object", Params={"Bucket": "home", "Key": key}))
    connection = socket.create_connection(("127.0.0.1", home.port), timeout=60)
    connection.sendall(
        f"PUT {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\nContent-Length: 10\r\n\r\n1".encode()
    )
    return connection


def count_closed(connections):
    """The number of these idle connections that the server has closed."""
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ)
        return len(selector.select(0))


def test_idle_connections_are_closed_before_active_ones():
    with Home.start(user=USERS[-1], open_files=OPEN_FILES) as home:
        warning = f"limited to {CONNECTIONS_MAX} connections instead of 12000: only {OPEN_FILES} open files are allowed"
        wait_until(lambda: warning in home.log(), 30, home.log)
        missing = home.trousseau("status").stdout
        assert "s3-frontend: as many open files as its manifest says" in missing
        home.put("key", b"x" * 100_000)
        slow = [begin_upload(home, f"slow-{number}") for number in range(20)]
        idle = [connect(home) for _ in range(2 * CONNECTIONS_MAX)]
        at_least = len(idle) + len(slow) - CONNECTIONS_MAX
        wait_until(lambda: count_closed(idle) >= at_least, 30, "the first idle connections are closed")
        for connection in idle[-50:]:
            connection.sendall(REQUEST)
            assert connection.recv(4096).startswith(b"HTTP/1.1 ")
        for connection in slow:
            connection.sendall(b"234567890")
            assert connection.recv(4096).startswith(b"HTTP/1.1 200 ")
        assert home.get("key") == b"x" * 100_000
        for connection in idle + slow:
            connection.close()
