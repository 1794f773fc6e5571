"""`trousseau image`: what it refuses, that its result is reproducible, and what the image
contains."""

import base64
import hashlib
import re
import struct
import subprocess

import pytest

from home import REPOSITORY, Home, program, wait_until
from machine import Image, make_image, node_toml, public, ssh_key
from systems import fingerprint, system_of

SLOT_BYTES = 28 << 20


@pytest.fixture(scope="module")
def image():
    """The image of the node.toml in the reference."""
    (text,) = re.findall(r"```toml\n(.*?)```", (REPOSITORY / "docs/reference/node-toml.md").read_text(), re.DOTALL)
    image = Image(text)
    yield image
    image.remove()


def test_invalid_node_toml_is_refused_with_a_line_number(tmp_path):
    configuration = tmp_path / "my.toml"
    configuration.write_text('name = "attic"\nzones = "home"\n')
    result = make_image("--node", configuration, "-o", tmp_path / "node.img")
    assert result.returncode == 1
    assert f"{configuration}:2: unknown field `zones`" in result.stderr
    assert not (tmp_path / "node.img").exists()


def test_documented_node_toml_is_valid(image):
    result = make_image("--check", "--node", image.directory / "node.toml")
    assert result.returncode == 0, result.stderr


def test_configuration_is_checked_without_a_kernel(tmp_path):
    configuration = tmp_path / "node.toml"
    configuration.write_text('name = "attic"\n')
    result = make_image("--check", "--node", configuration)
    assert (result.returncode, result.stdout) == (0, f"{configuration}: no errors\n")
    configuration.write_text('name = "attic"\nnam = "x"\n')
    result = make_image("--check", "--node", configuration)
    assert result.returncode == 1 and f"{configuration}:2: " in result.stderr


def test_check_warns_of_a_missing_key_and_of_a_clear_member(tmp_path):
    with Home.start(mesh=True) as home:
        join = f'cluster.join = "{home.invitation(60)}"\n'
    admin = f'ssh.admin = ["{public(ssh_key())}"]\n'
    for text, expected in [
        (admin, ""),
        (admin.replace("admin", "inspect", 1), "nobody can administer"),
        (admin + join, "will not be encrypted"),
        (admin + join + "disk.encrypt = false", ""),
    ]:
        (tmp_path / "node.toml").write_text(text)
        result = make_image("--check", "--node", tmp_path / "node.toml")
        assert result.returncode == 0 and expected in result.stderr and bool(expected) == bool(result.stderr), text


def test_damaged_kernel_is_refused(image, tmp_path):
    efi, kernel = tmp_path / "node.efi", tmp_path / "bzImage"
    subprocess.run(["mcopy", "-i", f"{image.path}@@1M", "::/a.efi", efi], check=True)
    subprocess.run(["objcopy", "-O", "binary", "--only-section=.linux", efi, kernel], check=True)
    damaged = bytearray(kernel.read_bytes())
    damaged[1 << 20] ^= 1
    kernel.write_bytes(damaged)
    command = [program(), "image", "--efi", tmp_path / "new.efi", "--kernel", tmp_path]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 1 and "the checksum of bzImage" in result.stderr, result


def test_failed_firmware_download_is_an_error_only_for_a_signed_system(tmp_path, monkeypatch):
    bash, efi = tmp_path / "bash", tmp_path / "new.efi"
    bash.write_text('#!/bin/sh\ncase "$1" in */firmware) exit 1;; esac\nexec /bin/bash "$@"\n')
    bash.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    result = make_image("--efi", efi, "--sign", ssh_key(), with_firmware=True)
    assert result.returncode == 1 and "--no-firmware" in result.stderr and not efi.exists(), result
    result = make_image("--efi", efi, with_firmware=True)
    assert result.returncode == 0 and "no CPU microcode" in result.stdout and efi.exists(), result


def test_same_inputs_give_the_same_image(image, tmp_path):
    result = make_image(
        "--node",
        image.directory / "node.toml",
        "-o",
        tmp_path / "node.img",
        "--size",
        "1G",
        "--efi",
        tmp_path / "node.efi",
    )
    assert result.returncode == 0, result.stderr
    assert subprocess.run(["cmp", image.path, tmp_path / "node.img"]).returncode == 0


def test_image_contains_only_init_and_the_loader(image, tmp_path):
    efi, initramfs = tmp_path / "node.efi", tmp_path / "initramfs"
    subprocess.run(["mcopy", "-i", f"{image.path}@@1M", "::/a.efi", efi], check=True)
    subprocess.run(["objcopy", "-O", "binary", "--only-section=.initrd", efi, initramfs], check=True)
    # With -f, zstd passes on the zeros after the frame.
    unpacked = subprocess.run(["zstd", "-dcf", initramfs], stdout=subprocess.PIPE, check=True).stdout
    listed = subprocess.run(["cpio", "-it", "--quiet"], input=unpacked, stdout=subprocess.PIPE, check=True).stdout
    assert listed.decode().split() == ["init", "loader.efi"]


@pytest.fixture(scope="module")
def complete_image(tmp_path_factory):
    """An image with firmware and both signatures."""
    directory = tmp_path_factory.mktemp("complete")
    request = "openssl req -new -x509 -newkey rsa:2048 -nodes -subj /CN=test/ -keyout db.key -out db.pem"
    subprocess.run(request.split(), cwd=directory, check=True, capture_output=True)
    secure_boot = ["--secure-boot-key", directory / "db.key", "--secure-boot-cert", directory / "db.pem"]
    image = Image(node_toml(), directory=directory, options=["--sign", ssh_key(), *secure_boot], with_firmware=True)
    (directory / "a.efi").write_bytes(system_of(image))
    yield image
    image.remove()


def test_complete_system_fits_release_0_2(complete_image):
    system = (complete_image.directory / "a.efi").read_bytes()
    assert system[-48:-32] == b"trousseau system"
    assert len(system) <= SLOT_BYTES and complete_image.facts["warnings"] == []


def test_signatures_are_valid_for_standard_tools(complete_image):
    def run(*command, **options):
        return subprocess.run(command, cwd=directory, check=True, capture_output=True, **options).stdout

    directory = complete_image.directory
    for name, copy in [("EFI/BOOT/BOOTX64.EFI", "loader.efi"), ("trousseau.cer", "db.cer")]:
        run("mcopy", "-i", "node.img@@1M", f"::/{name}", copy)
    assert run("openssl", "x509", "-inform", "DER", "-in", "db.cer") == (directory / "db.pem").read_bytes()
    for name in "loader.efi", "a.efi":
        run("sbverify", "--cert", "db.pem", name)

    assert complete_image.facts["signed_by"] == fingerprint(ssh_key())
    system = (directory / "a.efi").read_bytes()
    digest = hashlib.sha256(system[:-208] + system[-48:]).digest()
    pem = run("ssh-keygen", "-q", "-Y", "sign", "-n", "trousseau-system", "-f", ssh_key(), input=digest)
    assert base64.b64decode(b"".join(pem.splitlines()[1:-1])).endswith(system[-160:-96])


def test_image_has_microcode_firmware_and_their_licences(complete_image):
    def names(archive):
        listed = subprocess.run(["cpio", "-it", "--quiet"], input=archive, stdout=subprocess.PIPE, check=True)
        return listed.stdout.decode().split()

    system = (complete_image.directory / "a.efi").read_bytes()
    length, _, _, offset = struct.unpack_from("<IIII", system, system.index(b".initrd\0", 0, 1024) + 8)
    initramfs = system[offset : offset + length]
    assert names(initramfs) == [f"kernel/x86/microcode/{name}.bin" for name in ("GenuineIntel", "AuthenticAMD")]
    frame = initramfs[initramfs.index(b"TRAILER!!!") + 14 :]
    files = names(subprocess.run(["zstd", "-dcf"], input=frame, stdout=subprocess.PIPE, check=True).stdout)
    assert {"init", "lib/firmware/rtl_nic/rtl8168h-2.fw", "licences/intel-microcode"} <= set(files)


def test_missing_signing_key_is_reported_before_the_build(tmp_path):
    result = make_image("--efi", tmp_path / "a.efi", "--sign", tmp_path / "missing")
    assert result.returncode == 1 and f"{tmp_path}/missing: " in result.stderr


def test_legacy_bios_shows_an_explanation(image, tmp_path):
    """SeaBIOS copies its screen to the serial line if the machine has no graphics card."""
    screen = tmp_path / "screen"
    screen.touch()
    command = ["qemu-system-x86_64", "-nodefaults", "-nographic", "-m", "32", "-serial", f"file:{screen}"]
    with subprocess.Popen([*command, "-drive", f"file={image.path},format=raw,snapshot=on"]) as qemu:
        try:
            wait_until(lambda: re.search(rb"Trousseau needs UEFI: .*CSM", screen.read_bytes()), 120, "the message")
        finally:
            qemu.kill()
