"""Four homes with seven PCs, and the services on the internet that their cluster depends on."""

import json
import shutil
import socket
from contextlib import ExitStack, closing
from ipaddress import ip_address
from itertools import count
from unittest.mock import patch

from authority import Authority
from browser import connect
from home import Home, program, s3_client
from internet import SERVERS, Internet, Network
from nat import MESH_PORT, NatHome
from outside import DOMAIN, Outside, WebServer
from removable_disk import RemovableDisk
from router import Router
from single_sign_on import LoginCluster

DISK_MIB = 24 * 1024
CERTIFICATE_S = 5 * 86_400
"""So short that a failed renewal is an alert."""
CLIENT_TIMEOUT = 10


class SwitchedHome(Router):
    """A router with UPnP, and several computers with IPv4. No other home reaches its LAN."""

    def __init__(self, internet, number):
        super().__init__(internet, number)
        internet.enter_context(self)
        self.hosts = count(21)
        self.lan.ip(
            "address flush dev lan", "link add switch type bridge", "link set switch up", "link set lan master switch"
        )

    def restart(self, public=None):
        super().restart(public)
        if public:
            self.internet.ip(f"route delete 192.168.{self.number}.0/24")

    limit_uplink = NatHome.limit_uplink

    def add_computer(self):
        computer, host = self.enter_context(Network()), next(self.hosts)
        self.lan.ip(
            f"link add port{host} type veth peer name lan netns {computer.pid}", f"link set port{host} master switch up"
        )
        computer.ip(
            "link set lan up", f"address add 192.168.{self.number}.{host}/24 dev lan",
            f"route add default via 192.168.{self.number}.1",
        )
        return computer

    def forwards_clients_to(self, computer):
        [link] = json.loads(computer.network.run("ip", "-json", "-4", "address", "show", "dev", "lan"))
        return any(port != computer.mesh_port for _, port in self.mappings(link["addr_info"][0]["local"]))


class Computer(Home):
    """A node with its own network interface, disk and copy of the program."""

    def __init__(self, name, zone, network, mesh_port, options):
        self.network, self.disk = network, RemovableDisk(DISK_MIB)
        options = ["--name", name, "--zone", zone, "--mesh", f"0.0.0.0:{mesh_port}", *options]
        super().__init__(data=self.disk.path / "data", inside=network.inside, options=options)
        self.name, self.zone, self.mesh_port, self.program = name, zone, mesh_port, self.directory / "trousseau"
        self.install_program()

    def install_program(self):
        """As a package manager does: a new file of the same name."""
        shutil.copy(program(), new := self.program.with_suffix(".new"))
        new.rename(self.program)

    def unplug(self):
        """No peer is notified that its connections have ended."""
        chains = "".join(
            f"chain {hook} {{ type filter hook {hook} priority 0; policy drop; }}\n" for hook in ("input", "output")
        )
        self.network.run("nft", "-f", "-", text=f"table inet unplugged {{\n{chains}}}\n")

    def lose_power(self):
        """The disk loses what was not synced."""
        self.disk.die()
        self.kill_tree()

    def boot(self):
        self.disk.unmount()
        self.disk.mount()
        self.network.run("nft", "flush", "ruleset")
        self.run(await_ready=False)

    def end(self):
        super().end()
        if self.disk.image.exists():
            self.disk.close()


class World(LoginCluster):
    """As a `Cluster`, it has the computers that are on. The test itself runs on the internet."""

    ZONES = ("lille", "nantes", "brest", "lyon", "lille", "nantes", "lyon")
    SLOW, BEHIND_CARRIER = "brest", "lyon"

    def __init__(self, stack: ExitStack):
        super().__init__()
        self.stack, self.numbers, self.issuer = stack, count(1), self.url("console")
        self.internet = internet = stack.enter_context(Internet())
        stack.enter_context(internet.entered())
        self.outside = stack.enter_context(Outside())
        self.outside.nameserver = internet.nameserver
        self.authority = stack.enter_context(Authority(self.outside, 80, 443, SERVERS, CERTIFICATE_S))
        with self.outside.authorities.open("a") as roots:
            roots.write(self.authority.root.read_text())
        self.tls = self.outside.client_tls()

        self.alerts = []
        phone = stack.enter_context(WebServer(SERVERS, self.outside.tls(Authority.HOST), self.receive_alert))
        self.alerts_url = f"https://{Authority.HOST}:{phone.server_port}/alerts"
        self.backups = stack.enter_context(Home.start(host=SERVERS))
        self.backups.s3.create_bucket(Bucket="backups")

        self.routers = {zone: SwitchedHome(internet, number) for number, zone in enumerate(self.ZONES[:3], 2)}
        self.sites = self.routers | {self.BEHIND_CARRIER: NatHome(internet, 5, carrier_grade=True)}
        self.sites[self.SLOW].limit_uplink("10mbit")
        self.lost_addresses = set()
        """Those of routers that still forward clients to a lost computer."""
        self.lookups = count()
        stack.enter_context(patch("socket.getaddrinfo", self.resolve))

    def receive_alert(self, _request, body):
        self.alerts.append(json.loads(body))
        return 200, {}, b""

    def buy_computer(self, zone):
        """Starts a node, which joins the cluster if there is one."""
        number = next(self.numbers)
        options = ["--open-ports", "--nameserver", self.internet.nameserver, "--authorities", self.outside.authorities]
        options += ["--join", self.invitation()] if self.homes else []
        computer = Computer(f"{zone}{number}", zone, self.sites[zone].add_computer(), MESH_PORT + 10 * number, options)
        self.homes.append(self.stack.enter_context(computer).run())
        return computer

    def in_zone(self, zone):
        return [computer for computer in self if computer.zone == zone]

    def cut_power(self, computers):
        self.homes = [computer for computer in self if computer not in computers]
        for computer in computers:
            computer.unplug()
        for computer in computers:
            computer.lose_power()

    def restart_routers(self, computers):
        for zone in {computer.zone for computer in computers} & set(self.routers):
            self.routers[zone].restart()

    def restore_power(self, computers):
        self.restart_routers(computers)
        for computer in computers:
            computer.boot()
        self.homes = self.homes + computers

    def bytes_sent(self):
        """By all homes."""
        links = json.loads(self.internet.run("ip", "-json", "-statistics", "link", "show", "master", "net"))
        return sum(link["stats64"]["rx"]["bytes"] for link in links)

    # The clients' view.

    def public_addresses(self):
        return sorted(router.public for zone, router in self.routers.items() if self.in_zone(zone))

    def surviving_addresses(self):
        return [address for address in self.public_addresses() if address not in self.lost_addresses]

    def address(self, node):
        """A surviving home, or any if all are off."""
        addresses = self.surviving_addresses() or [router.public for router in self.routers.values()]
        return addresses[node % len(addresses)]

    def url(self, site):
        return f"https://{site}.{DOMAIN}"

    def connect(self, host, node):
        return connect(443, host, self.tls, self.address(node), CLIENT_TIMEOUT)

    def resolve(self, host, port, *_, **__):
        """Replaces `getaddrinfo` for boto3. Its connections go to each surviving home in turn."""
        address = self.address(next(self.lookups)) if host.endswith(DOMAIN) else str(ip_address(host))
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, port))]

    def s3(self, key):
        credentials = key["access_key"], key["secret_key"], "us-east-1"
        return s3_client(self.url("s3"), *credentials, str(self.outside.authorities), read_timeout=CLIENT_TIMEOUT)

    def certificate_serial(self, node):
        with closing(self.connect(f"console.{DOMAIN}", node)) as connection:
            return connection.getpeercert()["serialNumber"]
