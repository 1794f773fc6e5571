"""`status`, the overview and alerts say what is offline for users."""

import shlex

from cluster import Cluster
from console import ConsoleUser, browser_profile, launch_chromium
from guests import HTTPD, app_install, image
from home import wait_until, wait_until_passes
from ports import free_port

ONLY_ON_N1 = ["sites", "application", "console", "backups"]


def wait_for_kinds(home, field, expected):
    def kinds():
        return [one["kind"] for one in home.run_json("status")[field]]

    wait_until(lambda: kinds() == expected, 120, lambda: home.trousseau("status").stdout)


def alerts(home):
    subjects = [one["subject"] for one in home.run_json("findings")["findings"]]
    return [subject.split("/")[1] for subject in subjects if subject.startswith("offline/")]


def assert_loss_is_predicted(first):
    assert "Losing zone z1 would stop the web sites and S3 at example.org." in first.trousseau("status").stdout
    lost = first.run_json("cluster", "overview")["homes"][1]["if_lost"]
    assert (lost["sites"], lost["console"], lost["backups"]) == ("stop", "stops", "stop")
    first.run_json(*shlex.split(lost["offline"][0]["do"].split("`")[1])[1:], "--dry-run")


def assert_loss_is_reported(first):
    status = first.trousseau("status")
    assert status.returncode == 0 and status.stdout.startswith("Offline: the web sites and S3 at example.org.")
    assert alerts(first) == ["domain", *ONLY_ON_N1[1:]]
    assert 'trousseau_offline{kind="sites"} 1' in first.trousseau("metrics", "--prometheus").stdout


def test_loss_of_the_only_public_node_is_predicted_and_reported(tmp_path):
    with Cluster() as cluster, launch_chromium() as chromium, browser_profile(chromium) as profile:
        console, https, nameserver = (f"127.0.0.1:{free_port()}" for _ in range(3))
        first = cluster.add("z0", console=console)
        public = cluster.add("z1", https=https, domain="example.org", acme="none", nameserver=nameserver)
        cluster.add("z2")
        cluster.apply_layout(3)
        source = image(tmp_path / "image.tar", HTTPD)
        assert "store 5 GB of data" in app_install(public, "wiki", source, "--local", "--disk", "5GB")
        app_install(first, "notes", source, "--disk", "64MiB")
        (target := tmp_path / "backups").mkdir()
        public.run_json("config", "set", f"backup.target={target}", "console.url=https://console.example.org")

        wait_for_kinds(first, "offline_if_lost", ["sites", "console", "backups"])
        wait_for_kinds(first, "offline", [])
        wait_until_passes(lambda: assert_loss_is_predicted(first))

        public.kill_tree()
        wait_for_kinds(first, "offline", ONLY_ON_N1)
        wait_until_passes(lambda: assert_loss_is_reported(first))
        page = profile.new_page()
        page.goto(first.ready["console"])
        ConsoleUser(page, first.ready).sees("Offline for users")
        page.close()

        cluster[2].kill_tree()
        first.kill_tree()
        first.run(await_ready=False)
        wait_until(lambda: first.trousseau("status").returncode == 0, 120, first.log)
        wait_for_kinds(first, "offline", ["s3", "sites", "sites", "application", *ONLY_ON_N1[1:]])
        wait_until(
            lambda: alerts(first) == ["domain", *ONLY_ON_N1[1:]], 60, "the loss of the quorum resolves no alert"
        )

        cluster.restart(1)
        wait_for_kinds(first, "offline", [])
