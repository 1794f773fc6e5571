"""Performs the tasks of web console users in Chromium."""

import re
import urllib.request
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, console_options, launch_chromium
from home import Home, wait_until
from ports import free_port
from samples import MIB, bytes_of, refused

MARKUP = "<img src=x onerror=alert(1)> é+&%20#?'.txt"


@pytest.fixture(scope="module")
def chromium():
    with launch_chromium() as chromium:
        yield chromium


@pytest.fixture(scope="module")
def home():
    with Home.start(web_domains=[], options=[*console_options(), "--name", "attic"]) as home, home.without_restarts():
        yield home


@pytest.fixture
def log_in(chromium):
    """Logs in with a key, each time in a new browser profile."""
    with ExitStack() as profiles:

        def log_in(home, key=None):
            page = profiles.enter_context(browser_profile(chromium)).new_page()
            page.goto(home.ready["console"].replace("0.0.0.0", "127.0.0.1"))
            return ConsoleUser(page, key or home.ready)

        yield log_in


def test_owner_creates_shares_undeletes_and_publishes(home, log_in):
    owner = log_in(home, home.run_json("key", "create", "choir", "--create-buckets"))
    owner.do("New bucket", Name="scores")
    assert owner.command == "aws s3 mb s3://scores"
    expect(owner.page.get_by_role("navigation", name="Pages").get_by_role("link")).to_have_text(["Buckets", "Sites"])
    owner.sees("This bucket is empty")
    owner.go("Settings")
    owner.do("Enable versioning")
    owner.go("Files")
    owner.upload(MARKUP, b"<script>alert(2)</script>", "text/html")
    owner.go(MARKUP)
    expect(owner.page.frame_locator("iframe").locator("body")).to_have_text("<script>alert(2)</script>")
    (link,) = owner.do("Share link", read=["Link"])
    assert "X-Amz-Expires=604800" in link and urllib.request.urlopen(link).read().startswith(b"<script>")
    owner.sees("the key has the right to read the bucket")
    owner.check_view("object")

    owner.do("Delete")
    with refused("NoSuchKey"):
        home.get(MARKUP, "scores")
    owner.go("Deleted")
    owner.do("Undelete")
    first = home.get(MARKUP, "scores")
    home.put(MARKUP, b"second", "scores")
    owner.go("Current", MARKUP)
    owner.do("Restore")
    assert home.get(MARKUP, "scores") == first

    owner.go("scores")
    owner.drop({"index.html": "hello"})
    expect(owner.main.get_by_role("link", name="index.html")).to_be_visible()
    owner.go("Site")
    owner.do("Turn into a site")
    owner.sees(f"http://scores.web.localhost:{home.web_port}")
    assert home.visit("scores.web.localhost")[2] == b"hello"
    owner.go("Buckets")
    expect(owner.main.get_by_role("row").nth(1)).to_contain_text("PublicSite")
    owner.go("scores", "Sharing")
    owner.do("Make private")
    assert home.visit("scores.web.localhost")[0] == 403

    access, secret = owner.do("New key", Name="friend", read=["Access key", "Secret key"])
    friend = log_in(home, {"access_key": access, "secret_key": secret})
    friend.go("scores", "index.html")
    expect(friend.main.get_by_role("button").filter(has_text=re.compile("."))).to_have_text(["Download", "Share link"])
    expect(friend.main.get_by_role("button", name="More actions")).to_have_count(0)
    owner.do("Revoke", row="friend")
    friend.go("scores")
    friend.sees("Your session has ended")
    stored = owner.page.context.storage_state()
    assert stored["cookies"] == []
    assert [origin["localStorage"] for origin in stored["origins"]] == [[{"name": "login", "value": "1"}]], "the form"
    owner.page.reload()
    owner.sees("Log in")


@pytest.mark.long
def test_large_upload_resumes_after_a_lost_connection(home, bucket, log_in, tmp_path):
    user, body, sent = log_in(home), bytes_of(17 * MIB), []

    def drop_third_part(route):
        sent.append(re.search(r"partNumber=(\d+)", route.request.url)[1])
        route.abort() if len(sent) == 3 else route.continue_()

    user.go("Buckets", bucket)
    user.page.route(re.compile("partNumber"), drop_third_part)
    (tmp_path / "film").write_bytes(body)
    user.upload_file(tmp_path / "film")
    expect(user.page.get_by_role("complementary", name="Uploads")).to_contain_text("1 file was not uploadedfilm")
    body = body[:9 * MIB] + b"changed" + body[9 * MIB:]
    (tmp_path / "film").write_bytes(body)
    user.upload_file(tmp_path / "film")
    expect(user.main.get_by_role("link", name="film")).to_be_visible()
    assert sent == ["1", "2", "3", "2", "3"] and home.get("film", bucket) == body


def test_operator_inspects_usage_logs_and_capabilities(home, log_in, report):
    home.put("films/large", bytes_of(20 * MIB), "videos")
    # The console's own rule, after somebody has added a filter.
    other = {"ID": "console", "Status": "Enabled", "Filter": {"Prefix": "<&"}, "Expiration": {"Days": 9}}
    home.s3.put_bucket_lifecycle_configuration(Bucket="videos", LifecycleConfiguration={"Rules": [other]})
    operator = log_in(home)
    operator.sees("Data would be lost")
    operator.settle()
    loaded = operator.page.evaluate("performance.getEntries().reduce((sum, item) => sum + (item.transferSize ?? 0), 0)")
    report(f"login and first view: {loaded} bytes; pages: {home.services()['pages']['memory_kb']} KiB")
    assert 10_000 < loaded < 200_000
    operator.go("Buckets")
    expect(operator.main.get_by_role("row").nth(1)).to_contain_text(re.compile("videos.*20.MiB"))
    operator.check_view("buckets")
    operator.go("videos")
    operator.do("Rename", row="films", **{"New name": "clips"})
    assert operator.command == "aws s3 mv s3://videos/films/ s3://videos/clips/ --recursive"
    operator.go("clips", "Sharing")
    home.run_json("group", "create", "band")
    operator.do("Share", **{"Share with": "A group", "Name": "band", "Read and write": True})
    assert operator.command == "trousseau bucket share videos --group band --read --write"
    operator.go("Settings")
    operator.do("Set quota", Size="1GB")
    assert home.run_json("bucket", "info", "videos")["max_bytes"] == 10**9
    operator.do("Set lifecycle", **{"until files": "30"})
    operator.check_view("settings")
    kept, added = home.s3.get_bucket_lifecycle_configuration(Bucket="videos")["Rules"]
    assert kept == other and added["Expiration"] == {"Days": 30}
    operator.sees("Deleted after 30 days")
    operator.go("Keys")
    operator.do("New key", Name=MARKUP, read=["Secret key"])
    operator.do("Grant access", row=MARKUP, Bucket="videos")
    operator.sees("videos (Read)")
    operator.check_view("keys")
    operator.search("VIDEOS")
    operator.lists(MARKUP, "root")
    operator.go("Logs")
    expect(operator.main.get_by_role("row").filter(has_text="bucket quota videos")).to_contain_text("key root")
    operator.go("Requests")
    home.put(MARKUP)
    operator.sees(f"home/{MARKUP}")
    operator.check_view("logs")
    operator.search("no such request")
    operator.sees("Nothing matches")

    operator.go("Processes")
    for pair, expected in {
        ("pages", "metadata"): "pages can never reach metadata",
        ("pages", "console"): "pages can reach console:signed",
        ("web", "metadata"): "web calls metadata for public-objects",
    }.items():
        for name in pair:
            operator.main.get_by_role("button", name=name, exact=True).press("Enter")
        operator.sees(expected)
    expect(operator.main.locator("td .bad")).to_have_text([])
    operator.check_view("processes")
    operator.page.get_by_role("button", name="Français").click()
    operator.sees("A peut-il atteindre B")


def test_console_on_a_public_address_uses_https(log_in):
    options = ["--https", f"127.0.0.1:{free_port()}", "--console", f"0.0.0.0:{free_port()}"]
    with Home.start(options=options) as home, home.without_restarts():
        assert home.ready["console"].startswith("https://")
        wait_until(lambda: home.trousseau("certificate", "authority").returncode == 0, 30, "the CA exists")
        home.put("picture", b'<svg xmlns="http://www.w3.org/2000/svg" width="7"/>', ContentType="image/svg+xml")
        user = log_in(home)
        user.go("Buckets", "home", "picture")
        expect(user.main.get_by_alt_text("Preview")).to_have_js_property("naturalWidth", 7)
        assert user.main.get_by_alt_text("Preview").get_attribute("src").startswith(home.ready["https"])
