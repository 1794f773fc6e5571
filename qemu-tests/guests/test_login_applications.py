"""One account opens real applications, as docs/operations/single-sign-on.md describes."""

import imaplib
import json
import re
from contextlib import ExitStack, contextmanager
from urllib.parse import parse_qsl, urlsplit

import pytest
from playwright.sync_api import expect

import images
from console import ConsoleUser
from guests import app_install
from home import wait_until
from login_pages import log_out, open_account, open_invitation, submit
from logins import PASSWORD, LoginRefused, log_in, post_signed
from ports import free_port
from recipes import install
from replicated import owner
from single_sign_on import LoginCluster

LOGIN = ["--login", "staff", "--wait", 280]


class Apache:
    def __init__(self, cluster, node=0):
        app_install(cluster[node], "apache", images.apache_openidc(), "--site", "apache", *LOGIN)
        self.login_url = cluster.url("apache")

    def account(self, page):
        return page.locator("p#user").inner_text()


class Gitea:
    def __init__(self, cluster):
        self.url = cluster.url("git")
        self.login_url = f"{self.url}/user/oauth2/trousseau"
        install(cluster, "git", "--env=GROUP=staff", f"--listen=127.0.0.1:{free_port()}:2222")

    def account(self, page):
        page.wait_for_url(f"{self.url}/")
        return page.locator(".user-menu .header strong").text_content()


class Synapse:
    def __init__(self, cluster):
        self.cluster, self.url = cluster, cluster.url("matrix")
        self.login_url = f"{self.url}/_matrix/client/v3/login/sso/redirect?redirectUrl={self.url}/health"
        install(cluster, "matrix", "--env=GROUP=staff")

    def account(self, page):
        page.get_by_role("link", name="Continue").click()
        page.wait_for_url(lambda url: "loginToken=" in url)
        login = {"type": "m.login.token", "token": dict(parse_qsl(urlsplit(page.url).query))["loginToken"]}
        response = self.cluster.request(f"{self.url}/_matrix/client/v3/login", json.dumps(login))
        return json.loads(response.body)["user_id"].removeprefix("@").partition(":")[0]


class Dovecot:
    def __init__(self, cluster):
        self.port = free_port()
        options = ["--listen", f"127.0.0.1:{self.port}", "--ldap", "staff"]
        app_install(cluster[0], "mail", images.dovecot_ldap(), *options)

    @contextmanager
    def mailbox(self, name, password):
        with imaplib.IMAP4("127.0.0.1", self.port, timeout=60) as client:
            client.login(name, password)
            yield client

    def count_messages(self, name, password):
        """None if the login is refused."""
        try:
            with self.mailbox(name, password) as client:
                return int(client.select()[1][0])
        except imaplib.IMAP4.error as error:
            if "AUTHENTICATIONFAILED" not in str(error):
                raise
            return None


@pytest.fixture
def nodes():
    return 1


@pytest.fixture
def cluster(tmp_path, nodes):
    with LoginCluster.start(tmp_path, nodes) as cluster:
        cluster[0].run_json("user", "group", "create", "staff")
        yield cluster


@pytest.fixture
def invite(cluster):
    """Invites a user, who chooses a password in a new browser."""
    with cluster.chromium() as chromium, ExitStack() as profiles:

        def invite(name, email):
            # Unlike `browser_profile`, this tolerates errors in the applications' own scripts.
            profile = profiles.enter_context(chromium.new_context(locale="en-GB", ignore_https_errors=True))
            profile.set_default_timeout(60_000)
            user = ConsoleUser(profile.new_page())
            open_invitation(cluster[0], user, name, "--email", email)
            submit(user.page, "Set the password", New_password=PASSWORD, Repeat_the_password=PASSWORD)
            open_account(user)
            return user

        yield invite


def device_password(home, name):
    session = log_in(home, name)
    confirmed = post_signed(home, session, "confirm", {"method": "password", "user": name, "password": PASSWORD})
    added = post_signed(home, session, "add-device-password", confirmed | {"name": "phone"})
    return added["login_name"], added["password"]


def begin_login(user, site):
    """Drops the application's own session first. The console uses no cookies."""
    user.page.context.clear_cookies()
    user.page.goto("about:blank")
    user.page.goto(site.login_url, wait_until="commit")
    return user.page


@pytest.mark.long
def test_one_login_opens_applications_for_members_only(cluster, invite):
    home, sites, mail = cluster[0], [kind(cluster) for kind in (Apache, Gitea, Synapse)], Dovecot(cluster)
    ana = invite("ana", "ana@home.test")
    home.run_json("user", "group", "add", "staff", "ana")
    log_out(ana)
    submit(begin_login(ana, sites[0]), "Log in", User_name="ana", Password=PASSWORD)
    assert sites[0].account(ana.page) == "ana"
    for site in sites:
        assert site.account(begin_login(ana, site)) == "ana"
    _, password = device_password(home, "ana")
    with mail.mailbox("ana", password) as client:
        client.append("INBOX", None, None, b"Subject: soup\r\n\r\nleeks\r\n")
    assert mail.count_messages("ana@home.test", password) == 1
    assert mail.count_messages("ana", PASSWORD) is None

    home.run_json("user", "suspend", "ana")
    wait_until(lambda: mail.count_messages("ana", password) is None, 10, "Dovecot refuses her")
    for site in sites:
        submit(begin_login(ana, site), "Log in", User_name="ana", Password=PASSWORD)
        expect(ana.page.get_by_role("alert").filter(has_text=re.compile("suspended|wrong", re.I))).to_be_visible()
        assert ana.page.url.startswith(cluster.issuer)

    # The namesake does not inherit the group, and so begins as an outsider.
    home.run_json("user", "delete", "ana")
    namesake = invite("ana", "other@home.test")
    for site in sites:
        begin_login(namesake, site)
        namesake.sees("has no access to")
    with pytest.raises(LoginRefused, match="none of your applications"):
        device_password(home, "ana")

    home.run_json("user", "group", "add", "staff", "ana")
    new_name, new_password = device_password(home, "ana")
    for site in sites:
        assert site.account(begin_login(namesake, site)) == new_name != "ana"
    assert mail.count_messages(new_name, new_password) == 0
    assert mail.count_messages("ana", new_password) is None
    assert mail.count_messages(new_name, password) is None
    home.run_json("user", "group", "remove", "staff", "ana")
    wait_until(lambda: mail.count_messages(new_name, new_password) is None, 10, "Dovecot refuses an outsider")


@pytest.mark.long
@pytest.mark.parametrize("nodes", [3])
def test_login_continues_after_the_loss_of_the_applications_home(cluster, invite):
    site, ana = Apache(cluster, node=1), invite("ana", "ana@home.test")
    cluster[0].run_json("user", "group", "add", "staff", "ana")
    log_out(ana)
    assert owner(cluster, "apache") == 1
    page = begin_login(ana, site)
    ana.sees("Log in to apache")
    cluster[1].kill_tree()
    submit(page, "Log in", User_name="ana", Password=PASSWORD)
    assert site.account(page) == "ana"
