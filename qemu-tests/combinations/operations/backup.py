"""`backup`: the cluster is lost, and a new one gets everything from the backup."""

from contextlib import contextmanager

from ..survival import create_all, is_intact
from ..table import Column
from ..things import Bucket, Domain, Function, Group, LocalApp, ReplicatedApp, Service, Site, User
from ..world import World


@contextmanager
def new_cluster_from_backup():
    with World() as world:
        world.start()
        things = create_all(world)
        world.run("backup", "--server", things[LocalApp].name)
        target = world.back_up()
        world.cluster.end()
        world.start()
        world.run("restore", target)
        yield things


column = Column("backup", new_cluster_from_backup)
column.works(Bucket, Site, Function, User, Group, Domain)(is_intact)


@column.works(LocalApp, ReplicatedApp)
def starts_with_its_data(app):
    app.world.run("restore", app.name, "--at", "now" if isinstance(app, LocalApp) else "latest", "--yes", "--watch", 0)
    is_intact(app)


@column.refused(Service)
def has_no_backup(lost):
    service = Service(lost.world)
    service.world.refuse("backup", "--server", service.name, because="no application")
    is_intact(service)
