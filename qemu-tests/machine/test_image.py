"""`trousseau image`: what it refuses, that its result is reproducible, and what the image
contains."""

import re
import subprocess

import pytest

from home import REPOSITORY, program
from machine import Image, make_image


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
