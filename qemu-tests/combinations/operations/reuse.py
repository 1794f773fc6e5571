"""Reuse of a name: a new thing gets nothing from a deleted namesake, unless that is documented."""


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
    LocalApp,
    Member,
    ReplicatedApp,
    Service,
    Site,
    User,
    anonymous_status,
    delete_bucket,
    object_names,
    read_object,
)

column = Column("reuse")


@column.works(Bucket)
def inherits_no_rights_and_no_backup(old):
    world = old.world
    old.owner.s3.put_object(Bucket=old.name, Key="diary")
    old.owner.run("bucket", "website", old.name, "--public")
    target = world.back_up("--bucket", old.name)
    old.delete()
    new = Bucket(world, old.name)
    world.refuse("restore", target, "--bucket", old.name, "--with-keys", because="another bucket has this name")
    assert (old.read(), anonymous_status(world, new.name), object_names(world, new.name)) == (403, 403, [PAGE])


@column.works(Bucket)
def public_namesake_gets_no_private_backup(old):
    world = old.world
    target = world.back_up("--bucket", old.name)
    old.delete()
    world.run("bucket", "create", old.name)
    world.run("bucket", "website", old.name, "--public")
    world.attempt("restore", target, "--bucket", old.name)
    assert anonymous_status(world, old.name) in DENIED


@column.works(Bucket)
def inherits_no_access_log(old):
    world, home = old.world, old.world.home
    kept = Bucket(world)
    sources = {world.new_name("logged"): target for target in (old, kept)}
    for source, target in sources.items():
        home.s3.create_bucket(Bucket=source)
        logging = {"LoggingEnabled": {"TargetBucket": target.name, "TargetPrefix": "log/"}}
        home.s3.put_bucket_logging(Bucket=source, BucketLoggingStatus=logging)
    old.delete()
    new = Bucket(world, old.name)
    for source in sources:
        home.put("diary", bucket=source)
    home.restart_service("s3-frontend")  # It delivers the logs when it stops.
    assert object_names(world, kept.name) != [PAGE]
    assert object_names(world, new.name) == [PAGE]


@column.works(Site)
def inherits_no_password_and_no_deploy(old):
    old.set_password()
    old.delete()
    new = Site(old.world, old.name)
    new.world.refuse("site", "rollback", "--site", new.name, because="no earlier deploy")
    assert new.read() == new.text


@column.works(Function)
def inherits_no_program_and_no_deployer(old):
    world = old.world
    both = ["--bucket", old.bucket, "--bucket", old.programs]
    target = world.back_up(*both)
    delete_bucket(world, old.bucket)
    new = Bucket(world, old.bucket)
    world.run("function", "allow", old.bucket)
    world.refuse("restore", target, *both, "--with-keys", because="another bucket has this name")
    assert new.owner.read(old.programs, "programs/probe") == 404
    old.expect(*DENIED)
    old.change()
    assert old.owner.read(old.programs, "programs/probe") == 403


@column.works(*APPLICATIONS)
def inherits_the_data_but_no_rights(app):
    app.delete()
    app.install("--site", app.site)
    app.expect(app.text)
    assert app.shell("echo $AWS_ACCESS_KEY_ID") == ""


@column.works(ReplicatedApp)
def inherits_nothing_from_a_deleted_volume(app):
    app.delete()
    app.world.run("volume", "delete", app.name, "--yes")
    app.install("--site", app.site)
    app.expect("")


@column.works(*APPLICATIONS)
def gets_no_right_on_a_namesake_of_its_bucket(app):
    world = app.world
    world.run("backup", "--server", app.name)
    delete_bucket(world, app.bucket)
    Bucket(world, app.bucket)
    for words in ["update", app.name], ["restore", app.name, "--at", "now", "--yes", "--watch", 0]:
        world.attempt(*words)
        app.expect(app.text)
        assert read_object(world, app.key(), app.bucket) == 403


@column.works(LocalApp)
def does_not_take_the_name_of_a_site_or_a_service(app):
    world = app.world
    site, service = Site(world), Service(world)
    install = "install", world.image, "--yes"
    world.refuse(*install, "--name", app.name, "--site", site.name, because="belongs to the bucket")
    world.refuse(*install, "--name", service.name, because="name of another service")
    for thing in app, site, service:
        thing.expect(thing.text)


@column.works(Service)
def inherits_the_data(service):
    service.delete()
    service.manifest.write_text(service.manifest.read_text().replace("rank = 50", "rank = 51"))
    service.world.run("run", service.manifest)
    service.expect(service.text)


@column.works(User, Group)
def inherits_no_bucket_even_from_a_backup(old):
    world = old.world
    target = world.back_up("--bucket", old.bucket)
    old.delete()
    new = type(old)(world, old.name)
    newcomer = new.member if isinstance(new, Group) else new.owner
    assert newcomer.read(old.bucket) == 403
    world.attempt("restore", target, "--bucket", old.bucket, "--with-keys")
    assert newcomer.read(old.bucket) == 403


@column.works(User)
def inherits_no_grant_of_an_acl(old):
    world, other = old.world, Bucket(old.world)
    user_id = old.owner.s3.list_buckets()["Owner"]["ID"]
    ownership = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    other.owner.s3.put_bucket_ownership_controls(Bucket=other.name, OwnershipControls=ownership)
    other.owner.s3.put_object_acl(Bucket=other.name, Key=PAGE, GrantRead=f'id="{user_id}"')
    assert old.owner.read(other.name) == other.text
    old.delete()
    assert Member(world, old.name).read(other.name) == 403


@column.works(Domain)
def needs_a_new_proof(old):
    world = old.world
    delete_bucket(world, old.bucket)
    site = Site(world, old.bucket)
    world.attempt("domain", "verify", old.host)
    site.owner.run("domain", "add", old.host, "--site", site.name)
    command(world.home, site.owner.session, "domain", "verify", old.host)
    assert old.read() == 404
    Domain(world, old.name)
