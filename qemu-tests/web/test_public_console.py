"""The web console at https://console.DOMAIN, on the https port of every node."""

import select
import socket
import threading
from contextlib import suppress
from socketserver import ThreadingTCPServer

import pytest

from authority import Authority
from browser import browse
from cluster import Cluster
from console import ConsoleUser, browser_profile, command, console_options, launch_chromium, scrape
from home import Home, wait_until
from identity_provider import IdentityProvider
from login_pages import add_authenticator, log_in_again_with_passkey, log_out, open_account, open_invitation, submit
from logins import LoginRefused, post
from multiplexed import Http2, Http3
from outside import DOMAIN, Outside
from ports import free_port

HOST = f"console.{DOMAIN}"
URL = f"https://{HOST}"
PORTS = [free_port(), free_port()]
RUN = "async words => (await import('/session.js')).command(...words).catch(error => error.message)"


class Router(ThreadingTCPServer):
    """Stands for DNS and port 443: leads the browser to one of the nodes."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), None)
        self.node, self.clients = 0, []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, client, _):
        self.clients.append(client)
        with suppress(OSError), socket.create_connection(("127.0.0.1", PORTS[self.node])) as node:
            while data := (source := select.select([client, node], [], [])[0][0]).recv(1 << 16):
                (node if source is client else client).sendall(data)

    def switch(self):
        self.node = 1 - self.node
        while self.clients:
            with suppress(OSError):
                self.clients.pop().shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def outside():
    with Outside() as outside:
        yield outside


@pytest.fixture(scope="module")
def cluster(outside, tmp_path_factory):
    """Two nodes with a wildcard certificate. Only the first has the old address. The sites
    `console` and `a.console` are older than the setting."""
    directory = tmp_path_factory.mktemp("config")
    outside.write_certificate(f"*.{DOMAIN}", chain := directory / "chain", key := directory / "key")
    with IdentityProvider([URL]) as provider, Cluster() as cluster:
        for port, console in zip(PORTS, [f"127.0.0.1:{free_port()}", "none"], strict=True):
            config = directory / f"{port}.toml"
            config.write_text(provider.section(name="Choir ID") + "\n[https]\nhttp3 = true\n")
            options = {"domain": DOMAIN, "acme": "none", "nameserver": outside.nameserver}
            cluster.add("z0", config=config, https=f"127.0.0.1:{port}", console=console, **options)
        cluster[0].run_json("certificate", "add", "--file", chain, "--file", key)
        for site in "blog", "console", "a.console":
            cluster[0].put("index.html", b"a site", site, ContentType="text/html")
            cluster[0].run_json("bucket", "website", site, "--public")
        assert browse(PORTS[0], HOST, outside.authorities)[:2] == (200, b"a site")
        assert "the bucket console is a web site" in cluster[0].trousseau("config", "set", f"console.url={URL}").stderr
        for node, port in zip(cluster, PORTS, strict=True):
            with (directory / f"{port}.toml").open("a") as file:
                file.write(f'[console]\nurl = "{URL}"\n')
            node.run_json("config", "apply")
        yield cluster


@pytest.fixture(scope="module")
def router():
    with Router() as router:
        yield router
        router.shutdown()


@pytest.fixture(scope="module")
def chromium(router):
    rule = f"--host-resolver-rules=MAP *.{DOMAIN} 127.0.0.1:{router.server_address[1]}"
    with launch_chromium(rule, "--ignore-certificate-errors") as chromium:
        yield chromium


@pytest.fixture
def user(chromium):
    with browser_profile(chromium) as context:
        yield ConsoleUser(context.new_page())


def test_no_site_answers_for_the_console(cluster, outside):
    root = outside.authorities
    for node, port in zip(cluster, PORTS, strict=True):
        assert f"https://s3.{DOMAIN}".encode() in browse(port, HOST, root)[1]
        assert browse(port, HOST, root, "/metrics")[0] == 404
        node.wait_for_status("hides the site console")
    for protocol, name in (Http2, f"blog.{DOMAIN}"), (Http3, f"blog.{DOMAIN}"), (Http3, HOST):
        with protocol(PORTS[0], name, root) as client:
            assert client.fetch(host=f"blog.{DOMAIN}").body == b"a site"
            assert {client.fetch(host=host).status for host in (HOST, f"{HOST.upper()}.", f"a.{HOST}")} == {421}
    assert scrape(cluster[0], cluster[0].ready)[0] == 200
    for domain in HOST, f"b.{HOST}":
        assert "cluster" in cluster[1].trousseau("site", "domain", "add", domain, "--site", "blog").stderr


@pytest.mark.long
def test_passkey_moves_to_the_new_address_and_any_node(cluster, router, user):
    page, old = user.page, cluster[0].ready["console"].replace("127.0.0.1", "localhost")
    add_authenticator(page)
    page.goto(old + cluster[0].run_json("user", "invite", "ana")["path"])
    user.click("Create a passkey")
    open_account(user)
    user.check_view("account-at-old-address")
    user.click("Create a passkey there")
    submit(user.dialog, "Use a passkey")
    user.sees("A passkey for this address")
    assert page.url == f"{URL}/#view=transfer"
    sent = {}

    def switch_node(route):
        sent[route.request.url.split("/")[-1]] = route.request.post_data_json
        router.switch()
        route.continue_()

    page.route(f"{URL}/login/{{session,finish-transfer}}", switch_node)
    user.click("Create a passkey")
    open_account(user)
    log_in_again_with_passkey(user)
    with pytest.raises(LoginRefused, match="expired"):
        post(cluster[0], "finish-transfer", sent["finish-transfer"], origin=URL)

    router.switch()
    page.evaluate("import('/s3.js').then(({s3}) => s3('PUT', 'anas').then(() => s3('PUT', 'anas/a', {}, 'b')))")
    assert cluster[0].get("a", "anas") == b"b" and page.evaluate(RUN, ["whoami"])["name"] == "ana"

    assert page.goto(f"https://blog.{DOMAIN}").text() == "a site" and page.context.cookies() == []
    use_passkey = "rpId => navigator.credentials.get({publicKey: {rpId, challenge: new Uint8Array(16)}}).catch(String)"
    assert "SecurityError" in page.evaluate(use_passkey, HOST)
    for address in URL, old:
        page.goto(address)
        log_in_again_with_passkey(user)


def test_provider_returns_to_another_node(cluster, router, user):
    assert open_invitation(cluster[1], user, "ben").startswith(f"{URL}/#")
    user.click("Continue with Choir ID")
    user.page.get_by_label("Account").wait_for()
    router.switch()
    submit(user.page, "Continue", Account="ben")
    open_account(user)
    router.switch()
    log_out(user)
    assert cluster[0].run_json("user", "session", "list", "ben") == []


def test_command_for_one_node_never_runs_on_another(cluster, router, user):
    user.page.goto(URL)
    user.log_in(cluster[0].ready)
    user.go("Buckets")
    router.switch()
    assert "another node" in user.page.evaluate(RUN, ["config", "show"])
    user.go("Keys")
    assert user.page.evaluate(RUN, ["config", "show"])["settings"]["console.url"] == URL


def test_only_the_host_opens_it_and_a_certificate_follows(outside):
    port = free_port()
    options = [*outside.options, *console_options(), "--https", f"127.0.0.1:{port}", "--domain", DOMAIN]
    with (
        Authority(outside, free_port(), port) as authority,
        Home.start(options=[*options, *authority.options]) as home,
    ):
        change = "config", "set", f"console.url={URL}"
        for scope in [], ["--cluster"]:
            assert "console.allow" in command(home, home.ready, *change, *scope)["failed"]
        wait_until(authority.orders, 60, authority.log)
        home.run_json(*change, "--cluster")
        wait_until(lambda: authority.orders() == 2, 60, authority.log)
        assert b"Trousseau" in browse(port, HOST, authority.root)[1]
