"""`node revoke`: the first of three nodes creates the things, and is then lost for good."""

from contextlib import contextmanager

from home import wait_until_passes
from replicated import owner

from ..survival import create_all, is_intact
from ..table import Column
from ..things import Bucket, Domain, Function, Group, LocalApp, ReplicatedApp, Service, Site, User
from ..world import TIMEOUT, World


@contextmanager
def cluster_without_its_first_node():
    with World() as world:
        world.start(3)
        things = create_all(world)
        world.run("backup", "--server", things[LocalApp].name)
        owner(world.cluster, things[ReplicatedApp].name)
        world.home.kill_tree()
        world.home = world.cluster[1]
        wait_until_passes(lambda: world.run("node", "revoke", "n0"), TIMEOUT)
        world.home.wait_until_serving(TIMEOUT)
        yield things


column = Column("revocation", cluster_without_its_first_node)
column.works(Bucket, Site, Function, ReplicatedApp, User, Group, Domain)(is_intact)


@column.works(LocalApp)
def starts_on_another_node(app):
    app.world.run("restore", app.name, "--at", "now", "--yes", "--watch", 0)
    is_intact(app)


@column.works(ReplicatedApp)
def survivors_accept_changes_from_each_other(app):
    world = app.world
    world.run("withdraw", app.name, "--bucket", app.bucket)
    owner(world.cluster, app.name, standbys=1)
    world.run("move", app.name, "n2")
    assert owner(world.cluster, app.name, standbys=1) == 2
    app.expect(app.text)
    assert world.visit(app.host)[0] == 401


@column.works(Service)
def runs_on_another_node_without_its_data(service):
    assert Service(service.world, service.name).count == 2
