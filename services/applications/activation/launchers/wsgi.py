"""Serves a WSGI application (PEP 3333) on descriptor 3. Arguments: its file and its name.

wsgiref is not used, because a runtime often has no precompiled standard library, and importing
wsgiref then takes longer than the rest of startup. The node has already validated each request.
"""
# ruff: noqa: PLC0415 - modules that are slow to import are imported when they are needed

from __future__ import annotations

import _socket
import _thread
import io
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from http.client import HTTPConnection
    from wsgiref.types import WSGIApplication, WSGIEnvironment

LISTENER = 3
THREADS = 8


class Bucket:
    """The function's bucket. All threads share its single connection."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._lock = _thread.allocate_lock()
        self._connection: HTTPConnection | None = None

    def __call__(
        self, method: str, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> tuple[int, dict[str, str], bytes]:
        """Sends one S3 request. Returns the status, the headers in lower case, and the body."""
        import http.client
        import socket

        with self._lock:
            if not self._connection:
                self._connection = http.client.HTTPConnection("bucket")
                self._connection.sock = socket.socket(fileno=self._descriptor)
            self._connection.request(method, path, body, headers or {})
            response = self._connection.getresponse()
            return response.status, {name.lower(): value for name, value in response.getheaders()}, response.read()


def unquote(path: str) -> str:
    if "%" not in path:
        return path
    import urllib.parse

    return urllib.parse.unquote(path, "latin-1")


def chunks(reader: io.BufferedReader) -> Iterator[bytes]:
    while size := int(reader.readline().split(b";")[0], 16):
        yield reader.read(size)
        reader.readline()
    while reader.readline().strip():
        pass


def read_request(reader: io.BufferedReader, root: str) -> WSGIEnvironment:
    """Raises ValueError if the client has disconnected."""
    method, target, protocol = reader.readline().decode("latin-1").split()
    path, _, query = target.partition("?")
    request: WSGIEnvironment = {}
    while line := reader.readline().decode("latin-1").strip():
        name, _, value = line.partition(":")
        if "_" not in name:  # X_Forwarded_For could spoof the node's header.
            key = name.upper().replace("-", "_")
            key = key if key in ("CONTENT_TYPE", "CONTENT_LENGTH") else f"HTTP_{key}"
            separator = "; " if key == "HTTP_COOKIE" else ","
            request[key] = separator.join([request[key], value.strip()]) if key in request else value.strip()
    if request.pop("HTTP_TRANSFER_ENCODING", None):
        body = b"".join(chunks(reader))
    elif len(body := reader.read(length := int(request.get("CONTENT_LENGTH", 0)))) < length:
        raise ValueError("the body is incomplete")
    scheme, host = request.get("HTTP_X_FORWARDED_PROTO", "http"), request.get("HTTP_HOST", "localhost")
    return request | {
        "REQUEST_METHOD": method,
        "SCRIPT_NAME": root,
        "PATH_INFO": unquote(path).removeprefix(root) or "/",
        "QUERY_STRING": query,
        "CONTENT_LENGTH": str(len(body)),
        "SERVER_PROTOCOL": protocol,
        "SERVER_NAME": host.partition(":")[0],
        "SERVER_PORT": host.partition(":")[2] or ("443" if scheme == "https" else "80"),
        "REMOTE_ADDR": request.get("HTTP_X_FORWARDED_FOR", ""),
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": scheme,
        "wsgi.input": io.BytesIO(body),
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": True,
        "wsgi.multiprocess": True,
        "wsgi.run_once": False,
    }


class Response:
    """The node detects the end of the body when the connection closes."""

    def __init__(self, connection: _socket.socket) -> None:
        self._connection = connection
        self._head = b""
        self.has_begun = False

    def start(self, status: str, headers: list[tuple[str, str]], error: object = None, /) -> Callable[[bytes], None]:
        lines = [f"HTTP/1.0 {status}", *(f"{name}: {value}" for name, value in headers)]
        if self.has_begun or any("\n" in line or "\r" in line for line in lines):
            raise ValueError("the headers contain a line break, or were already sent")
        self._head = "\r\n".join([*lines, "", ""]).encode("latin-1")
        return self.write

    def write(self, data: bytes) -> None:
        if not self._head and not self.has_begun:
            raise RuntimeError("the application has not called start_response")
        self._connection.sendall(self._head + data)
        self._head, self.has_begun = b"", True


def respond(application: WSGIApplication, request: WSGIEnvironment, response: Response) -> None:
    try:
        body = application(request, response.start)
        try:
            for piece in filter(None, body):
                response.write(piece)
        finally:
            getattr(body, "close", lambda: None)()
        response.write(b"")
    except Exception as error:
        sys.excepthook(type(error), error, error.__traceback__)
        if not response.has_begun:
            response.start("500 Internal Server Error", [("Content-Type", "text/plain")])(b"The function failed.\n")


def serve(application: WSGIApplication, listener: _socket.socket, root: str, bucket: Bucket | None) -> None:
    while True:
        descriptor, _ = listener._accept()  # type: ignore[attr-defined]  # Importing `socket` is slow, too.
        connection = _socket.socket(fileno=descriptor)
        try:
            with open(descriptor, "rb", closefd=False) as reader:
                request = read_request(reader, root) | {"trousseau.bucket": bucket}
            respond(application, request, Response(connection))
        except (OSError, ValueError):
            pass  # The client has disconnected.
        finally:
            connection.close()


def main(file: str, name: str) -> None:
    for output in (sys.stdout, sys.stderr):
        if isinstance(output, io.TextIOWrapper):
            output.reconfigure(line_buffering=True)
    sys.dont_write_bytecode = True
    sys.path.insert(0, os.path.dirname(file))
    module = __import__(os.path.basename(file).removesuffix(".py"))
    application = getattr(module, "app", None) or getattr(module, "application", None)
    if not application:
        sys.exit("the script must define a WSGI application named `app` or `application`")
    bucket = Bucket(int(os.environ["BUCKET_FD"])) if "BUCKET_FD" in os.environ else None
    arguments = (application, _socket.socket(fileno=LISTENER), f"/{name}", bucket)
    for _ in range(THREADS - 1):
        _thread.start_new_thread(serve, arguments)
    serve(*arguments)


main(*sys.argv[1:])
