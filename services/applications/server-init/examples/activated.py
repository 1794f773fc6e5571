"""A service in Python. It gets its listener and reports that it is ready, as under systemd:

    trousseau app install packages/*.deb activated.tar --name hello --port 80 \\
        --listen 127.0.0.1:8000 --activate --notify -- python3 /activated.py
"""

import os
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Hello(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"Hello from Python!\n")


assert (os.environ["LISTEN_PID"], os.environ["LISTEN_FDS"]) == (str(os.getpid()), "1")
server = ThreadingHTTPServer(None, Hello, bind_and_activate=False)
server.socket = socket.socket(fileno=3)
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])
server.serve_forever()
