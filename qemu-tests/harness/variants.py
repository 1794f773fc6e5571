"""Parameters that give a test a short variant for qemu-tests/all and a costly one for
qemu-tests/long/run. Both variants make the same assertions."""

import pytest

from home import USERS


def long(*values, **options):
    """A set of parameters that only qemu-tests/long/run uses."""
    return pytest.param(*values, marks=pytest.mark.long, **options)


UNPRIVILEGED_THEN_ROOT = [USERS[-1], *map(long, USERS[:-1])]
"""Use this instead of USERS in a costly test if other tests already cover the same feature as
root."""

PAUSES = [pytest.param(0.25, id="light-load"), long(0, id="full-load")]
"""Seconds between the requests of each background client."""

LONGER_PAUSES = [pytest.param(1, id="light-load"), long(0, id="full-load")]
"""Replaces PAUSES for clients that write large objects or run for minutes."""
