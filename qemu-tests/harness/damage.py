"""Crashes or hangs a running kernel through QEMU's debugger, which uses GDB's remote serial
protocol.

This needs no support from the machine's software: it changes registers and memory while the CPUs
are stopped.
"""

import socket
import time
from contextlib import contextmanager

RIP, EFLAGS, CS = 16, 17, 18
"""Register numbers in GDB's list for x86-64. The 16 general registers before them are 8 bytes each;
these three are 8, 4 and 4 bytes."""
INTERRUPTS = 1 << 9
HALT_FOREVER = "f4ebfd"
"""`hlt`, and a jump back to it."""


class Debugger:
    """A connection to the debugger of a machine. The CPUs are stopped while it is open."""

    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(60)
        self.socket.connect(str(path))
        # QEMU accepts register writes only after the client has read the register description.
        self.request("qXfer:features:read:target.xml:0,fff")

    def request(self, packet):
        """Sends a packet and returns the text of the reply."""
        data = packet.encode()
        self.socket.sendall(b"$" + data + b"#%02x" % (sum(data) % 256))
        while (reply := self._packet()).startswith("T"):
            pass  # A stop notification can arrive between request and reply.
        return reply

    def _packet(self):
        reply = b""
        while not reply.endswith(b"#"):
            byte = self.socket.recv(1)
            assert byte, "the debugger closed the connection"
            reply += byte
        self.socket.recv(2)
        self.socket.sendall(b"+")
        return reply[reply.rindex(b"$") + 1:-1].decode()

    def processors(self):
        """Selects each CPU in turn."""
        threads = []
        reply = self.request("qfThreadInfo")
        while reply.startswith("m"):
            threads += reply[1:].split(",")
            reply = self.request("qsThreadInfo")
        for thread in threads:
            assert self.request(f"Hg{thread}") == "OK"
            yield thread

    def registers(self):
        """The instruction pointer, flags and code segment of the selected CPU."""
        raw = bytes.fromhex(self.request("g"))

        def read_int(offset, size):
            return int.from_bytes(raw[offset:offset + size], "little")

        return read_int(128, 8), read_int(136, 4), read_int(140, 4)

    def set(self, register, value, size):
        assert self.request(f"P{register:x}={value.to_bytes(size, 'little').hex()}") == "OK"

    def write(self, address, code):
        assert self.request(f"M{address:x},{len(code) // 2:x}:{code}") == "OK"


@contextmanager
def stopped(machine):
    """Stops all CPUs at a moment when each is in kernel mode, as an idle CPU is."""
    while True:
        debugger = Debugger(machine.directory / "debugger")
        try:
            if all(debugger.registers()[2] & 3 == 0 for _ in debugger.processors()):
                yield debugger
                return
        finally:
            debugger.request("D")  # resumes the CPUs
            debugger.socket.close()
        time.sleep(0.05)


def crash(machine):
    """Makes one CPU jump to an invalid address: the kernel panics."""
    with stopped(machine) as debugger:
        next(debugger.processors())
        debugger.set(RIP, 8, 8)


def hang(machine):
    """Halts every CPU with interrupts disabled: no software in the machine can detect it."""
    with stopped(machine) as debugger:
        for _ in debugger.processors():
            address, flags, _ = debugger.registers()
            debugger.write(address, HALT_FOREVER)
            debugger.set(EFLAGS, flags & ~INTERRUPTS, 4)
