"""Installed servers whose data is on one node only: what `status` reports about them, and which of
their backups a node may remove."""

import pytest

from cluster import Cluster
from guests import HTTPD, get, image, install
from home import wait_until
from ports import free_port


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    file = image(tmp_path_factory.mktemp("db") / "db.tar", f"echo -n x >>/srv/starts; {HTTPD}")
    with Cluster.of(2) as cluster:
        install(cluster[0], "db", file)
        yield cluster


def wait_for_finding(node, text):
    """Waits for a finding with this text; returns the cluster's state and the finding."""

    def found():
        cluster = node.cluster_status()
        return next(((cluster, item) for item in cluster.get("findings", []) if text in item["what"]), None)

    return wait_until(found, 60, lambda: node.trousseau("status").stdout)


def test_status_on_every_node_reports_the_local_server(nodes):
    for node in nodes:
        cluster, finding = wait_for_finding(node, "application db is on n0 only. It has no backup.")
        assert not cluster["safe"] and "z0" in cluster["losses"]["data"]
        assert cluster["summary"].startswith("The application db has its data on one node only.")
        assert "on n0: `trousseau app backup db`" in finding["do"]
    nodes[0].run_json("backup", "--server", "db")
    cluster, finding = wait_for_finding(nodes[1], "application db is on n0 only. Its last backup was made")
    assert finding["level"] == "note" and "one node only" in cluster["summary"]


def test_returning_node_keeps_the_backups_of_its_replacement(nodes):
    (returning, replacement), address = nodes, f"127.0.0.1:{free_port()}"
    old = returning.run_json("backup", "--server", "db", "--keep", 1)["backup"]
    replacement.run_json("restore", "db", "--at", "now", "--listen", address, "--yes", "--watch", 0)
    starts = get(address, "starts")
    new = replacement.run_json("backup", "--server", "db")["backup"]
    returning.run_json("backup", "--server", "db", "--keep", 1)
    assert new not in returning.run_json("backup", "--server", "db", "--keep", 1, "--former-nodes")["removed"]
    assert "no backup at or before" in replacement.trousseau("restore", "db", "--at", old).stderr
    replacement.run_json("restore", "db", "--at", new, "--yes", "--watch", 0)
    assert get(address, "starts") == starts + "x"
    returning.run_json("uninstall", "db")
    wait_until(lambda: "on n0 only" not in replacement.trousseau("status").stdout, 60, "n0 has no server")


def test_damaged_backup_changes_nothing_and_the_next_one_is_whole(nodes, tmp_path):
    node, address, bucket = nodes[1], f"127.0.0.1:{free_port()}", {"Bucket": "trousseau-servers"}
    install(node, "pad", image(tmp_path / "pad.tar", f"echo -n x >>/srv/starts; {HTTPD}"), "--listen", address)
    node.run_json("app", "backup", "pad")
    (pack,) = node.s3.list_objects_v2(**bucket, Prefix="pad/packs/")["Contents"]
    content = bytearray(node.s3.get_object(**bucket, Key=pack["Key"])["Body"].read())
    content[len(content) // 2] ^= 1
    node.s3.put_object(**bucket, Key=pack["Key"], Body=content)
    rollback = ("app", "rollback", "pad", "--at", "now", "--yes", "--watch", 0)
    assert "is damaged" in node.trousseau(*rollback).stderr
    assert get(address, "starts") == "xx"
    node.run_json("app", "backup", "pad")
    node.run_json(*rollback)
    assert get(address, "starts") == "xxx"
