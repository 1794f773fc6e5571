"""`site password`, and the password of a user."""

from logins import new_user

from ..table import Column
from ..things import (
    APPLICATIONS,
    Bucket,
    Domain,
    Function,
    Group,
    Member,
    Service,
    Site,
    User,
    anonymous_status,
    read_object,
)

column = Column("password")
column.no_meaning(Group, "only its members log in")


@column.works(Site, Domain, *APPLICATIONS)
def guards_the_host_until_it_is_removed(thing):
    world = thing.world
    thing.set_password()
    assert [world.visit(thing.host, password=wrong)[0] for wrong in (None, "wrong")] == [401, 401]
    thing.change()
    assert world.visit(thing.host)[0] == 401
    world.run("site", "password", "--site", thing.site, "--none")
    thing.password = None
    assert thing.read() == thing.text


@column.works(Bucket)
def closes_a_public_bucket_in_s3(bucket):
    world = bucket.world
    bucket.owner.run("bucket", "website", bucket.name, "--public")
    assert anonymous_status(world, bucket.name) == 200
    bucket.set_password()
    assert (anonymous_status(world, bucket.name), Member(world).read(bucket.name)) == (403, 403)
    assert world.visit(bucket.host)[0] == 401
    assert bucket.read() == bucket.visit() == bucket.text


@column.works(Function)
def guards_the_files_but_not_the_function(function):
    world = function.world
    function.owner.run("bucket", "website", function.bucket, "--public")
    function.set_password()
    assert world.visit(function.host, "/probe") == (200, function.text)
    assert function.put(1) == 200
    assert world.visit(function.host, "/written")[0] == 401


@column.refused(Service)
def has_no_site(service):
    service.world.refuse("site", "password", "--site", service.name, input="correct horse", because="no bucket")
    service.expect(service.text)


@column.works(User)
def recovery_replaces_it_and_ends_sessions(user):
    new_user(user.world.home, user.name, password="another password")
    assert read_object(user.world, user.owner.session, user.bucket) == 403
    assert not user.owner.can_log_in()
    user.owner.password = "another password"
    assert user.owner.can_log_in() and user.read() == user.text
