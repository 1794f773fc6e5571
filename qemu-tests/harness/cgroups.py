"""Removes the cgroups that killed nodes and Docker leave. Thousands of them slow down the host."""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")


def directories(name: str) -> list[str]:
    """The cgroup and its descendants in all hierarchies, children first."""
    hierarchies = [ROOT, *ROOT.iterdir()]
    return [directory for one in hierarchies for directory, _, _ in os.walk(one / name, topdown=False)]


def remove(name: str) -> bool:
    """Returns false, and removes nothing, while the cgroup or a descendant has processes."""
    with suppress(OSError):
        found = directories(name)
        if any(Path(directory, "cgroup.procs").read_text() for directory in found):
            return False
        for directory in filter(os.path.exists, found):  # Links can name a hierarchy twice.
            os.rmdir(directory)
        return True
    return False


def of_node(pids: Iterable[int]) -> set[str]:
    """The name of the cgroup of the node with these processes; empty for an unprivileged node."""
    for pid in pids:
        with suppress(OSError):
            if name := re.search(r":/(trousseau-[^/\n]+)", Path(f"/proc/{pid}/cgroup").read_text()):
                return {name[1]}
    return set()
