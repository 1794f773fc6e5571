"""`user suspend` of the member whom a thing belongs to."""

from console import command

from ..table import Column
from ..things import APPLICATIONS, DENIED, PAGE, Bucket, Domain, Function, Group, Service, Site, User, client

column = Column("suspension")
column.no_meaning(Service, "it belongs to the operator, and has no right that comes from a user")


def suspend(member):
    member.world.run("user", "suspend", member.name)


@column.works(Bucket, User)
def locks_the_owner_out_until_resumed(thing):
    suspend(thing.owner)
    assert thing.read() == 403 and not thing.owner.can_log_in()
    thing.world.run("user", "resume", thing.owner.name)
    assert thing.read() == thing.text and thing.owner.can_log_in()


@column.works(User)
def outlasts_a_restore(user):
    target = user.world.back_up("--bucket", user.bucket)
    suspend(user.owner)
    user.world.run("restore", target, "--bucket", user.bucket, "--with-keys")
    assert user.read() == 403 and not user.owner.can_log_in()


@column.works(Site, Domain)
def stays_online_until_the_operator_ends_it(thing):
    suspend(thing.owner)
    command(thing.world.home, thing.owner.session, "bucket", "website", thing.bucket, "--none")
    assert thing.read() == thing.text
    thing.world.run("bucket", "website", thing.bucket, "--none")
    thing.expect(404)


@column.works(Function)
def runs_until_the_operator_denies_it(function):
    suspend(function.owner)
    assert (function.read(), function.put(1)) == (function.text, 200)
    assert function.owner.read(function.programs, "programs/probe") == 403
    function.world.run("function", "deny", function.bucket)
    function.expect(*DENIED)


@column.works(*APPLICATIONS)
def keeps_its_right_on_the_bucket(app):
    suspend(app.owner)
    client(app.world, app.key()).put_object(Bucket=app.bucket, Key=PAGE)


@column.works(Group)
def affects_only_the_suspended_user(group):
    suspend(group.owner)
    group.change()
    suspend(group.member)
    assert group.read() == 403
