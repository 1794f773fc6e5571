"""Deleting a thing, or something that it depends on."""

from console import command

from ..table import Column
from ..things import (
    APPLICATIONS,
    DENIED,
    PAGE,
    Bucket,
    Domain,
    Function,
    Group,
    Member,
    Service,
    Site,
    User,
    delete_bucket,
    read_object,
)

column = Column("delete")


@column.works(Bucket, Site, Function, User, Group, Domain)
def ends_access(thing):
    thing.delete()
    thing.expect(*DENIED)


@column.works(Service)
def closes_its_port(service):
    service.delete()
    assert service.read() == "closed"


@column.works(*APPLICATIONS)
def ends_its_site_and_its_key(app):
    key = app.key()
    app.owner.s3.put_object(Bucket=app.bucket, Key=PAGE, Body="upload")
    assert read_object(app.world, key, app.bucket) == "upload"
    app.delete()
    assert app.visit("/cgi-bin/sh") == 404
    assert (read_object(app.world, key, app.bucket), app.owner.read(app.bucket)) == (403, "upload")


@column.works(*APPLICATIONS)
def is_manageable_without_its_bucket_and_key(app):
    world, key = app.world, app.key()
    delete_bucket(world, app.bucket)
    world.run("withdraw", app.name, "--bucket", app.bucket)
    world.run("key", "delete", key["access_key"])
    app.delete()
    assert app.visit("/cgi-bin/sh") == 404


@column.works(Function)
def ends_with_its_bucket(function):
    function.owner.s3.delete_bucket(Bucket=function.bucket)
    function.expect(404)
    assert function.owner.read(function.programs, "programs/probe") in DENIED


@column.refused(Domain)
def previous_owner_of_the_site_cannot_remove_it(domain):
    world, heir = domain.world, Member(domain.world)
    world.run("bucket", "owner", domain.bucket, heir.name)
    assert "failed" in command(world.home, domain.owner.session, "domain", "remove", domain.host)
    assert domain.read() == domain.text
    heir.run("domain", "remove", domain.host)
    domain.expect(404)
