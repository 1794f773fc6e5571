"""`bucket quota`, `user quota`, and the disk limits of programs."""

import secrets
import time

import pytest

from home import is_alive
from samples import MIB, refused

from ..table import Column
from ..things import (
    QUOTA,
    Bucket,
    Domain,
    Function,
    Group,
    LocalApp,
    ReplicatedApp,
    Service,
    Site,
    User,
    client,
)

column = Column("quota")


def each_quota(thing):
    """Sets the bucket's quota, and then its owner's instead."""
    thing.world.run("bucket", "quota", thing.bucket, "--max-size", QUOTA)
    yield
    thing.world.run("bucket", "quota", thing.bucket, "--none")
    thing.limit_owner()
    yield


def fill_until_stopped(thing, add_file):
    """The node measures a directory when the disk's free space drops. Other tests free space, so
    one file may go unnoticed."""
    pid = thing.world.home.pid(thing.name)
    for number in range(30):
        add_file(f"large{number}")
        time.sleep(1)
        if not is_alive(pid):
            return
    pytest.fail(f"the node has not stopped {thing.name}")


@column.works(Bucket, User, Group)
def limits_writes(thing):
    for _ in each_quota(thing):
        with refused("QuotaExceeded"):
            thing.write("x" * (QUOTA + 1))
        assert thing.read() == thing.text
        thing.change()


@column.works(Domain)
def limits_writes_to_the_alias(domain):
    for _ in each_quota(domain):
        with refused("QuotaExceeded"):
            domain.owner.s3.put_object(Bucket=domain.host, Key="large", Body=bytes(QUOTA + 1))
        domain.change()


@column.works(Site)
def limits_deploys_and_keeps_the_live_one(site):
    for _, reason in zip(each_quota(site), ["bucket may hold at most", "owner may store"], strict=True):
        site.world.refuse(*site.deploy_command(secrets.token_hex(2 * QUOTA)), because=reason)
        assert site.read() == site.text
        site.change()


@column.works(Function)
def limits_its_writes(function):
    for _ in each_quota(function):
        assert (function.put(QUOTA + 1), function.put(1)) == (403, 200)


def limits_its_bucket(app):
    for _ in each_quota(app):
        with refused("QuotaExceeded"):
            client(app.world, app.key()).put_object(Bucket=app.bucket, Key="large", Body=bytes(QUOTA + 1))


@column.works(LocalApp)
def limits_its_bucket_and_directory(app):
    limits_its_bucket(app)
    fill_until_stopped(app, lambda name: app.shell(f"fallocate -l {app.disk_mib * MIB} /srv/{name}"))


@column.works(ReplicatedApp)
def limits_its_bucket_and_volume(app):
    limits_its_bucket(app)
    assert "No space left" in app.shell(f"fallocate -l {(app.disk_mib + 1) * MIB} /srv/large || rm /srv/large")
    # The volume never reports an error, so a quota on its bucket would block the program.
    app.world.refuse("bucket", "quota", app.volume, "--max-objects", 1, because="holds the volume")
    app.change()


@column.works(Service)
def limits_its_directory(service):
    directory = service.world.home.data / service.name
    fill_until_stopped(service, lambda name: (directory / name).write_bytes(bytes(2 * MIB)))
