"""The web console in Debian's Firefox, which verifies the certificates of the local CA. Everything
runs in a network namespace that has only a loopback interface."""

import os
from urllib.parse import urlsplit

import pytest

from firefox import launch_firefox
from home import Home, wait_until
from internet import Network
from logins import PASSWORD, personal_bucket

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can create a network namespace")

HOSTS = ["nas.local", "nas.lan", "choir.sites.lan"]
OPTIONS = ["--https", "127.0.0.1:443", "--console", "0.0.0.0:3909"]
PAGE = "<!doctype html><h1>Choir</h1>"


@pytest.mark.long
def test_member_publishes_a_site_and_opens_several_hosts(tmp_path):
    page, downloaded = tmp_path / "index.html", tmp_path / "downloads/index.html"
    page.write_text(PAGE)
    downloaded.parent.mkdir()
    with (
        Network() as network,
        network.entered(),
        Home.start(web_domains=["sites.lan"], options=OPTIONS) as home,
        launch_firefox(network, home.certificate_authority(), HOSTS, downloaded.parent) as firefox,
    ):
        for host in HOSTS[:2]:
            firefox.open(f"https://{host}:3909")
            firefox.find("h1", "Log in")

        link = home.run_json("user", "invite", "ana")["link"]
        firefox.open(f"https://nas.local:3909/#{urlsplit(link).fragment}")
        for _ in "password", "repetition":
            firefox.type("[type=password]:invalid", PASSWORD)
        firefox.click("Set the password", "Buckets")
        firefox.find("h1", "Buckets")
        firefox.click("New bucket")
        firefox.type("dialog input", "choir")
        firefox.click("Create", "Upload", "Upload files")
        firefox.type("[type=file]", str(page))
        firefox.click("index.html", "Download")
        wait_until(lambda: downloaded.exists() and downloaded.read_text() == PAGE, 60, "the download")

        firefox.call("Refresh")
        firefox.click("choir", "Site", "Turn into a site", "Turn into a site")
        home.run_json("bucket", "alias", "add", personal_bucket(home, "ana", "choir"), "choir")
        wait_until(lambda: home.visit("choir.sites.lan")[0] == 200, 60, "the site")
        for url in "choir.sites.lan", "nas.lan/choir/index.html", "127.0.0.1/choir/index.html":
            firefox.open(f"https://{url}")
            firefox.find("h1", "Choir")
