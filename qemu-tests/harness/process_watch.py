"""Samples /proc for the processes of a node, including those that live only for milliseconds."""

import threading
from contextlib import contextmanager, suppress
from pathlib import Path

FORKED_WITHOUT_EXEC = 0x40
"""PF_FORKNOEXEC. A supervisor's child has this flag while it sets up its own sandbox."""


def descendants(pid):
    """Yields each process below `pid`, and the names of its ancestors."""
    pending = [(Path(f"/proc/{pid}"), ())]
    while pending:
        process, ancestors = pending.pop()
        with suppress(OSError):  # It has exited.
            yield process, ancestors
            name = (process / "comm").read_text().strip()
            for task in (process / "task").iterdir():
                children = (task / "children").read_text().split()
                pending += [(Path(f"/proc/{child}"), (*ancestors, name)) for child in children]


def describe(process, ancestors):
    """The role of a process, and whether it has a filter. None before its exec and after its
    exit."""
    with suppress(OSError):
        flags = int((process / "stat").read_text().rpartition(")")[2].split()[6])
        status = (process / "status").read_text()
        role = (process / "cmdline").read_text().partition("\0")[0]
        if role and not flags & FORKED_WITHOUT_EXEC:
            # Containers run set-user-ID programs, and would inherit the flag from their spawner.
            is_container = "app-spawner" in ancestors and (process / "uid_map").read_text().endswith(" 65536\n")
            is_exempt = role == "app-spawner" or is_container
            return role, "\nSeccomp:\t2\n" in status and (is_exempt or "\nNoNewPrivs:\t1\n" in status)
    return None


@contextmanager
def watching_below_init(launcher):
    """Yields a growing set of (role, has a filter). The role of a guest's process is "guest"."""
    seen, done = set(), threading.Event()

    def sample():
        while not done.wait(0.002):
            for process, ancestors in descendants(launcher):
                if "init" in ancestors and (found := describe(process, ancestors)):
                    role, is_filtered = found
                    is_guest = role == "server-init" or "app-spawner" in ancestors[:-1]
                    seen.add(("guest" if is_guest else role, is_filtered))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield seen
    finally:
        done.set()
        thread.join()
