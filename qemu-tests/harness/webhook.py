"""A webhook for tests: an HTTP server on the loopback interface that records its events, and
responds as the test specifies.

    with Receiver() as hook, Home.start(webhooks=[f"hook={hook.url}"]) as home:
        rules = notification_to("hook", "s3:ObjectCreated:*")
        home.s3.put_bucket_notification_configuration(Bucket="b", NotificationConfiguration=rules)
        home.put("a", bucket="b")
        wait_until(lambda: hook.events("b"), 60, "the event is delivered")
"""

import json
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote_plus

from ports import free_port

HANG = "hang"
"""A pseudo-status: the server sends no response until `release()` or `stop()`."""


def notification_to(webhook, *events, prefix=None, suffix=None, id="rule"):
    """A bucket's notification configuration with one rule."""
    filters = [
        {"Name": name, "Value": value} for name, value in (("prefix", prefix), ("suffix", suffix)) if value is not None
    ]
    rule = {"Id": id, "QueueArn": f"arn:trousseau:sqs::{webhook}:webhook", "Events": list(events)}
    if filters:
        rule["Filter"] = {"Key": {"FilterRules": filters}}
    return {"QueueConfigurations": [rule]}


class Event:
    """One request that was answered with 2xx."""

    def __init__(self, path, headers, message):
        self.path, self.headers, self.message = path, headers, message
        (self.record,) = message["Records"]
        self.name = self.record["eventName"]
        self.bucket = self.record["s3"]["bucket"]["name"]
        self.object = self.record["s3"]["object"]
        self.key = unquote_plus(self.object["key"])
        self.version = self.object.get("versionId")
        self.etag = self.object.get("eTag")

    def __repr__(self):
        return f"{self.name} {self.key!r} {self.object}"


class Receiver:
    """Listens from `start()` (or `with`) until `stop()`, always on the same port."""

    def __init__(self, path="/events", user=None, tls=None, host="127.0.0.1"):
        """`user` is `USER:PASSWORD`, as in a URL. `tls` is the SSL context for HTTPS."""
        self.port = free_port()
        self.path = path
        self.tls = tls
        self.url = f"http{'s' if tls else ''}://{user + '@' if user else ''}{host}:{self.port}{path}"
        self.response_status = 200
        """The response to the next requests: a status, or HANG."""
        self.request_count = 0
        self._events = []
        self.alerts = []
        """The alerts so far."""
        self._server = None
        self._released = threading.Event()
        self._connections = set()
        self._responding = threading.Lock()

    def events(self, bucket):
        """The events of a bucket so far, in order."""
        return [event for event in list(self._events) if event.bucket == bucket]

    def release(self, status):
        """Sends the response `status` to the hanging requests and to all later ones."""
        self.response_status = status
        self._released.set()

    def start(self):
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def setup(self):
                super().setup()
                receiver._connections.add(self.connection)

            def finish(self):
                receiver._connections.discard(self.connection)
                with suppress(OSError):
                    super().finish()

            def do_POST(self):  # The library defines this name.
                body = self.rfile.read(int(self.headers["Content-Length"]))
                receiver.request_count += 1
                if receiver.response_status == HANG:
                    receiver._released.wait()
                status = 503 if receiver.response_status == HANG else receiver.response_status
                with receiver._responding:
                    self.respond(status, body)

            def respond(self, status, body):
                if 200 <= status < 300:
                    message = json.loads(body)
                    if "Records" in message:
                        receiver._events.append(Event(self.path, dict(self.headers), message))
                    else:
                        receiver.alerts.append(message)
                self.send_response(status)
                self.send_header("Content-Length", "2")
                self.end_headers()
                self.wfile.write(b"ok")

            def handle(self):
                with suppress(OSError):
                    super().handle()

            def log_message(self, *_):
                pass

        self._released.clear()
        self._server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self._server.daemon_threads = True
        if self.tls:
            self._server.socket = self.tls.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def stop(self):
        """Stops listening and closes all connections. A recorded event still gets its response."""
        self._server.shutdown()
        self._server.server_close()
        self._released.set()
        for connection in list(self._connections):
            with self._responding, suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.stop()
