"""The web console reaches S3 behind a proxy, by a LAN name and by an IPv6 address."""

import http.client
import re
import subprocess
from contextlib import contextmanager

import pytest

from console import ConsoleUser, browser_profile, launch_chromium
from guests import packages
from home import REPOSITORY, Home, wait_until
from ports import free_port

HOSTS = ["*.example.org", "attic.lan"]
UPLOAD = """async () => {
  const [{s3}, {command}] = await Promise.all([import("/s3.js"), import("/session.js")]);
  await command("bucket", "create", "blog");
  await command("bucket", "website", "blog", "--public");
  await s3("PUT", "blog/index.html", {}, "hello");
  const [me, site] = [await command("whoami"), await command("bucket", "info", "blog")];
  const {link} = await command("user", "invite", "ada");
  return {s3: me.s3_url, site: site.site_url, console: link.split("/#")[0]};
}"""


@pytest.fixture(scope="module")
def chromium():
    with launch_chromium("--host-resolver-rules=" + ",".join(f"MAP {host} 127.0.0.1" for host in HOSTS)) as chromium:
        yield chromium


def publish_site(chromium, home, url):
    """Uploads a page through the console at `url`, and opens it. Returns the console's links."""
    with browser_profile(chromium) as profile:
        page = profile.new_page()
        page.goto(url)
        ConsoleUser(page, home.ready)
        page.get_by_role("link", name="Buckets").first.wait_for()
        links = page.evaluate(UPLOAD)
        assert profile.new_page().goto(links["site"]).text() == "hello"
    return links


@contextmanager
def nginx(directory, port, upstreams):
    """Runs nginx with the configuration of the manual. `upstreams` replaces its ports."""
    (package,) = [file for file in packages("nginx") if file.name.startswith("nginx_")]
    subprocess.run(["dpkg-deb", "-x", package, directory], check=True)
    certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=proxy -keyout tls.key -out tls.crt"
    subprocess.run(["openssl", *certificate.split()], cwd=directory, check=True, capture_output=True)
    s3, console = re.findall(r"```nginx\n(.*?)```", (REPOSITORY / "docs/operations/proxy.md").read_text(), re.DOTALL)
    sites = console.replace("console.example.org;", "*.example.org;").replace("3909", "3902")
    servers = re.sub(r"/etc/ssl/\S+\.(crt|key)", rf"{directory}/tls.\1", s3 + console + sites)
    servers = re.sub(r":(390\d)", lambda match: f":{upstreams[int(match[1])]}", servers).replace(
        " 443 ", f" 127.0.0.1:{port} "
    )
    paths = "".join(
        f"{kind}_temp_path {directory}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    settings = f"daemon off; master_process off; pid {directory}/pid; events {{}}"
    (directory / "nginx.conf").write_text(f"{settings} http {{ access_log off; {paths} {servers} }}")
    with subprocess.Popen([directory / "usr/sbin/nginx", "-e", "stderr", "-c", directory / "nginx.conf"]) as process:
        try:
            wait_until((directory / "pid").exists, 30, "nginx listens")
            yield
        finally:
            process.kill()


def test_behind_nginx(chromium, tmp_path):
    port, console = free_port(), free_port()
    urls = {
        name: f"https://{host}.example.org:{port}"
        for name, host in {"s3": "s3", "console": "console", "web": "*"}.items()
    }
    options = ["--console", f"127.0.0.1:{console}", "--trusted-proxy", "127.0.0.1"]
    with (
        Home.start(web_domains=["example.org"], options=options) as home,
        nginx(tmp_path, port, {3900: home.port, 3902: home.web_port, 3909: console}),
    ):
        assert (
            "its own host name"
            in home.trousseau("config", "set", f"s3.url={urls['s3']}", f"console.url={urls['s3']}/").stderr
        )
        home.run_json("config", "set", *(f"{name}.url={url}" for name, url in urls.items()))
        links = publish_site(chromium, home, urls["console"])
        assert links == {"s3": urls["s3"], "console": urls["console"], "site": urls["web"].replace("*", "blog")}

        def ask_s3(**headers):
            connection = http.client.HTTPConnection("127.0.0.1", home.port)
            connection.request("GET", "/blog/index.html", headers=headers)
            response = connection.getresponse()
            return response.status, response.getheader("access-control-allow-origin")

        assert ask_s3(Origin=links["site"]) == (200, None)
        assert ask_s3(Host=f"console.example.org:{port}") == (421, None)


def test_by_a_name_in_the_lan(chromium):
    https, console = free_port(), free_port()
    with Home.start(options=["--https", f"127.0.0.1:{https}", "--console", f"0.0.0.0:{console}"]) as home:
        s3, url = f"https://attic.lan:{https}", f"https://attic.lan:{console}"
        assert publish_site(chromium, home, url) == {"s3": s3, "console": url, "site": f"{s3}/blog/index.html"}


def test_by_an_ipv6_address(chromium):
    console = f"[::1]:{free_port()}"
    with Home.start(host="[::1]", web_domains=[], options=["--console", console]) as home:
        assert publish_site(chromium, home, f"http://{console}")["s3"] == f"http://[::1]:{home.port}"
