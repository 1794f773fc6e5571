"""A node on which users can attach their own domains, with a name server and a CA on the loopback
interface.

    with hosting() as world:
        ana = new_user(world.home, "ana")
        added = command(world.home, ana, "domain", "add", "www.ana.test", "--site", "blog")["done"]
        world.create_records(added["records"])
        command(world.home, ana, "domain", "verify", "www.ana.test")
        status, page = world.visit("www.ana.test")
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from authority import Authority
from browser import browse
from console import console_options
from home import Home
from outside import DOMAIN, Outside
from ports import free_port


@dataclass
class Hosting:
    home: Home
    """Its own domain is DOMAIN."""
    outside: Outside
    authority: Authority
    https_port: int
    texts: dict[str, list[str]] = field(default_factory=dict)
    """The TXT records of each name."""

    def create_records(self, records: Iterable[Mapping[str, str]]) -> None:
        """Adds records at the domain's provider. Each has `type`, `name` and `value`."""
        for record in records:
            if record["type"] == "TXT":
                self.texts.setdefault(record["name"], []).append(record["value"])
            else:
                assert record["value"] in (f"s3.{DOMAIN}", "127.0.0.1"), record
                self.outside.other_hosts.add(record["name"])

    def visit(self, host: str, path: str = "/") -> tuple[int, bytes]:
        """The status and the body that a browser gets if it trusts only the CA."""
        status, body, _ = browse(self.https_port, host, self.authority.root, path)
        return status, body


@contextmanager
def hosting(options: Sequence[str] = ()) -> Iterator[Hosting]:
    """Starts the node with a web console, and with these further options."""
    https, http = free_port(), free_port()
    own = ["--https", f"127.0.0.1:{https}", "--http", f"127.0.0.1:{http}", "--domain", DOMAIN, *console_options()]
    with (
        Outside() as outside,
        Authority(outside, http, https) as authority,
        Home.start(options=[*own, *outside.options, *authority.options, *options]) as home,
    ):
        world = Hosting(home, outside, authority, https)
        outside.texts = lambda name: world.texts.get(name, [])
        yield world
