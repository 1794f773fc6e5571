"""Files are read from the snapshots of a running application's volume; its caches stay local."""

import hashlib
import json
import os
import re

import pytest

from cluster import Cluster
from guests import install
from home import Home, wait_until
from replicated import owner, shell_image

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")

BUCKET = "trousseau-app-box-volume"
TREE = """mkdir -p /srv/tree/many; cd /srv/tree
for n in $(seq 100); do echo $n > many/$(printf %080d $n); done
for n in $(seq 9); do echo $n | dd of=sparse bs=64k seek=$n conv=notrunc; done
head -c 300001 /dev/urandom > random; ln random hard; chown 999:998 random; chmod 4750 random
fallocate -l 100000 allocated; mkfifo pipe; touch -t 200102030405 $(printf 'odd\\033\\377')
ln -s /etc link; ln -s $(printf %0100d 1) long-link; sync
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Home.start() as home:
        image = shell_image(tmp_path_factory.mktemp("image") / "box.tar")
        install(home, "box", image, "--replicated", "--disk", 128, "--cache", "/srv/thumbs/")
        yield home


def attempt(home, script):
    return home.trousseau("app", "exec", "box", "--service", "box", "--", "busybox", "sh", "-ec", script, within=120)


def run(home, script):
    wait_until(lambda: attempt(home, "true").returncode == 0, 120, home.log)
    result = attempt(home, script)
    assert result.returncode == 0, result
    return result.stdout


def export(home, path, to, at="latest", status=0):
    result = home.trousseau("app", "volume", "export", "box", to, "--path", path, "--at", at, within=120)
    assert result.returncode == status, result
    return result.stderr


def files(home, path):
    return {row["name"]: row for row in home.run_json("app", "volume", "files", "box", "--path", path)}


def assert_copied(sums, directory):
    for digest, name in map(str.split, sums.splitlines()):
        assert hashlib.md5((directory / name).read_bytes()).hexdigest() == digest, name


def test_file_is_copied_while_the_application_runs(node, tmp_path):
    pid = node.pid("box")
    run(node, "echo old > /srv/page")
    node.run_json("app", "backup", "box")
    run(node, "rm /srv/page; echo new > /srv/fresh; sync /srv/fresh")  # only the journal has this
    export(node, "/srv/page", tmp_path / "page", "now")
    export(node, "/srv/fresh", tmp_path / "fresh")
    assert "already exists" in export(node, "/srv/fresh", tmp_path / "page", status=1)
    assert "does not exist" in export(node, "/srv/page", tmp_path / "none", status=1)
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"page": "old\n", "fresh": "new\n"}
    assert files(node, "srv/fresh")["fresh"]["size_bytes"] == 4
    run(node, "echo more >> /srv/fresh; sync /srv/fresh")
    assert node.pid("box") == pid
    assert "reading-" not in str(node.run_json("snapshot", "list", BUCKET))


def test_tree_keeps_attributes_and_links_are_not_followed(node, tmp_path):
    sums = run(node, TREE + "md5sum sparse random allocated many/*")
    export(node, "srv/tree", tree := tmp_path / "tree")
    assert_copied(sums, tree)
    hard = (tree / "hard").stat()
    assert (hard.st_nlink, hard.st_uid, hard.st_gid, hard.st_mode & 0o7777) == (2, 999, 998, 0o750)
    assert (tree / "odd\x1b\udcff").stat().st_mtime == 981173100
    assert [os.readlink(tree / name) for name in ("link", "long-link")] == ["/etc", f"{1:0100}"]
    listing = node.trousseau("app", "volume", "files", "box", "--path", "srv/tree").stdout
    assert "odd\ufffd\ufffd" in listing and "/etc" in listing
    assert "symbolic link" in export(node, "srv/tree/link/passwd", tmp_path / "none", status=1)
    assert "not a regular file" in export(node, "srv/tree/link", tmp_path / "none", status=1)


def test_cache_is_not_stored_and_is_emptied_by_a_start(node, tmp_path):
    def stored_bytes():
        return sum(one["Size"] for one in node.s3.list_objects_v2(Bucket=BUCKET)["Contents"])

    before = stored_bytes()
    run(node, "head -c 8m /dev/urandom > /srv/thumbs/a; sync /srv/thumbs/a; sync")
    assert stored_bytes() - before < 1 << 20
    assert files(node, "srv/thumbs") == {}
    assert node.run_json("app", "list")[0]["caches"] == ["/srv/thumbs"]
    assert "is a cache" in node.trousseau("app", "volume", "import", "box", tmp_path, "--path", "/srv/thumbs").stderr
    assert "absolute path" in node.trousseau("app", "set", "box", "--cache", "/a/../..").stderr
    node.kill("box")
    wait_until(lambda: attempt(node, "test ! -e /srv/thumbs/a").returncode == 0, 120, node.log)


@pytest.mark.long
def test_restart_empties_a_cache_above_the_limit(node):
    run(node, "true")
    attempt(node, "fallocate -l 300000000 /srv/thumbs/huge")
    wait_until(lambda: "stores more than 128 MiB" in node.log(), 60, node.log)
    node.run_json("app", "restart", "box")
    assert run(node, "ls /srv/thumbs") == ""


def test_other_files_are_rescued_after_a_loss(node, tmp_path):
    def chunks():
        return {path for path in (node.data / "blocks").rglob("*") if 256 << 10 < path.stat().st_size < 257 << 10}

    sums = run(node, "mkdir /srv/rescue; cd /srv/rescue; echo a > a; touch lost; echo z > z; sync; md5sum a z")
    before = chunks()
    run(node, "head -c 4m /dev/urandom > /srv/rescue/lost; sync")
    for path in chunks() - before:
        path.unlink()
    errors = export(node, "srv/rescue", tmp_path / "rest", status=1)
    assert re.findall('"(.*)": no reachable node', errors) == ["/srv/rescue/lost"], errors
    assert sorted(os.listdir(tmp_path / "rest")) == ["a", "z"]
    assert_copied(sums, tmp_path / "rest")


@pytest.mark.long
def test_files_and_compose_caches_in_a_cluster(tmp_path):
    box = {"image": "box:1", "volumes": ["data:/srv", "declared:/a", "chosen:/b"]}
    compose = tmp_path / "compose.yaml"
    compose.write_text(json.dumps({"services": {"box": box}, "volumes": {"declared": {"x-cache": True}}}))
    options = [compose, shell_image(tmp_path / "box.tar", name="box:1"), "--disk", 40960, "--cache"]
    with Cluster.of(3) as cluster:
        first, second, _ = cluster
        assert "no container mounts" in install(first, "box", *options, "typo", fails=True)
        assert "at each start: chosen, declared" in install(first, "box", *options, "chosen")
        assert owner(cluster, "box") == 0
        # The journal wraps around, and revokes blocks.
        run(first, "cd /srv; for n in $(seq 9); do mkdir $(seq 1000); sync .; rmdir *; sync .; done")
        sums = run(first, "cd /srv; for n in $(seq 30); do mkdir $n; echo $n > $n/f; sync $n/f; done; md5sum */f")
        export(second, "data", tmp_path / "data")
        assert_copied(sums, tmp_path / "data")
        assert list(files(second, "/")) == ["data"]

        for name in "n1", "n0":
            run(first, "touch /a/old /b/old")
            first.run_json("app", "move", "box", name)
            assert run(first, "find /a /b -type f") == ""
        run(first, "touch /a/old /b/old")
        first.run_json("app", "backup", "box")
        first.run_json("app", "rollback", "box", "--at", "now", "--yes", "--watch", 0)
        assert run(first, "find /a /b -type f") == ""
        first.run_json("app", "set", "box", "--no-cache", "chosen", "--yes", "--watch", 0)
        second.run_json("app", "uninstall", "box")
        wait_until(lambda: not any(list(home.data.glob("scratch:box:*/scratch")) for home in cluster), 60, first.log)
        assert list(files(second, "/")) == ["chosen", "data"]
