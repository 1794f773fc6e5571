"""An SNTP server (RFC 5905) on the loopback interface, which a machine reaches at 10.0.2.2. Its
clock can be ahead, or it can refuse to answer."""

import socket
import struct
import threading
import time

NTP_UNIX_OFFSET = 2_208_988_800
"""Seconds from 1900 to 1970."""


class TimeServer:
    """`address` is the value for the machine's node.toml. `refusal` is a kiss-o'-death code (RFC
    5905, 7.4) to send instead of the time."""

    def __init__(self, ahead_s=0, refusal=None):
        self.ahead_s, self.refusal = ahead_s, refusal
        self.requests = 0
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.address = f"10.0.2.2:{self.socket.getsockname()[1]}"
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while True:
            request, client = self.socket.recvfrom(1024)
            self.requests += 1
            if self.refusal:
                # An unsynchronised clock (leap 3, stratum 0).
                self.socket.sendto(
                    bytes([0xE4, 0, 0, 0]) + bytes(8) + self.refusal + bytes(8) + request[40:48] + bytes(16), client
                )
                continue
            now = struct.pack("!Q", int((time.time() + self.ahead_s + NTP_UNIX_OFFSET) * (1 << 32)))
            # Version 4, server mode, stratum 2; the request's timestamp is echoed.
            self.socket.sendto(bytes([0x24, 2, 0, 0xEC]) + bytes(20) + request[40:48] + now + now, client)
