"""The page on which a member gets a recovery code, and unlocks the mailbox for a device.

The node checks the login and the origin. Each change also needs a valid device password.
"""

import os
import re
import secrets
import socket
import tomllib
from base64 import b64encode
from html import escape
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import BoundedSemaphore
from typing import Any
from urllib.parse import parse_qsl

import mailboxes
from mailboxes import Refused, normalize

TEXTS = tomllib.loads(Path(__file__).with_name("texts.toml").read_text("utf-8"))
STYLE = Path(__file__).with_name("page.css").read_text("utf-8")
ALPHABET = "23456789abcdefghjkmnpqrstuvwxyz"
CODE_CHARACTERS = 24  # 118 bits
CODE = re.compile(f"[{ALPHABET}]{{{CODE_CHARACTERS}}}")
FORM_BYTES_MAX = 2048
CONNECTIONS_MAX = 64
TIMEOUT_S = 30
HEADERS = {
    "Content-Type": "text/html; charset=utf-8",
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
}


def check_device_password(name: str, password: str) -> None:
    """Asks LDAP through Dovecot's authentication protocol."""
    plain = b64encode(f"\0{name}\0{password}".encode()).decode()
    with socket.create_connection(("imap", 12345), TIMEOUT_S) as stream, stream.makefile("rb") as lines:
        stream.sendall(f"VERSION\t1\t1\nCPID\t1\nAUTH\t1\tPLAIN\tservice=page\tnologin\tresp={plain}\n".encode())
        for line in lines:
            if line.startswith(b"OK\t"):
                return
            if line.startswith(b"FAIL\t"):
                raise Refused("unavailable" if re.search(rb"\t(code=)?temp", line) else "wrong_password")
    raise Refused("unavailable")


def submit(name: str, form: dict[str, str]) -> None:
    secret, password = form.get("secret", ""), normalize(form.get("password", ""))
    check_device_password(name, password)
    if "code" not in form:
        mailboxes.add_device(name, secret, password)
    elif CODE.fullmatch(form["code"]) and normalize(form.get("repeated", "")) == form["code"]:
        mailboxes.set_recovery_code(name, secret, form["code"], password)
    else:
        raise Refused("wrong_copy")


class View:
    def __init__(self, name: str, languages: str, form: dict[str, str]) -> None:
        self.language = [*re.findall(r"(?:^|,)\s*(en|fr)\b", languages.lower()), "en"][0]
        self.texts: dict[str, str] = TEXTS[self.language]
        self.name, self.form = name, form
        self.address = escape(f"{name}@{os.environ['DOMAIN']}")

    def document(self, content: str) -> str:
        return (
            f'<!doctype html><html lang="{self.language}"><meta name="viewport" content="width=device-width">'
            f"{self.tag('title', 'title')}<style>{STYLE}</style><main><h1>{self.address}</h1>{content}</main></html>"
        )

    def tag(self, tag: str, text: str, attributes: str = "") -> str:
        return f"<{tag} {attributes}>{self.texts[text]}</{tag}>"

    def field(self, name: str, label: str) -> str:
        # A device password is shown only once, so a typing error elsewhere must not clear it.
        return (
            f'<label>{self.texts[label]}<input name="{name}" value="{escape(self.form.get(name, ""))}" required '
            'autocomplete="off" autocapitalize="none" spellcheck="false"></label>'
        )

    def device_form(self, fields: str, button: str) -> str:
        steps = self.texts["create_password"].format(console=escape(os.environ["OIDC_ISSUER"]))
        password = self.field("password", "password")
        return f'<form method="post">{fields}<p>{steps}</p>{password}{self.tag("button", button)}</form>'

    def code_form(self, introduction: str, secret_field: str = "") -> str:
        """The code takes effect only after the member has copied it."""
        if not CODE.fullmatch(code := self.form.get("code", "")):
            code = "".join(secrets.choice(ALPHABET) for _ in range(CODE_CHARACTERS))
        grouped = "-".join(re.findall("....", code.upper()))
        shown = f'<code translate="no">{grouped}</code><input type="hidden" name="code" value="{code}">'
        fields = secret_field + self.tag("p", "keep_code") + shown + self.field("repeated", "repeated")
        return self.tag("h2", "protect") + self.tag("p", introduction) + self.device_form(fields, "protect")

    def settings(self) -> str:
        host = escape(os.environ["SITE"].partition(":")[0])
        return self.texts["settings"].format(host=host, address=self.address)

    def content(self, path: str) -> str:
        mailbox = mailboxes.load(self.name)
        if not mailbox or not mailboxes.is_protected(mailbox):
            return self.code_form("first_visit")
        if not mailbox["recovery"]:
            return self.code_form("imported", self.field("secret", "imported_password"))
        if path == "/code":
            return self.code_form("replacement", self.field("secret", "secret"))
        form = self.device_form(self.field("secret", "secret"), "add")
        return self.tag("h2", "add") + self.tag("p", "add_help") + form + self.settings() + self.texts["help"]


class Handler(BaseHTTPRequestHandler):
    timeout = TIMEOUT_S

    def do_GET(self) -> None:
        self.respond({})

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not re.fullmatch("[0-9]{1,9}", length):
            self.send_error(411)
        elif int(length) > FORM_BYTES_MAX:
            self.send_error(413)
        else:
            self.respond(dict(parse_qsl(self.rfile.read(int(length)).decode(errors="replace"))))

    def respond(self, form: dict[str, str]) -> None:
        name, path = self.headers.get("Remote-User", ""), self.path.partition("?")[0]
        if not name or path not in ("/", "/code"):
            self.send_error(404 if name else 403)
            return
        view = View(name, self.headers.get("Accept-Language", ""), form)
        status, content = self.process(view, path)
        body = view.document(content).encode()
        self.send_response(status)
        for header in (HEADERS | {"Content-Length": str(len(body))}).items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def process(self, view: View, path: str) -> tuple[int, str]:
        if not mailboxes.NAME.fullmatch(view.name):
            return 403, view.tag("p", "unusable_name", 'role="alert"')
        if self.command == "GET":
            return 200, view.content(path)
        action = "new recovery code" if "code" in view.form else "new device"
        try:
            submit(view.name, view.form)
        except (Refused, OSError) as error:
            self.log_message("%s for %s refused: %s", action, view.name, error)
            text = str(error) if isinstance(error, Refused) else "unavailable"
            return 503 if text == "unavailable" else 400, view.tag("p", text, 'role="alert"') + view.content(path)
        self.log_message("%s for %s", action, view.name)
        return 200, view.tag("p", "done", 'role="status"') + view.settings() + view.tag("a", "add", 'href="/"')


class Server(ThreadingHTTPServer):
    connections = BoundedSemaphore(CONNECTIONS_MAX)

    def server_bind(self) -> None:
        """Without the library's DNS query."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self.connections.acquire()

    def close_request(self, request: Any) -> None:
        super().close_request(request)
        self.connections.release()


if __name__ == "__main__":
    Server(("", 8080), Handler).serve_forever(poll_interval=3600)
