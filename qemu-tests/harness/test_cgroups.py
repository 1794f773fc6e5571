"""The harness removes the cgroups of the nodes that it has killed."""

import os

import pytest

import cgroups
from home import Home, wait_until


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create cgroups")
def test_cgroups_are_removed_after_the_node_has_ended():
    with Home.start(user="root") as home:
        [name] = cgroups.of_node([home.pid("metadata")])
        before = cgroups.directories(name)
        assert before and not cgroups.remove(name) and set(before) <= set(cgroups.directories(name))

    def is_removed():
        home.end()
        return not cgroups.directories(name)

    wait_until(is_removed, 30, f"{name} is removed")
