"""A server's thread that ends with its socket."""

import select
import socket
import threading
from contextlib import contextmanager, suppress


@contextmanager
def serving(listener, handle):
    """Calls `handle(listener)` in a thread for each connection or datagram, and closes the socket
    at the end.

    Closing a socket does not end a call that blocks on it. After this process was suspended, Linux
    repeats that call with the same number, which by then belongs to another socket."""
    has_ended, poll = threading.Event(), select.poll()
    poll.register(listener, select.POLLIN)

    def serve():
        with suppress(OSError):  # closed
            while poll.poll() and not has_ended.is_set():
                handle(listener)

    with listener:
        threading.Thread(target=serve, daemon=True).start()
        try:
            yield listener
        finally:
            has_ended.set()
            with suppress(OSError):  # For UDP it reports an error, but ends the wait, too.
                listener.shutdown(socket.SHUT_RDWR)
