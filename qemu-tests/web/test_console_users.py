"""Users manage their files, sharing and sites in Chromium, and an operator manages the users."""

import base64
import io
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
import urllib.request
import zipfile

import pytest
from playwright.sync_api import expect

from browser import connect
from console import ConsoleUser, browser_profile, command, console_options, launch_chromium
from domains import hosting
from home import Home, wait_until
from logins import PASSWORD, new_user
from outside import DOMAIN
from samples import MIB, bytes_of, keys_of, refused
from share_links import open_link, visitor

CLIPBOARD = ["clipboard-read", "clipboard-write"]
PICTURE = b'<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7"/>'


@pytest.fixture
def world():
    with hosting() as world:
        yield world


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options()) as home:
        yield home


@pytest.fixture(scope="module")
def profile():
    """Logins with a key are not stored, so the tabs of one profile can have different ones."""
    with launch_chromium() as chromium, browser_profile(chromium, permissions=CLIPBOARD) as context:
        yield context


@pytest.fixture
def open_tab(home, profile):
    def open_tab(key=None, url=None):
        page = profile.new_page()
        page.goto(url or home.ready["console"])
        return ConsoleUser(page, key)

    yield open_tab
    for page in profile.pages:
        page.close()


def write_folder(folder, files):
    for path, text in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    return folder


def submit(user):
    user.dialog.locator("[type=submit]").click()


def test_files_are_uploaded_found_moved_downloaded_and_deleted(home, open_tab, tmp_path):
    session = new_user(home, "ana", "--quota", "5MiB")
    s3 = home.client(session)
    s3.create_bucket(Bucket="papers")
    ana = open_tab(session)
    queue = ana.page.get_by_role("complementary", name="Uploads")

    def stored():
        return keys_of(s3.list_objects_v2(Bucket="papers"))

    ana.go("papers")
    ana.click("Upload")
    ana.choose("Upload a folder", write_folder(tmp_path / "trip", {"Plan é.txt": "plan", "days/1 <&>.txt": "one"}))
    ana.lists("trip")
    ana.upload("plan.svg", PICTURE, "image/svg+xml")
    expect(ana.main.locator(".thumbnail img")).to_have_js_property("naturalWidth", 7)
    # The list is ready long before the rest of its view.
    ana.go("Buckets")
    unfinished = re.compile("max-uploads")
    ana.page.route(unfinished, lambda route: ana.page.wait_for_timeout(1_000) or route.continue_())
    with ana.page.expect_response(unfinished):
        ana.go("papers")
    expect(ana.main.locator(".thumbnail img")).to_have_js_property("naturalWidth", 7)
    ana.page.unroute(unfinished)
    ana.drop({"plan.svg": "other", "notes.txt": "a" * 1000})
    expect(queue).to_contain_text("1 file already existsplan.svg")
    ana.lists("trip", "notes.txt", "plan.svg")
    ana.check_view("files")
    assert home.get("plan.svg", "papers") == PICTURE
    queue.get_by_role("button", name="Replace").click()
    expect(ana.main.get_by_role("row").filter(has_text="plan.svg")).to_contain_text("5 B")
    ana.upload("large", bytes_of(6 * MIB))
    expect(queue).to_contain_text(re.compile("1 file was not uploaded.*quota", re.IGNORECASE))
    queue.get_by_role("button", name="Skip").click()

    ana.search("plan")
    ana.lists("plan.svg", "Plan é.txt")
    ana.search("")
    ana.click("Size")
    ana.lists("notes.txt", "plan.svg", "trip")
    ana.do("New folder", Name="archive")
    ana.fails("Rename", "already exists", row="notes.txt", **{"New name": "plan.svg"})
    ana.fails("Move", "into itself", row="trip", Destination="trip/days")
    ana.do("Rename", row="trip", **{"New name": "Rome"})
    assert ana.command == "", "members see no command lines"

    # A bucket with versions has no atomic rename.
    s3.put_bucket_versioning(Bucket="papers", VersioningConfiguration={"Status": "Enabled"})
    for name in ("Rome", "notes.txt"):
        ana.main.get_by_label(f"Select {name}").check()
    ana.click("Move")
    ana.dialog.get_by_role("button", name="archive").click()
    submit(ana)
    ana.lists("plan.svg", "archive")
    moved = ["archive/", "archive/Rome/Plan é.txt", "archive/Rome/days/1 <&>.txt", "archive/notes.txt"]
    assert stored() == [*moved, "plan.svg"]

    for key in ("archive/a\\b.txt", "archive/a_b.txt"):
        s3.put_object(Bucket="papers", Key=key, Body=key.encode())
    with ana.page.expect_download() as download:
        ana.do("Download", row="archive")
    with zipfile.ZipFile(io.BytesIO(download.value.path().read_bytes())) as archive:
        assert sorted(archive.namelist()) == sorted([*moved, "archive/a_b.txt", "archive/a_b (2).txt"])
        assert archive.testzip() is None and archive.read("archive/a_b (2).txt") == b"archive/a\\b.txt"
        assert archive.read("archive/Rome/Plan é.txt") == b"plan"
    ana.do("Delete", row="archive")
    assert stored() == ["plan.svg"]

    ana.go("Snapshots")
    ana.do("Take a snapshot", Name="before")
    s3.put_object(Bucket="papers", Key="later")
    ana.do("Restore", row="before")
    assert stored() == ["plan.svg"]
    ana.go("Settings")
    everything = {"Also delete": True, "to confirm": "papers"}
    ana.fails("Delete bucket", "has snapshots", **everything)
    assert stored() == ["plan.svg"]
    for snapshot in home.run_json("snapshot", "list", "papers"):
        home.run_json("snapshot", "delete", "papers", snapshot["name"])
    ana.do("Delete bucket", **everything)
    ana.sees("No buckets yet")


def test_file_actions_keep_data_and_report_what_they_did_not_do(home, open_tab):
    session = new_user(home, "gil")
    gil, s3, bucket = open_tab(session), home.client(session), {"Bucket": "vault"}
    odd = "a+b %2F é? "
    s3.create_bucket(**bucket)
    for key, body in {"from/": b"", f"from/{odd}": b"odd", "to/": b"kept"}.items():
        s3.put_object(**bucket, Key=key, Body=body, ServerSideEncryption="aws:kms")
    s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    gil.go("Buckets", "vault")
    gil.fails("New folder", "already exists", Name="to")
    gil.fails("Move", "reserved for sites", row="from", Destination=".trousseau-site")
    gil.do("Rename", row="from", **{"New name": "to"})
    assert keys_of(s3.list_objects_v2(**bucket)) == ["to/", f"to/{odd}"]
    assert s3.get_object(**bucket, Key="to/")["Body"].read() == b"kept"
    assert s3.head_object(**bucket, Key=f"to/{odd}")["ServerSideEncryption"] == "aws:kms"

    s3.put_object(**bucket, Key="twice")
    version = s3.put_object(**bucket, Key="never")["VersionId"]
    for key in ("twice", "twice", "never"):
        s3.delete_object(**bucket, Key=key)
    s3.delete_object(**bucket, Key="never", VersionId=version)
    gil.go("Deleted")
    gil.fails("Undelete", "No older version", row="never")
    gil.do("Undelete", row="twice")
    assert "twice" in keys_of(s3.list_objects_v2(**bucket))

    gil.go("Current")
    gil.page.route(re.compile("renameObject"), lambda _: None)  # never answered
    gil.click("Rename", row="twice")
    gil.fill(**{"New name": "other"})
    with gil.page.expect_request(re.compile("renameObject")):
        submit(gil)
    gil.page.keyboard.press("Escape")
    expect(gil.page.locator("#toasts")).to_contain_text("Stopped")

    # S3 accepts the creation of a bucket that its owner already has, even if it refuses HeadBucket.
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::vault"}
    s3.put_bucket_policy(**bucket, Policy=json.dumps({"Statement": [denial]}))
    gil.go("Buckets")
    gil.fails("New bucket", "already exists", Name="vault")
    gil.go("Sites")
    gil.fails("New site", "already exists", Name="vault")

    gil.page.evaluate("location.hash = 'view=sharing&bucket=a;b'")
    gil.sees("rclone lsf 'trousseau:a;b'")


def test_owner_shares_by_group_key_link_and_policy(home, open_tab, tmp_path):
    session, friend = new_user(home, "ben"), home.client(new_user(home, "cleo"))
    home.run_json("group", "create", "band")
    home.run_json("group", "add", "band", "cleo")
    home.client(session).create_bucket(Bucket="songs")
    home.put("public/song", b"la", "songs")
    ben = open_tab(session)
    ben.go("songs", "Sharing")
    ben.do("Share", **{"Share with": "A group", "Name": "band", "Read and write": True})
    assert ben.command == ""
    friend.put_object(Bucket="songs", Key="gift")
    ben.check_view("sharing")
    ben.do("Remove", row="band")
    with refused("AccessDenied"):
        friend.put_object(Bucket="songs", Key="gift")

    ben.go("Settings")
    ben.click("Add a policy")
    verdict = ben.dialog.get_by_role("status")
    wrong = {"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:Get", "Resource": "arn:aws:s3:::songs/*"}}
    for text, expected in ("{", "not valid JSON"), (json.dumps(wrong), "s3:Get"), ("", re.compile("^$")):
        ben.fill(JSON=text)
        expect(verdict).to_contain_text(expected)
    ben.dialog.get_by_role("button", name="Make one folder public").click()
    expect(verdict).to_contain_text("anyone on the internet")
    submit(ben)
    ben.sees("songs/public/*")
    assert urllib.request.urlopen(f"{home.url}/songs/public/song").read() == b"la"

    ben.go("Files")
    (link,) = ben.do("Share link", row="gift", read=["Link"])
    assert link.startswith(f"{home.ready['console']}/s/")
    ben.go("Keys")
    ben.click("New key")
    ben.fill(Name="laptop", Bucket="songs")
    submit(ben)
    expect(ben.dialog).to_contain_text("will not be shown again")
    ben.check_view("new-key")
    # The configurations work as they are, with the commands that the dialog suggests.
    for client, variable in ("rclone", "RCLONE_CONFIG"), ("aws-cli", "AWS_CONFIG_FILE"):
        ben.dialog.get_by_role("button", name=client).click()
        ben.dialog.locator(".code-block").get_by_role("button", name="Copy").click()
        text = ben.dialog.locator(".code-block pre").text_content()
        wait_until(lambda text=text: ben.page.evaluate("navigator.clipboard.readText()") == text, 30, "it is copied")
        (tmp_path / client).write_text(text)
        program, *arguments = ben.dialog.locator(".configuration code").inner_text().split()
        assert re.search(rf"^endpoint(_url)? = {re.escape(home.url)}$", text, re.MULTILINE)
        path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
        environment = {variable: str(tmp_path / client), "HOME": str(tmp_path), "PATH": path}
        assert b"gift" in subprocess.check_output([shutil.which(program, path=path), *arguments], env=environment)
    ben.page.keyboard.press("Escape")

    home.run_json("user", "session", "end", "ben", "--all")
    assert visitor(home, link).head_object(Bucket=open_link(home, link)["bucket"], Key="gift"), "it outlives a session"
    (key,) = [key for key in home.run_json("user", "key", "list", "ben") if key["name"].startswith("Link to gift")]
    assert (key["bucket"], key["write"], key["expires_ms"] - key["created_ms"]) == ("songs", False, 7 * 86_400_000)


def test_operator_invites_groups_and_suspends_users(home, open_tab):
    dora = new_user(home, "dora")
    operator = open_tab(home.ready)
    operator.go("Users")
    (link,) = operator.do("Invite a user", Name="emil", Quota="50MB", read=["Invitation link"])
    assert operator.command == "trousseau user invite emil --quota 50MB" and "user=emil&token=" in link
    operator.fails("Invite a user", "already exists", Name="dora")
    operator.do("Suspend", row="dora")
    assert "denied" in command(home, dora, "whoami")
    operator.check_view("users")
    operator.search("mil")
    operator.do("Set quota", row="emil", Quota="2 GiB")
    operator.lists("emil")
    operator.sees("2 GiB")
    operator.go("Groups")
    operator.do("New group", Name="board")
    operator.do("Add members", Users="dora, emil")
    operator.do("Remove from group", row="emil")
    operator.lists("dora")
    operator.go("dora")
    operator.do("Resume")
    operator.check_view("user")
    operator.do("Delete", **{"to confirm": "dora"})
    operator.sees("People who log in")
    assert [user["name"] for user in home.run_json("user", "list", "--search", "dora")["users"]] == []


@pytest.mark.long
def test_user_goes_from_the_invitation_to_a_site_on_their_own_domain(world, open_tab, tmp_path, report):
    domain, started = "www.choir.test", time.monotonic()
    user = open_tab(url=world.home.run_json("user", "invite", "fay", "--quota", "50MB")["link"])
    for label in ("New password", "Repeat the password"):
        user.page.get_by_label(label, exact=True).fill(PASSWORD)
    user.click("Set the password")
    user.sees("of 50 MB used")
    user.check_view("home")
    user.go("Publish a site")
    files = {"index.html": "one", "a/b.css": "", ".env": "x", "_redirects": "/a?b /"}
    user.choose("Choose a folder", write_folder(tmp_path / "public", files))
    expect(user.dialog).to_contain_text("3 files, 9 B. 1 hidden file is left out.")
    user.fill(Name="choir")
    submit(user)
    expect(user.page.get_by_text("_redirects, line 1: warning")).to_be_visible()
    user.page.keyboard.press("Escape")
    user.sees(f"https://choir.{DOMAIN}")

    user.do("Add a domain", Domain=domain)
    user.click("Verify")
    user.sees("has no TXT record yet")
    user.check_view("site")
    rows = [row.locator("td").all_text_contents() for row in user.main.locator(".domain tbody tr").all()]
    world.create_records({"type": kind, "name": name, "value": value} for kind, name, value in rows)
    user.click("Verify")
    user.sees("Secured")
    assert world.visit(domain) == (200, b"one")
    report(f"from the invitation to the own domain: {time.monotonic() - started:.0f} s")

    second = shutil.make_archive(tmp_path / "second", "gztar", write_folder(tmp_path / "public", {"index.html": "two"}))
    user.choose("Choose an archive", second)
    submit(user)
    expect(user.dialog).to_contain_text("Your site is live")
    user.page.keyboard.press("Escape")
    assert world.visit(domain)[1] == b"two"
    user.do("Roll back")
    assert world.visit(domain)[1] == b"one"
    user.drop({"notes.txt": "the wrong folder"})
    submit(user)
    expect(user.dialog).to_contain_text("there is no index.html")
    user.page.keyboard.press("Escape")

    user.do("Set password", Password="sé same")
    assert [world.visit(domain)[0], visit_with_password(world, domain, "sé same")] == [401, 200]
    user.go("Sites")
    user.sees(domain)
    user.fails("New site", "already exists", Name="choir")
    user.page.get_by_role("button", name="Français").click()
    user.sees("Déposez un dossier pour publier un nouveau site")
    user.check_view("sites")
    user.page.get_by_role("button", name="English").click()
    user.page.get_by_role("button", name="Log out").click()
    user.sees("Log in")


def visit_with_password(world, host, password):
    """The status of the site's first page."""
    context = ssl.create_default_context(cafile=str(world.authority.root))
    login = base64.b64encode(f":{password}".encode()).decode()
    with connect(world.https_port, host, context) as stream:
        stream.sendall(f"GET / HTTP/1.1\r\nHost: {host}\r\nAuthorization: Basic {login}\r\n\r\n".encode())
        return int(stream.recv(100).split()[1])
