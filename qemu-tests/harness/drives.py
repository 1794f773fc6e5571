"""Extra drives of an emulated machine."""

import json

HEALTH_JOBS = {"drive-commands", "drive-health"}
"""They can run at any moment on a host with a SATA or NVMe drive."""


def new_drive(path, size=2 << 30):
    with path.open("wb") as file:
        file.truncate(size)
    return path


def blockdev(path):
    file = f"file.driver=file,file.filename={path},file.cache.no-flush=on"
    return ["-blockdev", f"driver=raw,node-name={path.name},{file}"]


def extra_disk(path, bus, *properties):
    """The QEMU devices for a drive on the bus "nvme" or "sata". Its serial number and its id are
    the file's name. Each SATA drive needs its own port, such as `bus=ide.1`."""
    name, device = path.name, {"nvme": "nvme", "sata": "ide-hd"}[bus]
    return [*blockdev(path), "-device", ",".join([device, f"id={name},drive={name},serial={name}", *properties])]


def disks(machine):
    return json.loads(machine.command("disk", "list", "--json"))


def drives(machine):
    """The drives by serial number."""
    return {drive["serial"]: drive for disk in disks(machine) for drive in disk["drives"]}
