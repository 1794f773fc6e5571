"""A cluster that is the login provider of its applications, and a browser without JavaScript.

with LoginCluster.start(directory) as cluster:
    ana = cluster.member("ana", "staff")
    cluster[0].run_json("app", "install", ..., "--site=wiki", "--login=staff", "--require-login")
    page = ScriptedBrowser(cluster, ana).open(cluster.url("wiki") + "/page")

The nodes have the same https port, each at its own loopback address.
"""

import http.client
import json
from collections import defaultdict
from contextlib import closing, contextmanager
from http.cookies import SimpleCookie
from urllib.parse import parse_qsl, urljoin, urlsplit

from browser import connect
from cluster import Cluster
from console import launch_chromium
from logins import new_user, signed
from outside import DOMAIN, Outside
from ports import free_port


def address(node):
    return f"127.0.0.{node + 1}"


class LoginCluster(Cluster):
    address = staticmethod(address)

    @classmethod
    @contextmanager
    def start(cls, directory, nodes=1, config="", **options):
        """`config` is the beginning of each node.toml, and `options` are flags of `up`."""
        with Outside() as outside, cls() as cluster:
            cluster.outside, cluster.ports, cluster.groups = outside, [free_port()] * nodes, set()
            cluster.issuer = cluster.url("console")
            flags = {"domain": DOMAIN, "acme": "none", "nameserver": outside.nameserver}
            flags |= {"authorities": outside.authorities} | options
            for number, port in enumerate(cluster.ports):
                file = directory / f"node-{port}-{number}.toml"
                file.write_text(f'{config}\n[console]\nurl = "{cluster.issuer}"\n')
                addresses = {"https": f"{address(number)}:{port}", "console": f"127.0.0.1:{free_port()}"}
                cluster.add(f"z{number}", config=file, **addresses | flags)
            if nodes > 1:
                cluster.apply_layout(min(3, nodes))
            outside.write_certificate(f"*.{DOMAIN}", chain := directory / "chain", key := directory / "key")
            cluster[0].run_json("certificate", "add", "--file", chain, "--file", key)
            yield cluster

    def url(self, site):
        return f"https://{site}.{DOMAIN}:{self.ports[0]}"

    def member(self, name, *groups, options=()):
        """Creates a user, and each group at its first use. Returns a session."""
        session = new_user(self[0], name, *options)
        for group in groups:
            if group not in self.groups:
                self[0].run_json("user", "group", "create", group)
                self.groups.add(group)
            self[0].run_json("user", "group", "add", group, name)
        return session

    def connect(self, host, node):
        return connect(self.ports[node], host, self.outside.client_tls(), self.address(node))

    def request(self, url, body=None, headers=(), method=None, node=0):
        """One response, with the further attributes `body` and `url`."""
        parts = urlsplit(url)
        with closing(http.client.HTTPConnection(parts.netloc)) as client:
            client.sock = self.connect(parts.hostname, node)
            target = (parts.path or "/") + (parts.query and f"?{parts.query}")
            client.request(method or ("GET" if body is None else "POST"), target, body, dict(headers))
            response = client.getresponse()
            response.body, response.url = response.read(), url
            return response

    def approve(self, session, console_url, node=0):
        """What the console's page at this URL gets: a `location`, or an `error`."""
        view = dict(parse_qsl(urlsplit(console_url).fragment))
        if "request" not in view:
            return {"error": view["error"]}
        body = signed(session, "approve", view["request"]) if session else view["request"]
        return json.loads(self.request(f"{self.issuer}/login/approve", json.dumps(body), node=node).body)

    def chromium(self):
        return launch_chromium(f"--host-resolver-rules=MAP *.{DOMAIN} 127.0.0.1", "--ignore-certificate-errors")


class NotApproved(Exception):
    """The console shows an error or the login page."""


class ScriptedBrowser:
    def __init__(self, cluster, session=None, node=0):
        self.cluster, self.session, self.node = cluster, session, node
        self.cookies = defaultdict(dict)
        """By host and name."""

    def request(self, url, body=None, headers=(), method=None):
        """Like `LoginCluster.request`, with cookies."""
        jar = self.cookies[urlsplit(url).hostname]
        own = {"Accept": "text/html"} | ({"Cookie": "; ".join(map("=".join, jar.items()))} if jar else {})
        response = self.cluster.request(url, body, own | dict(headers), method, self.node)
        for line in response.headers.get_all("Set-Cookie", []):
            for name, cookie in SimpleCookie(line).items():
                jar[name] = cookie.coded_value
                if not cookie.value or cookie["max-age"] == "0":
                    del jar[name]
        return response

    def open(self, url, headers=()):
        """Follows redirects, also through the console. Raises NotApproved."""
        for _ in range(12):
            if url.startswith(f"{self.cluster.issuer}/#view=authorize"):
                reply = self.cluster.approve(self.session, url, self.node)
                if "error" in reply:
                    raise NotApproved(reply["error"])
                url = reply["location"]
            response = self.request(url, headers=headers)
            if "Location" not in response.headers:
                return response
            url = urljoin(url, response.headers["Location"])
        raise AssertionError(f"too many redirects, the last to {url}")
