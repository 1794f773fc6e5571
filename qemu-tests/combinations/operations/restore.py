"""`restore` and `app restore` into the cluster that made the backup, after a mistake."""

import os
import signal
import subprocess
import time

from outside import DOMAIN
from samples import MIB

from ..table import Column
from ..things import (
    DENIED,
    Bucket,
    Domain,
    Function,
    Group,
    LocalApp,
    ReplicatedApp,
    Service,
    Site,
    User,
    delete_bucket,
    empty_bucket,
)

column = Column("restore")


@column.works(Bucket, Site, Domain)
def brings_back_deleted_objects(thing):
    target = thing.world.back_up("--bucket", thing.bucket)
    empty_bucket(thing.world, thing.bucket)
    thing.expect(*DENIED)
    thing.world.run("restore", target, "--bucket", thing.bucket)
    thing.expect(thing.text)


@column.works(Bucket, Site, Function, Group, Domain)
def brings_back_its_deleted_bucket(thing):
    target = thing.world.back_up("--bucket", thing.bucket)
    if isinstance(thing, Function):
        thing.delete()
    delete_bucket(thing.world, thing.bucket)
    thing.expect(*DENIED)
    thing.world.run("restore", target, "--bucket", thing.bucket, "--with-keys")
    thing.expect(thing.text)
    thing.change()


@column.works(Function, User, Group)
def undoes_its_deletion(thing):
    target = thing.world.back_up("--bucket", thing.bucket)
    thing.delete()
    thing.expect(*DENIED)
    thing.world.run("restore", target, "--bucket", thing.bucket, "--with-keys")
    thing.expect(thing.text)
    thing.change()


@column.works(Function)
def starts_without_keys_once_it_is_allowed(function):
    world = function.world
    target = world.back_up("--bucket", function.bucket)
    delete_bucket(world, function.bucket)
    world.run("restore", target, "--bucket", function.bucket)
    world.run("function", "allow", function.bucket)
    function.expect(function.text)


@column.works(Site)
def survives_a_deploy_during_the_backup(site):
    world, home = site.world, site.world.home
    # The backup copies this bucket first, which leaves time to pause it.
    home.put("large", os.urandom(8 * MIB), bucket="archive")
    target = world.directory / world.new_name("backup")
    words = ["--data", home.data, "backup", target, "--bucket", "archive", "--bucket", site.name]
    with subprocess.Popen([home.program, *words]) as backup:
        try:
            while backup.poll() is None and not home.run_json("snapshot", "list", site.name):
                backup.send_signal(signal.SIGCONT)
                time.sleep(0.02)
                backup.send_signal(signal.SIGSTOP)
            saved = site.change()
        finally:
            backup.send_signal(signal.SIGCONT)
    assert backup.returncode == 0
    site.delete()
    world.run("restore", target, "--bucket", site.name)
    site.expect(saved)


@column.works(Site)
def copy_is_private(site):
    world, copy = site.world, f"{site.name}-copy"
    world.run("restore", world.back_up("--bucket", site.name), "--bucket", site.name, "--as", copy)
    assert world.visit(f"{copy}.{DOMAIN}")[0] in DENIED
    world.run("bucket", "public", copy, "on")
    assert world.visit(f"{copy}.{DOMAIN}") == (200, site.text)


@column.works(LocalApp, ReplicatedApp)
def brings_back_its_data(app):
    world = app.world
    world.run("backup", "--server", app.name)
    target = world.back_up("--bucket", "trousseau-servers" if isinstance(app, LocalApp) else app.volume)
    saved = app.change()
    app.delete()
    if isinstance(app, LocalApp):
        delete_bucket(world, "trousseau-servers")
    else:
        world.run("volume", "delete", app.name, "--yes")
    world.run("app", "restore", app.name, "--from", target, "--yes", "--watch", 0)
    app.expect(saved)


@column.refused(Service)
def has_no_backup(service):
    service.world.refuse("restore", service.name, "--at", "now", "--yes", because="no backup")
    service.expect(service.text)
