"""Homes behind NAT routers (nftables), and a cluster whose nodes join it by invitation alone.

    with Internet() as internet, NatCluster() as cluster:
        cluster.join(NatHome(internet, 7, forwarded=True), "lille")
        cluster.join(NatHome(internet, 8), "nantes")

All homes use the same private addresses, and their networks do not reach each other.
"""

from cluster import Cluster
from home import Home
from internet import SERVERS, SERVERS_V6, Network

MESH_PORT = 3901
RULES = """flush ruleset
table inet nat {{
    chain line {{ type filter hook prerouting priority -300; iif wan ip daddr != {address} drop; }}
    chain arriving {{ type nat hook prerouting priority -100; {forwarding} }}
    chain leaving {{ type nat hook postrouting priority 100; oif wan meta nfproto ipv4 masquerade {ports}; }}
    chain firewall {{
        type filter hook forward priority 0;
        {udp}
        ct state established accept; ct status dnat accept; {ipv6} iif wan drop;
    }}
    chain router {{ type filter hook input priority 0; iif wan meta l4proto {{ tcp, udp }} drop; }}
}}
"""


class NatHome(Network):
    """A router with its LAN. It belongs to `internet`, and is removed with it."""

    def __init__(self, internet, number, forwarded=False, carrier_grade=False, ipv4=True, ipv6=False, udp=True):
        """`forwarded` opens the mesh port (TCP) of the first computer, over IPv4 and IPv6.
        `carrier_grade` adds a second router, which gives each connection a random port (symmetric
        NAT). `udp` lets UDP through the router."""
        super().__init__()
        internet.enter_context(self)
        self.number, self.computers = number, []
        self.families = {"ipv4": ipv4, "ipv6": ipv6}
        self.options = {"forwarded": forwarded, "udp": udp}
        self.ip("link add lan type bridge", "link set lan up", "address add 192.168.1.1/24 dev lan")
        self.edge = self
        if carrier_grade:
            self.edge = self.enter_context(Network())
            self.ip(
                f"link add wan type veth peer name lan netns {self.edge.pid}", "link set wan up",
                "address add 100.64.0.2/24 dev wan",
            )
            self.edge.ip("link set lan up", "address add 100.64.0.1/24 dev lan")
            self.ip("route add default via 100.64.0.1")
        self.edge.ip(f"link add wan type veth peer name line{number} netns {internet.pid}", "link set wan up")
        internet.ip(f"link set line{number} master net up")
        if ipv6:
            self.ip(
                f"address add 2a01:{number}::1/64 dev lan nodad", f"address add 2a01:9::{number}/64 dev wan nodad",
                f"route add ::/0 via {SERVERS_V6}",
            )
            internet.ip(f"route add 2a01:{number}::/64 via 2a01:9::{number}")
        self.change_address(f"9.9.0.{number}")

    def configure(self, **options):
        """Changes `forwarded` or `udp`."""
        self.options |= options
        self.run("nft", "-f", "-", text=rules(self.public if self.edge is self else "100.64.0.2", **self.options))
        if self.edge is not self:
            self.edge.run("nft", "-f", "-", text=rules(self.public, is_symmetric=True))

    def change_address(self, public):
        """Reconnects with a new IPv4 address. The router forgets all connections."""
        self.public = public
        self.edge.run("ip", "-4", "address", "flush", "dev", "wan")
        self.edge.ip(f"address add {public}/24 dev wan", f"route replace default via {SERVERS} dev wan")
        self.configure()

    def forget_idle_connections(self, after):
        self.edge.run("sysctl", "-qw", f"net.netfilter.nf_conntrack_tcp_timeout_established={after}")
        self.edge.run("sysctl", "-qw", "net.netfilter.nf_conntrack_tcp_loose=0")

    def limit_uplink(self, rate):
        """`rate` has the syntax of tc(8). The router's queue holds 200 ms."""
        self.run(*f"tc qdisc replace dev wan root tbf rate {rate} burst 32k latency 200ms".split())

    def add_computer(self):
        computer, host = self.enter_context(Network()), 20 + len(self.computers)
        self.computers.append(computer)
        self.ip(f"link add port{host} type veth peer name lan netns {computer.pid}")
        self.ip(f"link set port{host} master lan up")
        computer.ip("link set lan up")
        if self.families["ipv4"]:
            computer.ip(f"address add 192.168.1.{host}/24 dev lan", "route add default via 192.168.1.1")
        if self.families["ipv6"]:
            prefix = f"2a01:{self.number}:"
            computer.ip(f"address add {prefix}:{host}/64 dev lan nodad", f"route add ::/0 via {prefix}:1")
        return computer


def rules(address, forwarded=False, udp=True, is_symmetric=False):
    return RULES.format(
        address=address,
        forwarding=f"iif wan meta nfproto ipv4 tcp dport {MESH_PORT} dnat ip to 192.168.1.20;" if forwarded else "",
        ipv6=f"meta nfproto ipv6 tcp dport {MESH_PORT} accept;" if forwarded else "",
        udp="" if udp else "meta l4proto udp drop;",
        ports="fully-random" if is_symmetric else "",
    )


class NatCluster(Cluster):
    """Each node is named after its zone unless a name is given. A node's `computer` attribute is
    its network namespace."""

    def join(self, site, zone, name=None, inviter=0, invite=(), options=()):
        """Starts a node on a new computer at `site`. `invite` holds options for the `invite`
        command."""
        computer = site.add_computer()
        home = Home(inside=computer.inside, options=["--name", name or zone, "--zone", zone, *options])
        home.name, home.computer = name or zone, computer
        if self.homes:
            home.arguments += ["--join", self[inviter].run_json("invite", *invite)["token"]]
        else:
            home.arguments += ["--mesh", f"[::]:{MESH_PORT}"]
        self.homes.append(home)
        home.run()
        self.set_client(home)
        if len(self) == 1:
            home.invitation()  # waits until the cluster exists
        return home


def paths(home):
    """How a node reaches each other node that is alive."""
    return {item["name"]: item["path"] for item in home.run_json("members")[1:] if item["state"] == "alive"}
