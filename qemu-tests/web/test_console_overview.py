"""An operator's tasks in Chromium: the overview, applications, and the pages of the cluster."""

import json
import re
from contextlib import ExitStack, suppress

import pytest
from playwright.sync_api import expect

from cluster import Cluster
from console import ConsoleUser, browser_profile, console_options, launch_chromium, node_fixtures
from guests import HTTPD, get, image, install
from home import Home, wait_until
from ports import free_port
from registry import Registry
from samples import bytes_of
from webhook import Receiver

SLOW_MS = 120_000
"""The limit for an installation, a failover or a restart of the node."""

node, home = node_fixtures()


@pytest.fixture(scope="module")
def chromium():
    with launch_chromium() as chromium:
        yield chromium


@pytest.fixture
def log_in(chromium):
    with ExitStack() as profiles:

        def log_in(home, key=None):
            page = profiles.enter_context(browser_profile(chromium)).new_page()
            page.goto(home.ready["console"])
            operator = Operator(page, key or home.ready)
            operator.sees("What if a home fails?")
            return operator

        yield log_in


@pytest.fixture
def wiki(tmp_path):
    """Publishes a version of an image. It serves its version, and the note of its first start."""
    with Registry(tmp_path / "registry") as registry:

        def publish(version):
            files = f"cd /srv; echo -n {version} >version; [ -f note ] || cp version note"
            script = f"echo started {version}; {files}; {HTTPD}"
            return registry.push(image(tmp_path / f"{version}.tar", script), "wiki:latest")

        yield publish


class Operator(ConsoleUser):
    def waits_for(self, text, scope=None):
        expect(scope or self.main).to_contain_text(text, timeout=SLOW_MS)

    def submit(self, name):
        """Clicks a button of the dialog, and waits until the dialog has closed."""
        self.dialog.get_by_role("button", name=name, exact=True).click()
        expect(self.dialog).to_have_text([], timeout=SLOW_MS)
        self.settle()

    def run(self, action, row=None, **fields):
        """Like `do`, for a command that takes long."""
        self.click(action, row)
        self.fill(**fields)
        self.submit(action)

    def preview(self, action, **fields):
        """Fills in a change of the configuration, up to its review."""
        self.click(action)
        self.fill(**fields)
        self.dialog.get_by_role("button", name="Review the change").click()

    def review(self, source, **fields):
        self.main.get_by_text("More options").click()
        for label, value in ({"Compose file or image": source} | fields).items():
            self.main.get_by_role("textbox", name=label, exact=True).or_(
                self.main.get_by_role("spinbutton", name=label)
            ).fill(value)
        self.click("Review its rights")

    def install(self):
        self.click("Install")
        self.waits_for("Its rights")

    def invitation(self, zone):
        """Creates an invitation in the open dialog. Returns the options of its command."""
        self.fill(**{"Name of the home": zone})
        self.dialog.get_by_role("button", name="Create the invitation").click()
        line = self.dialog.get_by_label("Run this on the new computer").input_value()
        return re.fullmatch(r"trousseau up --join (?P<join>\S+) --zone (?P<zone>\S+)", line).groupdict()


def three_homes(cluster):
    cluster.add("lille", console=f"127.0.0.1:{free_port()}").run_json("config", "set", "console.allow=applications")
    for zone in "gent", "namur":
        cluster.add(zone)
    cluster.apply_layout(3)
    return cluster[0]


@pytest.mark.long
def test_operator_installs_loses_a_home_and_replaces_it(log_in, wiki):
    with Cluster() as cluster:
        first, address = three_homes(cluster), f"127.0.0.1:{free_port()}"
        first.put("photo", photo := bytes_of(2_000_000))
        operator = log_in(first)
        operator.go("Applications", "Install an application", "Your own Compose file")
        compose = json.dumps({"services": {"web": {"image": wiki(1), "ports": [f"{address}:8080"]}}}, indent=2)
        operator.review(compose, Name="wiki", **{"Disk limit": "64"})
        operator.sees(f"listen on {address}")
        operator.sees("in a replicated volume")
        assert "wiki" not in first.services()
        operator.install()
        operator.sees("started 1")
        assert get(address, "note") == "1"
        operator.waits_for("n1, n2")
        operator.do("Move", Node="n2")
        operator.waits_for("n2 · namur")
        operator.waits_for("Running")

        operator.go("Overview")
        operator.waits_for("Your data is safe")
        operator.click("What if namur fails?")
        operator.sees("Nothing would be lost")
        operator.sees("Would restart on n0 or n1")
        operator.click("End the simulation")
        cluster[2].kill_tree()
        operator.waits_for("n2 in namur does not answer")
        operator.sees("The store would stop")
        assert "trousseau " not in operator.main.inner_text(), "commands are folded away"
        operator.check_view("overview-degraded")

        operator.click("Replace n2")
        new = cluster.add(**operator.invitation("arras"))
        operator.waits_for("Ready to take over: n3", operator.dialog)
        operator.fill(**{"to confirm": "n2"})
        operator.check_view("replace")
        operator.submit("Replace")
        operator.waits_for("Your data is safe")
        expect(operator.main.locator(".home h3")).to_have_text(["lille", "arras", "gent"])
        expect(operator.main.locator(".home .chip")).to_have_text(["wiki"], timeout=SLOW_MS)
        cluster.homes.remove(lost := cluster[2])
        lost.__exit__(None, None, None)
        first.wait_until_moved()
        assert new.get("photo") == photo and new.blocks()

        def note():
            with suppress(OSError):  # The overview shows the application on its node before it serves.
                return get(address, "note")

        assert wait_until(note, SLOW_MS / 1000, "the application serves again") == "1"


def test_lone_node_shows_its_risks_and_fixes_one(home, log_in):
    home.put("film", bytes_of(2_000_001), "open")
    home.run_json("bucket", "public", "open", "on")
    operator = log_in(home)
    operator.sees("This is the only copy of your data.")
    operator.main.get_by_role("button", name="What if home fails?").press("Enter")
    operator.sees("There is none to restore from")
    expect(operator.main.get_by_role("button", name="What if home fails?", pressed=True)).to_be_focused()
    expect(operator.main.get_by_role("figure").filter(has_text="Received")).to_contain_text("1.9 MiB", timeout=SLOW_MS)
    operator.check_view("overview-single")

    key = home.run_json("key", "create", "monitor")
    home.run_json("key", "role", key["access_key"], "inspect")
    inspector = log_in(home, key)
    inspector.sees("The bucket open is open to everybody")
    expect(inspector.main.get_by_role("button")).to_have_accessible_name("What if home fails?")
    for page in "Applications", "Cluster", "Disks", "Backups", "Alerts", "Upgrade":
        inspector.go(page)
        expect(inspector.main.get_by_role("button").or_(inspector.main.get_by_role("alert"))).to_have_text([])
    expect(inspector.main.get_by_role("link", name="Configuration")).to_have_count(0)

    operator.do("Make private")
    assert not home.run_json("bucket", "info", "open")["public"]
    operator.go("Set up a backup")
    operator.click("Back up to S3")
    expect(operator.dialog).to_contain_text("trousseau config set console.allow+=destinations")
    expect(operator.dialog).to_contain_text("backup.passphrase=")
    operator.page.keyboard.press("Escape")
    operator.go("Applications", "Install an application")
    operator.sees("trousseau config set console.allow+=applications")
    operator.go("Overview")
    operator.page.get_by_role("button", name="Français").click()
    operator.sees("la seule copie de vos données.")


def test_risky_setting_is_undone_unless_confirmed(home, log_in):
    home.run_json("config", "set", "s3.hosts=localhost")
    operator, saved = log_in(home), home.data / "config.toml"
    operator.go("Cluster", "Configuration")
    operator.preview("Change: Address of S3", **{"s3.url": "nonsense"})
    expect(operator.dialog.get_by_role("alert")).to_contain_text("nonsense")
    operator.page.keyboard.press("Escape")
    for answer in "Undo", "Keep the change":
        operator.preview("Change: Address of S3", **{"s3.url": "https://s3.example.org"})
        expect(operator.dialog).to_contain_text("could lock you out")
        operator.submit("Apply")
        operator.sees("waiting for your confirmation")
        assert "s3.example.org" not in saved.read_text()
        operator.do(answer)
    assert "s3.example.org" in saved.read_text()
    operator.check_view("configuration")
    operator.preview("Change: Address of S3", **{"s3.url": ""})
    operator.submit("Apply")
    operator.do("Keep the change")
    assert "s3.example.org" not in saved.read_text()


def test_inherited_setting_is_changed_for_the_cluster(home, log_in):
    home.run_json("config", "set", "--cluster", "web.url=https://*.example.org")
    operator = log_in(home)
    operator.go("Cluster", "Configuration")
    operator.preview("Change: Address of sites", **{"web.url": ""})
    expect(operator.dialog).to_contain_text("all nodes of the cluster")
    operator.submit("Apply")
    assert home.run_json("config", "show", "--cluster")["settings"] == {}


def test_crash_loop_is_shown(home, log_in, tmp_path):
    back = {"image": "a:1", "restart": "always", "command": ["sleep 3; exit 1"]}
    (compose := tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": {"image": "a:1"}, "back": back}}))
    install(home, "shop", compose, image(tmp_path / "a.tar", HTTPD, name="a:1"))
    operator = log_in(home)
    operator.waits_for("The application shop is in a crash loop")
    operator.go("Applications")
    operator.waits_for("Crash loop")
    operator.go("shop")
    operator.waits_for("back · Crash loop")
    home.run_json("uninstall", "shop")


@pytest.mark.long
def test_local_application_is_updated_restored_and_removed(home, log_in, wiki):
    home.run_json("config", "set", "console.allow=applications")
    operator, address = log_in(home), f"127.0.0.1:{free_port()}"
    operator.go("Applications")
    operator.check_view("applications-empty")
    operator.go("Install an application", "Your own Compose file")
    operator.review("services: {web: {image: 'a:1', privileged: true}}", Name="wiki")
    expect(operator.main.get_by_role("alert")).to_contain_text("privileged")
    operator.main.get_by_text("More options").click()
    operator.review(wiki(1), **{"Listen at": address})
    operator.sees(f"listen on {address}")
    operator.main.get_by_label("connect to the internet").check()
    home.run_json("user", "group", "create", "editors")
    operator.main.get_by_label("Groups that it sees with LDAP").fill("editors")
    expect(operator.main.get_by_role("button", name="Install", exact=True)).to_have_count(0)
    operator.click("Review its rights")
    operator.sees("connect to any web server on the internet")
    operator.sees("check their device passwords: editors")
    operator.check_view("install")
    operator.install()

    operator.go("Overview")
    operator.waits_for("The data of the application wiki is on attic only")
    operator.run("Back up now")
    operator.go("Applications")
    operator.check_view("applications")
    operator.go("wiki")
    wiki(2)
    operator.run("Update")
    assert get(address, "version") == "2"
    operator.check_view("application-local")
    operator.run("Restore", **{"to confirm": "wiki"})
    assert get(address, "version") == "1"
    operator.run("Uninstall", **{"to confirm": "wiki"})
    operator.sees("No applications yet")

    operator.go("Buckets")
    expect(operator.main).not_to_contain_text("trousseau-")
    (target := home.directory / "backups").mkdir()
    home.run_json("backup", target)
    home.run_json("config", "set", f"backup.target={target}")
    wait_until(lambda: "own file system" in home.trousseau("status").stdout, 120, "the node has restarted")
    operator.go("Cluster")
    operator.go("Backups")
    operator.waits_for("A restore adds missing files")
    operator.run("Restore an application", Name="wiki")
    assert get(address, "version") == "1"


@pytest.mark.long
def test_backup_is_set_up_and_a_bucket_restored(log_in):
    with Home.start(options=console_options()) as home, Home.start() as remote, Receiver() as hook:
        home.run_json("config", "set", "console.allow=destinations")
        home.put("minutes", b"agreed", "papers")
        remote.s3.create_bucket(Bucket="vault")
        operator, secret = log_in(home), remote.ready["secret_key"]
        operator.go("Set up a backup")
        operator.check_view("backups-empty")
        target = {"Endpoint": remote.ready["s3"], "Target": "s3://vault/attic", "Passphrase": "hunter2"}
        operator.preview("Back up to S3", **target, **{"Access key": remote.ready["access_key"], "Secret key": secret})
        expect(operator.dialog).to_contain_text("The node restarts")
        assert not re.search(f"hunter2|{re.escape(secret)}", operator.dialog.inner_text())
        operator.check_view("backup-review")
        operator.submit("Apply")
        operator.waits_for("A restore adds missing files")
        operator.check_view("backups")
        home.s3.delete_object(Bucket="papers", Key="minutes")
        operator.run("Restore", Bucket="papers")
        assert home.get("minutes", "papers") == b"agreed"
        operator.preview("Change the schedule", **{"Every 6 hours": True})
        operator.submit("Apply")
        assert home.run_json("config", "show")["settings"]["backup.interval"] == "6h"

        operator.go("Alerts")
        operator.preview("Add a receiver", Name="phone", Address=hook.url)
        operator.submit("Apply")
        operator.do("Send a test")
        wait_until(lambda: "This is a test alert." in str(hook.alerts), 60, "the alert arrives")
        operator.waits_for("sent an alert")
        operator.check_view("alerts")
        operator.preview("Remove")
        operator.submit("Apply")
        operator.sees("sends no alerts")
        for tab in "Disks", "Upgrade":
            operator.go(tab)
            operator.check_view(tab.lower())
        operator.go("Overview")
        operator.waits_for("This node is healthy")
        operator.check_view("overview-backed-up")


@pytest.mark.long
def test_cluster_grows_and_stays_visible_without_a_quorum(log_in, wiki):
    with Cluster() as cluster:
        first = cluster.add("lille", console=f"127.0.0.1:{free_port()}")
        first.run_json("config", "set", "console.allow=applications")
        operator, address = log_in(first), f"127.0.0.1:{free_port()}"
        operator.go("Cluster")
        for zone in "gent", "namur":
            operator.click("Invite a home")
            new = cluster.add(**operator.invitation(zone))
            operator.waits_for(f"{new.name} has joined", operator.dialog)
            operator.check_view("invitation-of-a-home")
            operator.submit("Done")
            operator.do("Store data here", row=f"{new.name}{zone}")
        operator.do("Set copies", Copies="3 copies")
        operator.sees("Staged")
        operator.check_view("cluster")
        operator.do("Apply")
        wait_until(lambda: first.cluster_status()["done"], 120, "the layout is in place")

        operator.go("Applications", "Install an application", "Your own Compose file")
        operator.review(wiki(1), Name="wiki", **{"Listen at": address, "Disk limit": "64"})
        operator.install()
        operator.run("Take a snapshot")
        script = "echo -n changed >/srv/note; busybox sync"
        assert first.trousseau("exec", "wiki", "--", "busybox", "sh", "-c", script).returncode == 0
        assert get(address, "note") == "changed"
        operator.run("Restore", row="Manual")
        assert get(address, "note") == "1"
        operator.sees("Before a change")
        operator.check_view("application")

        operator.go("Overview")
        for number in 1, 2:
            cluster[number].kill_tree()
        operator.waits_for("Some data is unavailable")
        operator.waits_for("cannot reach a majority")
        expect(operator.main.get_by_role("button", name=re.compile("Replace"))).to_have_count(0)
        operator.check_view("overview-no-quorum")
        for page in "Applications", "Logs", "Processes", "Cluster":
            operator.go(page)
            expect(operator.main.get_by_role("heading", level=1)).to_have_text(page)
        operator.go("Overview")
        cluster.restart(1)
        expect(operator.main.get_by_role("button", name="Replace n2")).to_be_visible(timeout=SLOW_MS)
        first.kill_tree()
        operator.waits_for("The node does not answer")
