"""How a server finds and reaches other hosts: MX, SRV and TXT records, `*:PORT`, and IPv6."""

import socket
import struct
from contextlib import ExitStack

import pytest

from guests import HTTPD, image, install
from home import Home
from internet import KEY, SERVERS, SERVERS_V6, Internet, entered
from outside import DOMAIN
from router import Router
from serving import serving

LONG_TEXT = " ".join(f'"{letter * 250}"' for letter in "abcd")
RECORDS = [
    f"far.{DOMAIN} 60 MX 10 mx.{DOMAIN}.",
    f"_submission._tcp.far.{DOMAIN} 60 SRV 0 5 587 mx.{DOMAIN}.",
    f'far.{DOMAIN} 60 TXT "v=spf1 -all"',
    f"key._domainkey.far.{DOMAIN} 60 TXT {LONG_TEXT}",
]


def greet(listener):
    with listener.accept()[0] as connection:
        connection.recv(100)
        connection.sendall(b"220 ready")


@pytest.fixture(scope="module")
def node():
    """A home behind a router. The internet host and the router send a greeting on three ports."""
    with Internet() as internet, Router(internet) as router, ExitStack() as stack:
        for network, port in [(one, port) for one in (internet, router) for port in (25, 26, 80)]:
            with network.entered():
                listener = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
            stack.enter_context(serving(listener, greet))
        added = "".join(f"add {record}\n" for record in RECORDS)
        internet.run("knsupdate", "-v", "-y", KEY, text=f"server {SERVERS}\nzone {DOMAIN}.\n{added}send\n")
        for name, address in {"mx": SERVERS, "v6": SERVERS_V6, "lan": "192.168.7.1", "lan6": "2a01:9:7::1"}.items():
            internet.set_records(name, address)
        with router.lan.entered(), Home.start(options=["--nameserver", internet.nameserver]) as home:
            file = image(home.directory / "image.tar", HTTPD)
            install(home, "mail", file, "--connect", "*:25", "--internet")
            install(home, "sender", file, "--connect", f"far.{DOMAIN}:587", "--connect", f"[{SERVERS_V6}]:26")
            yield home


def greeting(node, name, host, port):
    return node.trousseau("exec", name, "--", "busybox", "sh", "-c", f"echo | nc -w 20 {host} {port}").stdout


def look_up(node, name, kind, host):
    return node.trousseau("exec", name, "--", "busybox", "nslookup", f"-type={kind}", f"{host}.{DOMAIN}").stdout


def test_records_resolve_only_for_allowed_hosts(node):
    for name in ("mail", "sender"):
        assert f"mail exchanger = 10 mx.{DOMAIN}" in look_up(node, name, "mx", "far")
        assert f"service = 0 5 587 mx.{DOMAIN}" in look_up(node, name, "srv", "_submission._tcp.far")
        assert "v=spf1 -all" in look_up(node, name, "txt", "far")
    assert "NXDOMAIN" in look_up(node, "mail", "mx", "absent")
    assert "NXDOMAIN" in look_up(node, "sender", "txt", "key._domainkey.far")


def test_large_record_is_truncated_over_udp_and_complete_over_tcp(node):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in f"key._domainkey.far.{DOMAIN}.".split("."))
    query = struct.pack(">6H", 7, 0x100, 1, 0, 0, 0) + labels + struct.pack(">HH", 16, 1)
    with open(f"/proc/{node.pid('mail')}/ns/net") as network, entered(network.fileno()):
        udp, tcp = socket.socket(type=socket.SOCK_DGRAM), socket.socket()
    with udp, tcp:
        for connection, message in [(udp, query), (tcp, struct.pack(">H", len(query)) + query)]:
            connection.settimeout(30)
            connection.connect(("127.0.0.11", 53))
            connection.send(message)
        short = udp.recv(9999)
        assert short[2] & 2 and len(short) <= 512
        reader = tcp.makefile("rb")
        whole = reader.read(int.from_bytes(reader.read(2)))
        assert all(letter.encode() * 250 in whole for letter in "abcd")


def test_wildcard_host_allows_one_port_outside_the_lan(node):
    for name, host, port, is_allowed in [
        ("mail", f"mx.{DOMAIN}", 25, True),
        ("mail", f"v6.{DOMAIN}", 25, True),
        ("mail", f"v6.{DOMAIN}", 80, True),
        ("mail", f"mx.{DOMAIN}", 26, False),
        ("mail", f"lan.{DOMAIN}", 25, False),
        ("mail", f"lan6.{DOMAIN}", 25, False),
        ("mail", f"lan6.{DOMAIN}", 80, False),
        ("mail", "192.168.7.1", 25, False),
        ("sender", SERVERS_V6, 26, True),
        ("sender", "2a01:9:7::1", 26, False),
    ]:
        assert (greeting(node, name, host, port) == "220 ready") == is_allowed, (name, host, port)
    for address in ("192.168.7.1", "2a01:9:7::1"):
        socket.create_connection((address, 25), 30).close()
    node.run_json("withdraw", "mail", "--connect", "*:25")
    assert greeting(node, "mail", f"mx.{DOMAIN}", 25) == ""
    node.wait_until_no_alarm()
