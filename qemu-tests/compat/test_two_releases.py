"""Nodes of a released program and of the current one form one cluster. It is updated node by node
under client load, and a node of either release can join a cluster of the other.

Run this after every change to the messages between nodes or to the data on their disks:

    TROUSSEAU=target/x86_64-unknown-linux-gnu/debug/trousseau \
        pytest qemu-tests/compat/test_two_releases.py

The first run builds the released program (released/build) from the history in the clone.
"""

import itertools
import random
import subprocess
import threading
import time

import pytest

from cluster import Writers
from guests import HTTPD, counter_in, image, install
from history import FAILED
from home import Home, program, wait_until
from homes import Homes
from mixed_cluster import RECOVERY_TIMEOUT, MixedCluster
from replicated import append_and_sync, owner, shell_image
from samples import INLINE_MAX, KIB, MIB, PACKED_MAX, bytes_of, refused
from stored import RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASES, check, commit_of, fill, released_program
from variants import long

CLIENTS = 4
SIZES = [100, INLINE_MAX, 30 * KIB, PACKED_MAX, 200 * KIB, 5 * MIB]
WEIGHTS = [6, 3, 6, 3, 3, 1]
WARM_UP_ITERATIONS = 20
"""Each client runs this many iterations before the first update, without a pause."""
ATTEMPTS_MAX = 6
"""A client with several addresses makes this number of attempts before it gives up."""


class ExpectedObjects:
    """The objects that clients have stored and not deleted since, by key."""

    def __init__(self, cluster, pause):
        self.cluster, self.pause = cluster, pause
        self.lock = threading.Lock()
        self.checking = threading.Lock()  # Blocks new iterations, so that checks do not keep growing.
        self.bodies, self.deleted = {}, set()

    def call(self, rng, request):
        """Sends a request to any available node, and to another one after a failure."""
        for attempt in range(ATTEMPTS_MAX):
            home = rng.choice([home for home in self.cluster if home not in self.cluster.restarting])
            try:
                return request(home.s3)
            except FAILED:
                if attempt == ATTEMPTS_MAX - 1 or home not in self.cluster.restarting:
                    raise

    def work(self, number, iteration):
        """One iteration of a client: it stores, reads, and sometimes deletes."""
        with self.checking:
            rng, key = random.Random(f"{number} {iteration}"), f"{number}/{iteration:05}"
        (size,) = rng.choices(SIZES, WEIGHTS)
        body = bytes_of(size, key)
        self.call(rng, lambda s3: s3.put_object(Bucket="home", Key=key, Body=body))
        with self.lock:
            self.bodies[key] = body
        assert self.call(rng, lambda s3: s3.get_object(Bucket="home", Key=key)["Body"].read()) == body
        if iteration % 5 == 4:
            before = f"{number}/{iteration - 2:05}"
            with self.lock:
                del self.bodies[before]
            self.call(rng, lambda s3: s3.delete_object(Bucket="home", Key=before))
            with self.lock:
                self.deleted.add(before)
        if iteration >= WARM_UP_ITERATIONS:
            time.sleep(self.pause)

    def check(self):
        """Every node has everything that was acknowledged so far, and nothing that was deleted."""
        with self.lock:
            bodies, deleted = dict(self.bodies), set(self.deleted)
        for home in self.cluster:
            pages = home.s3.get_paginator("list_objects_v2").paginate(Bucket="home")
            listed = {entry["Key"] for page in pages for entry in page.get("Contents", [])}
            assert not deleted & listed, home.name
            for key, body in bodies.items():
                try:
                    found = key in listed and home.get(key) == body
                except home.s3.exceptions.NoSuchKey:
                    found = False
                assert found or key not in self.bodies, f"{key} on {home.name}"  # It may have been deleted in between.


@pytest.mark.parametrize(
    "old_program, pause", [(RELEASES[-1], 1), *(long(commit, 0.25) for commit in RELEASES)], indirect=["old_program"]
)
def test_cluster_is_updated_node_by_node_during_use(old_program, pause, report):
    with MixedCluster.of(3, builds=[old_program] * 3) as cluster:
        cluster[0].s3.create_bucket(Bucket="home")
        expected = ExpectedObjects(cluster, pause)
        with Writers(CLIENTS, expected.work) as writers:
            wait_until(
                lambda: min(writers.done) >= WARM_UP_ITERATIONS,
                RECOVERY_TIMEOUT,
                "the released program has stored something",
            )
            for number, home in enumerate(cluster):
                cluster.wait_until_caught_up()
                with cluster.without(home):
                    assert home.stop() == 0
                    home.program = program()
                    start = time.monotonic()
                    cluster.restart(number).wait_until_serving()
                report(f"{number + 1} of 3 updated; the last serves after {time.monotonic() - start:.1f} s")
                home.s3.create_bucket(Bucket=f"made-by-{number}")
                with expected.checking:
                    expected.check()
                assert not writers.failures
        cluster.wait_until_replicated(RECOVERY_TIMEOUT)
        expected.check()
        report(f"{len(expected.bodies)} objects exist, {len(expected.deleted)} were deleted")
        # The nodes that were updated earlier have all data without the node that was updated last.
        cluster[2].kill_tree()
        for key, body in expected.bodies.items():
            assert cluster[0].get(key) == body, key


def test_rollback_to_0_3_works_until_the_format_changes(tmp_path):
    def check_that_rollback_is_refused(home):
        home.switch_program(old_program, await_ready=False)
        wait_until(lambda: "has format 9" in home.log(), 30, home.log)
        home.kill_tree()
        home.program = program()
        check(home.run().s3, expected)

    old_program = released_program(RELEASE_0_3)
    with Home.start() as home:
        expected = fill(home, with_snapshot=False)
        home.run_json("backup", tmp_path / "backup")
        home.switch_program(old_program)
        check(home.s3, expected)
        home.switch_program(program())
        home.run_json("snapshot", "create", "moments")
        check_that_rollback_is_refused(home)
    with Home.start() as home:
        home.run_json("restore", tmp_path / "backup")  # It has a KMS key.
        check_that_rollback_is_refused(home)


def test_new_command_line_backs_up_a_node_of_0_3(tmp_path):
    with Home.start() as home:
        expected = fill(home, with_snapshot=False)
        home.switch_program(released_program(RELEASE_0_3))
        home.run_json("snapshot", "create", "moments")
        home.program = program()
        home.run_json("backup", tmp_path / "backup")
    with Home.start() as home:
        home.run_json("restore", tmp_path / "backup")
        check(home.s3, expected)


def test_new_command_line_installs_on_a_node_of_0_3(tmp_path):
    with Home() as home:
        home.program = released_program(RELEASE_0_3)
        home.run()
        home.program = program()
        install(home, "box", image(tmp_path / "box.tar", HTTPD), "--single-user")
        assert home.services()["box"]["state"] == "ready"
        home.run_json("backup", "--server", "box")


def test_two_releases_share_the_backups_of_an_application(tmp_path):
    with MixedCluster.of(2, builds=[released_program(RELEASE_0_3), program()]) as (old, new):

        def starts_after_restoring(backup):
            new.run_json("restore", "box", "--at", backup, "--yes", "--watch", 0)
            return new.trousseau("exec", "box", "--", "busybox", "cat", "/srv/starts").stdout

        install(old, "box", image(tmp_path / "box.tar", f"echo -n x >>/srv/starts; {HTTPD}"), "--local")
        first = old.run_json("backup", "--server", "box")["backup"]
        assert starts_after_restoring(first) == "xx"
        second = new.run_json("backup", "--server", "box")["backup"]
        assert "upgrade this node" in old.trousseau("restore", "box", "--at", second, "--yes").stderr
        assert old.run_json("backup", "--server", "box", "--keep", 1, "--former-nodes")["removed"] == [first]
        assert starts_after_restoring(second) == "xxx"


def test_nodes_of_two_releases_join_each_other(old_program, tmp_path):
    with MixedCluster.of(3, builds=[program(), old_program, program()]) as cluster:
        for number, home in enumerate(cluster):
            for size in SIZES:
                home.put(f"{number}/{size}", bytes_of(size, number))
        cluster.wait_until_each_reports(state="alive", behind=0)
        for home in cluster:
            for number, _ in enumerate(cluster):
                for size in SIZES:
                    assert home.get(f"{number}/{size}") == bytes_of(size, number)
        if commit_of(old_program) == RELEASE_0_1:
            check_that_imports_wait_for_the_upgrade(cluster[0])
            check_that_release_0_1_gets_nothing_new(cluster)
        elif commit_of(old_program) == RELEASE_0_2:
            check_that_imports_wait_for_the_upgrade(cluster[0])
            check_that_users_wait_for_the_upgrade(cluster[0])
        else:
            check_that_users_work_on_both_releases(cluster)
            refusal = cluster[0].trousseau("service", "install", counter_in(tmp_path)[0]).stderr
            assert "needs release 0.4 on all nodes" in refusal and "service run" in refusal
            check_that_an_application_moves_between_releases(cluster, tmp_path)


def check_that_users_work_on_both_releases(cluster):
    for name, creator, other in ("newer", cluster[0], cluster[1]), ("older", cluster[1], cluster[0]):
        creator.run_json("user", "invite", name, "--quota", "1MB")
        key = other.run_json("user", "key", "create", name, "laptop")
        creator.client(key).create_bucket(Bucket=f"{name}-files")
        other.client(key).put_object(Bucket=f"{name}-files", Key="k", Body=b"mine")
        assert creator.client(key).get_object(Bucket=f"{name}-files", Key="k")["Body"].read() == b"mine"
        other.run_json("user", "suspend", name)
        with refused("InvalidAccessKeyId", 403):
            creator.client(key).get_object(Bucket=f"{name}-files", Key="k")


def check_that_an_application_moves_between_releases(cluster, directory):
    install(cluster[0], "notes", shell_image(directory / "notes.tar"), "--disk", 128)
    refusal = install(cluster[0], "placed", directory / "notes.tar", "--in-zone", "z0", fails=True)
    assert "--in-zone, which needs release 0.4 on all nodes, but n1 runs" in refusal and "--anywhere" in refusal
    login = "--local", "--site=private", "--login=staff", "--require-login"
    refusal = install(cluster[0], "private", directory / "notes.tar", *login, fails=True)
    assert "--ldap, which needs release 0.4 on all nodes, but n1 runs" in refusal
    command = [cluster[0].program, "--data", cluster[1].data, "app", "install", directory / "notes.tar"]
    result = subprocess.run([*command, "--name", "own", "--local", "--yes"], capture_output=True, text=True)
    assert result.returncode == 1 and "or use --shared-network" in result.stderr, result.stderr
    visited = []
    for number in 1, 2:
        before = owner(cluster, "notes")
        visited.append(str(before))
        # With all nodes on 0.4, this record would have several frames.
        script = f"dd if=/dev/urandom of=/srv/{number} bs=1k count=150 conv=fsync; {append_and_sync(before, 'log')}"
        result = cluster[before].trousseau("exec", "notes", "--", "busybox", "sh", "-c", script)
        assert result.returncode == 0, result.stderr
        cluster[before].run_json("move", "notes", f"n{number}")
        assert owner(cluster, "notes") == number
        assert cluster[number].trousseau("exec", "notes", "--", "busybox", "cat", "/srv/log").stdout.split() == visited


def check_that_users_wait_for_the_upgrade(home):
    for command in ("user", "invite", "ana"), ("group", "create", "board"), ("bucket", "owner", "home", "--none"):
        done = home.trousseau(*command)
        assert done.returncode == 1 and "upgrade them first" in done.stderr, done.stderr
    # Older commands read the users, too.
    assert [row["who"] for row in home.run_json("explain", "home/0/100")] == ["everybody", "root"]
    assert [row["name"] for row in home.run_json("bucket", "key", "list", "home")] == ["root"]
    assert home.trousseau("backup", home.directory / "backup").returncode == 0


def check_that_imports_wait_for_the_upgrade(home):
    command = [home.program, "--data", home.data, "import", "--all"]
    done = subprocess.run(command, env=home.aws_variables, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1 and "upgrade them first" in done.stderr, done.stderr


def check_that_release_0_1_gets_nothing_new(cluster):
    """Data that release 0.1 cannot read is stored only after all nodes are updated."""
    home, old = cluster[0], cluster[1]
    home.s3.put_object(Bucket="home", Key="classed", Body=b"x", StorageClass="STANDARD_IA")
    assert home.s3.head_object(Bucket="home", Key="classed")["StorageClass"] == "STANDARD_IA"
    for node in cluster:  # The old release has no storage classes, and leads some shards.
        assert node.s3.list_objects_v2(Bucket="home", Prefix="classed")["KeyCount"] == 1
    ownership = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    client = home.client()  # It does not retry refused requests.
    with refused("ServiceUnavailable", 503):
        client.put_bucket_ownership_controls(Bucket="home", OwnershipControls=ownership)
    with refused("ServiceUnavailable", 503):
        client.put_object(Bucket="home", Key="classed", Body=b"y", ServerSideEncryption="aws:kms")
    assert old.get("classed") == b"x"


@pytest.mark.parametrize("old_program", [RELEASE_0_3], indirect=True)
def test_monitor_reads_through_a_leader_of_0_3(old_program, tmp_path):
    def subjects(home):
        return {one["subject"] for one in home.run_json("findings")["findings"]}

    with MixedCluster.of(2, builds=[old_program, program()]) as cluster:
        old, new = cluster
        install(old, "box", image(tmp_path / "box.tar", HTTPD), "--local")
        alert = f"backup of server box on {old.name}"
        wait_until(lambda: alert in subjects(old) & subjects(new), 60, "both nodes raise the alert")
        old.run_json("backup", "--server", "box")
        wait_until(lambda: alert not in subjects(new), 60, "the new node reads the time of the backup")
        wait_until(lambda: any(one["leader"] == old.name for one in new.cluster_status()["shards"]), 60, "0.3 leads")


@pytest.mark.long
def test_node_of_0_3_gets_only_site_rules_that_it_accepts(tmp_path):
    files = {"index.html": "", "_redirects": "/a?b /c\n/t /#:~:text=a\n/old /new", "_headers": "/* # all\n X-A: 1"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with Home.start(web_domains=[]) as home:
        home.run_json("site", "deploy", tmp_path, "--site", "choir")
        home.switch_program(released_program(RELEASE_0_3))
        _, headers, _ = home.visit("choir.localhost", "/old")
        assert (headers["Location"], headers["X-A"]) == ("/new", "1")
    with MixedCluster.of(2, builds=[released_program(RELEASE_0_3), program()]) as cluster:
        s3, website = cluster[1].s3, {"RedirectAllRequestsTo": {"HostName": "x.org/choir"}}
        s3.create_bucket(Bucket="choir")
        with refused("InvalidBucketState", 409):
            s3.put_bucket_website(Bucket="choir", WebsiteConfiguration=website)


class HomesWithOldNode(Homes):
    """The node n1 runs the last release."""

    def new_home(self):
        home = super().new_home()
        if len(self.homes) == 1:
            home.program = released_program(RELEASES[-1])
        return home


@pytest.mark.long
def test_nodes_of_two_releases_find_each_other_after_short_outages(report):
    def states(home):
        return {member["name"]: member["state"] for member in home.run_json("members")}

    def all_alive():
        return all(set(states(home).values()) == {"alive"} for home in homes)

    with HomesWithOldNode.of(3) as homes:
        for state, number in itertools.product(["suspect", "gone"], [1, 2]):
            home = homes[number]
            homes.cut_off([number])
            wait_until(lambda: states(homes[0])[home.name] == state, RECOVERY_TIMEOUT, f"{home.name} is {state}")
            time.sleep(4)  # Until gossip has stopped repeating the news.
            homes.heal()
            healed = time.monotonic()
            wait_until(all_alive, RECOVERY_TIMEOUT, "all nodes are alive again")
            report(f"{home.name} was {state}: all are alive after {time.monotonic() - healed:.0f} s")
            home.put(f"{state}/{number}", b"after")
            assert [other.get(f"{state}/{number}") for other in homes] == [b"after"] * 3
