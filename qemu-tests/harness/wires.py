"""An emulated network between nodes: one network namespace for each node, and a link between any
two that can be cut, slow or lossy.

homes.py runs this as a separate process. Only this process refers to the namespaces, so they
disappear with it, whatever happens to the tests. The network of the host does not change. Each node
has a TUN device that this process reads: every packet between two nodes passes through
`Wires.forward`. (tc-netem(8) is not an option: most test hosts' kernels do not have it, and it
applies to a device, not to one direction between two nodes.) Each node also has a device that
connects only to the clients, for S3.

The process reads commands as lines of JSON from standard input, and writes one line for each to
standard output.
"""

import ctypes
import fcntl
import heapq
import json
import os
import random
import select
import struct
import subprocess
import sys
import time
from contextlib import suppress

CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000  # linux/if_tun.h
MTU = 9000
"""Large, because this program handles each packet individually, in Python."""
IN_FLIGHT_MAX = 20_000
"""The maximum number of packets in transit; further ones are dropped, as in a router."""
DUPLICATE_DELAY_S = 0.05
"""The maximum delay between a packet and its duplicate."""
QUEUE_S = 0.25
"""The longest queue of a rate-limited uplink, as in a home router; packets beyond it are
dropped."""

LIBC = ctypes.CDLL(None, use_errno=True)


def call(name, *arguments):
    """Calls a function of libc that returns -1 on failure."""
    if getattr(LIBC, name)(*arguments) == -1:
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")


def enter(namespace):
    """Moves this thread, and any threads or processes that it starts later, to the network
    namespace of this descriptor."""
    call("setns", namespace, CLONE_NEWNET)


def new_namespace():
    """Creates a network namespace, moves this process to it, and returns its descriptor."""
    call("unshare", CLONE_NEWNET)
    ip("link", "set", "lo", "up")
    return os.open("/proc/self/ns/net", os.O_RDONLY)


def ip(*args):
    """Runs ip(8) in the current namespace."""
    result = subprocess.run(["ip", *map(str, args)], capture_output=True, text=True)
    if result.returncode:
        raise OSError(f"ip {' '.join(map(str, args))}: {result.stderr.strip()}")


def mesh_address(number, line=0):
    """The address at which other nodes reach a node; each `line` gives a different address. The
    range is reserved for network tests (RFC 2544)."""
    return f"198.18.{line}.{number + 1}"


def clients_address(number):
    """The address at which clients reach a node."""
    return f"198.19.{number}.1"


def tun():
    """Creates a TUN device in the current namespace."""
    fd = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(fd, TUNSETIFF, struct.pack("16sH22x", b"mesh", IFF_TUN | IFF_NO_PI))
    ip("link", "set", "mesh", "mtu", MTU, "txqueuelen", 5_000, "up")
    ip("route", "add", "198.18.0.0/16", "dev", "mesh")
    return fd


class Wires:
    """The links between nodes, which are numbered from 0. A `fault` applies to one direction
    between two nodes: `cut`, `delay` and `jitter` in seconds, `loss` and `twice` as probabilities,
    `rate` in bits per second."""

    def __init__(self, homes):
        self.clients = new_namespace()
        self.homes, self.devices, self.faults, self.lines = [], [], {}, {}
        for number in range(homes):
            home = new_namespace()
            self.homes.append(home)
            self.devices.append(tun())
            self.change_address(number, 0)
            ip(
                "link",
                "add",
                "s3",
                "type",
                "veth",
                "peer",
                "name",
                f"home{number}",
                "netns",
                f"/proc/{os.getpid()}/fd/{self.clients}",
            )
            ip("address", "add", f"{clients_address(number)}/24", "dev", "s3")
            ip("link", "set", "s3", "up")
            enter(self.clients)
            ip("address", "add", f"198.19.{number}.2/24", "dev", f"home{number}")
            ip("link", "set", f"home{number}", "up")
        self.rng = random.Random()
        self.capture = None
        self.in_flight, self.count = [], 0
        self.last_due = {}
        self.busy_until = {}  # For each direction with a limited `rate`.
        # For each node's uplink: bits per second (0: unlimited), when its queue will be empty, and
        # the bytes that it has sent.
        self.rates, self.idle_at, self.sent = [0] * homes, [0.0] * homes, [0] * homes
        self.dropped = 0

    def change_address(self, number, line):
        """Changes the address at which other nodes reach a node."""
        enter(self.homes[number])
        ip("address", "flush", "dev", "mesh")
        ip("address", "add", f"{mesh_address(number, line)}/32", "dev", "mesh")
        ip("route", "replace", "198.18.0.0/16", "dev", "mesh", "src", mesh_address(number, line))
        self.lines = {address: home for address, home in self.lines.items() if home != number}
        self.lines[bytes(map(int, mesh_address(number, line).split(".")))] = number

    def execute(self, command):
        """Executes a command: `faults` replaces all faults, `line` gives a node a new address,
        `capture` writes every packet to a file, `uplink` limits the rate of a node, `traffic`
        returns the bytes that each node has sent and the packets that an uplink's queue has
        dropped."""
        if "faults" in command:
            self.rng = random.Random(command.get("seed"))
            self.faults = {(source, target): fault for source, target, fault in command["faults"]}
        if "line" in command:
            self.change_address(*command["line"])
        if "capture" in command:
            if self.capture:
                self.capture.close()
            self.capture = open(command["capture"], "wb") if command["capture"] else None  # noqa: SIM115 - stays open
        if "uplink" in command:
            number, rate = command["uplink"]
            self.rates[number] = rate
        return {"sent": self.sent, "dropped": self.dropped} if "traffic" in command else {}

    def forward(self, source, packet):
        """Forwards a packet from this node."""
        target = self.lines.get(packet[16:20])
        if packet[0] >> 4 != 4 or target is None or target == source:
            return
        if self.capture:
            self.capture.write(packet)
        direction = (source, target)
        fault = self.faults.get(direction)
        if not fault and not self.in_flight and not self.rates[source]:
            self.sent[source] += len(packet)
            return self.deliver(target, packet)
        fault = fault or {}
        if fault.get("cut") or self.rng.random() < fault.get("loss", 0) or len(self.in_flight) > IN_FLIGHT_MAX:
            return
        sent = time.monotonic()
        if self.rates[source]:
            begin = max(sent, self.idle_at[source])
            if begin - sent > QUEUE_S:
                self.dropped += 1
                return
            sent = self.idle_at[source] = begin + 8 * len(packet) / self.rates[source]
        if "rate" in fault:
            begin = max(sent, self.busy_until.get(direction, 0))
            if begin - sent > QUEUE_S:
                return
            sent = self.busy_until[direction] = begin + 8 * len(packet) / fault["rate"]
        self.sent[source] += len(packet)
        # Packets in one direction stay in order, except for duplicates.
        due = sent + fault.get("delay", 0) + self.rng.random() * fault.get("jitter", 0)
        due = self.last_due[direction] = max(due, self.last_due.get(direction, 0))
        self.enqueue(due, target, packet)
        if self.rng.random() < fault.get("twice", 0):
            self.enqueue(due + self.rng.random() * DUPLICATE_DELAY_S, target, packet)

    def enqueue(self, due, target, packet):
        self.count += 1
        heapq.heappush(self.in_flight, (due, self.count, target, packet))

    def deliver(self, target, packet):
        with suppress(OSError):  # Nothing reads the device, or its queue is full: the packet is lost.
            os.write(self.devices[target], packet)

    def serve(self):
        """Forwards packets and executes commands until standard input ends."""
        poll = select.epoll()
        node_by_fd = {fd: number for number, fd in enumerate(self.devices)}
        for fd in [0, *self.devices]:
            poll.register(fd, select.EPOLLIN)
        buffer = b""
        while True:
            wait = self.in_flight[0][0] - time.monotonic() if self.in_flight else 1
            for fd, _ in poll.poll(max(0, wait)):
                if fd == 0:
                    data = os.read(0, 65_536)
                    if not data:
                        return
                    *lines, buffer = (buffer + data).split(b"\n")
                    for line in lines:
                        write_response(self.execute(json.loads(line)))
                    continue
                for _ in range(64):
                    try:
                        packet = os.read(fd, MTU + 100)
                    except BlockingIOError:
                        break
                    self.forward(node_by_fd[fd], packet)
            now = time.monotonic()
            while self.in_flight and self.in_flight[0][0] <= now:
                _, _, target, packet = heapq.heappop(self.in_flight)
                self.deliver(target, packet)


def write_response(message):
    os.write(1, json.dumps(message).encode() + b"\n")


if __name__ == "__main__":
    try:
        wires = Wires(int(sys.argv[1]))
    except OSError as error:
        write_response({"error": str(error)})
        sys.exit(1)
    write_response({"clients": wires.clients, "homes": wires.homes})
    wires.serve()
