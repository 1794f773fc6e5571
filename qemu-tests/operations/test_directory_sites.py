"""The logins and passwords of sites in `export`, `plan`, `apply` and a rebuild."""

import tomllib

import pytest

from guests import archive
from home import Home, wait_until
from site_passwords import CREDENTIALS, PASSWORD, set_password

LOGIN = {"groups": ["board"], "exempt": ["/open"]}
SITES = ["minutes", "drafts", "orphan"]


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """The export and the backup of sites with a login, a password, and a deleted group's login."""
    path = tmp_path_factory.mktemp("protected-sites")
    (path / "site.tar").write_bytes(archive({"index.html": b"confidential"}))
    with Home.start(web_domains=[]) as home:
        for site in SITES:
            home.run_json("site", "deploy", path / "site.tar", "--site", site)
        for group in "board", "choir":
            home.run_json("user", "group", "create", group)
        home.run_json("export", path / "outdated")
        home.run_json("site", "login", "minutes", "--group", "board", "--exempt", "/open")
        home.run_json("site", "login", "orphan", "--group", "choir")
        for action in "delete", "create":
            home.run_json("user", "group", action, "choir")
        set_password(home, "drafts")
        home.run_json("export", path / "home", "--secrets", path / "secrets.toml")
        assert not home.run_json("plan", path / "home")["differs"]
        home.run_json("backup", "create", path / "backup")
    return path


def rights(home, *arguments):
    return {(one["who"], one["right"]): one["gained"] for one in home.run_json("plan", *arguments)["rights"]}


def assert_protected(home):
    logins = [home.run_json("bucket", "show", site).get("site_login") for site in SITES]
    assert logins == [LOGIN, None, {"groups": [], "exempt": []}]
    listed = {row["name"]: row.get("site_login") for row in home.run_json("bucket", "list", "--details")["buckets"]}
    assert [listed[site] for site in SITES] == logins
    # Without console.url, a site with a login answers 503.
    assert [home.visit(site)[0] for site in SITES] == [503, 401, 503]


def test_rebuilt_sites_are_protected_before_the_restore(saved):
    text = (saved / "home/cluster.toml").read_text()
    assert tomllib.loads(text)["bucket"]["drafts"]["password"] == {"secret": "site-drafts"}
    directory = [saved / "home", "--secrets", saved / "secrets.toml"]
    with Home.start(web_domains=[]) as home:
        assert '"site-drafts" needs a value' in home.trousseau("apply", saved / "home", "--yes").stderr
        assert rights(home, *directory) == {
            ("group board", "log in to site minutes"): True,
            ("everybody", "visit /open of site minutes without a login"): True,
            ("anyone with its password", "visit site drafts"): True,
        }
        home.run_json("apply", *directory, "--yes")
        assert_protected(home)
        home.run_json("backup", "restore", saved / "backup")
        assert_protected(home)
        wait_until(lambda: home.visit("drafts", **CREDENTIALS)[2] == b"confidential", 30, "the password works")
        assert not home.run_json("plan", *directory)["differs"]


def test_only_an_explicit_declaration_opens_a_site(saved, tmp_path):
    with Home.start(web_domains=[]) as home:
        home.run_json("apply", saved / "outdated", "--yes")
        home.run_json("backup", "restore", saved / "backup")
        assert len(home.run_json("apply", saved / "outdated", "--yes", "--prune")["kept"]) == len(SITES)
        assert_protected(home)

        text = (saved / "outdated/cluster.toml").read_text()
        text = text.replace("[bucket.drafts]", "[bucket.drafts]\nunprotected = true")
        text = text.replace("[bucket.orphan]", "[bucket.orphan]\npassword = { secret = 'new' }")
        (tmp_path / "cluster.toml").write_text(text)
        (secrets := saved / "new.toml").write_text(f"new = '{PASSWORD}'")
        directory = [tmp_path, "--secrets", secrets]
        assert rights(home, *directory)["everybody", "visit site drafts without a login or password"]
        applied = home.run_json("apply", *directory, "--plan", home.run_json("plan", *directory)["id"])
        assert PASSWORD not in str(applied) and home.run_json("plan", *directory)["changes"] == []
        wait_until(lambda: [home.visit(site)[0] for site in SITES] == [503, 200, 401], 30, "the changes apply")
        assert home.visit("orphan", **CREDENTIALS)[2] == b"confidential"
