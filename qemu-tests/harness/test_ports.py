"""Parallel tests never get the same port."""

import subprocess
import sys
from pathlib import Path

from ports import free_port

COUNT = 400
"""Without reservations, two such samples would have 13 ports in common on average."""


def test_no_port_is_returned_twice():
    own = [free_port() for _ in range(COUNT)]
    script = f"from ports import free_port; print(*(free_port() for _ in range({COUNT})))"
    other = subprocess.check_output([sys.executable, "-B", "-c", script], cwd=Path(__file__).parent).split()
    assert len({*own, *map(int, other)}) == 2 * COUNT
