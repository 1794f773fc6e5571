"""`snapshot create` and `snapshot restore`; for applications, `backup --server` and
`restore --at`."""

from console import command

from ..table import Column
from ..things import APPLICATIONS, PAGE, Bucket, Domain, Function, Group, ReplicatedApp, Service, Site, User

column = Column("snapshot")


@column.works(Bucket, Site, Domain)
def goes_back_and_forth(thing):
    thing.owner.run("snapshot", "create", thing.site, "--name", "monday")
    saved = thing.change()
    undo = thing.owner.run("snapshot", "restore", thing.site, "monday")["before"]
    assert thing.read() == saved
    thing.owner.run("snapshot", "restore", thing.site, undo)
    assert thing.read() == thing.text
    thing.change()


@column.works(Site)
def brings_back_pruned_deploys_and_the_live_one(site):
    world, first = site.world, site.change()
    second = site.change()
    world.run("site", "rollback", "--site", site.name)
    world.run("snapshot", "create", site.name, "--name", "monday")
    site.change()
    world.run("site", "prune", "--site", site.name, "--keep", 1)
    world.run("snapshot", "restore", site.name, "monday", "--prefix", "uploads/")
    assert site.read() == site.text
    world.run("snapshot", "restore", site.name, "monday")
    assert site.read() == second
    world.run("site", "prune", "--site", site.name, "--keep", 3)
    world.run("site", "rollback", "--site", site.name)
    assert site.read() == first


@column.works(Function)
def program_has_its_own_snapshots(function):
    world = function.world
    for bucket in function.bucket, function.programs:
        world.run("snapshot", "create", bucket, "--name", "monday")
    saved = function.change()
    assert function.put(1) == 200
    world.run("snapshot", "restore", function.bucket, "monday")
    assert (function.owner.read(function.bucket, "written"), function.read()) == (404, function.text)
    world.run("snapshot", "restore", function.programs, "monday")
    function.expect(saved)


@column.works(*APPLICATIONS)
def resets_the_data_but_not_the_rights(app):
    world = app.world
    app.owner.s3.put_object(Bucket=app.bucket, Key=PAGE)
    world.run("backup", "--server", app.name)
    saved = app.change()
    world.run("withdraw", app.name, "--bucket", app.bucket)
    world.run("restore", app.name, "--at", "now", "--yes", "--watch", 0)
    app.expect(saved)
    assert app.shell("echo $AWS_ACCESS_KEY_ID") == ""


@column.works(ReplicatedApp)
def restores_a_snapshot_of_its_bucket(app):
    app.world.run("backup", "--server", app.name)
    app.change()
    app.world.run("snapshot", "create", app.volume, "--name", "monday")
    saved = app.change()
    app.world.run("restore", app.name, "--at", "now", "--yes", "--watch", 0)
    app.expect(saved)


@column.refused(Service)
def has_no_snapshots(service):
    service.world.refuse("snapshot", "create", service.name, because="no bucket")
    service.expect(service.text)


@column.works(User)
def previous_owner_gets_nothing_back(user):
    world = user.world
    user.owner.run("snapshot", "create", user.bucket, "--name", "monday")
    saved = user.change()
    world.run("bucket", "owner", user.bucket, "--none")
    command(world.home, user.owner.session, "snapshot", "restore", user.bucket, "monday")
    assert world.home.get(PAGE, user.bucket).decode() == user.text
    world.run("snapshot", "restore", user.bucket, "monday")
    assert (world.home.get(PAGE, user.bucket).decode(), user.read()) == (saved, 403)


@column.works(Group)
def needs_the_right_owner(group):
    group.owner.run("snapshot", "create", group.bucket, "--name", "monday")
    saved = group.change()
    command(group.world.home, group.member.session, "snapshot", "restore", group.bucket, "monday")
    assert group.read() == group.text
    group.owner.run("bucket", "share", group.bucket, "--group", group.name, "--read", "--write", "--owner")
    group.member.run("snapshot", "restore", group.bucket, "monday")
    assert group.read() == saved
