"""A home router: MiniUPnPd, as in many consumer routers, with the home network behind it.

    with Internet() as internet, Router(internet) as router:
        Home.start(inside=router.lan.inside, options=["--open-ports", …])

For the mesh, the home networks also reach each other without NAT, as if over a VPN.
"""

import re
import socket
import struct

from home import TARGET, wait_until
from internet import SERVERS, SERVERS_V6, Network

DAEMON = TARGET / "qemu-tests" / "miniupnpd" / "usr" / "sbin" / "miniupnpd"
DEFAULT_RULES = "allow 1024-65535 0.0.0.0/0 1024-65535\ndeny 0-65535 0.0.0.0/0 0-65535\n"
"""The default rules of OpenWrt and of MiniUPnPd's sample configuration."""
IN_PID_NAMESPACE = ["unshare", "--pid", "--fork", "--kill-child", "sh", "-c", '"$@" && exec sleep infinity', "sh"]
TABLES = """flush ruleset
table inet filter {
    chain miniupnpd { }
    chain prerouting_miniupnpd { type nat hook prerouting priority -100; }
    chain postrouting_miniupnpd { type nat hook postrouting priority 100; }
    chain out { type nat hook postrouting priority 101; oif wan ip daddr != 192.168.0.0/16 masquerade; }
    chain provider { type filter hook prerouting priority -300; }
    chain firewall {
        type filter hook forward priority 0;
        jump miniupnpd; iif wan meta nfproto ipv6 meta l4proto tcp ct state new reject with tcp reset;
    }
}
"""


class Router(Network):
    def __init__(self, internet, number=7, public=None, port_control=True, upnp=True, low_ports=True):
        """`number` appears in all the router's addresses. `public` overrides its WAN address.
        `port_control` enables PCP and NAT-PMP. `low_ports` allows forwarding of ports below
        1024."""
        super().__init__()
        self.internet, self.number, self.port_control, self.upnp = internet, number, port_control, upnp
        self.rules = "" if low_ports else DEFAULT_RULES
        self.lan, self.daemon = self.enter_context(Network()), None
        self.node, self.node_v6 = f"192.168.{number}.20", f"2a01:9:{number}::20"
        self.ip(
            f"link add lan type veth peer name lan netns {self.lan.pid}", "link set lan up",
            f"link add wan type veth peer name line{number} netns {internet.pid}", "link set wan up",
            f"address add 192.168.{number}.1/24 dev lan", "address add fe80::1/64 dev lan nodad",
            f"address add 2a01:9:{number}::1/64 dev lan nodad", f"address add 2a01:9::{number}/64 dev wan nodad",
            f"route add ::/0 via {SERVERS_V6}",
        )
        self.lan.ip(
            "link set lan up", f"address add {self.node}/24 dev lan", f"route add default via 192.168.{number}.1",
            f"address add {self.node_v6}/64 dev lan nodad", "route add ::/0 via fe80::1 dev lan",
        )
        internet.ip(f"link set line{number} master net up", f"route replace 2a01:9:{number}::/64 via 2a01:9::{number}")
        self.restart(public or f"9.9.0.{number}")

    def stop(self):
        """Loses its port forwarding, and keeps routing. No port opens until `restart`."""
        if self.daemon:
            self.daemon.kill()
            self.daemon.wait()
            wait_until(lambda: "miniupnpd" not in self.run("ss", "-tulnp"), 30, "the daemon has ended")
        self.run("nft", "-f", "-", text=TABLES)

    def restart(self, public=None):
        """Starts without any port forwarding, optionally with a new address."""
        self.stop()
        if public:
            self.public = public
            self.run("ip", "-4", "address", "flush", "dev", "wan")
            self.ip(f"address add {public}/24 dev wan", f"route replace default via {SERVERS} dev wan onlink")
            self.internet.ip(f"route replace 192.168.{self.number}.0/24 via {public}")
        settings = {
            "ext_ifname": "wan", "listening_ip": "lan", "http_port": 5555, "secure_mode": "yes", "ipv6_disable": "no",
            "enable_natpmp": "yes" if self.port_control else "no", "enable_upnp": "yes" if self.upnp else "no",
        }
        (self.directory / "conf").write_text(
            "".join(f"{name}={value}\n" for name, value in settings.items()) + self.rules
        )
        if self.port_control or self.upnp:
            # -d would keep it in the foreground, but writes a slow debug log to the host's console.
            command = [*IN_PID_NAMESPACE, DAEMON]
            (self.directory / "pid").unlink(missing_ok=True)
            self.daemon = self.start(*command, "-f", self.directory / "conf", "-P", self.directory / "pid")
            port = ":5351" if self.port_control else ":1900"
            wait_until(lambda: port in self.run("ss", "-uln"), 30, (self.directory / "log").read_text)

    def add_temporary_address(self):
        """The node's host gets an IPv6 privacy address, and prefers it."""
        self.lan.run("sysctl", "-qw", "net.ipv6.conf.lan.use_tempaddr=2")
        self.lan.ip(f"address change {self.node_v6}/64 dev lan nodad mngtmpaddr")
        route = ["ip", "route", "get", "2001:db8::1"]
        wait_until(lambda: f"{self.node_v6} " not in self.lan.run(*route), 30, "the temporary address is preferred")

    def forward_to_device(self, port, seconds=600):
        """Another device in the LAN takes a TCP port by NAT-PMP. 0 seconds releases it."""
        address = f"192.168.{self.number}.99"
        self.lan.ip(f"address replace {address}/24 dev lan")
        with self.lan.entered(), socket.socket(type=socket.SOCK_DGRAM) as device:
            device.bind((address, 0))
            device.settimeout(30)
            device.sendto(struct.pack(">BBHHHI", 0, 2, 0, port, port, seconds), (f"192.168.{self.number}.1", 5351))
            assert device.recv(16)[2:4] == bytes(2)

    def add_host(self, address):
        """Returns another host in the LAN. It reaches the first one through the router."""
        host, gateway = self.enter_context(Network()), f"192.168.{self.number}.1"
        self.lan.ip(
            "link add second link lan type macvlan", f"link set second netns {host.pid}",
            f"route add {address} via {gateway}",
        )
        host.ip(
            "link set second up", f"address add {address}/24 dev second", f"route add default via {gateway}",
            f"route add {self.node} via {gateway}",
        )
        self.run("sysctl", "-qw", "net.ipv4.conf.all.send_redirects=0", "net.ipv4.conf.lan.send_redirects=0")
        return host

    def forwarding_rules(self):
        """With their handles, which change when a rule is replaced."""
        return self.run("nft", "--handle", "list", "chain", "inet", "filter", "prerouting_miniupnpd")

    def mappings(self, host=None):
        """The protocol and the external port of each IPv4 mapping, or of those to the same port of
        one host. For a taken port, PCP grants another, which exists until the node deletes it."""
        target = rf" .* to {re.escape(host)}:\2\b" if host else ""
        found = re.findall(rf"(0x6|0x11|tcp|udp)\b.* dport (\d+){target}", self.forwarding_rules())
        return {("tcp" if protocol in ("0x6", "tcp") else "udp", int(port)) for protocol, port in found}

    def block(self, *ports):
        """Makes the ISP drop connections to exactly these ports."""
        rules = "".join(f"add rule inet filter provider iif wan tcp dport {port} drop\n" for port in ports)
        self.run("nft", "-f", "-", text=f"flush chain inet filter provider\n{rules}")
