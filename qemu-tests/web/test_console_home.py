"""Members use their home page and their personal buckets in Chromium."""

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, command, console_options, launch_chromium, result
from home import Home
from logins import PASSWORD, new_user, personal_bucket
from samples import refused

LONG_NAME = "Procès-verbal de l'assemblée générale extraordinaire du chœur, version_définitive_corrigée_et_signée"


@pytest.fixture(scope="module")
def home():
    with Home.start(web_domains=[], options=console_options()) as home:
        yield home


@pytest.fixture(scope="module")
def chromium():
    with launch_chromium() as chromium:
        yield chromium


@pytest.fixture
def open_tab(home, chromium):
    with browser_profile(chromium) as profile:

        def open_tab(session):
            page = profile.new_page()
            page.goto(home.ready["console"])
            return ConsoleUser(page, session)

        yield open_tab


def test_personal_names_belong_to_one_user(home):
    owner, other = new_user(home, "eve"), new_user(home, "fred")
    name, own = personal_bucket(home, "eve", "my-files"), personal_bucket(home, "fred", "x")
    for taken in (name, name + own[1:], own + name[-14:], own + "0", own[:-1], own.replace("--", "---")):
        assert "two adjacent hyphens" in command(home, other, "bucket", "create", taken)["failed"]
        with refused("InvalidBucketName"):
            home.client(other).create_bucket(Bucket=taken)
    result(home, owner, "bucket", "create", name)
    result(home, owner, "bucket", "delete", name)
    home.run_json("user", "delete", "eve")
    assert "two adjacent hyphens" in command(home, new_user(home, "eve"), "bucket", "create", name)["failed"]


def test_searches_of_commands_ignore_accents_and_case(home):
    home.run_json("key", "create", "Chœur d'Été")
    home.run_json("user", "invite", "zoe")
    assert [key["name"] for key in home.run_json("key", "list", "--search", "CHOEUR d'ete")] == ["Chœur d'Été"]
    assert [user["name"] for user in home.run_json("user", "list", "--search", "ZOÉ")["users"]] == ["zoe"]


def test_home_page_has_own_files_shares_and_sites(home, open_tab):
    session, ben = new_user(home, "ana", "--quota", "50MB", "--display-name", "Ana <Müller>"), new_user(home, "ben")
    for label in ("my-files", "photos"):
        result(home, ben, "bucket", "create", personal_bucket(home, "ben", label))
        result(home, ben, "bucket", "share", personal_bucket(home, "ben", label), "--user", "ana", "--read")
    for name in ("older", "choir"):
        home.client(session).create_bucket(Bucket=name)
    result(home, session, "bucket", "website", "choir", "--public")
    ana = open_tab(session)
    ana.sees("Hello, Ana <Müller>")
    assert sorted(home.run_json("user", "show", "ana")["buckets"]) == ["choir", "older"]
    ana.go("My files")
    ana.sees("This bucket is empty")
    expect(ana.main.get_by_role("heading", level=1)).to_have_text("My files")
    expect(ana.main.locator(".command")).to_have_count(0)
    info = home.run_json("bucket", "show", personal_bucket(home, "ana", "my-files"))
    assert (info["user"], info["public"]) == ("ana", False)
    ana.go("Home")
    ana.do("New bucket", Name="photos")
    assert ana.command == ""
    ana.go("Home")
    for name in ("photos", "older"):
        ana.fails("New bucket", f"“{name}” already exists", Name=name)
    for title, names in {
        "Files": ["My files", "older", "photos"],
        "Shared with me": ["Files of ben", "photos (ben)"],
        "My sites": ["choir"],
    }.items():
        assert sorted(ana.main.get_by_role("region", name=title).locator(".identity-name").all_inner_texts()) == names
    ana.check_view("member-home")
    ana.go("Buckets")
    ana.search("MY FÎLES")
    ana.lists("My files")


@pytest.mark.parametrize(
    ("name", "rule_id", "before", "after"),
    [
        ("bare", None, None, "Enabled"),
        ("half", "trousseau-trash", None, "Enabled"),
        ("off", "trousseau-trash", "Suspended", "Suspended"),
        ("custom", "own", None, None),
    ],
)
def test_my_files_gets_its_missing_trash_unless_the_owner_chose(home, open_tab, name, rule_id, before, after):
    session = new_user(home, name)
    s3, bucket = home.client(session), personal_bucket(home, name, "my-files")
    result(home, session, "bucket", "create", bucket)
    if rule_id:
        rule = {"ID": rule_id, "Filter": {}, "Status": "Enabled", "NoncurrentVersionExpiration": {"NoncurrentDays": 5}}
        s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    if before:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": before})
    owner = open_tab(session)
    owner.go("My files")
    owner.sees("This bucket is empty")
    assert s3.get_bucket_versioning(Bucket=bucket).get("Status") == after
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert rule["NoncurrentVersionExpiration"]["NoncurrentDays"] == (5 if rule_id else 30)


def test_text_keeps_its_accents_and_long_names_wrap(home, open_tab):
    session = new_user(home, "cleo")
    s3 = home.client(session)
    s3.create_bucket(Bucket="minutes")
    s3.put_object(Bucket="minutes", Key="client.txt", Body="été".encode(), ContentType="text/plain")
    cleo = open_tab(session)
    cleo.go("minutes")
    for name, encoding in ("Été.txt", "utf-8"), ("latin.txt", "latin-1"):
        cleo.upload(name, "été".encode(encoding))
        cleo.sees(name)
    cleo.search("ETE")
    cleo.lists("Été.txt")
    cleo.search("")
    cleo.go("client.txt")
    expect(cleo.page.frame_locator("iframe").locator("body")).to_have_text("été")
    types = [s3.head_object(Bucket="minutes", Key=key)["ContentType"] for key in ("Été.txt", "latin.txt", "client.txt")]
    assert types == ["text/plain; charset=utf-8", "text/plain", "text/plain"]

    for number in range(70):
        s3.put_object(Bucket="minutes", Key=f"Années/{LONG_NAME} {number:02}")
    cleo.go("minutes")
    cleo.search("annees")
    cleo.go("Années")
    cleo.check_view("long-names")
    cleo.page.set_viewport_size({"width": 380, "height": 800})
    # Rows that leave the document must not move the others.
    for number in range(9, 70, 10):
        link = cleo.main.get_by_role("link", name=f"{LONG_NAME} {number:02}")
        link.evaluate("link => link.scrollIntoView()")
        cleo.page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        expect(link).to_be_in_viewport()
    assert cleo.main.get_by_role("row").count() < 40


def test_ended_session_returns_to_the_same_page(home, open_tab):
    session = new_user(home, "dora")
    home.client(session).create_bucket(Bucket="drafts")
    home.client(session).put_object(Bucket="drafts", Key="2027/letter")
    dora = open_tab(session)
    dora.go("drafts", "2027")
    for request in (
        lambda: dora.upload("note", b"x"),
        lambda: dora.click("Download", row="letter"),
        lambda: dora.main.get_by_role("searchbox").fill("let"),
    ):
        home.run_json("user", "session", "end", "dora", "--all")
        request()
        dora.sees("Your session has ended. Log in again to continue.")
        dora.click("Account")
        dora.page.get_by_label("User name").fill("dora")
        dora.page.get_by_label("Password", exact=True).fill(PASSWORD)
        dora.click("Log in")
        dora.lists("letter")
