"""`publish` and `unpublish`."""

from browser import browse
from outside import DOMAIN

from ..table import Column
from ..things import (
    APPLICATIONS,
    DENIED,
    PAGE,
    Bucket,
    Domain,
    Function,
    Group,
    LocalApp,
    Service,
    Site,
    User,
    anonymous_status,
    object_names,
)

column = Column("publish")
column.no_meaning(Service, "it listens at the address in its manifest, and has no host name")
column.no_meaning(User, "a user has no content apart from their buckets")
column.no_meaning(Group, "a group has no content")


def browse_to(thing, path="/"):
    status, body, _ = browse(thing.world.https_port, thing.host, thing.world.authority.root, path)
    return status, body.decode()


def stays_private(world, bucket, reason):
    """No command that opens a bucket opens this one."""
    name = object_names(world, bucket)[-1]
    for words in ["publish", bucket], ["bucket", "website", bucket, "--public"], ["bucket", "public", bucket, "on"]:
        world.refuse(*words, because=reason)
        assert anonymous_status(world, bucket, name) in DENIED
        assert world.visit(f"{bucket}.{DOMAIN}", f"/{name}")[0] in DENIED


@column.works(Bucket, Site, Domain)
def opens_and_closes(thing):
    world = thing.world
    world.run("publish", thing.site)
    assert browse_to(thing) == (200, thing.text)
    world.run("unpublish", thing.site)
    assert thing.visit() in DENIED and anonymous_status(world, thing.bucket) == 403
    world.run("publish", thing.site)
    assert browse_to(thing) == (200, thing.text)


@column.works(Bucket)
def keeps_the_error_page_and_the_password(bucket):
    bucket.owner.run("bucket", "website", bucket.name, "--error", PAGE)
    bucket.set_password()
    bucket.world.run("publish", bucket.name)
    assert browse_to(bucket)[0] == 401 and anonymous_status(bucket.world, bucket.name) == 403
    assert bucket.world.visit(bucket.host, "/missing", password=bucket.password)[1] == bucket.text


@column.works(Function)
def serves_the_function_but_not_its_program(function):
    function.world.run("publish", function.bucket)
    assert browse_to(function, "/probe") == (200, function.text)
    stays_private(function.world, function.programs, "holds programs")


@column.works(*APPLICATIONS)
def serves_the_site_but_not_the_data(app):
    world = app.world
    # `--site` has published it. `publish` may refuse the name, but must not replace the site.
    world.attempt("publish", app.site)
    assert browse_to(app, "/cgi-bin/sh")[0] == 200 and app.read() == app.text
    world.run("backup", "--server", app.name)
    if isinstance(app, LocalApp):
        stays_private(world, "trousseau-servers", "holds programs")
    else:
        stays_private(world, app.volume, "holds the volume")
    world.refuse("unpublish", app.site, because="no bucket")
    world.run("withdraw", app.name, "--site")
    assert app.visit("/cgi-bin/sh") in DENIED
