"""An appliance whose firmware enforces Secure Boot, with the test certificate that Debian's OVMF
has enrolled."""

import json
import shutil
import subprocess

import pytest

from machine import Image, Machine, node_toml, public, ssh_key
from systems import install, make_system, signed, without_sections

ENROLLED = "/usr/share/ovmf/PkKek-1-snakeoil"


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_only_systems_that_the_firmware_starts_are_installed(tmp_path):
    def openssl(arguments):
        subprocess.run(["openssl", *arguments.split()], cwd=tmp_path, check=True, capture_output=True)

    def options(name):
        key, certificate = tmp_path / f"{name}.key", tmp_path / f"{name}.pem"
        return ["--sign", ssh_key("systems"), "--secure-boot-key", key, "--secure-boot-cert", certificate]

    openssl(f"rsa -in {ENROLLED}.key -passin pass:snakeoil -out db.key")
    shutil.copy(f"{ENROLLED}.pem", tmp_path / "db.pem")
    openssl("req -new -x509 -newkey rsa:2048 -nodes -subj /CN=other/ -keyout other.key -out other.pem")
    image = Image(node_toml(admin=[public(ssh_key())]), directory=tmp_path, options=options("db"), with_firmware=True)
    with Machine.start(image.path, secure_boot=True) as machine:
        assert json.loads(machine.ssh(ssh_key(), "status --json").stdout)["secure_boot"] is True
        small = signed(without_sections(make_system(), b".linux", b".initrd"), ssh_key("systems"))
        assert "it is not signed for Secure Boot" in install(machine, small).stderr
        assert "its certificate is not enrolled" in install(machine, make_system(*options("other"))).stderr

        installed = install(machine, make_system(*options("db")))
        assert "Its signature is valid" in installed.stdout, installed
        assert machine.ssh(ssh_key(), "upgrade").returncode == 0
        machine.wait_until_ready_again()
        assert "the new system is confirmed" in machine.console()
        assert "cannot confirm" not in machine.console() and "cannot update" not in machine.console()
