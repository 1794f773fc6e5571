"""The recipe `mail` with Debian's Postfix, Dovecot and Rspamd; a member's mail program; a relay."""

import imaplib
import json
import re
import secrets
import smtplib
import subprocess
import tarfile
from contextlib import contextmanager
from email.utils import formatdate, make_msgid
from urllib.parse import urlencode, urlsplit

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from guests import python
from images import add, build, debian, layer
from logins import PASSWORD, signed
from outside import DOMAIN
from recipes import RecipeClient
from single_sign_on import ScriptedBrowser

ANSWERS = {"DOMAIN": DOMAIN, "POSTMASTER": "ana"}
OUTSIDER = "guest@elsewhere.test"
TIMEOUT_S = 20


def images(version="18.1.3", release="trixie"):
    """`release` is the Debian release of upstream's image of this version."""

    def compiled_python(tar):
        """Debian's maintainer scripts write these files in upstream's image."""
        with tarfile.open(python(release)) as source:
            for entry in source:
                if entry.name.endswith(".pyc"):
                    tar.addfile(entry, source.extractfile(entry))

    def few_suffixes(tar):
        """Rspamd's first start would compile the whole list for many seconds."""
        add(tar, "usr/share/rspamd/effective_tld_names.dat", b"com\norg\ntest\n", 0o644)

    dovecot = [f"dovecot-{part}" for part in ("imapd", "lmtpd", "ldap", "sieve", "auth-lua")]
    postfix = ("postfix", "postfix-ldap", "libsasl2-modules", "diffutils")
    programs = debian(*dovecot, *postfix, "dumb-init", "rspamd", "python3", release=release)
    accounts = ("postfix", "postdrop", "dovecot", "dovenull", "_rspamd")
    first_id = 100 + int(version.partition(".")[0])  # Debian assigns them during the installation.
    image = build(
        f"ghcr.io/docker-mailserver/docker-mailserver:{version}",
        programs,
        layer(f"compiled-python-{release}", compiled_python),
        layer("few-suffixes", few_suffixes),
        command=["supervisord", "-c", "/etc/supervisor/supervisord.conf"],
        ports=[f"{port}/tcp" for port in (25, 110, 143, 465, 587, 993, 995, 4190)],
        users={name: (number, "/nonexistent") for number, name in enumerate(accounts, first_id)},
        release=release,
        Entrypoint=["/usr/bin/dumb-init", "--"],
    )
    return [image]


def message(body, sender=OUTSIDER, to=f"ana@{DOMAIN}"):
    headers = {"From": sender, "To": to, "Subject": "Soup", "Date": formatdate()}
    headers |= {"Message-ID": make_msgid(domain="elsewhere.test"), "MIME-Version": "1.0"}
    headers |= {"Content-Type": "text/plain; charset=iso-8859-1", "Content-Transfer-Encoding": "8bit"}
    return "".join(f"{name}: {value}\r\n" for name, value in headers.items()).encode() + b"\r\n" + body + b"\r\n"


def body_of(mail):
    return mail.partition(b"\r\n\r\n")[2].removesuffix(b"\r\n")


def run_in(home, container, *words, text="", fails=False):
    """Runs a command with this input. Returns all its output."""
    command = [*home.inside, home.program, "--data", home.data, "app", "exec", "mail", "--container", container, "--"]
    result = subprocess.run([*command, *words], input=text, capture_output=True, errors="replace", timeout=120)
    assert bool(result.returncode) == fails, result.stdout + result.stderr
    return result.stdout + result.stderr


class PageRefused(Exception):
    """With the text that the member sees."""


class Client(RecipeClient):
    """Accepted mail passes through a queue, so `read` has it a moment after `write`."""

    def log_in(self, name, session):
        self.use_account(name, session)
        self.code = self.set_recovery_code()

    def write(self, text):
        self.receive(text.encode())

    def read(self):
        return {body.decode() for body in self.bodies()}

    def use_account(self, name, session):
        self.name, self.browser = name, ScriptedBrowser(self.cluster, session, self.node)
        self.new_device_password()

    def change_account(self, action, request):
        body = json.dumps(signed(self.browser.session, action, request))
        headers = {"Content-Type": "application/json", "Origin": self.cluster.issuer}
        response = self.cluster.request(f"{self.cluster.issuer}/login/{action}", body, headers, node=self.node)
        assert response.status == 200, response.body
        return json.loads(response.body)

    def new_device_password(self):
        confirmed = self.change_account("confirm", {"method": "password", "user": self.name, "password": PASSWORD})
        added = self.change_account("add-device-password", confirmed | {"name": secrets.token_hex(4)})
        self.device, self.password = added["name"], added["password"]
        self.address = f"{added['login_name']}@{DOMAIN}"

    def page(self, path="/"):
        self.browser.node = self.node
        response = self.browser.open(self.cluster.url("mail") + path)
        assert response.status == 200, response.body
        return response.body.decode()

    def post(self, **fields):
        self.page()
        url = self.cluster.url("mail")
        response = self.browser.request(url, urlencode({"password": self.password} | fields), {"Origin": url})
        if alert := re.search('<p role="alert">(.*?)<', response.body.decode()):
            raise PageRefused(alert[1])
        assert response.status == 200, response.body

    def set_recovery_code(self, **fields):
        shown, hidden = re.search('<code.*?>(.*?)<.*?value="(.*?)"', self.page("/code")).groups()
        self.post(**{"code": hidden, "repeated": shown} | fields)
        return shown

    def wrap_socket(self, plain, **_):
        """As an SSLContext, but verifies the site's name at any address."""
        host = urlsplit(self.cluster.url("mail")).hostname
        return self.cluster.outside.client_tls().wrap_socket(plain, server_hostname=host)

    def smtp(self):
        return smtplib.SMTP(*self.endpoint(25), "mx.elsewhere.test", TIMEOUT_S)

    def submission(self):
        return smtplib.SMTP_SSL(*self.endpoint(465), "client.test", timeout=TIMEOUT_S, context=self)

    def receive(self, body, sender=OUTSIDER, to=None):
        with self.smtp() as client:
            client.sendmail(sender, to or self.address, message(body, sender, to or self.address))

    def send(self, body, to=OUTSIDER, sender=None, author=None):
        sender = self.address if sender is None else sender
        with self.submission() as client:
            client.user, client.password = self.address, self.password
            client.ehlo()
            client.auth("PLAIN", client.auth_plain)
            client.sendmail(sender, to, message(body, author or sender, to))

    @contextmanager
    def imap(self, password=None):
        with imaplib.IMAP4_SSL(*self.endpoint(993), ssl_context=self, timeout=TIMEOUT_S) as client:
            client.login(self.address, password or self.password)
            yield client

    def bodies(self, folder="INBOX", password=None):
        with self.imap(password) as client:
            if client.select(folder) == ("OK", [b"0"]):
                return []
            status, parts = client.fetch("1:*", "(BODY.PEEK[])")
            assert status == "OK", parts
            return [body_of(part[1]) for part in parts if isinstance(part, tuple)]


class Relay:
    """Has TLS on port 465, and otherwise STARTTLS. It defers all mail while it is `busy`."""

    HOST, USER, PASSWORD = f"relay.{DOMAIN}", "club", "open $esame: 100%"

    def __init__(self):
        self.busy, self.deferred, self.mails = False, 0, []

    def options(self, port):
        answers = {"HOST": self.HOST, "PORT": port, "USER": self.USER, "PASSWORD": self.PASSWORD}
        return [f"--env=SMTP_{name}={value}" for name, value in answers.items()]

    @contextmanager
    def serving(self, address, port, tls):
        options = {"ssl_context": tls, "auth_require_tls": False} if port == 465 else {"tls_context": tls}
        options |= {"authenticator": self.log_in, "auth_required": port != 25, "server_hostname": self.HOST}
        server = Controller(self, address, port, ready_timeout=60, **options)
        server.start()
        try:
            yield self
        finally:
            server.stop()

    def log_in(self, _server, _session, _envelope, _mechanism, login):
        return AuthResult(success=(login.login.decode(), login.password.decode()) == (self.USER, self.PASSWORD))

    async def handle_DATA(self, _server, _session, envelope):  # The library defines this name.
        if self.busy:
            self.deferred += 1
            return "451 Try again later"
        self.mails.append((envelope.mail_from, envelope.rcpt_tos, envelope.content))
        return "250 OK"
