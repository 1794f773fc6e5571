"""A host that restricts user namespaces as Ubuntu 24.04 does; apparmor.py emulates it."""

import os
import re
import sys
from pathlib import Path

import pytest

from home import REPOSITORY, DidNotStart, Home

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

RESTRICTED = [sys.executable, str(REPOSITORY / "qemu-tests/harness/apparmor.py")]
WITH_SYSCTL = [
    "unshare", "--mount", "sh", "-ec",
    'mount -t tmpfs none /proc/sys/kernel; echo 1 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns; exec "$@"',
    "sh",
]
"""Fakes the sysctl of such a host, in a mount namespace."""


def test_node_run_as_root_is_fully_sandboxed():
    with Home.start("root", inside=RESTRICTED) as home:
        home.put("hello", b"bytes")
        assert home.get("hello") == b"bytes"
        for name in ("bus", "metadata", "s3-frontend"):  # started by init, and by the orchestrator
            process = Path(f"/proc/{home.pid(name)}")
            assert (process / "ns/user").readlink() != Path("/proc/self/ns/user").readlink()
            assert re.findall(r"Cap\w+:\s(\w+)", (process / "status").read_text()) == ["0" * 16] * 5


def test_ordinary_user_is_told_how_to_add_a_profile():
    with Home("nobody", inside=[*WITH_SYSCTL, *RESTRICTED]) as home:
        with pytest.raises(DidNotStart) as caught:
            home.run()
        assert caught.value.status == 1
        log = caught.value.log
        assert "AppArmor restricts the user namespaces of ordinary users" in log
        assert f'"{home.program}" flags=(unconfined) {{ userns, }}' in log and "apparmor_parser -r" in log
