"""A UPnP server with the quirks of several consumer routers. It forwards nothing.

- It ignores unicast searches, and answers multicast searches from a random port.
- Another host answers each search first.
- Its first WAN connection is down, but reports its last address and accepts mappings.
- It accepts the header `SOAPAction` only in this spelling.
"""

import re
import socket
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

from serving import serving

GROUP = "239.255.255.250"
CONNECTIONS = {"/PPP": ("Disconnected", "9.9.0.99"), "/IP": ("Connected", "9.9.0.7")}
DESCRIPTION = "".join(
    f"<service><serviceType>urn:schemas-upnp-org:service:WAN{path[1:]}Connection:1</serviceType>"
    f"<controlURL>{path}</controlURL></service>"
    for path in CONNECTIONS
)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(200, DESCRIPTION)

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        action = dict(self.headers.items()).get("SOAPAction", "").strip('"').partition("#")[2]
        state, address = CONNECTIONS[self.path]
        if action == "GetStatusInfo":
            self.respond(200, f"<NewConnectionStatus>{state}</NewConnectionStatus>")
        elif action == "GetExternalIPAddress":
            self.respond(200, f"<NewExternalIPAddress>{address}</NewExternalIPAddress>")
        elif action == "AddPortMapping":
            self.server.mappings.add((self.path, int(re.search(r"<NewExternalPort>(\d+)", body)[1])))
            self.respond(200, "")
        else:
            self.respond(500, "<errorCode>401</errorCode>")

    def respond(self, status, xml):
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(f"<root>{xml}</root>".encode())


@contextmanager
def quirky_upnp(router):
    """Runs on a `Router` without UPnP. Yields the set of mappings, as (connection, port)."""
    router_address, impostor_address = f"192.168.{router.number}.1", f"192.168.{router.number}.2"
    router.ip(f"address add {impostor_address}/24 dev lan")
    with router.entered():
        server = TCPServer((router_address, 0), Handler)
        searches, responder, impostor = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(3))
    searches.bind((GROUP, 1900))
    searches.setsockopt(
        socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + socket.inet_aton(router_address)
    )
    impostor.bind((impostor_address, 0))

    def answer_search(listener):
        _, client = listener.recvfrom(1500)
        for sender, port in [(impostor, 1), (responder, server.server_address[1])]:
            sender.sendto(f"HTTP/1.1 200 OK\r\nLOCATION: http://{router_address}:{port}/\r\n\r\n".encode(), client)

    server.mappings = set()
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    with server, responder, impostor, serving(searches, answer_search):
        try:
            yield server.mappings
        finally:
            server.shutdown()
