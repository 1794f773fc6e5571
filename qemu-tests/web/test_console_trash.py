"""A member uses the trash, and finishes uploads and moves that a closed tab has interrupted."""

import itertools
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, console_options, launch_chromium
from home import Home
from logins import new_user
from samples import MIB, bytes_of, refused

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options()) as home:
        yield home


@pytest.fixture(scope="module")
def profile():
    with launch_chromium() as chromium, browser_profile(chromium) as context:
        yield context


class Member(ConsoleUser):
    """A new user with one bucket. It has a trash if the console has created it."""

    def __init__(self, home, profile, has_trash=True, quota="100MiB"):
        self.name, self.profile, self.url = f"member{next(NUMBERS)}", profile, home.ready["console"]
        self.key = new_user(home, self.name, "--quota", quota)
        self.s3 = home.client(self.key)
        if has_trash:
            self.open_tab("view=buckets")
            self.do("New bucket", Name=self.name)
        else:
            self.s3.create_bucket(Bucket=self.name)
            self.open_tab(f"view=files&bucket={self.name}")
        self.sees("This bucket is empty")
        (self.bucket,) = [bucket["Name"] for bucket in self.s3.list_buckets()["Buckets"]]

    def open_tab(self, view=None):
        """Closes the previous tab."""
        for page in self.profile.pages:
            page.close()
        page = self.profile.new_page()
        page.goto(f"{self.url}/#{view or f'view=files&bucket={self.bucket}'}")
        super().__init__(page, self.key)

    def put(self, files):
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda key: self.s3.put_object(Bucket=self.bucket, Key=key, Body=files[key]), files))
        self.page.evaluate("dispatchEvent(new Event('refresh'))")
        self.settle()

    def files(self):
        keys = [one["Key"] for one in self.s3.list_objects_v2(Bucket=self.bucket).get("Contents", [])]
        return {key: self.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read() for key in keys}

    def versions(self):
        """The key of each version and delete marker."""
        pages = self.s3.get_paginator("list_object_versions").paginate(Bucket=self.bucket)
        return sorted(one["Key"] for page in pages for one in page.get("Versions", []) + page.get("DeleteMarkers", []))

    def start(self, action, row=None, **fields):
        self.click(action, row)
        self.fill(**fields)
        self.dialog.locator("[type=submit]").click()


def test_restored_folder_keeps_earlier_and_later_changes(home, profile):
    ana, odd = Member(home, profile), "trip/days/é <&>+%2F.txt"
    (rule,) = ana.s3.get_bucket_lifecycle_configuration(Bucket=ana.bucket)["Rules"]
    assert (rule["Status"], rule["NoncurrentVersionExpiration"]) == ("Enabled", {"NoncurrentDays": 30})
    ana.put({"trip/draft": b"draft", "trip/plan": b"old", "trip/map": b"map", "trip/days/": b"", odd: b"odd"})
    ana.s3.delete_object(Bucket=ana.bucket, Key="trip/draft")
    ana.do("Delete", row="trip")
    home.run_json("bucket", "lifecycle")  # it removes lone delete markers
    ana.put({"trip/plan": b"newer"})
    ana.go("Trash")
    ana.lists("trip", "draft")
    ana.sees("The trash uses 14 B")
    ana.check_view("trash")
    ana.fails("Restore", "1 file stays in the trash", row="3 files")
    restored = {"trip/plan": b"newer", "trip/map": b"map", "trip/days/": b"", odd: b"odd"}
    assert ana.files() == restored

    # Two files of one name, and one that no longer belongs to the folder's deletion.
    for key in ("trip/plan", "trip/map"):
        ana.s3.delete_object(Bucket=ana.bucket, Key=key)
    ana.do("Delete permanently", row="draft")
    ana.lists("map", "plan", "plan")
    ana.do("Restore", row=re.compile(r"plan.*3\sB"))
    ana.do("Restore", row="map")
    assert ana.files() == restored | {"trip/plan": b"old"} and "trip/draft" not in ana.versions()

    ana.s3.delete_objects(Bucket=ana.bucket, Delete={"Objects": [{"Key": key} for key in restored]})
    ana.do("Delete permanently", row="plan")
    ana.do("Restore", row="3 files")
    assert ana.files() == restored | {"trip/plan": b"old"}


def test_moves_and_deletions_work_with_a_full_quota(home, profile):
    ben = Member(home, profile, quota="45000B")
    ben.put({"old/a": b"replaced"})
    ben.put({f"old/{name}": name.encode() * 10_000 for name in "abc"})
    ben.do("Rename", row="old", **{"New name": "new"})
    assert ben.files() == {f"new/{name}": name.encode() * 10_000 for name in "abc"}
    assert home.run_json("user", "show", ben.name)["used_bytes"] == 30_008

    ben.put({"kept": b"kept"})
    home.run_json("user", "quota", ben.name, "100B")
    ben.fails("Rename", "of free quota", row="kept", **{"New name": "other"})
    expect(ben.main).not_to_contain_text("interrupted")
    ben.do("Delete", row="new")
    ben.go("Trash")
    ben.do("Empty the trash")
    ben.sees("The trash uses 0 B")
    assert ben.versions() == ["kept"]

    ben.go("Settings")
    ben.fails("Delete bucket", "not empty", **{"to confirm": ben.name})
    ben.s3.delete_object(Bucket=ben.bucket, Key="kept")
    ben.do("Delete bucket", **{"to confirm": ben.name})
    assert ben.s3.list_buckets()["Buckets"] == []


@pytest.mark.parametrize("has_trash", [True, False])
def test_interrupted_rename_is_listed_and_finished(home, profile, has_trash):
    cleo = Member(home, profile, has_trash)
    cleo.put({f"old/{name}": name.encode() for name in "abc"})
    # With a trash, the file is then in both places.
    last = re.compile(r"old/b\?versionId|new/b\?renameObject")
    cleo.page.route(last, lambda route: route.abort())
    cleo.page.route(re.compile(r"new/c\?"), lambda _: None)  # never answered
    with cleo.page.expect_event("requestfailed", lambda request: last.search(request.url)):
        cleo.start("Rename", row="old", **{"New name": "new"})
    cleo.open_tab()
    cleo.sees("The move of “old” to “new/” was interrupted")
    assert "old/b" in cleo.files()
    if has_trash:
        cleo.check_view("interrupted-move")
    cleo.do("Finish the move")
    expect(cleo.main).not_to_contain_text("interrupted")
    assert cleo.files() == {f"new/{name}": name.encode() for name in "abc"} and len(cleo.versions()) == 3


def test_upload_from_a_closed_tab_is_resumed_or_discarded(home, profile, tmp_path):
    dan, body, film, sent = Member(home, profile, has_trash=False), bytes_of(9 * MIB), tmp_path / "film", []
    film.write_bytes(body)
    dan.s3.create_multipart_upload(Bucket=dan.bucket, Key="backups/laptop")
    dan.page.route(re.compile("partNumber=2"), lambda route: route.abort())
    with dan.page.expect_event("requestfailed", lambda request: "partNumber=2" in request.url):
        dan.upload_file(film)
    dan.open_tab()
    dan.sees("2 unfinished uploads")
    dan.go("Show uploads")
    dan.sees("8 MiB")
    dan.check_view("unfinished-uploads")
    dan.do("Discard", row="laptop")
    dan.lists("film")

    def resume(content):
        film.write_bytes(content)
        with dan.page.expect_file_chooser() as chooser:
            dan.click("Resume", row="film")
        chooser.value.set_files(film)

    dan.page.on("request", lambda request: sent.extend(re.findall(r"partNumber=(\d+)", request.url)))
    resume(body[::-1])
    expect(dan.page.locator("#toasts")).to_contain_text("This is not the file")
    resume(body)
    expect(dan.main.get_by_role("link", name="film")).to_be_visible()
    assert sent == ["2"] and dan.files() == {"film": body}
    assert "Uploads" not in dan.s3.list_multipart_uploads(Bucket=dan.bucket)
    # The node expires uploads by this header, so the bucket needs no settings.
    assert dan.s3.head_object(Bucket=dan.bucket, Key="film")["Metadata"] == {"trousseau-console": "1"}
    assert "Status" not in dan.s3.get_bucket_versioning(Bucket=dan.bucket)
    with refused("NoSuchLifecycleConfiguration"):
        dan.s3.get_bucket_lifecycle_configuration(Bucket=dan.bucket)


@pytest.mark.long
def test_folder_of_3000_files_is_restored_renamed_and_emptied(home, profile, report):
    eva, names = Member(home, profile), [f"{number:04}" for number in range(3000)]

    def timed(action, row=None, **fields):
        started = time.monotonic()
        eva.start(action, row, **fields)
        expect(eva.dialog).to_have_count(0, timeout=900_000)
        eva.settle()
        report(f"{action}, 3,000 files: {time.monotonic() - started:.0f} s")

    # With this file, pages of 1,000 versions end between a delete marker and its version.
    eva.put({"kept": b"kept"} | {f"old/{name}": b"x" for name in names})
    timed("Delete", "old")
    eva.go("Trash")
    timed("Restore", "3,000 files")
    eva.go("Current")
    timed("Rename", "old", **{"New name": "new"})
    assert eva.versions() == ["kept", *(f"new/{name}" for name in names)]
    timed("Delete", "new")
    eva.go("Trash")
    timed("Empty the trash")
    assert eva.versions() == ["kept"]
