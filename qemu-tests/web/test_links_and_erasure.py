"""Members share files with visitors by links. Their data is exported and erased."""

import json
import os
import zipfile
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from cluster import Cluster
from console import ConsoleUser, browser_profile, command, console_options, launch_chromium, result
from home import Home, program, wait_until
from logins import PASSWORD, new_user
from mixed_cluster import MixedCluster
from samples import MIB, keys_of, refused
from share_links import open_link, visitor
from stored import RELEASE_0_3, released_program
from temporary import allow, policy


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options(), web_domains=["sites.test"]) as home:
        yield home


def run(home, *lines):
    return [home.run_json(*line.split()) for line in lines][-1]


def failure(home, line):
    done = home.trousseau(*line.split())
    assert done.returncode != 0, done.stdout
    return done.stderr


def member(home, name, *keys):
    """Creates a user with a versioned bucket of the same name, whose files contain their keys."""
    s3 = home.client(run(home, f"user invite {name}", f"user key create {name} laptop"))
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    for key in keys:
        s3.put_object(Bucket=name, Key=key, Body=key.encode())
    return s3


def share(home, user, path, *options):
    return home.run_json("user", "link", "create", user, path, *options)["token"]


def can_read(s3, bucket, key):
    try:
        return s3.get_object(Bucket=bucket, Key=key)["Body"].read() == key.encode()
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (403, 404)
        return False


def contents(path):
    with zipfile.ZipFile(path) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def test_link_reads_exactly_its_file_or_folder(home):
    keys = ["a", "ab", "a/b", "a/c/é", "ab/c", "*/b", "?", "${aws:username}/b", "ana/b", ".trousseau-site/x"]
    s3 = member(home, "ana", *keys)
    old = s3.put_object(Bucket="ana", Key="a/gone/x", Body=b"a/gone/x")["VersionId"]
    s3.delete_object(Bucket="ana", Key="a/gone/x")
    covered = {"a": ["a"], "a/": keys[2:4], "*/": ["*/b"], "?": ["?"], "${aws:username}/": [keys[7]], "": keys[:-1]}
    visitors = {path: visitor(home, share(home, "ana", f"ana/{path}")) for path in covered}
    for path, expected in covered.items():
        assert [key for key in [*keys, "a/gone/x"] if can_read(visitors[path], "ana", key)] == expected
    folder = visitors["a/"]
    listing = folder.list_objects_v2(Bucket="ana", Prefix="a/", Delimiter="/")
    assert (keys_of(listing), listing["CommonPrefixes"]) == (["a/b"], [{"Prefix": "a/c/"}])
    assert keys_of(visitors[""].list_objects_v2(Bucket="ana", Prefix="", Delimiter="/")) == ["?", "a", "ab"]
    for request in (
        partial(visitors["a"].list_objects_v2, Prefix="a"),
        partial(visitors["*/"].list_objects_v2, Prefix="a/"),
        folder.list_objects_v2,
        partial(folder.list_objects_v2, Prefix="a"),
        partial(folder.list_object_versions, Prefix="a/"),
        partial(folder.get_object, Key="a/gone/x", VersionId=old),
        partial(folder.put_object, Key="a/new"),
        partial(folder.delete_objects, Delete={"Objects": [{"Key": "a/b"}]}),
        folder.get_bucket_versioning,
    ):
        with refused("AccessDenied"):
            request(Bucket="ana")
    mistakes = {"ana/a/c": "a slash", "ana": "expected", "ana/../": "browsers", f"ana/{'*' * 900}/": "too long"}
    for path, why in mistakes.items():
        assert why in failure(home, f"user link create ana {path}")
    for token in "", "a" * 28, "é" * 14, "a" * 5000:
        assert open_link(home, token) is None


def test_link_ends_with_its_rights_user_and_bucket(home):
    s3, cleo = member(home, "ben", "a"), new_user(home, "cleo")
    assert "may not read" in command(home, cleo, "user", "link", "create", "cleo", "ben/a")["failed"]
    of_ben = run(home, "user link create ben ben/a")
    for line in "link create ben ben/a", "link list ben", "export ben --no-files", "erase cleo --yes":
        assert "denied" in command(home, cleo, "user", *line.split())
    assert "no such link" in command(home, cleo, "user", "link", "revoke", "cleo", of_ben["id"])["failed"]
    assert run(home, f"user link find {of_ben['link']}#path=a")["id"] == of_ben["id"]

    run(home, grant := "bucket share ben --user cleo --read")
    token = result(home, cleo, "user", "link", "create", "cleo", "ben/a")["token"]
    opened = visitor(home, token)
    for lines, works in (
        (["user session end cleo --all"], True),
        (["user suspend cleo"], False),
        (["user resume cleo"], True),
        (["bucket unshare ben --user cleo"], False),
        ([grant], True),
        (["user delete cleo", "user invite cleo", grant], False),
    ):
        run(home, *lines)
        assert (bool(open_link(home, token)), can_read(opened, "ben", "a")) == (works, works), lines

    opened = visitor(home, of_ben["link"])
    run(home, f"user link revoke ben {of_ben['id']}")
    assert not can_read(opened, "ben", "a") and not open_link(home, of_ben["link"])
    s3.create_bucket(Bucket="reused")
    token = share(home, "ben", "reused/")
    assert open_link(home, token)
    s3.delete_bucket(Bucket="reused")
    s3.create_bucket(Bucket="reused")
    assert not open_link(home, token) and run(home, "user link list ben") == []


def test_export_has_all_files_and_no_secret(home, tmp_path):
    keys = ["été.txt", "a", "a/b", "../up", "c:\\d", "full/", " a&b \r"]
    s3, large = member(home, "dora", *keys), os.urandom(16 * MIB + 1)
    for key, body in ("large", large), ("empty", b""), ("folder/", b""):
        home.put(key, body, bucket="dora")
    token, key = share(home, "dora", "dora/a/"), run(home, "user key create dora phone")
    run(home, "group create choir", "group add choir dora", "bucket share dora --group choir --read")
    run(home, "user suspend dora")
    export = f"user export dora -o {tmp_path}/a.zip"
    assert run(home, export)["files"] == 9
    assert "exists" in failure(home, export)
    files = contents(tmp_path / "a.zip")
    records = json.loads(text := files.pop("account.json").decode())
    assert token not in text and key["secret_key"] not in text and key["access_key"] in text
    assert (records["account"]["groups"], records["links"][0]["path"]) == (["choir"], "a/")
    assert {one["name"] for one in records["buckets"][0]["shares"]} == {"choir", "dora"}
    assert all(name.startswith("files/dora/") and ".." not in name for name in files) and "files/dora/a" not in files
    by_key = {records["renamed"].get(name, name.removeprefix("files/dora/")): body for name, body in files.items()}
    assert by_key == {key: key.encode() for key in keys} | {"large": large, "empty": b"", "folder/": b""}

    run(home, "user resume dora")
    s3.put_bucket_policy(Bucket="dora", Policy=policy(allow("GetObject", "dora/large", "Deny", Principal="*")))
    assert "without 1 unreadable file" in failure(home, f"user export dora -o {tmp_path}/b.zip")
    assert files.keys() - contents(tmp_path / "b.zip").keys() == {"files/dora/large"}


def test_erasure_respects_locks_and_can_be_repeated(home, tmp_path):
    s3, other = member(home, "emil", "a", "a"), member(home, "fay")
    s3.delete_objects(Bucket="emil", Delete={"Objects": [{"Key": str(number)} for number in range(600)]})
    s3.create_multipart_upload(Bucket="emil", Key="unfinished")
    (tmp_path / "index.html").write_text("hello")
    run(home, "bucket website emil --public")
    run(home, f"site deploy {tmp_path} --site emil", "bucket alias add emil emil.test", "function allow emil")
    run(home, "bucket snapshot create emil", "bucket snapshot create emil --name backup-1")
    run(home, "bucket share fay --user emil --write", "bucket share emil --user fay --read")
    s3.put_object(Bucket="fay", Key="gift", Body=b"gift")
    s3.create_bucket(Bucket="deeds", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
    locked = s3.put_object(Bucket="deeds", Key="z", **lock)["VersionId"]
    s3.delete_objects(Bucket="deeds", Delete={"Objects": [{"Key": str(key)} for key in [*range(70), "z"]]})

    plan = failure(home, "user erase emil")
    for text in "2 snapshots, a site, functions, emil.test, shared with user/fay", "deeds: stays", "write to: fay.":
        assert text in plan
    assert not run(home, "user erase emil --dry-run", "user show emil")["suspended"]
    assert "a backup is reading" in failure(home, "user erase emil --yes")
    assert run(home, "bucket snapshot delete emil backup-1", "user show emil")["suspended"]
    assert home.visit("emil.test")[0] == 200
    assert "unchanged: deeds" in failure(home, "user erase emil --yes")
    assert len(home.s3.list_object_versions(Bucket="deeds")["DeleteMarkers"]) == 71

    home.s3.delete_object(Bucket="deeds", Key="z", VersionId=locked, BypassGovernanceRetention=True)
    assert "These stay: backups" in home.trousseau("user", "erase", "emil", "--yes").stdout
    for line in "user list", "bucket list", "key list":
        assert "emil" not in json.dumps(run(home, line))
    wait_until(lambda: home.visit("emil.test")[0] == 404, 30, "the site is gone")
    assert can_read(other, "fay", "gift")


def download(user, action):
    with user.page.expect_download() as started:
        user.do(action)
    return contents(started.value.path())


def test_folder_is_shared_visited_revoked_exported_and_erased(home):
    s3, script = member(home, "gil", "private"), b"<script>alert(origin)</script>"
    files = {"Procès-verbal de l'assemblée générale.txt": "été".encode(), "web/page.html": script}
    for (name, body), kind in zip(files.items(), ["text/plain", "text/html"], strict=True):
        s3.put_object(Bucket="gil", Key=f"Été 2027/{name}", Body=body, ContentType=kind)
    new_user(home, "gil")
    with launch_chromium() as chromium, browser_profile(chromium) as own, browser_profile(chromium) as foreign:
        gil, guest = ConsoleUser(own.new_page()), ConsoleUser(foreign.new_page())
        gil.page.goto(f"{home.ready['console']}/#view=files&bucket=gil")
        gil.page.locator("[name=user]").fill("gil")
        gil.page.locator("[name=password]").fill(PASSWORD)
        gil.page.keyboard.press("Enter")
        (link,) = gil.do("Share link", row="Été 2027", read=["Link"], Expires="No limit")
        assert len(link) <= 60 and open_link(home, link)["expires_ms"] is None
        # The response of a cluster with a node of release 0.3.
        refusal = {"failed": "", "coded": {"code": "needs-upgrade"}}
        gil.page.route(
            "**/command", lambda to: to.fulfill(json=refusal) if '"create"' in to.request.post_data else to.fallback()
        )
        (presigned,) = gil.do("Share link", row="private", read=["Link"])
        assert foreign.request.get(presigned).body() == home.get("private", "gil")
        gil.page.unroute("**/command")

        guest.page.goto(link)
        guest.lists("web", minutes := next(iter(files)))
        guest.check_view("link-folder")
        assert download(guest, "Download all") == files
        shown = guest.page.frame_locator("iframe").locator("body")
        guest.go("web", "page.html")
        expect(shown).to_have_text(script.decode())
        guest.go("Été 2027", minutes)
        expect(shown).to_have_text("été")
        guest.check_view("link-file")
        with guest.page.expect_download() as started:
            guest.go("Download")
        assert (started.value.suggested_filename, started.value.path().read_bytes()) == (minutes, files[minutes])

        gil.go("Keys")
        gil.sees("laptop")
        expect(gil.main).not_to_contain_text("Link to")
        gil.go("Links")
        gil.check_view("links")
        gil.do("Revoke", row="Été 2027")
        guest.go("Été 2027")
        guest.sees("This link does not work")
        gil.go("Account")
        exported = download(gil, "Export my data")
        assert json.loads(exported["account.json"])["account"]["name"] == "gil"
        assert (len(exported), exported["files/gil/private"]) == (4, b"private")

        guest.page.goto(f"{home.ready['console']}/#view=user&name=gil")
        operator = ConsoleUser(guest.page, home.ready)
        operator.click("Erase with all data")
        expect(operator.dialog).to_contain_text("3 files")
        operator.check_view("erase")
        operator.fill(Type="gil")
        operator.dialog.locator("[type=submit]").click()
        expect(operator.dialog).to_have_text([])
    assert "no user gil" in failure(home, "user show gil")


@pytest.mark.long
def test_link_expires(home):
    member(home, "hugo", "a")
    token = share(home, "hugo", "hugo/a", "--for", "1m")
    opened = visitor(home, token)
    assert can_read(opened, "hugo", "a")
    wait_until(lambda: not open_link(home, token), 90, "the link expires")
    assert not can_read(opened, "hugo", "a") and run(home, "user link list hugo") == []


@pytest.mark.long
def test_link_works_on_another_node_and_after_a_restore(tmp_path):
    with Cluster.of(2) as cluster:
        first, second = cluster
        member(first, "ana", "a")
        token = share(second, "ana", "ana/a")
        assert all(can_read(visitor(one, token, at=second), "ana", "a") for one in cluster)
        run(first, f"backup create {tmp_path}/backup")
        run(second, "user erase ana --yes")
        assert not open_link(first, token)
    with Home.start() as new:
        run(new, f"backup restore {tmp_path}/backup --with-keys")
        assert can_read(visitor(new, token), "ana", "a")


@pytest.mark.long
def test_links_and_erasure_wait_for_the_upgrade():
    with MixedCluster.of(2, builds=[released_program(RELEASE_0_3), program()]) as cluster:
        old, new = cluster
        member(old, "ana", "a")
        for line in "user link create ana ana/a", "user erase ana --yes":
            assert "release 0.4" in failure(new, line)
        assert run(new, "user export ana --no-files")["links"] == []
        assert run(new, "bucket owner ana --none", "user delete ana")["deleted"] == "ana"
