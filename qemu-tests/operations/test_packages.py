"""The packages that packaging/build creates: each is installed into a temporary root, and its
program is run from there."""

import hashlib
import json
import os
import re
import shutil
import subprocess
import tomllib
from collections import namedtuple

import pytest

from home import REPOSITORY, TRIPLE, DidNotStart, Home, hostile_manifest, program
from samples import bytes_of

Installed = namedtuple("Installed", "root program unit")

CONFIGURATION = "etc/trousseau/node.toml"


def build(directory, executable):
    """Packages this executable."""
    environment = os.environ | {"TROUSSEAU": str(executable)}
    command = [REPOSITORY / "packaging/build", directory, "--no-image"]
    return subprocess.run(command, env=environment, capture_output=True, text=True)


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    """The directory with both packages."""
    directory = tmp_path_factory.mktemp("packages")
    result = build(directory, program())
    assert result.returncode == 0, result.stderr
    return directory


def install_archive(packages, root):
    """Runs the tar archive's install.sh and returns its output."""
    (archive,) = packages.glob("*.tar.gz")
    subprocess.run(["tar", "-xf", archive, "-C", packages], check=True)
    script = packages / archive.name.removesuffix(".tar.gz") / "install.sh"
    environment = {"PATH": os.environ["PATH"], "DESTDIR": str(root)}
    return subprocess.run([script], env=environment, check=True, capture_output=True, text=True).stdout


@pytest.fixture(scope="module", params=["deb", "tar"])
def installed(packages, request, tmp_path_factory):
    root = tmp_path_factory.mktemp("root")
    if request.param == "tar":
        install_archive(packages, root)
        return Installed(root, root / "usr/local/bin/trousseau", root / "etc/systemd/system/trousseau.service")
    if not shutil.which("dpkg-deb"):
        pytest.skip("needs dpkg-deb")
    subprocess.run(["dpkg-deb", "-x", *packages.glob("*.deb"), root], check=True)
    return Installed(root, root / "usr/bin/trousseau", root / "lib/systemd/system/trousseau.service")


def test_installed_program_stores_objects(installed):
    with Home(built=installed.program) as home:
        home.arguments += ["--config", installed.root / CONFIGURATION]
        home.run()
        body = bytes_of(300_000)
        home.put("k", body)
        assert home.get("k") == body
        assert home.stop() == 0


def test_unit_starts_the_installed_program(installed, tmp_path):
    text = installed.unit.read_text()
    path = f"/{installed.program.relative_to(installed.root)}"
    assert f"\nExecStart={path} up --config /{CONFIGURATION} --data /var/lib/trousseau\n" in text
    assert (installed.root / CONFIGURATION).stat().st_mode & 0o777 == 0o600, "it can contain secrets"
    if not shutil.which("systemd-analyze"):
        pytest.skip("needs systemd-analyze")
    unit = tmp_path / "trousseau.service"
    unit.write_text(text.replace(f"={path} ", f"={installed.program} "))
    checked = subprocess.run(["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True)
    assert "trousseau" not in checked.stderr, "systemd reports a problem with the unit"


def test_archive_keeps_an_existing_configuration(packages, tmp_path):
    assert "kept" not in install_archive(packages, tmp_path)
    (tmp_path / CONFIGURATION).write_text('name = "attic"\n')
    assert "kept" in install_archive(packages, tmp_path)
    assert (tmp_path / CONFIGURATION).read_text() == 'name = "attic"\n'


@pytest.fixture
def dpkg(tmp_path):
    """Runs dpkg on the empty system in `tmp_path / "root"`."""
    if os.geteuid() != 0 or not shutil.which("dpkg"):
        pytest.skip("needs root and dpkg")
    root = tmp_path / "root"
    for directory in ("info", "updates"):
        (root / "var/lib/dpkg" / directory).mkdir(parents=True)
    (root / "var/lib/dpkg/status").touch()

    def run(*args):
        # The scripts of the package run outside `root`, which has no shell.
        options = [f"--root={root}", f"--log={tmp_path}/log", "--force-script-chrootless", "--force-unsafe-io"]
        subprocess.run(["dpkg", *options, *args], check=True, capture_output=True, stdin=subprocess.DEVNULL)

    return run


@pytest.mark.parametrize("state", ["unused", "enabled", "edited"])
def test_upgrade_keeps_a_backup_timer_that_is_in_use(packages, dpkg, tmp_path, state):
    old, units = tmp_path / "old", tmp_path / "root/etc/systemd/system"
    timer, service = "trousseau-backup.timer", "trousseau-backup.service"
    expected, link = {timer: "[Timer]\n", service: "[Service]\n"}, units / "timers.target.wants" / timer
    for directory in old / "DEBIAN", old / "lib/systemd/system", link.parent:
        directory.mkdir(0o755, parents=True)
    (old / "DEBIAN/control").write_text("Package: trousseau\nVersion: 0.2.0\nArchitecture: all\n")
    for name, text in expected.items():
        (old / "lib/systemd/system" / name).write_text(text)
    subprocess.run(["dpkg-deb", "-b", old], check=True, capture_output=True)
    dpkg("--install", tmp_path / "old.deb")
    if state == "enabled":
        link.symlink_to(f"/lib/systemd/system/{timer}")
        (units / f"{timer}.dpkg-new").write_text("left by an interrupted upgrade")
    elif state == "edited":
        expected[timer] += "OnCalendar=weekly\n"
        (units / timer).write_text(expected[timer])
    else:
        expected = {}
    dpkg("--install", *packages.glob("*.deb"))
    assert not list(tmp_path.glob("root/lib/systemd/system/trousseau-backup.*"))
    assert {path.name: path.read_text() for path in units.glob("trousseau-backup.*")} == expected
    enabled = [str(path.readlink()) for path in link.parent.iterdir()]
    assert enabled == ([f"/etc/systemd/system/{timer}"] if state == "enabled" else [])


def test_purge_removes_the_configuration_and_keeps_the_data(packages, dpkg, tmp_path):
    root = tmp_path / "root"
    (package,) = packages.glob("*.deb")
    profile, version_4 = root / "etc/apparmor.d/trousseau", root / "etc/apparmor.d/abi/4.0"
    version_4.parent.mkdir(parents=True)
    dpkg("--install", package)
    assert not profile.is_symlink(), "an older AppArmor cannot parse the profile"
    version_4.touch()
    data, configuration = root / "var/lib/trousseau/seed", root / CONFIGURATION
    data.parent.mkdir()
    data.touch()
    configuration.write_text('name = "attic"\n')
    dpkg("--install", package)
    assert configuration.read_text() == 'name = "attic"\n', "an upgrade keeps it"
    assert "\n  userns,\n" in (root / profile.readlink().relative_to("/")).read_text()
    dpkg("--remove", "trousseau")
    assert not profile.is_symlink()
    assert not (root / "usr/bin/trousseau").exists()
    assert configuration.exists()
    dpkg("--purge", "trousseau")
    assert not configuration.parent.exists()
    assert data.exists()


def test_bill_of_materials_matches_the_program(packages):
    (file,) = packages.glob("*.cdx.json")
    components, content = json.loads(file.read_text())["components"], program().read_bytes()
    listed = {f"{one['name']}-{one['version']}" for one in components}
    # Panic messages name their source files.
    in_program = {name.decode() for name in re.findall(rb"/registry/src/[\w.-]+/([\w.+-]+)/", content)}
    assert len(in_program) > 100 and not in_program - listed
    by_reference = {one["bom-ref"]: one for one in components}
    assert by_reference["trousseau"]["hashes"][0]["content"] == hashlib.sha256(content).hexdigest()
    assert f"rustc {by_reference['rust-std']['version']} " in subprocess.check_output(["rustc", "-V"], text=True)
    assert b"\0%s\0" % by_reference["glibc"]["version"].partition("-")[0].encode() in content
    assert "linux" not in by_reference, "this build has no image"


def test_program_that_cannot_run_is_not_packaged(tmp_path):
    result = build(tmp_path / "packages", "/bin/true")
    assert result.returncode == 1
    assert "/bin/true is dynamically linked" in result.stderr
    assert not (tmp_path / "packages").exists()


def test_dynamically_linked_service_is_refused_with_the_reason(tmp_path):
    """The check is the same for a service's program and for trousseau itself."""
    manifest = hostile_manifest(tmp_path, "dynamic", 1, "nothing", "web")
    manifest.write_text(manifest.read_text().replace(str(program("hostile")), "/bin/true"))
    with Home(services=[manifest]) as home:
        with pytest.raises(DidNotStart) as caught:
            home.run()
        assert caught.value.status == 1
        assert "/bin/true: dynamically linked" in caught.value.log
        assert not home.data.exists(), "refused before anything was written"


@pytest.mark.parametrize("file", ["docs/install.md", "services/operator/apps/src/static_program.rs"])
def test_install_command_uses_the_same_flags_as_a_checkout(file):
    flags = tomllib.loads((REPOSITORY / ".cargo/config.toml").read_text())["target"][TRIPLE]["rustflags"]
    assert f"RUSTFLAGS='{' '.join(flags)}'" in (REPOSITORY / file).read_text()


def test_program_is_position_independent_with_full_relro():
    output = subprocess.run(["readelf", "-ldW", program()], capture_output=True, text=True, check=True).stdout
    assert "GNU_RELRO" in output
    assert "Flags: NOW PIE" in output


@pytest.mark.long
@pytest.mark.timeout(7200)
def test_documented_cargo_install_builds_a_working_program(tmp_path):
    """Installs the last commit of this clone, so it repeats the whole build."""
    (command,) = re.findall(r"(?s)```sh\n(RUSTFLAGS=.*?)```", (REPOSITORY / "docs/install.md").read_text())
    variables = os.environ | {"CARGO_INSTALL_ROOT": str(tmp_path)}
    # cargo moves the program out of the target directory, where other tests need it.
    variables.pop("CARGO_TARGET_DIR", None)
    subprocess.run(command.replace("ADDRESS", REPOSITORY.as_uri()), shell=True, cwd=tmp_path, env=variables, check=True)
    with Home.start(built=tmp_path / "bin/trousseau") as home:
        home.put("k", b"installed")
        assert home.get("k") == b"installed"
