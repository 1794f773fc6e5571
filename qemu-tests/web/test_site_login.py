"""The login in front of applications (`--require-login`) and static sites (`site login`)."""

import re
import time
import urllib.error
import urllib.request
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from browser import connect
from console import ConsoleUser, browser_profile
from guests import app_install, archive, probe_in, python
from home import Home, wait_until
from login_pages import submit
from logins import PASSWORD
from multiplexed import Http2, Http3
from outside import DOMAIN
from single_sign_on import LoginCluster, NotApproved, ScriptedBrowser
from site_passwords import CREDENTIALS, protected, set_password

APP, SESSION = f"app.{DOMAIN}", "__Host-trousseau-session"
UPGRADE = {"Connection": "Upgrade", "Upgrade": "websocket"}
FORGED = dict.fromkeys(["Remote-User", "remote_groups", "Remote.Email", "REMOTE-NAME", "Remote-Id"], "forged")

SERVER = rb"""
import socketserver

COOKIES = b"Set-Cookie: __Host-trousseau-session=x\r\nSet-Cookie: =__Host-trousseau-session=x\r\nSet-Cookie: a=1\r\n"


class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        request = self.section()
        if b"chunked" in request:
            request += self.section()
        is_upgrade = b"upgrade: websocket" in request
        status = b"101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket" if is_upgrade else b"200 OK"
        self.wfile.write(b"HTTP/1.1 %s\r\nContent-Type: text/plain\r\n%s\r\n%s" % (status, COOKIES, request))
        if is_upgrade or b" /events " in request:
            self.rfile.read(1)

    def section(self):
        return b"".join(line + b"\n" for line in iter(lambda: self.rfile.readline().strip(), b""))


socketserver.ThreadingTCPServer(("127.0.0.1", 8000), Echo).serve_forever()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("site-login")
    (directory / "app.tar").write_bytes(archive({"app.py": SERVER}))
    (directory / "site.tar").write_bytes(archive({"index.html": b"minutes", "open.txt": b"agenda"}))
    with LoginCluster.start(directory, config="[https]\nhttp3 = true") as cluster:
        cluster.ana = cluster.member("ana", "staff", "board", options=["--display-name", "Ana Été"])
        cluster.ben, cluster.files = cluster.member("ben", "staff"), directory / "site.tar"
        login = ["--login", "staff", "--require-login", "--login-exempt", "/hooks"]
        command = ["--port", 8000, "--site", "app", "--", "python3", "/app.py"]
        app_install(cluster[0], "app", python(), directory / "app.tar", *login, *command)
        yield cluster
        assert not cluster[0].alarms()


@pytest.fixture(scope="module")
def ana(cluster):
    return logged_in(cluster, cluster.ana)


def logged_in(cluster, session, site="app"):
    browser = ScriptedBrowser(cluster, session)
    assert browser.open(cluster.url(site)).status == 200
    return browser


def cookie(browser):
    return {"Cookie": f"{SESSION}={browser.cookies[APP][SESSION]}"}


def closed_logins(home):
    findings = home.run_json("status").get("findings", [])
    return [(one["kind"], one["parameters"]) for one in findings if one["kind"].startswith("login-")]


def wait_for_closed_logins(home, expected):
    """`status` omits these findings, or repeats earlier ones, if its scan takes over a second."""
    wait_until(lambda: closed_logins(home) == expected, 60, lambda: f"{closed_logins(home)} becomes {expected}")


def identity(response):
    return dict(re.findall(r"^remote.(\w+): (.*)", response.body.decode(), re.MULTILINE))


def callback(browser, path="/"):
    cluster = browser.cluster
    return cluster.approve(browser.session, browser.request(cluster.url("app") + path).headers["Location"])["location"]


@pytest.mark.parametrize("version", [Http2, Http3])
def test_application_learns_the_user_but_not_the_cookie(cluster, ana, version):
    user_id = cluster[0].run_json("user", "show", "ana")["id"]
    with version(cluster.ports[0], APP, cluster.outside.authorities) as client:
        assert client.fetch(headers=FORGED.items()).status == 401
        page = client.fetch(headers=[("cookie", "b=2"), *(cookie(ana) | FORGED).items()])
    assert identity(page) == {"user": "ana", "id": user_id, "groups": "staff", "name": "Ana Été"}
    assert b"cookie: b=2\n" in page.body and b"__Host" not in page.body and b"forged" not in page.body
    assert [value for name, value in page.fields if name == "set-cookie"] == ["a=1"]
    assert page.headers["cache-control"] == "private"


def test_visitor_cannot_add_or_remove_an_identity(cluster, ana):
    url = cluster.url("app")
    assert identity(ana.request(url, headers={"Connection": "remote-user"}))["user"] == "ana"
    exempt = ana.request(f"{url}/hooks/a", headers=FORGED | {"X-Original-URL": "/forged"})
    assert exempt.status == 200 and b"forged" not in exempt.body and b"__Host" not in exempt.body
    chunked = {"Transfer-Encoding": "chunked", "Trailer": "remote-user, sum"}
    echoed = ana.request(url, b"1\r\nx\r\n0\r\nremote-user: forged\r\nsum: 7\r\n\r\n", chunked).body
    assert b"sum: 7" in echoed and b"forged" not in echoed


def test_only_plain_paths_are_exempt(cluster):
    closed = ["x", "/../a", "/%2e%2E/a", "/..;/a", ";/a", "%2f..", "/%252e%252e/a", "/a%5c..%5c..", "/%c0%ae%c0%ae"]
    for rest, status in (dict.fromkeys(["", "/", "/a%20b?c=.."], 200) | dict.fromkeys(closed, 401)).items():
        assert cluster.request(f"{cluster.url('app')}/hooks{rest}").status == status, rest


def test_other_origins_can_only_link_to_the_site(cluster, ana):
    url, sibling = cluster.url("app"), {"Origin": cluster.url("blog")}
    link = {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Mode": "navigate"}
    for method, headers, status in [
        ("POST", {"Origin": url}, 200),
        ("POST", {"Origin": "null", "Sec-Fetch-Site": "same-origin"}, 200),
        ("GET", link, 200),
        ("POST", link, 403),
        ("POST", sibling, 403),
        ("GET", sibling | UPGRADE, 403),
        ("GET", link | {"Sec-Fetch-Dest": "iframe"}, 403),
        ("GET", link | {"Sec-Fetch-Mode": "no-cors"}, 403),
    ]:
        assert ana.request(url, headers=headers, method=method).status == status, (method, headers)


def test_login_returns_only_to_the_site(cluster):
    url = cluster.url("app")
    for host in "app", f"{APP}:1":
        assert ScriptedBrowser(cluster).request(url, headers={"Host": host}).status in (403, 421)
    for path in "//other.invalid/", "/\\other.invalid", "/" + "a" * 3000:
        browser = ScriptedBrowser(cluster, cluster.ana)
        assert browser.request(callback(browser, path)).headers["Location"] == f"{url}/"
    longest = f"{url}/{'a' * 2047}"
    assert ScriptedBrowser(cluster, cluster.ana).open(longest).url == longest


def test_tabs_log_in_together_and_log_out(cluster):
    url, tabs = cluster.url("app"), [ScriptedBrowser(cluster, cluster.ana) for _ in range(3)]
    callbacks = [callback(tab, f"/page?n={number}") for number, tab in enumerate(tabs)]
    browser = tabs[0]
    assert browser.request(callbacks[1]).status == 403, "another browser has started this login"
    for tab in tabs:
        browser.cookies[APP] |= tab.cookies[APP]
    for number, address in enumerate(callbacks):
        headers = browser.request(address).headers
        assert headers["Location"] == f"{url}/page?n={number}"
        assert headers["Set-Cookie"].endswith("; Path=/; Secure; HttpOnly; SameSite=Lax")
    assert tabs[1].request(callbacks[1]).status == 403, "the code was used"
    assert [browser.request(url + path).status for path in ("/", "/.trousseau/logout", "/")] == [200, 200, 302]


@pytest.mark.parametrize("name, command", [("cleo", ["suspend"]), ("dan", ["group", "remove", "staff"])])
def test_loss_of_access_ends_open_connections(cluster, ana, name, command):
    leaver, port = logged_in(cluster, cluster.member(name, "staff")), cluster.ports[0]
    headers = {"Host": f"{APP}:{port}"} | UPGRADE | cookie(leaver)
    with (
        connect(port, APP, cluster.outside.client_tls()) as tunnel,
        Http2(port, APP, cluster.outside.authorities) as h2,
    ):
        tunnel.sendall("\r\n".join(["GET / HTTP/1.1", *map(": ".join, headers.items()), "\r\n"]).encode())
        assert tunnel.recv(12) == b"HTTP/1.1 101"
        kept, ended = (h2.responses[h2.send("/events", headers=cookie(one).items())] for one in (ana, leaver))
        h2.wait(lambda: kept.body and ended.body)
        cluster[0].run_json("user", *command, name)
        tunnel.settimeout(15)
        assert b"__Host" not in tunnel.makefile("rb").read()
        h2.wait(lambda: ended.is_reset)
        assert h2.fetch(headers=cookie(leaver).items()).status == 401
        assert not kept.is_reset and not kept.has_ended


def test_settings_of_the_bucket_add_to_the_login(cluster, ana):
    url, ben = cluster.url("app"), logged_in(cluster, cluster.ben)
    with protected(cluster[0], "app"):
        assert [ana.request(url).status, cluster.request(url, headers=CREDENTIALS).status] == [401, 401]
        assert ana.request(url, headers=CREDENTIALS).status == 200
    cluster[0].run_json("site", "login", "app", "--group", "board")
    assert [ana.request(url).status, ben.request(url).status, cluster.request(f"{url}/hooks").status] == [200, 403, 401]
    cluster[0].run_json("site", "login", "app", "--off")
    assert [ben.request(url).status, cluster.request(url).status] == [200, 401]


def test_login_covers_every_way_to_a_static_site(cluster, ana, tmp_path):
    home, url = cluster[0], cluster.url("minutes")
    home.run_json("site", "deploy", cluster.files, "--site", "minutes")
    preview = home.run_json("site", "deploy", cluster.files, "--site", "minutes", "--preview", "1h")["url"]
    home.run_json("bucket", "alias", "add", "minutes", "notes")
    home.run_json("function", "deploy", "probe", probe_in(tmp_path), "--bucket", "minutes")
    home.put("plain", b"text", bucket="minutes")
    assert urllib.request.urlopen(f"{home.url}/minutes/plain").read() == b"text"
    ways = [f"{url}/probe", url, cluster.url("notes"), cluster.url(urlsplit(preview).hostname.split(".")[0])]
    assert [cluster.request(way).status for way in ways] == [200] * 4

    home.run_json("site", "login", "minutes", "--group", "board", "--exempt", "/open.txt")
    for way in ways:
        assert [cluster.request(way, headers=sent).status for sent in ({}, cookie(ana))] == [401, 401]
        page = ana.open(way)
        assert page.status == 200 and "private" in page.headers.get_all("Cache-Control")
    assert cluster.request(f"{url}/open.txt").body == b"agenda"
    with pytest.raises(NotApproved):
        ScriptedBrowser(cluster, cluster.ben).open(url)
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(f"{home.url}/minutes/plain")
    listed = home.run_json("site", "list", "--site", "minutes")
    assert (listed["login"], listed["password"]) == ({"groups": ["board"], "exempt": ["/open.txt"]}, False)
    assert "has a login" in set_password(home, "minutes", "--none", fails=True)
    assert "replaces the site's login" in set_password(home, "minutes")
    assert "has a password" in home.trousseau("site", "login", "--site", "minutes", "--off").stderr


def test_new_group_of_the_same_name_has_no_access(cluster):
    home, command = cluster[0], ["site", "login", "scores", "--create", "--group", "choir"]
    assert "no group choir" in home.trousseau(*command).stderr
    assert "cannot exempt" in home.trousseau(*command, "--exempt", "/").stderr
    session = cluster.member("eve", "choir")
    home.run_json(*command)
    home.run_json("site", "deploy", cluster.files, "--site", "scores")
    eve = logged_in(cluster, session, "scores")
    wait_for_closed_logins(home, [])
    for step in ["delete", "choir"], ["create", "choir"], ["add", "choir", "eve"]:
        home.run_json("user", "group", *step)
    assert home.run_json("bucket", "info", "scores")["site_login"]["groups"] == []
    wait_for_closed_logins(home, [("login-without-group", {"site": "scores"})])
    time.sleep(0.1)  # A deployed site reuses its settings for this long.
    with pytest.raises(NotApproved):
        eve.open(cluster.url("scores"))
    home.run_json(*command)
    assert eve.open(cluster.url("scores")).body == b"minutes"
    wait_for_closed_logins(home, [])


def test_owner_restricts_a_site_in_the_console(cluster):
    home, url = cluster[0], cluster.url("diary")
    home.run_json("site", "deploy", cluster.files, "--site", "diary")
    home.run_json("bucket", "owner", "diary", "ana")
    with cluster.chromium() as chromium, browser_profile(chromium) as context:
        user = ConsoleUser(page := context.new_page())
        page.goto(f"{cluster.url('app')}/page?a=1")
        submit(user.main, "Log in", User_name="ana", Password=PASSWORD)
        expect(page.locator("body")).to_contain_text(re.compile(r"GET /page\?a=1 .*remote-user: ana", re.DOTALL))
        assert page.evaluate("fetch('/', {method: 'POST'}).then(response => response.status)") == 200
        page.goto(f"{cluster.issuer}/#view=site&bucket=diary")
        user.do("Require login", board=True, Paths="/open.txt")
        user.sees("Visitors must log in as a member of: board.")
        user.check_view("site-login")
        assert [cluster.request(url + path).status for path in ("/", "/open.txt")] == [401, 200]
        (tab := context.new_page()).goto(url)
        expect(tab.locator("body")).to_have_text("minutes")
        with tab.expect_response(f"{cluster.url('app')}/") as sibling:
            tab.evaluate(
                "url => fetch(url, {method: 'POST', mode: 'no-cors', credentials: 'include'}).catch(() => {})",
                cluster.url("app"),
            )
        assert sibling.value.status == 403
        user.do("Remove login")
        assert cluster.request(url).status == 200


def test_option_takes_effect_when_its_command_returns(cluster):
    home, url = cluster[0], cluster.url("app")
    web = home.pid("web")
    home.run_json("app", "set", "app", "--no-require-login", "--yes")
    page = cluster.request(url, headers=FORGED)
    assert page.status == 200 and not identity(page)
    home.run_json("app", "set", "app", "--require-login", "--yes")
    assert cluster.request(url).status == 401
    assert home.pid("web") == web


def test_status_reports_an_application_without_a_group(cluster):
    home = cluster[0]
    home.run_json("app", "withdraw", "app", "--login")
    wait_for_closed_logins(home, [("login-without-group", {"application": "app"})])
    home.run_json("app", "set", "app", "--login", "staff", "--yes")
    wait_for_closed_logins(home, [])


def test_node_without_an_issuer_admits_nobody(cluster):
    with Home.start() as home:
        home.run_json("user", "group", "create", "board")
        home.run_json("site", "deploy", cluster.files, "--site", "minutes")
        assert "nobody can log in until" in home.trousseau("site", "login", "minutes", "--group", "board").stdout
        port = urlsplit(home.run_json("bucket", "info", "minutes")["site_url"]).port
        request = urllib.request.Request(f"http://127.0.0.1:{port}", headers={"Host": "minutes.localhost"})
        with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
            urllib.request.urlopen(request)
        assert b"console.url" in refusal.value.read()
        wait_for_closed_logins(home, [("login-without-issuer", {"site": "minutes"})])
        home.run_json("config", "set", "--cluster", "console.url=https://console.localhost")
        wait_for_closed_logins(home, [])
