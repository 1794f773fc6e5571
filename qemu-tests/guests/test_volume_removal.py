"""`app withdraw` and `app uninstall` tell the truth about nodes that are busy, offline or older."""

import fcntl
import os
from contextlib import contextmanager

import pytest

from cluster import Cluster
from guests import install
from home import program, wait_until
from mixed_cluster import MixedCluster
from ports import free_port
from replicated import owner, shell_image
from stored import RELEASE_0_3, released_program

pytestmark = [pytest.mark.long, pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")]


@contextmanager
def busy(home):
    """The node applies no changes, as during another command."""
    with open(home.data / "servers.d/change") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def install_on_first(cluster, name, tmp_path):
    options = ["--listen", f"127.0.0.1:{free_port()}", "--internet", "--disk", 128]
    install(cluster[0], name, shell_image(tmp_path / f"{name}.tar"), *options)
    assert owner(cluster, name) == 0


def pid_of(home, name):
    return home.services().get(name, {}).get("pid")


def test_commands_fail_while_the_application_still_runs(tmp_path):
    with Cluster.of(3) as cluster:
        runner, other, _ = cluster
        install_on_first(cluster, "blog", tmp_path)
        with busy(runner):
            for command in (["withdraw", "blog", "--internet"], ["uninstall", "blog"]):
                result = other.trousseau("app", *command, within=120)
                assert result.returncode == 1 and "the change is stored" in result.stderr, result
        wait_until(lambda: "blog" not in runner.services(), 60, "the node applies the stored change")


def test_uninstall_reports_that_a_node_has_not_removed_it(tmp_path):
    def is_delayed(home, name):
        result = home.trousseau("app", "uninstall", name, within=120)
        assert result.returncode == 0 and not pid_of(runner, name), result
        return "will remove it later" in result.stdout

    with Cluster.of(3) as cluster:
        runner, other, third = cluster
        for name in ("blog", "wiki", "shop"):
            install_on_first(cluster, name, tmp_path)
        assert not is_delayed(other, "blog")
        with busy(third):
            assert is_delayed(runner, "wiki")
        third.kill_tree()
        assert is_delayed(other, "shop")
        cluster.restart(2)
        wait_until(lambda: not {"wiki", "shop"} & set(third.services()), 60, "the third node removes them")


def test_commands_wait_for_a_node_of_0_3(tmp_path):
    with MixedCluster.of(3, builds=[released_program(RELEASE_0_3), program(), program()]) as cluster:
        old, new, _ = cluster
        install_on_first(cluster, "blog", tmp_path)
        new.run_json("app", "withdraw", "blog", "--internet")
        assert "internet" not in old.trousseau("app", "show", "blog").stdout
        new.run_json("app", "uninstall", "blog")
        assert not pid_of(old, "blog")
