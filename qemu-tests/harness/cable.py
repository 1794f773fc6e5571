"""A DHCP server and an emulated cable for test machines. The server leases an address for one
minute and can refuse a renewal. `Lan` connects several machines.

QEMU sends each frame of the network card as a datagram to a Unix socket, and reads the replies
there. The packets follow RFC 826 (ARP), RFC 791, RFC 768 and RFC 2131.
"""

import socket
import struct
import threading
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

SERVER, CLIENT, MASK = IPv4Address("192.0.2.1"), IPv4Address("192.0.2.50"), IPv4Address("255.255.255.0")
LEASE_SECONDS = 60
OUR_MAC = bytes.fromhex("525400c0ffee")
DISCOVER, OFFER, REQUEST, ACK, NAK = 1, 2, 3, 5, 6
ARP, IPV4, UDP = 0x0806, 0x0800, 17


class DhcpCable:
    """A link to one machine. `devices` are the QEMU arguments for its network card. `client` is the
    address that the server leases; a request for any other address gets a NAK. `renewals` counts
    the renewed leases."""

    def __init__(self, directory, client=CLIENT):
        server_path, card_path = Path(directory) / "cable", Path(directory) / "card"
        self.client = client
        self.devices = [
            "-netdev",
            f"dgram,id=cable,local.type=unix,local.path={card_path},remote.type=unix,remote.path={server_path}",
            "-device",
            f"virtio-net-pci,netdev=cable,romfile=,mac=52:54:00:00:00:{client.packed[-1]:02x}",
        ]
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(server_path))
        self.card_path = str(card_path)
        self.renewals = 0
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while True:
            frame = self.socket.recv(65_536)
            reply = self._reply(frame)
            if reply:
                self.deliver(reply)
            else:
                self._forward(frame)

    def deliver(self, frame):
        """Sends a frame to the machine's network card."""
        with suppress(OSError):  # The machine is off, or was just switched off.
            self.socket.sendto(frame, self.card_path)

    def _forward(self, frame):
        """Drops a frame for another machine, because this link has only one."""

    def _reply(self, frame):
        mac, kind, packet = frame[6:12], struct.unpack("!H", frame[12:14])[0], frame[14:]
        if kind == ARP and packet[6:8] == b"\0\1" and packet[24:28] == SERVER.packed:
            reply = packet[:6] + b"\0\2" + OUR_MAC + SERVER.packed + packet[8:18]
            return mac + OUR_MAC + struct.pack("!H", ARP) + reply
        if kind == IPV4 and packet[0] == 0x45 and packet[9] == UDP and packet[22:24] == b"\0\x43":
            message = self._lease(packet[28:])
            return message and mac + OUR_MAC + struct.pack("!H", IPV4) + datagram(message)
        return None

    def _lease(self, request):
        options = dict(read_options(request[240:]))
        kind = options[53][0]
        if kind not in (DISCOVER, REQUEST):
            return None
        current = request[12:16] if any(request[12:16]) else None
        # The server may refuse a client that has an address, or that had one before its link went
        # down (RFC 2131, 4.3.2).
        is_wrong = kind == REQUEST and (current or options.get(50)) != self.client.packed
        kind = OFFER if kind == DISCOVER else NAK if is_wrong else ACK
        self.renewals += current is not None and kind == ACK
        reply = {53: bytes([kind]), 54: SERVER.packed, 51: struct.pack("!I", LEASE_SECONDS), 1: MASK.packed}
        head = b"\2" + request[1:16] + self.client.packed + SERVER.packed + request[24:236] + request[236:240]
        return head + b"".join(bytes([code, len(value)]) + value for code, value in reply.items()) + b"\xff"


class Lan:
    """A network of several machines, each with its own address. Every frame goes to all other
    machines, and `captured` records it."""

    def __init__(self, directory, machines):
        self.captured = []
        self.cables = []
        for number in range(machines):
            machine_directory = Path(directory) / f"machine-{number}"
            machine_directory.mkdir()
            self.cables.append(LanCable(machine_directory, CLIENT + number, self))


class LanCable(DhcpCable):
    """The link of one machine in a `Lan`."""

    def __init__(self, directory, client, lan):
        self.lan = lan
        super().__init__(directory, client)

    def _forward(self, frame):
        self.lan.captured.append(frame)
        for cable in self.lan.cables:
            if cable is not self:
                cable.deliver(frame)


def read_options(rest):
    """Yields the code and value of each DHCP option (RFC 2132)."""
    while rest and rest[0] != 255:
        if rest[0] == 0:
            rest = rest[1:]
            continue
        yield rest[0], rest[2:2 + rest[1]]
        rest = rest[2 + rest[1]:]


def datagram(message):
    """Packs a message from the server port to the broadcast client port. UDP over IPv4 may omit its
    checksum."""
    udp = struct.pack("!HHHH", 67, 68, 8 + len(message), 0) + message
    head = struct.pack("!BBHHHBBH4s4s", 0x45, 0, 20 + len(udp), 0, 0, 64, UDP, 0, SERVER.packed, b"\xff" * 4)
    total = sum(struct.unpack("!10H", head))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return head[:10] + struct.pack("!H", total ^ 0xFFFF) + head[12:] + udp
