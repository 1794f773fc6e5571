"""External hosts for tests, all on the loopback interface: a name server, certificates from a CA
that the node is configured to trust, and a mail relay.

    with Outside() as outside, Receiver(tls=outside.tls(), host="hook.example.test") as hook:
        Home.start(webhooks=[f"hook={hook.url}"], options=outside.options)
"""

import socket
import ssl
import struct
import tempfile
import threading
from contextlib import ExitStack, suppress
from email import message_from_bytes, policy
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from ports import free_port
from serving import serving
from web_pki import WebAuthority

DOMAIN = "example.test"
"""Each name in this domain has the address 127.0.0.1. Other names do not exist."""


class Outside:
    def __init__(self):
        self._authority = WebAuthority()
        self._stack = ExitStack()
        self.authorities = Path(self._stack.enter_context(tempfile.TemporaryDirectory()), "authority.pem")
        self._authority.cert_pem.write_to_path(str(self.authorities))
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        self.nameserver = f"127.0.0.1:{self._socket.getsockname()[1]}"
        self.options = ["--nameserver", self.nameserver, "--authorities", str(self.authorities)]
        self.queried_names = []
        """The names that the name server has been queried for."""
        self.texts = lambda name: []
        """Returns the TXT records of a name."""
        self.other_hosts: set[str] = set()
        """Names outside DOMAIN that have the same address."""

    def tls(self, host=f"*.{DOMAIN}", **validity):
        """The TLS context of a server with a certificate for this host."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._authority.issue_cert(host, **validity).configure_cert(context)
        return context

    def write_certificate(self, host, chain, key):
        """Writes a server certificate for this host, and its key."""
        issued = self._authority.issue_cert(host)
        chain.write_bytes(b"".join(pem.bytes() for pem in issued.cert_chain_pems))
        issued.private_key_pem.write_to_path(str(key))

    def client_tls(self):
        """The TLS context of a client that accepts these certificates."""
        return ssl.create_default_context(cafile=str(self.authorities))

    def __enter__(self):
        self._stack.enter_context(serving(self._socket, self._answer))
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _answer(self, listener):
        query, client = listener.recvfrom(512)
        listener.sendto(self._reply(query), client)

    def _reply(self, query):
        """RFC 1035, 4: echoes the question, with an address for type A and texts for type TXT."""
        end, labels = 12, []
        while query[end]:
            labels.append(query[end + 1 : end + 1 + query[end]].decode())
            end += 1 + query[end]
        name = ".".join(labels)
        self.queried_names.append(name)
        (kind,) = struct.unpack(">H", query[end + 1 : end + 3])
        exists = name.lower().endswith(f".{DOMAIN}") or name.lower() in self.other_hosts
        values = [bytes([127, 0, 0, 1])] if exists and kind == 1 else []
        if kind == 16:
            values = [bytes([len(text)]) + text.encode() for text in self.texts(name.lower())]
        header = query[:2] + struct.pack(">HHHHH", 0x8180 | (0 if exists or values else 3), 1, len(values), 0, 0)
        records = b"".join(struct.pack(">HHHIH", 0xC00C, kind, 1, 60, len(value)) + value for value in values)
        return header + query[12 : end + 5] + records


class WebServer(ThreadingHTTPServer):
    """An HTTPS server. The callback `callback(request, body)` returns status, headers and body.
    Without `tls`, it closes each connection."""

    def __init__(self, address, tls, callback, keep_alive=False):
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1" if keep_alive else "HTTP/1.0"

            def respond(self):
                status, headers, body = callback(self, self.rfile.read(int(self.headers.get("Content-Length", 0))))
                self.send_response_only(status)
                for header in {**headers, "Content-Length": len(body)}.items():
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = respond

        super().__init__((address, 0), Handler)
        self.tls = tls
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def server_bind(self):
        """Like the library's method, but without a query to the host's name server."""
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    def finish_request(self, request, client):
        if self.tls:
            with suppress(OSError), self.tls.wrap_socket(request, server_side=True) as stream:
                super().finish_request(stream, client)

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class MailRelay:
    """Accepts mail from one user by SMTP over TLS, and stores it."""

    USER, PASSWORD = f"node@{DOMAIN}", "open sesame"

    def __init__(self, outside, host=f"mail.{DOMAIN}", tls="implicit"):
        """`tls` is "implicit", "starttls" or None."""
        self.logins = 0
        self.mails = []
        """The sender, recipients and message of each mail."""
        self._controller = Controller(
            self,
            hostname="127.0.0.1",
            port=free_port(),
            ssl_context=outside.tls(host) if tls == "implicit" else None,
            tls_context=outside.tls(host) if tls == "starttls" else None,
            authenticator=self._log_in,
            auth_required=True,
            auth_require_tls=tls == "starttls",  # The library does not detect implicit TLS.
        )
        scheme = "smtps" if tls == "implicit" else "smtp"
        self.url = f"{scheme}://{self.USER}:{self.PASSWORD.replace(' ', '%20')}@{host}:{self._controller.port}"
        """The relay's URL, including its credentials. The caller appends the recipients."""

    def _log_in(self, _server, _session, _envelope, _mechanism, login):
        self.logins += 1
        return AuthResult(success=(login.login, login.password) == (self.USER.encode(), self.PASSWORD.encode()))

    async def handle_DATA(self, _server, _session, envelope):  # The library defines this name.
        message = message_from_bytes(envelope.content, policy=policy.default)
        self.mails.append((envelope.mail_from, envelope.rcpt_tos, message))
        return "250 OK"

    def __enter__(self):
        self._controller.start()
        return self

    def __exit__(self, *_):
        self._controller.stop()
