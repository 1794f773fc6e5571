"""`trousseau doctor` on hosts that lack features: docs/install.md. Each test takes a feature away
with a seccomp filter, or in namespaces of its own."""

import errno
import json
import os
import shlex
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from guests import HTTPD, get, image, install
from home import Home, wait_until
from hosts import KILL, PROXMOX, denying, in_container, namespaces
from ports import free_port

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="creates namespaces")

# The numbers of x86-64.
FCNTL, CHOWN, PIVOT_ROOT, RENAMEAT2, IO_URING_SETUP, CLONE3, LANDLOCK = 72, 92, 155, 316, 425, 435, 444
F_SETLEASE, RENAME_WHITEOUT = 1024, 4
OLD_ZFS = denying(RENAMEAT2, errno.EINVAL, argument=(4, RENAME_WHITEOUT))
ON_OVERLAY = (
    "mkdir lower upper work data; mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay data"
)


def missing(home):
    """The missing features by name."""
    result = home.trousseau("doctor", "--json")
    report = json.loads(result.stdout)
    assert result.stderr == ""
    assert result.returncode == (not report["can_run"]) == any(one["required"] for one in report["missing"])
    return {one["feature"]: one for one in report["missing"]}


@contextmanager
def host(prefix, mounts):
    """A node that is not started yet. The script `mounts` runs beside its data directory."""
    with namespaces("--mount") as (_, inside), Home(inside=[*inside, *prefix]) as home:
        subprocess.run([*inside, "sh", "-ec", f"cd {home.directory}; {mounts}"], check=True)
        yield home


@pytest.fixture(scope="module")
def baseline():
    with Home() as home:
        return set(missing(home))


@pytest.mark.parametrize("user", ["root", "nobody"])
def test_doctor_changes_nothing_and_agrees_with_status(user):
    with Home(user) as home:
        before, found = set(home.directory.rglob("*")), missing(home)
        assert set(home.directory.rglob("*")) == before
        # test_examples.py may be running `doctor` at this moment.
        cgroups = [path for level in ("", "*/") for path in Path("/sys/fs/cgroup").glob(f"{level}.trousseau-*")]
        wait_until(lambda: not any(path.exists() for path in cgroups), 30, f"{cgroups} are removed")
        assert ("root" in found) == (user == "nobody")
        text = home.trousseau("doctor").stdout
        assert all(one["cost"] in text and one["fix"].splitlines()[-1] in text for one in found.values())

        home.run()
        assert missing(home) == found
        status = " ".join(home.run_json("status")["limits_missing"])
        for feature, words in {"root": "only root", "landlock": "Landlock", "unix_diag": "UNIX_DIAG"}.items():
            assert (feature in found) == (words in status)


@pytest.mark.parametrize(("feature", "prefix", "mounts", "reason"), [
    ("io_uring", denying(IO_URING_SETUP, errno.EPERM), "", "not permitted"),
    ("io_uring", denying(IO_URING_SETUP, KILL), "", "SIGSYS"),
    ("landlock", denying(LANDLOCK, errno.ENOSYS), "", "Landlock"),
    ("sandbox", denying(CLONE3, errno.ENOSYS), "", "clone3"),
    ("sandbox", denying(PIVOT_ROOT, errno.EPERM), "", "Pivot"),
    ("namespaces", ["setpriv", "--bounding-set=-sys_admin"], "", "not permitted"),
    ("open_files", ["prlimit", "--nofile=1024", "setpriv", "--bounding-set=-sys_resource"], "", "open files"),
    ("veth", ["setpriv", "--bounding-set=-net_admin"], "", "not permitted"),
    ("cgroups", [], "mount -t tmpfs -o ro none /sys/fs/cgroup", "/sys/fs/cgroup"),
    ("fuse", [], "mount --bind /dev/null /dev/fuse", "Invalid argument"),
    ("loop", [], "mount --bind /dev/null /dev/loop-control", "ioctl"),
    ("data_directory", [], "mkdir data; mount -t tmpfs -o ro none data", "Read-only"),
    ("data_directory", [], "touch data", "Not a directory"),
    ("data_directory", denying(CHOWN, errno.EPERM), "", "owner"),
    ("execution", [], "mkdir data; mount --bind -o noexec data data", "noexec"),
    ("file_leases", denying(FCNTL, errno.EINVAL, argument=(1, F_SETLEASE)), "", "Invalid argument"),
    ("overlayfs", OLD_ZFS, "", "RENAME_WHITEOUT"),
    ("overlayfs", [], ON_OVERLAY, "Invalid argument"),
])
def test_doctor_finds_exactly_the_missing_feature(baseline, feature, prefix, mounts, reason):
    with host(prefix, mounts) as home:
        found = missing(home)
    assert reason in found[feature]["reason"]
    assert set(found) - baseline <= {feature}
    assert found[feature]["required"] == (feature in {"sandbox", "namespaces", "data_directory"})


def test_suggested_sysctl_allows_namespaces():
    # These limits belong to the user namespace.
    with in_container(PROXMOX) as home:
        subprocess.run([*home.inside, "sysctl", "-q", "user.max_net_namespaces=0"], check=True)
        command = shlex.split(missing(home)["namespaces"]["fix"].splitlines()[-1])
        assert command[:3] == ["sudo", "sysctl", "user.max_net_namespaces=16384"]
        subprocess.run([*home.inside, *command[1:3]], check=True)
        assert "namespaces" not in missing(home)


def test_suggested_id_map_allows_containers():
    with in_container(PROXMOX) as home:
        found = missing(home)
    assert "host_root" in found and not any(one["required"] for one in found.values())
    printf = found["container_ids"]["fix"].splitlines()[-1].partition(">>")[0]
    lines = subprocess.check_output(["bash", "-c", printf], text=True).splitlines()
    with in_container("\n".join(line.removeprefix("lxc.idmap: u ") for line in lines if " u " in line)) as home:
        assert not {"container_ids", "overlayfs"} & set(missing(home))


@pytest.mark.parametrize(
    ("prefix", "mounts"), [([], ON_OVERLAY), pytest.param(OLD_ZFS, "", marks=pytest.mark.long)], ids=["overlay", "zfs"]
)
def test_containers_run_where_overlayfs_is_unusable(prefix, mounts, tmp_path):
    script = f"set -e; mv /a/file /moved; rm -r /a; mkdir /a; chown 7 /moved; ls /a | cat /moved - >>/srv/log; {HTTPD}"
    archive = image(tmp_path / "a.tar", script, {"a/file": b"x", "a/other": b"", ".sandbox": Path("/data")})
    with host(prefix, mounts) as home:
        home.run()
        address = f"127.0.0.1:{free_port()}"
        install(home, "a", archive, "--listen", address)
        home.run_json("app", "restart", "a")
        assert get(address, "log") == "xx", "each start has the files of the image"
        assert "overlayfs is unusable" in home.trousseau("app", "logs", "a").stdout
