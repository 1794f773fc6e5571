"""`upgrade`: the last release creates the things, and this program takes over."""

import shutil
from contextlib import contextmanager

from home import program, wait_until
from stored import RELEASES, released_program

from ..survival import create_all, is_intact
from ..table import Column
from ..things import APPLICATIONS, KINDS, Site
from ..world import TIMEOUT, World


@contextmanager
def upgraded_node():
    with World() as world:
        installed = world.directory / "trousseau"
        shutil.copy(released_program(RELEASES[-1]), installed)
        world.start(built=installed)
        things = create_all(world)
        for kind in APPLICATIONS:
            world.run("backup", "--server", things[kind].name)
        world.run("snapshot", "create", things[Site].bucket, "--name", "old")
        for thing in things.values():
            thing.saved_text = thing.text
        old_pid = world.home.pid("init")
        installed.unlink()
        shutil.copy(program(), installed)
        world.run("upgrade")
        wait_until(lambda: world.home.processes(TIMEOUT).get("init", old_pid) != old_pid, TIMEOUT, "it restarts")
        world.home.wait_until_serving(TIMEOUT)
        assert "upgrade" not in world.home.run_json("status"), "the node has rolled back"
        yield things


column = Column("upgrade", upgraded_node)
column.works(*KINDS)(is_intact)


@column.works(*APPLICATIONS)
def returns_to_an_old_backup(app):
    app.change()
    app.world.run("restore", app.name, "--at", "now", "--yes", "--watch", 0)
    app.expect(app.saved_text)


@column.works(Site)
def returns_to_an_old_snapshot(site):
    site.change()
    site.world.run("snapshot", "restore", site.bucket, "old")
    assert site.read() == site.saved_text
