"""The emulated links between nodes: each fault works as specified, only in its direction, and
everything is removed at the end."""

import os
import socket
import time
from pathlib import Path

import pytest

from homes import Homes
from wires import mesh_address

PORT = 9


@pytest.fixture(scope="module")
def sockets():
    """Three networks without nodes, and a socket in each."""
    homes = Homes(3)
    try:
        sockets = []
        for number in range(3):
            with homes.network_of(number):
                sock = socket.socket(type=socket.SOCK_DGRAM)
                sock.bind((mesh_address(number), PORT))
                sock.settimeout(10)
                sockets.append(sock)
        yield homes, sockets
    finally:
        homes.leave()


def send(sockets, source, target, count=1):
    for number in range(count):
        sockets[source].sendto(b"%d %d" % (source, number), (mesh_address(target), PORT))


def received(sock, quiet_for=0.5):
    """Receives packets until none has arrived for a while."""
    sock.settimeout(quiet_for)
    packets = []
    try:
        while True:
            packets.append(sock.recv(100))
    except TimeoutError:
        return packets
    finally:
        sock.settimeout(10)


def test_nodes_reach_each_other_by_their_own_addresses(sockets):
    homes, sockets = sockets
    homes.heal()
    send(sockets, 0, 2)
    payload, sender = sockets[2].recvfrom(100)
    assert (payload, sender) == (b"0 0", (mesh_address(0), PORT))


def test_cut_affects_only_one_direction(sockets):
    homes, sockets = sockets
    homes.heal()
    homes.fault(0, 1, cut=True)
    send(sockets, 0, 1)
    send(sockets, 1, 0)
    send(sockets, 0, 2)
    assert sockets[0].recv(100) == b"1 0" and sockets[2].recv(100) == b"0 0"
    assert received(sockets[1]) == []
    homes.heal()
    send(sockets, 0, 1)
    assert sockets[1].recv(100) == b"0 0"


def test_isolated_node_receives_and_sends_nothing(sockets):
    homes, sockets = sockets
    homes.heal()
    homes.cut_off([1])
    for source, target in ((1, 0), (1, 2), (0, 1), (2, 1), (0, 2)):
        send(sockets, source, target)
    assert received(sockets[2]) == [b"0 0"]
    assert received(sockets[0]) == received(sockets[1]) == []


def test_packets_are_delayed_lost_and_duplicated(sockets):
    homes, sockets = sockets
    homes.heal()
    homes.fault(0, 1, delay=0.2, jitter=0.1)
    start = time.monotonic()
    send(sockets, 0, 1, 20)
    for number in range(20):
        assert sockets[1].recv(100) == b"0 %d" % number, "packets are not reordered"
    assert time.monotonic() - start >= 0.2
    homes.fault(0, 1, loss=0.5)
    send(sockets, 0, 1, 150)
    assert 30 < len(received(sockets[1])) < 120
    homes.fault(0, 1, twice=0.5)
    send(sockets, 0, 1, 150)
    packets = received(sockets[1])
    assert len(set(packets)) == 150 and 180 < len(packets) < 270


def test_new_address_replaces_the_old_one(sockets):
    homes, sockets = sockets
    homes.heal()
    homes.send_command(line=[2, 7])
    with homes.network_of(2), socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind((mesh_address(2, 7), PORT))
        send(sockets, 0, 2)
        sockets[0].sendto(b"new", (mesh_address(2, 7), PORT))
        assert received(sock) == [b"new"]
    homes.send_command(line=[2, 0])


def test_networks_are_removed_on_exit():
    before = os.readlink("/proc/thread-self/ns/net")
    links = Path("/proc/net/dev").read_text().count("\n")
    homes = Homes(2)
    assert os.readlink("/proc/thread-self/ns/net") != before
    homes.leave()
    assert os.readlink("/proc/thread-self/ns/net") == before
    assert Path("/proc/net/dev").read_text().count("\n") == links
    assert homes.wires.returncode == 0
