"""Replicated applications after the loss and revocation of the node that installed them."""

import os

import pytest

from cluster import Sites
from guests import install
from home import wait_until
from replicated import crash_loops, output, owner, shell_image

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")


def run(home, name, script):
    return output(f"127.0.0.1:{home.web_port}", script, host=f"{name}.localhost")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    file = shell_image(tmp_path_factory.mktemp("images") / "1.tar")
    with Sites.of(3) as cluster:
        for name, options in ("box", []), ("plain", ["--single-user"]):
            install(cluster[0], name, file, "--site", name, "--disk", 128, *options)
            owner(cluster, name)
        for name in "box", "plain":
            run(cluster[0], name, "echo synced >>/srv/page; sync")
        cluster[0].kill_tree()
        wait_until(lambda: all(owner(cluster, name, 1) for name in ("box", "plain")), 120, "the failover")
        cluster[2].run_json("node", "revoke", "n0")
        yield cluster


def test_write_before_sync_survives(cluster):
    assert [run(cluster[1], name, "cat /srv/page") for name in ("box", "plain")] == ["synced"] * 2


def test_new_leader_knows_the_applications_at_once(cluster):
    def leads(home):
        return home.run_json("shards")[0]["leader"]

    def has_answered():
        done = cluster[2].trousseau("move", "plain", "n2")
        assert "no replicated application" not in done.stderr and "has not installed" not in done.stderr
        return done.returncode == 0

    wait_until(lambda: next(filter(leads, cluster[1:]), None), 60, "shard 0 has a leader").kill("metadata")
    wait_until(has_answered, 120, "the application has moved", interval_max=0.1)


def test_other_nodes_update_move_and_roll_back(cluster, tmp_path):
    _, second, third = cluster
    run(third, "box", "echo old >/srv/note")
    serve = "httpd -p 8080 -h /www; echo new >/srv/note"
    install(third, "box", shell_image(tmp_path / "2.tar", f"{serve}; sleep 3; exit 1"), fails=True)
    assert run(third, "box", "cat /srv/note") == "old"

    fragile = f"{serve}; trap exit TERM; until test -e /srv/fail; do sleep 0.2; done; exit 1"
    install(third, "box", shell_image(tmp_path / "3.tar", fragile), "--watch", 1)
    # The second node joined earlier, so it trusts the third only because the first did.
    owner(cluster, "box", 1)
    third.run_json("move", "box", "n1")
    assert run(third, "box", "cat /srv/note") == "new"

    second.trousseau("exec", "box", "--", "busybox", "touch", "/srv/fail")
    wait_until(lambda: crash_loops(third) == ["box"], 60, second.log)
    wait_until(
        lambda: {row["name"]: row["state"] for row in third.run_json("apps")}["box"] == "crashing", 30, third.log
    )
    second.run_json("restore", "box", "--at", "previous", "--yes", "--watch", 0)
    assert run(third, "box", "cat /srv/note") == "old"
    wait_until(lambda: not crash_loops(third), 60, "the alert is resolved")
