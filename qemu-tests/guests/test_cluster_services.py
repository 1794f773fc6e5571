"""`service install`: custom services that belong to the cluster."""

import subprocess

import pytest

from cluster import Cluster
from guests import HTTPD, compiled, counter_in, get, image, install
from home import Home, wait_until

# The nodes share one host, so this service has no listener. It writes its version to a file.
PROGRAM = r"""
#include <fcntl.h>
#include <poll.h>
#include <string.h>
#include <unistd.h>
static char packet[128 * 1024];
int main(void) {
    if (read(3, packet, sizeof packet) <= 0 || !strcmp(VERSION, "broken")) return 1;
    if (write(open("/version", O_WRONLY | O_CREAT | O_TRUNC, 0600), VERSION, strlen(VERSION)) < 0) return 1;
    if (strcmp(VERSION, "slow") && write(3, "\1\2\0\0", 4) < 0) return 1;
    for (struct pollfd start = {3, POLLIN, 0}; write(3, "\1\2\1", 3) > 0;)
        if (poll(&start, 1, 1000) && (read(3, packet, sizeof packet) <= 0 || packet[2] == 2)) break;
}
"""


@pytest.fixture(scope="module")
def service(tmp_path_factory):
    directory = tmp_path_factory.mktemp("services")

    def manifest(version, name="hello", rank=50, more=""):
        if not (source := directory / f"{version}.c").exists():
            source.write_text(f'#define VERSION "{version}"{PROGRAM}')
            compiled(source, directory)
        (path := directory / f"{name}-{version}.toml").write_text(
            f'name = "{name}"\nabout = "x"\nrank = {rank}\nprofile = "guest"\nprogram = "{version}"\n'
            f'root = "{name}"\n{more}\n[limits]\nmemory_mb = 16\nprocesses = 1\nopen_files = 16\n'
        )
        return path

    return manifest


def running(home, name="hello"):
    """The version that the node runs; None if it has no such service."""
    row = home.services().get(name)
    return row and row["state"] == "ready" and (home.data / name / "version").read_text()


def expect(homes, *versions, name="hello"):
    def found():
        return tuple(running(home, name) for home in homes)

    wait_until(lambda: found() == versions, 90, lambda: f"{found()}\n{homes[0].trousseau('service', 'status').stdout}")


def expect_problem(home, node, text):
    def is_reported():
        return any(row["node"] == node and text in (row["problem"] or "") for row in home.run_json("service", "status"))

    wait_until(is_reported, 90, f"{node} reports {text!r}")


def refusal(home, *words):
    result = home.trousseau("service", *words)
    assert result.returncode == 1, result
    return result.stderr


def allow(home):
    home.run_json("config", "set", "console.allow+=host")


def test_nodes_follow_within_their_permission_and_trust(service):
    with Cluster.of(1) as cluster:
        first = cluster[0]
        allow(first)
        first.run_json("service", "install", service("one"))
        second = cluster.add("z1")
        expect_problem(first, "n1", "accepts no services")
        assert running(second) is None
        pid = first.pid("hello")
        assert {row["version"] for row in second.run_json("service", "install", service("one"))} == {1}
        assert (running(second), first.pid("hello")) == ("one", pid)

        second.run_json("service", "install", service("two"))
        expect_problem(second, "n0", "node trust n1")
        assert running(first) == "one"
        first.run_json("node", "trust", "n1")
        expect(cluster, "two", "two")

        first.run_json("service", "uninstall", "hello")
        expect(cluster, None, None)
        assert (second.data / "hello/version").exists()


def test_failed_update_is_undone_and_a_backup_restores(service, tmp_path):
    target = tmp_path / "backup"
    with Home.start() as home:
        assert "Nothing was changed" in refusal(home, "install", service("broken"))
        assert running(home) is None and home.run_json("service", "status") == []
        home.run_json("service", "install", service("one"))
        assert "Nothing was changed" in refusal(home, "install", service("broken"))
        expect([home], "one")
        for words in ("run", service("two")), ("stop", "hello"):
            assert "whole cluster" in refusal(home, *words)
        home.run_json("backup", "create", target)
        for _ in range(2):
            home.run_json("service", "uninstall", "hello")
        assert home.s3.list_objects_v2(Bucket="trousseau-servers")["KeyCount"] == 0
        assert "has no service" in refusal(home, "uninstall", "helo")
        assert "no backup of the service" in refusal(home, "restore", "helo", "--from", target)
        assert "rank = 50" in refusal(home, "restore", "hello", "--from", target)
        assert running(home) is None
        home.run_json("service", "restore", "hello", "--from", target, "--yes")
        assert running(home) == "one"


@pytest.mark.long
def test_new_cluster_runs_a_restored_service_only_by_a_command(tmp_path):
    target, (manifest, port) = tmp_path / "backup", counter_in(tmp_path)
    with Home.start() as home:
        home.run_json("service", "run", manifest)
        assert int(get(f"127.0.0.1:{port}")) == 1
        home.run_json("service", "install", manifest)
        assert int(get(f"127.0.0.1:{port}")) == 2
        home.run_json("backup", "create", target)
    with Home.start() as home:
        allow(home)
        assert "service restore counter" in home.trousseau("backup", "restore", target).stdout
        home.stop()
        home.run()
        expect_problem(home, home.run_json("members")[0]["name"], "no member has signed it")
        assert "counter" not in home.services()
        result = home.trousseau("service", "restore", "counter", "--from", target, "--yes")
        assert result.returncode == 0 and "No trusted node has signed" in result.stderr, result
        assert int(get(f"127.0.0.1:{port}")) == 1


@pytest.mark.long
def test_interruptions_and_conflicts_change_nothing(service, tmp_path):
    with Home.start() as home:
        home.run_json("service", "install", service("one"))
        for is_crash in False, True:
            with subprocess.Popen([home.program, "--data", home.data, "service", "install", service("slow")]) as client:
                wait_until(lambda: (home.data / "hello/version").read_text() == "slow", 60, "the trial runs")
                if is_crash:
                    home.kill_tree()
                    home.run()
                client.kill()
            expect([home], "one")
        file = image(tmp_path / "image.tar", HTTPD)
        assert "name of another service" in install(home, "hello", file, fails=True)
        install(home, "wiki", file)
        assert "an application is named wiki" in refusal(home, "install", service("one", "wiki", 51))
        control = 'grant = [{name = "a", kind = "listener", listen = "control", why = "x"}]'
        assert "an IP address and a port" in refusal(home, "install", service("two", more=control))

        home.s3.delete_object(
            Bucket="trousseau-servers", Key=home.s3.list_objects_v2(Bucket="trousseau-servers")["Contents"][0]["Key"]
        )
        versions = [home.run_json("service", "install", service("one"))[0]["version"] for _ in range(2)]
        assert versions == [2, 2], "a lost program is uploaded again"


@pytest.mark.long
def test_returning_and_new_nodes_catch_up(service):
    serves = """grant = [{name = "door", kind = "door", why = "x"}]
        serves = [{conversation = "hi", to = ["caller"], why = "x"}]"""
    calls = """grant = [{name = "bus", kind = "bus", why = "x"}]
        calls = [{service = "greeter", conversation = "hi", why = "x"}]"""
    with Cluster.of(3) as cluster:
        for home in cluster:
            allow(home)
        cluster[1].run_json("run", service("own"))
        cluster[0].run_json("service", "install", service("one"))
        expect_problem(cluster[0], "n1", "its own service")
        expect(cluster, "one", "own", "one")

        cluster[2].kill_tree()
        cluster[0].run_json("service", "uninstall", "hello")
        expect_problem(cluster[0], "n2", "when it returns")
        pair = service("one", "greeter", 60, serves), service("one", "caller", 61, calls)
        cluster[0].run_json("service", "install", *pair)
        cluster.restart(2)
        expect(cluster, None, "own", None)
        expect(cluster, "one", "one", "one", name="caller")
        assert "depend on it" in refusal(cluster[2], "uninstall", "greeter")

        cluster[0].kill_tree()
        wait_until(lambda: cluster[1].trousseau("node", "revoke", "n0").returncode == 0, 120, "the signer is revoked")
        allow(new := cluster.add("z0", join=cluster[1].invitation()))
        expect([new], "one", name="caller")
