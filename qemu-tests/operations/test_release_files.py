"""The signed release that packaging/build makes, and the workflow files.

The short tests package a shell script, because compressing the real program takes a minute."""

import gzip
import hashlib
import json
import os
import re
import shutil
import signal
import subprocess
import tomllib

import pytest

from conda import conda_program
from home import REPOSITORY, program, wait_until
from machine import ssh_key
from systems import signed

VERSION = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
STEM = f"trousseau-{VERSION}-x86_64"
PACKAGE = f"trousseau_{VERSION}_amd64.deb"
FILES = [*(f"{STEM}.{suffix}" for suffix in ("cdx.json", "efi", "img.gz", "tar.gz")), PACKAGE]
CHECKSUMS, SIGNATURE = f"{STEM}.sha256", f"{STEM}.sha256.sig"

SCRIPT = f"""\
#!/bin/sh
[ "$1" = image ] || exec echo trousseau {VERSION}
echo "$1 $2" >"$3"
echo "$7 $8" >"$5"
eval "$DURING_IMAGE"
echo '{{"warnings": ['"$WARNING"']}}'
"""


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    """A repository in which the current sources are committed. SCRIPT is beside it."""
    directory = tmp_path_factory.mktemp("sources") / "checkout"
    directory.mkdir()
    copy = """
        git -C "$0" ls-files -zco --exclude-standard | tar -cC "$0" --null --ignore-failed-read -T - | tar -xo
        git init -q && git -c core.compression=0 add .
        git -c user.name=test -c user.email=test@example.test -c commit.gpgSign=false commit -qnm test
    """
    subprocess.run(["sh", "-ec", copy, REPOSITORY], cwd=directory, check=True)
    directory.with_name("script").write_text(SCRIPT)
    directory.with_name("script").chmod(0o700)
    return directory


def start(checkout, directory, *options, **variables):
    """Starts a build, which is signed unless there are `options`."""
    command = [checkout / "packaging/build", directory, *(options or ("--sign", ssh_key()))]
    if "TROUSSEAU_KERNEL" in os.environ and "--no-image" not in options:
        command += [*(() if "--" in options else ("--",)), "--kernel", os.environ["TROUSSEAU_KERNEL"]]
    environment = os.environ | {"TROUSSEAU": checkout.with_name("script"), "SSH_AUTH_SOCK": ""} | variables
    return subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True, start_new_session=True)


def build(*arguments, status=0, **variables):
    """Returns the errors of a build that must end with `status`."""
    process = start(*arguments, **variables)
    _, errors = process.communicate()
    assert process.returncode == status and "Traceback" not in errors, errors
    return errors


def digests(directory):
    return {path.name: path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.iterdir()}


def verify(directory, key=None):
    """Runs the manual's commands; returns the verified files, or None if the commands fail."""
    commands = re.search(r"(?s)```sh\n(.*?)```", (REPOSITORY / "docs/releases.md").read_text())[1]
    shutil.copy((key or ssh_key()).with_suffix(".pub"), directory / "release-key.pub")
    done = subprocess.run(["sh", "-c", commands.replace("VERSION", VERSION)], cwd=directory, stdout=subprocess.PIPE)
    return None if done.returncode else re.findall(r"(?m)^(.*): OK$", done.stdout.decode())


def valid_bill(directory):
    # Each worker imports each test file, and this library loads slowly.
    from cyclonedx.schema import SchemaVersion  # noqa: PLC0415
    from cyclonedx.validation.json import JsonStrictValidator  # noqa: PLC0415

    text = (directory / f"{STEM}.cdx.json").read_text()
    assert JsonStrictValidator(SchemaVersion.V1_6).validate_str(text) is None
    return json.loads(text)


@pytest.fixture(scope="module")
def release(checkout):
    """Its directory is in the checkout, which must not count as a change."""
    build(checkout, checkout / "release")
    return (checkout / "release").rename(checkout.with_name("release"))


@pytest.fixture
def download(release, tmp_path):
    return shutil.copytree(release, tmp_path / "download")


def test_documented_commands_verify_all_files_or_one(download):
    assert digests(download).keys() == {*FILES, CHECKSUMS, SIGNATURE}
    assert gzip.decompress((download / f"{STEM}.img.gz").read_bytes()) == b"image -o\n"
    assert (download / f"{STEM}.efi").read_text() == f"--sign {ssh_key()}\n"
    assert verify(download) == FILES
    for name in set(FILES) - {PACKAGE}:
        (download / name).unlink()
    assert verify(download) == [PACKAGE]


@pytest.mark.parametrize("name", [*FILES, CHECKSUMS, SIGNATURE])
def test_changed_file_fails_verification(download, name):
    assert verify(download) == FILES
    content = bytearray((download / name).read_bytes())
    content[len(content) * 3 // 4] ^= 1
    (download / name).write_bytes(content)
    assert verify(download) is None


def test_other_key_or_recomputed_checksums_fail(download):
    assert verify(download, ssh_key("other")) is None
    (download / PACKAGE).write_text("replaced")
    (download / CHECKSUMS).write_bytes(subprocess.check_output(["sha256sum", *FILES], cwd=download))
    assert verify(download) is None


def test_bill_is_valid_and_lists_only_what_is_shipped(release, checkout):
    bill = valid_bill(release)
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=checkout, text=True).strip()
    assert bill["metadata"]["properties"] == [{"name": "trousseau:commit", "value": commit}]
    components = {one["bom-ref"]: one for one in bill["components"]}
    graph, reached = {one["ref"]: one["dependsOn"] for one in bill["dependencies"]}, [STEM]
    for reference in reached:
        reached.extend(set(graph[reference]) - set(reached))
    assert sorted(reached[1:]) == sorted(one["bom-ref"] for one in bill["components"])

    firmware = re.search(r"packages=\((.*)\)", (REPOSITORY / "packaging/kernel/firmware").read_text())[1].split()
    assert set(graph["trousseau-appliance"]) == {"trousseau", "linux", "systemd-boot", "systemd-stub", *firmware}
    for name in [*graph["trousseau-appliance"], "glibc", "zstd", "lz4"]:
        assert components[name]["version"][0].isdigit() and components[name]["licenses"], name
    assert f"@{components['linux']['version']}-" in components["linux"]["purl"]
    names = {one["name"] for one in components.values()}
    assert {"tokio", "ring"} <= names and not names & {"proptest", "cc", "serde_derive", "windows-sys"}
    bindings = {name.removesuffix("-sys") for name in names if name.endswith("-sys")} - {"linux-raw"}
    assert bindings <= components.keys(), "add the C library to BUNDLED_LIBRARIES"


@pytest.mark.parametrize("name", ["README.md", "docs/new.md"])
def test_dirty_tree_is_not_signed(checkout, tmp_path, name):
    try:
        (checkout / name).write_text("uncommitted")
        assert name in build(checkout, tmp_path / "out", status=1)
    finally:
        subprocess.run("git checkout -q . && git clean -qf", shell=True, cwd=checkout, check=True)
    assert not (tmp_path / "out").exists()


@pytest.mark.long
def test_tree_that_becomes_dirty_gives_only_unsigned_files(checkout, release, download):
    try:
        assert "new.md" in build(checkout, download, status=1, DURING_IMAGE=f"touch {checkout}/new.md")
        assert digests(download) == digests(release)
        assert "not signed" in build(checkout, download, "--", "--no-firmware")
    finally:
        (checkout / "new.md").unlink()
    assert not (download / SIGNATURE).exists()
    bill = valid_bill(download)
    assert bill["metadata"]["properties"][0]["value"].endswith("-dirty")
    assert "firmware" not in {one["type"] for one in bill["components"]}


def test_unusable_key_or_option_fails_before_the_build(checkout, tmp_path):
    subprocess.run(["ssh-keygen", "-q", "-t", "ecdsa", "-N", "", "-f", tmp_path / "ecdsa"], check=True)
    for options, reason in [
        (["--sign", tmp_path / "missing"], f"No such file or directory: '{tmp_path}/missing'"),
        (["--sign", tmp_path / "ecdsa"], "is not an Ed25519 key"),
        (["--sign", shutil.copy(ssh_key().with_suffix(".pub"), tmp_path)], "cannot sign with"),
        (["--sign", ssh_key(), "--", "--sign", ssh_key("other")], "only once"),
        (["--no-image", "--", "--no-firmware"], "this build has none"),
    ]:
        assert reason in build(checkout, tmp_path / "out", *options, status=1)
        assert not (tmp_path / "out").exists()


def test_incomplete_image_leaves_no_file(checkout, tmp_path):
    assert "no firmware" in build(checkout, tmp_path, status=1, WARNING='"no firmware"')
    assert digests(tmp_path) == {}


def test_interrupted_build_is_repeated_with_the_same_bytes(checkout, release, download, tmp_path):
    with start(checkout, download, DURING_IMAGE=f'echo half >"$5"; touch {tmp_path}/started; sleep 600') as process:
        try:
            wait_until((tmp_path / "started").exists, 120, "the build is writing the image")
            assert "another build" in build(checkout, download, status=1)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
    assert digests(download) == digests(release) | {".incomplete-build": False}
    for name in FILES:
        (download / name).write_text("of an earlier build")
    os.utime(checkout.with_name("script"), (0, 0))
    checkout.with_name("script").chmod(0o755)
    build(checkout, download, "--", "--sign", ssh_key(), TZ="UTC-9")
    assert digests(download) == digests(release)


@pytest.mark.long
def test_release_of_the_real_program_is_reproducible(checkout, tmp_path):
    first, second = tmp_path / "first", tmp_path / "second"
    for directory in first, second:
        build(checkout, directory, TROUSSEAU=program())
    assert digests(first) == digests(second)
    assert verify(first) == FILES
    assert all(one["version"] for one in valid_bill(first)["components"])
    subprocess.run(["gunzip", first / f"{STEM}.img.gz"], check=True)
    system = (first / f"{STEM}.efi").read_bytes()
    assert system == subprocess.check_output(["mcopy", "-i", f"{first / STEM}.img@@1M", "::/a.efi", "-"])
    assert system == signed(system[: system.rindex(b"trousseau number")] + system[-96:], ssh_key(), VERSION)


def test_workflows_are_valid_and_name_existing_scripts():
    files = list(REPOSITORY.glob(".github/workflows/*.yml"))
    subprocess.run([conda_program("actionlint"), *files], cwd=REPOSITORY, check=True)
    scripts = {name for file in files for name in re.findall(r"command: (qemu-tests/\S+)", file.read_text())}
    assert scripts == {"qemu-tests/all", "qemu-tests/fuzz/run", "qemu-tests/long/run"}
    assert all(os.access(REPOSITORY / name, os.X_OK) for name in scripts)
