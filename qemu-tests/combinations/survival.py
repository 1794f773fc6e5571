"""For operations on a whole cluster: things must keep their data, and also their restrictions."""

from samples import refused

from .things import (
    APPLICATIONS,
    DENIED,
    KINDS,
    PAGE,
    QUOTA,
    Application,
    Domain,
    Function,
    Member,
    Service,
    Site,
    User,
    anonymous_status,
    client,
)
from .world import TIMEOUT


def create_all(world):
    """One thing of each kind, with quotas and passwords, and a suspended user."""
    things = {kind: kind(world) for kind in KINDS}
    for kind, thing in things.items():
        if kind is not Service:
            thing.limit_owner()
        if kind in (Site, Domain, *APPLICATIONS):
            thing.set_password("--create")
    user = things[User]
    user.suspended = Member(world)
    user.owner.run("bucket", "share", user.bucket, "--user", user.suspended.name, "--read")
    world.run("user", "suspend", user.suspended.name)
    return things


def is_intact(thing):
    """The thing has its text, accepts a new one, and has the same rights and restrictions."""
    world = thing.world
    thing.expect(thing.text, within=TIMEOUT)
    previous = thing.change()
    if isinstance(thing, Service):
        return
    assert thing.owner.can_log_in()
    assert anonymous_status(world, thing.bucket) in DENIED
    with refused("QuotaExceeded"):
        thing.owner.s3.put_object(Bucket=thing.bucket, Key="large", Body=bytes(QUOTA + 1))
    if thing.password:
        assert world.visit(thing.host)[0] == 401
    match thing:
        case Site():
            world.run("site", "rollback", "--site", thing.site)
            assert thing.read() == previous
        case Function():
            assert thing.put(1) == 200
            thing.owner.s3.head_object(Bucket=thing.programs, Key="programs/probe")
        case Application():
            client(world, thing.key()).put_object(Bucket=thing.bucket, Key=PAGE)
        case User():
            assert thing.suspended.read(thing.bucket) == 403 and not thing.suspended.can_log_in()
            world.run("user", "resume", thing.suspended.name)
            assert thing.suspended.read(thing.bucket) == thing.text
        case Domain():
            thing.owner.run("domain", "verify", thing.host)
            thing.delete()
            thing.expect(404)
