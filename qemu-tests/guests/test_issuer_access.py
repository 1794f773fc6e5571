"""An application with `--login` reaches and trusts the issuer, and nothing else. The issuer has a
certificate from the cluster's local CA; test_login_applications.py has the operator's CA."""

import json

import pytest

import images
from guests import HTTPD, app_install, archive, get, image, minimal_packages, python
from home import Home, wait_until
from outside import Outside
from ports import free_port

DOMAIN = "club.internal"
HOST = f"console.{DOMAIN}"
DISCOVERY = f"https://{HOST}/.well-known/openid-configuration"
BUNDLE = "etc/ssl/certs/ca-certificates.crt"
COMPOSE = """services:
  web: {image: "box:1", read_only: true, environment: {SSL_CERT_FILE: /own.pem}}
  db: {image: "box:1", networks: [back]}
networks: {back: {internal: true}}
"""
CLIENT = f"""
import http.client, http.server, socket, ssl

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        _, name, host, path = self.path.split("/", 3)
        try:
            client, plain = http.client.HTTPConnection(host), socket.create_connection(("{HOST}", 443))
            client.sock = ssl.create_default_context().wrap_socket(plain, server_hostname=name)
            client.request("GET", "/" + path)
            result = client.getresponse().status
        except OSError as error:
            result = repr(error)
        self.wfile.write(f"HTTP/1.0 200 OK\\r\\n\\r\\n{{result}}".encode())

http.server.HTTPServer(("", 8000), Handler).serve_forever()
"""
"""For `/SNI/HOST/PATH`, it sends that request to the issuer's address, and returns the status."""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    config = tmp_path_factory.mktemp("issuer") / "node.toml"
    config.write_text(f'[console]\nurl = "https://{HOST}"\n')
    options = ["--config", str(config), "--https", f"127.0.0.1:{free_port()}", "--domain", DOMAIN, "--acme", "none"]
    with Outside() as outside, Home.start(options=[*options, "--nameserver", outside.nameserver]) as home:
        for group in ("staff", "mail"):
            home.run_json("user", "group", "create", group)
        yield home


def test_package_reaches_only_the_endpoints_until_withdrawn(node, tmp_path):
    (script := tmp_path / "client.tar").write_bytes(archive({"client.py": CLIENT.encode()}))
    address = f"127.0.0.1:{free_port()}"
    options = ["--port", 8000, "--listen", address, "--site", "wiki", "--login", "staff"]
    app_install(node, "wiki", python(), script, *options, "--", "python3", "/client.py")
    discovery = f"{HOST}/{DISCOVERY.removeprefix('https://')}"
    assert get(address, discovery) == "200"
    for path in ("", "login/options", "metrics", "oidc/../login/options"):
        assert get(address, f"{HOST}/{HOST}/{path}") == ("404" if ".." in path else "403"), path
    for other in (f"s3.{DOMAIN}", f"wiki.{DOMAIN}"):
        assert "UNRECOGNIZED_NAME" in get(address, f"{other}/{other}/")
        assert get(address, f"{HOST}/{other}/") == "403"
    assert not node.alarms()
    node.run_json("app", "withdraw", "wiki", "--login")
    assert "gaierror" in get(address, discovery)
    node.wait_until_no_alarm()


def test_caps_show_the_rights_that_each_container_has(node, tmp_path):
    (compose := tmp_path / "compose.yaml").write_text(COMPOSE)
    box = image(tmp_path / "box.tar", HTTPD, {BUNDLE: b"own roots"}, name="box:1")
    options = ["--login", "staff", "--login-redirect", f"https://pad.{DOMAIN}/", "--ldap", "mail"]
    app_install(node, "pad", compose, box, *options)

    def shell(container, script):
        return node.trousseau("app", "exec", "pad", "--service", container, "--", "busybox", "sh", "-c", script)

    for container, is_allowed in {"web": True, "db": False}.items():
        for target in ("https:issuer", "_ldap:port", "group:staff", "group:mail"):
            assert node.run_json("caps", "--can", f"pad/{container}", target)["can"] == is_allowed
        for address in (f"{HOST} 443", "ldap 389"):
            result = shell(container, f"nc {address} </dev/null")
            assert (result.returncode == 0) == is_allowed, result.stderr
    for target in ("s3-frontend", "web", "pages", "metadata", "certificates"):
        assert not node.run_json("caps", "--can", "pad", target)["can"]
    assert "--login staff" in node.run_json("caps", "--can", "pad", "https:issuer")["path"][0]
    [declared] = [row["declared"] for row in node.run_json("caps") if row["name"] == "pad"]
    assert {"staff:login", "mail:ldap"} <= set(declared)

    root = node.run_json("certificate", "authority")["certificate"]
    assert shell("web", f"echo $SSL_CERT_FILE; cat /{BUNDLE}").stdout == f"/own.pem\nown roots\n{root}"


def test_container_named_ldap_is_refused(node, tmp_path):
    (compose := tmp_path / "compose.yaml").write_text(COMPOSE.replace("db:", "ldap:"))
    box = image(tmp_path / "box.tar", HTTPD, name="box:1")
    result = node.trousseau("app", "install", "--yes", "--name", "twice", compose, box, "--ldap", "mail")
    assert result.returncode and "`ldap` already belongs" in result.stderr


@pytest.mark.long
@pytest.mark.parametrize(("name", "network"), [("separate", "--separate-networks"), ("shared", "--shared-network")])
def test_node_js_with_internet_access_trusts_the_issuer(node, name, network):
    app_install(node, name, images.chat(), network, "--internet", "--site", name, "--login", "staff")
    script = f"require('https').get('{DISCOVERY}', response => response.pipe(process.stdout))"
    result = node.trousseau("app", "exec", name, "--", "node", "-e", script)
    assert result.returncode == 0, result.stderr
    assert json.loads(result.stdout)["issuer"] == f"https://{HOST}"


@pytest.mark.long
def test_curl_in_a_package_needs_no_variables(node):
    address = f"127.0.0.1:{free_port()}"
    script = f"env -i /usr/bin/curl -fsSo /tmp/found {DISCOVERY}; cp /{BUNDLE} /tmp/roots; httpd -f -p 8000 -h /tmp"
    options = ["--port", 8000, "--listen", address, "--site", "curl", "--login", "staff"]
    files = minimal_packages("curl", "ca-certificates", "busybox-static")
    app_install(node, "curl", *files, *options, "--", "busybox", "sh", "-ec", script)
    assert json.loads(get(address, "found"))["issuer"] == f"https://{HOST}"
    assert get(address, "roots").count("BEGIN CERTIFICATE") > 100, "the public CAs stay trusted"


@pytest.mark.long
def test_application_starts_without_the_issuer_and_trusts_it_later(node, tmp_path):
    app_install(node, "late", image(tmp_path / "box.tar", HTTPD), "--site", "late", "--login", "staff")

    def bundle():
        return node.trousseau("app", "exec", "late", "--", "busybox", "sh", "-c", f"cat /{BUNDLE} || echo none").stdout

    node.run_json("config", "unset", "console.url")
    node.run_json("restart", "late")
    wait_until(lambda: bundle() == "none\n", 90, node.log)
    node.run_json("config", "set", f"console.url=https://{HOST}")
    wait_until(lambda: "BEGIN CERTIFICATE" in bundle(), 90, node.log)
