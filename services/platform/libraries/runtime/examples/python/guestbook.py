"""A service in Python, without a library: `POST /NAME` adds a name to a file, `GET /` lists all.

It speaks the start protocol of docs/operations/services.md. Its manifest is guestbook.toml, and
build.py compiles it into a static program.
"""

import io
import select
import socket
import sys

START_CHANNEL, PACKET_BYTES_MAX, DESCRIPTORS_MAX = 3, 128 * 1024, 253
GRANTS, STOP = b"\1\2\0", b"\1\2\2"  # from the supervisor
READY, ALIVE, FAILED = b"\1\2\0", b"\1\2\1", b"\1\2\3"  # to the supervisor


def read_number(message):
    byte = message.read(1)[0]
    return byte if byte < 0x80 else byte - 0x80 + (read_number(message) << 7)


def read_text(message):
    return message.read(read_number(message)).decode()


def number(value):
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + number(value >> 7)


def text(value):
    return number(len(value.encode())) + value.encode()


def receive_start(supervisor):
    """The name of the service, its descriptors by name, and its settings."""
    packet, descriptors, _, _ = socket.recv_fds(supervisor, PACKET_BYTES_MAX, DESCRIPTORS_MAX)
    message = io.BytesIO(packet.removeprefix(GRANTS))
    name = read_text(message)
    grants = [read_text(message) for _ in range(read_number(message))]
    settings = {read_text(message): read_text(message) for _ in range(read_number(message))}
    return name, dict(zip(grants, descriptors, strict=True)), settings


def answer(client, title):
    client.settimeout(1)  # a silent client must not stop the heartbeats
    method, _, rest = client.recv(4096).partition(b" /")
    with open("/entries", "a+b") as entries:
        if method == b"POST":
            entries.write(rest.partition(b" ")[0] + b"\n")
        entries.seek(0)
        client.sendall(b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\n%s\n%s" % (title.encode(), entries.read()))


def main():
    supervisor = socket.socket(fileno=START_CHANNEL)
    name, grants, settings = receive_start(supervisor)
    if "title" not in settings:
        supervisor.send(FAILED + text("the manifest lacks the setting `title`"))
        sys.exit(1)
    listener = socket.socket(fileno=grants["http"])
    supervisor.send(READY + text(f"{name} serves {settings['title']}"))
    while True:
        readable, _, _ = select.select([supervisor, listener], [], [], 1)
        if supervisor in readable and supervisor.recv(PACKET_BYTES_MAX) in (STOP, b""):
            print("info: the guestbook is closed", file=sys.stderr)
            return
        supervisor.send(ALIVE)
        if listener in readable:
            try:
                with listener.accept()[0] as client:
                    answer(client, settings["title"])
            except OSError as error:
                print(f"warn: a request has failed: {error}", file=sys.stderr)


main()
