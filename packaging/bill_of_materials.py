"""Lists what the program and the appliance contain, as a CycloneDX 1.6 document.

Each version comes from the file that is shipped, where that file states it.
"""

import gzip
import hashlib
import json
import re
import subprocess
import sys
import tomllib
import uuid
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

Component = dict[str, Any]

LICENCE = "AGPL-3.0-or-later"
FIRMWARE_PACKAGES = ("amd64-microcode", "firmware-realtek", "intel-microcode")
BUNDLED_LIBRARIES = {"lz4-sys": ("lz4", "BSD-2-Clause"), "zstd-sys": ("zstd", "BSD-3-Clause OR GPL-2.0-only")}
"""The crates that compile a copy of a C library. Their versions end with the library's."""


@dataclass
class Crate:
    """A crate of crates.io in the program."""

    name: str
    version: str
    licence: str
    sources: Path
    sha256: str
    is_direct: bool = False
    dependencies: set[str] = field(default_factory=set)

    @property
    def purl(self) -> str:
        return f"pkg:cargo/{self.name}@{quote(self.version)}"


def linked_crates(repository: Path, triple: str) -> list[Crate]:
    """The crates that the linker gets. `cargo metadata` alone would add those that the features of
    tests and of other programs in the workspace enable."""

    def cargo(*arguments: str) -> str:
        return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=repository, text=True)

    metadata = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={triple}"))
    packages = {(one["name"], one["version"]): one for one in metadata["packages"] if one["source"]}
    locked = tomllib.loads((repository / "Cargo.lock").read_text())["package"]
    checksums = {(one["name"], one["version"]): one["checksum"] for one in locked if "checksum" in one}
    tree = cargo("tree", "--package=trousseau", f"--target={triple}", "--edges=normal,no-proc-macro", "--prefix=depth")
    crates: dict[tuple[str, str], Crate] = {}
    ancestors: list[Crate | None] = []  # None is a crate of the workspace.
    for depth, name, version in re.findall(r"(?m)^(\d+)(\S+) v(\S+)", tree):
        del ancestors[int(depth) :]
        key = name, version
        if package := packages.get(key):
            licence = re.sub(" */ *", " OR ", package["license"])  # Cargo's old notation.
            sources = Path(package["manifest_path"]).parent
            crate = crates.setdefault(key, Crate(name, version, licence, sources, checksums[key]))
            if parent := ancestors[-1]:
                parent.dependencies.add(crate.purl)
            else:
                crate.is_direct = True
        ancestors.append(crates.get(key))
    return [crates[key] for key in sorted(crates)]


class Bill:
    """The components of one build, with the components that each of them contains."""

    def __init__(self, name: str, version: str) -> None:
        self.version = version
        self.root = component("application", name, version, LICENCE)
        self.components: list[Component] = []
        self.dependencies: dict[str, set[str]] = {name: set()}

    def add_program(self, program: bytes, crates: list[Crate], compiler: str) -> None:
        """`compiler` is the C compiler that has linked the program."""
        self.add(component("application", "trousseau", self.version, LICENCE, digest(program)), self.root["name"])
        for library in runtime_libraries(program, compiler):
            self.add(library, "trousseau")
        for crate in crates:
            entry = component("library", crate.name, crate.version, crate.licence, crate.sha256, crate.purl)
            self.add(entry, "trousseau" if crate.is_direct else None, crate.dependencies)
            if crate.name in BUNDLED_LIBRARIES:
                name, licence = BUNDLED_LIBRARIES[crate.name]
                version = re.split(rf"\+{name}[-.]", crate.version)[1]
                self.add(component("library", name, version, licence, purl=f"pkg:generic/{name}@{version}"), crate.purl)

    def add_appliance(self, system: Path, kernel: Path, firmware: Path | None, services: list[Path]) -> None:
        """`kernel` and `firmware` are directories, and `services` are manifests."""
        name = "trousseau-appliance"
        entry = component("operating-system", name, self.version, sha256=digest(system.read_bytes()))
        self.add(entry, self.root["name"], ["trousseau"])
        for part in [*boot_files(kernel), *(firmware_packages(firmware) if firmware else ())]:
            self.add(part, name)
        for manifest in services:
            service = tomllib.loads(manifest.read_text("utf-8-sig"))["name"]
            self.add(component("application", f"service/{service}", None), name)

    def add(self, entry: Component, parent: str | None, dependencies: Iterable[str] = ()) -> None:
        self.components.append(entry)
        self.dependencies[entry["bom-ref"]] = set(dependencies)
        if parent:
            self.dependencies[parent].add(entry["bom-ref"])

    def to_json(self, time: int, commit: str) -> bytes:
        content = {
            "metadata": {
                "timestamp": datetime.fromtimestamp(time, UTC).isoformat(),
                "component": self.root,
                "properties": [{"name": "trousseau:commit", "value": commit}],
            },
            "components": self.components,
            "dependencies": [{"ref": key, "dependsOn": sorted(parts)} for key, parts in self.dependencies.items()],
        }
        serial = uuid.uuid5(uuid.NAMESPACE_OID, json.dumps(content))  # A random one is not reproducible.
        header = {"bomFormat": "CycloneDX", "specVersion": "1.6", "serialNumber": serial.urn, "version": 1}
        return json.dumps(header | content, indent=1).encode() + b"\n"


def component(
    kind: str, name: str, version: str | None, licence: str = "", sha256: str = "", purl: str | None = None
) -> Component:
    """Leaves out the fields that are unknown."""
    fields = {
        "type": kind,
        "bom-ref": purl if purl and purl.startswith("pkg:cargo/") else name,  # Crates have namesakes.
        "name": name,
        "version": version,
        "purl": purl,
        "licenses": licence and [{"expression": licence}],
        "hashes": sha256 and [{"alg": "SHA-256", "content": sha256}],
    }
    return {key: value for key, value in fields.items() if value}


def runtime_libraries(program: bytes, compiler: str) -> Iterator[Component]:
    """The compilers name themselves in the section .comment. A static glibc does not, so its
    version is that of this computer's compiler."""
    yield component("library", "rust-std", find(rb"rustc version (\d[\w.-]+)", program), "MIT OR Apache-2.0")
    gcc = find(rb"GCC: \([^)]*\) (\d[\d.]+)", program)
    yield component("library", "libgcc", gcc, "GPL-3.0-or-later WITH GCC-exception-3.1")
    source = "#include <features.h>\n__GLIBC__ __GLIBC_MINOR__\n"
    version = ".".join(subprocess.check_output([compiler, "-E", "-P", "-"], input=source, text=True).split()[-2:])
    archive = subprocess.check_output([compiler, "-print-file-name=libc.a"], text=True).strip()
    yield component("library", "glibc", package_version(Path(archive).resolve()) or version, "LGPL-2.1-or-later")


def package_version(file: Path) -> str | None:
    """The version of the package that has installed `file`, which identifies its security fixes."""
    try:
        owner = subprocess.check_output(["dpkg-query", "--search", file], stderr=subprocess.DEVNULL, text=True)
        return subprocess.check_output(["dpkg-query", "-Wf", "${Version}", owner.partition(": ")[0]], text=True)
    except (OSError, subprocess.CalledProcessError):  # Another distribution, or a private toolchain.
        return None


def boot_files(directory: Path) -> Iterator[Component]:
    """What packaging/kernel/build has put in `directory`."""
    kernel, inputs = (directory / "bzImage").read_bytes(), directory / "inputs"
    # The field kernel_version (Documentation/arch/x86/boot.rst).
    version = find(rb"^([\d.]+)", kernel[0x200 + int.from_bytes(kernel[0x20E:0x210], "little") :])
    source = inputs.exists() and re.search(r"(?m)^(linux-source\S*) (\S+)", inputs.read_text())
    purl = debian_purl(source[1], source[2]) if source else None
    yield component("operating-system", "linux", version, "GPL-2.0-only WITH Linux-syscall-note", digest(kernel), purl)
    for name, file in ("systemd-boot", "loader.efi"), ("systemd-stub", "stub.efi"):
        content = (directory / file).read_bytes()
        version = find(rb"#### LoaderInfo: \S+ (\S+) ####", content)
        purl = version and debian_purl("systemd-boot-efi", version)
        yield component("application", name, version, "LGPL-2.1-or-later", digest(content), purl)


def firmware_packages(root: Path) -> Iterator[Component]:
    """The packages are only unpacked in `root`, so their changelogs state their versions."""
    for name in FIRMWARE_PACKAGES:
        documents = root / "usr/share/doc" / name
        changelog = min(documents.glob("changelog*.gz"), default=None)  # changelog.Debian.gz comes first.
        version = find(rb"^\S+ \((\S+)\)", gzip.decompress(changelog.read_bytes())) if changelog else None
        if not version:
            sys.exit(f"cannot find the version of {name}: {documents} has no Debian changelog")
        licence = {"license": {"name": f"Non-free; see /licences/{name} in the initramfs"}}
        yield component("firmware", name, version, purl=debian_purl(name, version)) | {"licenses": [licence]}


def debian_purl(package: str, version: str) -> str:
    return f"pkg:deb/debian/{package}@{quote(version, safe=':')}"


def find(pattern: bytes, content: bytes) -> str | None:
    match = re.search(pattern, content)
    return match[1].decode() if match else None


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()
