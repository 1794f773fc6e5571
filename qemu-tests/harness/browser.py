"""An HTTPS client that connects to a node on the loopback interface, for any host name."""

import http.client
import socket
import ssl
from contextlib import closing


def connect(port, host, context, address="127.0.0.1", timeout=60):
    """Opens a TLS connection to this loopback port, with `host` as the server name."""
    plain = socket.create_connection((address, port), timeout=timeout)
    return context.wrap_socket(plain, server_hostname=host)


def browse(port, host, root, path="/"):
    """Fetches a page like a browser that trusts only the CA `root`. Returns the status, the body
    and the certificate."""
    client = http.client.HTTPConnection(host)
    client.sock = connect(port, host, ssl.create_default_context(cafile=str(root)))
    with closing(client):
        certificate = client.sock.getpeercert()
        client.request("GET", path)
        response = client.getresponse()
        return response.status, response.read(), certificate
