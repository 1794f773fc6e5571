"""A cluster whose nodes are behind home routers, with a CA and a name server on the simulated
internet that connects the homes. Inside the `with` block, the test itself runs on that internet."""

import time
from contextlib import ExitStack, contextmanager

from authority import Authority
from cluster import Cluster
from home import Home, wait_until
from internet import KEY, SERVERS, Internet
from outside import DOMAIN, Outside
from router import Router

PAGE = "<h1>hello</h1>"
RFC_2136 = f'[dns]\nserver = "{SERVERS}"\nzone = "{DOMAIN}"\nkey = "{KEY}"\n'


class PublicHomes(Cluster):
    def __init__(self, stack, built):
        super().__init__()
        self.stack, self.built = stack, built
        self.internet = stack.enter_context(Internet())
        stack.enter_context(self.internet.entered())
        self.outside = stack.enter_context(Outside())
        self.outside.nameserver = self.internet.nameserver
        self.authority = stack.enter_context(Authority(self.outside, 80, 443, SERVERS))
        self.roots = self.internet.directory / "roots.pem"
        self.roots.write_text(self.outside.authorities.read_text() + self.authority.root.read_text())

    def add_home(self, domain=None, config="", listen="0.0.0.0", **router):
        """`domain` is the home's label below DOMAIN, and `config` is the text of its node.toml."""
        return self.add_node(self.add_router(**router), domain, config, listen)

    def add_router(self, **options):
        return self.stack.enter_context(Router(self.internet, len(self) + 2, **options))

    def add_node(self, router, domain=None, config="", listen="0.0.0.0", address=None, data=None):
        """A second node behind a router needs its own `address`."""
        self.router, self.host = router, address or router.node
        self.lan = router.add_host(address) if address else router.lan
        (self.router.directory / "node.toml").write_text(config)
        home = self.add(
            f"z{router.number - 2}",
            data,
            https=f"{listen}:443",
            http=f"{listen}:80",
            config=self.router.directory / "node.toml",
            domain=[f"{domain}.{DOMAIN}"] if domain else [],
            nameserver=self.internet.nameserver,
            authorities=self.roots,
        )
        home.router = self.router
        return home

    def new_home(self):
        options = ["--open-ports", *self.authority.options]
        return Home(inside=self.lan.inside, host=self.host, options=options, built=self.built)

    def mesh(self):
        return f"{self.host}:3901"

    def publish(self, home):
        """Publishes one page. Returns the command's output and its duration in seconds."""
        home.put("index.html", PAGE, bucket="photos", ContentType="text/html")
        start = time.monotonic()
        return home.run_json("publish", "photos") | {"seconds": time.monotonic() - start}

    def fetch(self, *args):
        return self.internet.fetch("--cacert", self.authority.root, *args)


@contextmanager
def public_homes(built=None):
    with ExitStack() as stack, PublicHomes(stack, built) as homes:
        yield homes


def home_behind_carrier_nat(homes, **other):
    """Returns the home and the URL of its site. `other` holds the options of the second home."""
    home = homes.add_home("a", RFC_2136, public="100.64.3.4")
    homes.add_home(**other)
    wait_until(lambda: homes.internet.records("photos.a") == ["9.9.0.3"], 90, home.log)
    published = homes.publish(home)
    assert published["reached_from_outside"]
    return home, published["url"]
