"""A registry that a test can pause and redirect, and an HTTP proxy."""

import base64
import json
import select
import socket
import ssl
import tarfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import trustme

CA = trustme.CA()
LOGIN = base64.b64encode(b"user:secret").decode()


class Server(ThreadingHTTPServer):
    def __init__(self, host: str, image: Path | None) -> None:
        super().__init__((host, 0), Handler)
        self.address = f"{host}:{self.server_address[1]}"
        self.requests: list[tuple[str, str | None]] = []
        """The target and the credentials of each request."""
        self.needs_login = False
        self.failures = 0
        """This many requests for blobs get the status 503."""
        self.blobs_at: str | None = None
        """The `HOST:PORT` to which requests for blobs are redirected."""
        self.pause = threading.Lock()
        self.files: dict[str, bytes] = {}
        if image:
            with tarfile.open(image) as tar:
                self.files = {Path(one.name).name: file.read() for one in tar if (file := tar.extractfile(one))}
            digest = json.loads(self.files["index.json"])["manifests"][0]["digest"]
            self.files["latest"] = self.files[digest.removeprefix("sha256:")]
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            CA.issue_cert(host).configure_cert(context)
            self.socket = context.wrap_socket(self.socket, server_side=True)

    def server_bind(self) -> None:
        """The base class would look up the name of the address."""
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()


class Handler(BaseHTTPRequestHandler):
    server: Server
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        server, login, is_blob = self.server, self.headers["Authorization"], "/blobs/" in self.path
        server.requests.append((self.path, login))
        with server.pause:
            if server.needs_login and login != f"Basic {LOGIN}":
                self.reply(401)
            elif is_blob and server.failures:
                server.failures -= 1
                self.reply(503)
            elif is_blob and server.blobs_at:
                self.reply(307, Location=f"https://{server.blobs_at}{self.path}")
            else:
                self.reply(200, server.files.get(Path(self.path).name.removeprefix("sha256:"), b""))

    def do_CONNECT(self) -> None:
        self.server.requests.append((self.path, self.headers["Proxy-Authorization"]))
        host, port = self.path.split(":")
        self.close_connection = True
        with socket.create_connection((host, int(port))) as target, suppress(ConnectionError):
            self.reply(200)
            other = {target: self.connection, self.connection: target}
            while data := (source := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                other[source].sendall(data)

    def reply(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": str(len(body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def serving(host: str, image: Path | None = None) -> Iterator[Server]:
    """Serves an OCI archive with TLS, as `ANY-NAME:latest`. Without one, it is a proxy."""
    with Server(host, image) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def environment(directory: Path, **variables: str) -> list[str]:
    """A command prefix with only these variables, this CA, and the logins in `directory`."""
    CA.cert_pem.write_to_path(directory / "ca.pem")
    variables |= {"SSL_CERT_FILE": f"{directory}/ca.pem", "DOCKER_CONFIG": str(directory)}
    return ["env", "-i", *(f"{name}={value}" for name, value in variables.items())]
