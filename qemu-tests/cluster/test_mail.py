"""The mail server of docs/operations/mail.md survives the loss of its site without losing an
accepted message, and keeps no message body in clear text on a disk."""

import imaplib
import itertools
import os
import smtplib
import socket
import ssl
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

import images
from cluster import Writers
from guests import app_install
from home import REPOSITORY, wait_until
from homes import Homes
from outside import Outside
from replicated import FAILOVER_TIMEOUT, owner

COMPOSE = REPOSITORY / "docs/examples/mail.yaml"
IMAGE = "ghcr.io/docker-mailserver/docker-mailserver:15.1.0"
DOMAIN = "club.internal"
"""The cluster's own CA issues certificates below `internal`."""
HOST = f"mail.{DOMAIN}"
ANNA, BEN, OUTSIDER = f"anna@{DOMAIN}", f"ben@{DOMAIN}", "guest@away.test"
PASSWORDS = {ANNA: "100%u of $HOME: a 'long' one", BEN: "correct-horse-battery"}
RELAY, RELAY_USER, RELAY_PASSWORD = "relay.example.test", "club", "open $esame: 100%"

TEXT = b"I bring leeks and a secret recipe"
"""Every body begins with this."""
EIGHT_BIT = bytes.maketrans(b"\0\r\n", b"abc")
NOISE = os.urandom(32).translate(EIGHT_BIT)
"""Large bodies embed this among random bytes, where compression alone would leave it visible."""


def substitute_image():
    """A substitute for the image in the Compose file, with the same name. It has only those of the
    real image's Debian packages and accounts that the Compose file needs."""
    packages = ("dovecot-imapd", "dovecot-lmtpd", "postfix", "libsasl2-modules", "ca-certificates", "diffutils")
    accounts = ("postfix", "postdrop", "dovecot", "dovenull")
    return images.build(
        IMAGE,
        images.debian(*packages, "dumb-init"),
        command=["supervisord", "-c", "/etc/supervisor/supervisord.conf"],
        ports=[f"{port}/tcp" for port in (25, 110, 143, 465, 587, 993, 995, 4190)],
        users={name: (number, "/nonexistent") for number, name in enumerate(accounts, 101)},
    )


class NameServer(Outside):
    """Resolves the relay's name to the address at which one node reaches this test."""

    def __init__(self, number):
        super().__init__()
        self.address = socket.inet_aton(f"198.19.{number}.2")

    def _reply(self, question):
        return super()._reply(question).replace(socket.inet_aton("127.0.0.1"), self.address)


class MailHomes(Homes):
    """Nodes with certificates for DOMAIN, and with a name server each."""

    def __init__(self):
        self.name_servers = ExitStack()
        super().__init__()

    def new_home(self):
        home = super().new_home()
        with self.network_of(len(self)):
            names = self.name_servers.enter_context(NameServer(len(self)))
        home.arguments += ["--https", "0.0.0.0:443", "--domain", DOMAIN, "--acme", "none"]
        home.arguments += ["--nameserver", names.nameserver]
        return home

    def leave(self):
        self.name_servers.close()
        super().leave()


class Relay:
    """A provider's relay, with STARTTLS on port 587 and TLS on port 465. It defers all mail while
    it is `busy`."""

    def __init__(self):
        self.busy, self.deferred, self.mails = False, 0, []

    @contextmanager
    def serving(self, port, tls):
        options = {"ssl_context": tls, "auth_require_tls": False} if port == 465 else {"tls_context": tls}
        server = Controller(self, "0.0.0.0", port, authenticator=self.log_in, auth_required=True, **options)
        server.start()
        try:
            yield
        finally:
            server.stop()

    def log_in(self, _server, _session, _envelope, _mechanism, login):
        return AuthResult(success=(login.login.decode(), login.password.decode()) == (RELAY_USER, RELAY_PASSWORD))

    async def handle_DATA(self, _server, _session, envelope):  # The library defines this name.
        if self.busy:
            self.deferred += 1
            return "451 Try again later"
        self.mails.append((envelope.mail_from, envelope.rcpt_tos, body_of(envelope.content)))
        return "250 OK"


class Certificate:
    """Replaces an SSLContext, and verifies HOST even though the client connects to a node's
    address."""

    def __init__(self, home):
        self.context = ssl.create_default_context(cadata=home.certificate_authority(60))

    def wrap_socket(self, plain, **_):
        return self.context.wrap_socket(plain, server_hostname=HOST)


def message(name, large=False):
    lines = [TEXT, name.encode()]
    if large:
        filler = [os.urandom(900).translate(EIGHT_BIT) for _ in range(400)]
        lines += [*filler[:200], NOISE, *filler[200:]]
    return b"\r\n".join([f"Subject: {name}".encode(), b"", *lines, b""])


def body_of(mail):
    return mail.partition(b"\r\n\r\n")[2]


def smtp(home, timeout=60):
    return smtplib.SMTP(home.host, 25, "client.test", timeout)


def submission(home):
    return smtplib.SMTP_SSL(home.host, 465, "client.test", timeout=60, context=Certificate(home))


def submit(home, mail):
    with submission(home) as client:
        client.login(ANNA, PASSWORDS[ANNA])
        client.sendmail(ANNA, OUTSIDER, mail)


@contextmanager
def inbox(home, user, password=None):
    with imaplib.IMAP4_SSL(home.host, ssl_context=Certificate(home), timeout=60) as client:
        client.login(user, password or PASSWORDS[user])
        assert client.select()[0] == "OK"
        yield client


def bodies(home, user, password=None):
    with inbox(home, user, password) as client:
        # Mail programs ask for previews, which Dovecot would store in its index.
        assert TEXT in repr(client.fetch("1:*", "(PREVIEW)")).encode()
        status, parts = client.fetch("1:*", "(BODY.PEEK[])")
        assert status == "OK", parts
        return [body_of(part[1]) for part in parts if isinstance(part, tuple)]


def exec_in_container(home, *args, lines=(), fails=False):
    """Runs a command in the container with these lines as its input. Returns all its output."""
    command = [*home.inside, home.program, "--data", home.data, "exec", "mail", "--", *args]
    text = "".join(f"{line}\n" for line in lines)
    result = subprocess.run(command, input=text, capture_output=True, text=True, errors="replace", timeout=120)
    assert bool(result.returncode) == fails, result.stdout + result.stderr
    return result.stdout + result.stderr


def wait_for_empty_queue(home):
    wait_until(
        lambda: not exec_in_container(home, "postqueue", "-j"),
        FAILOVER_TIMEOUT,
        lambda: exec_in_container(home, "postqueue", "-p"),
    )


class Senders:
    """Delivers mail for both users through each node, as remote mail servers would, and records
    what was accepted."""

    def __init__(self, homes):
        self.homes, self.accepted, self.numbers = homes, [], itertools.count()

    def deliver(self, node, iteration):
        mail = message(f"m{next(self.numbers)}", large=iteration % 5 == 0)
        with suppress(OSError), smtp(self.homes[node], timeout=10) as client:
            if iteration % 2:
                client.starttls()
            start = time.monotonic()
            refused = client.sendmail(OUTSIDER, [ANNA, BEN], mail)
            assert not refused
            self.accepted.append((body_of(mail), node, start))

    def wait_for_mail(self, nodes, each):
        """Waits for more messages through each of these nodes. Returns the seconds until the first
        one."""
        since = time.monotonic()

        def new(node):
            return [began - since for _, via, began in self.accepted if via == node and began > since]

        wait_until(lambda: all(len(new(node)) >= each for node in nodes), FAILOVER_TIMEOUT, f"mail through {nodes}")
        return min(min(new(node)) for node in nodes)


def check_refusals(home):
    with smtp(home) as client:
        client.ehlo()
        assert not client.has_extn("auth")
        for sender in (OUTSIDER, ANNA):
            client.mail(sender)
            status, text = client.rcpt("other@away.test")
            assert status == 554 and b"Relay access denied" in text
            assert client.rcpt(f"nobody@{DOMAIN}")[0] == 550
            assert client.rcpt(f"postmaster@{DOMAIN}")[0] == 250
            client.rset()
    with submission(home) as client:
        with pytest.raises(smtplib.SMTPRecipientsRefused, match=r"554.*Access denied"):
            client.sendmail(ANNA, OUTSIDER, message("no login"))
        client.login(BEN, PASSWORDS[BEN])
        with pytest.raises(smtplib.SMTPRecipientsRefused, match="not owned by user"):
            client.sendmail(ANNA, OUTSIDER, message("another sender"))
    with submission(home) as client, pytest.raises(smtplib.SMTPAuthenticationError, match="535"):
        client.login(ANNA, PASSWORDS[BEN])
    with pytest.raises(imaplib.IMAP4.error, match="AUTHENTICATIONFAILED"), inbox(home, ANNA, PASSWORDS[BEN]):
        pass


def clear_text_in_volume(home):
    return exec_in_container(home, "sh", "-c", 'grep -rlF "$0" /srv; test $? -le 1', TEXT.decode()).split()


def check_mailbox_encryption(home, count):
    assert clear_text_in_volume(home) == []
    script = "for file in /srv/mail/homes/anna/Maildir/[cn][ue][rw]/*; do head -c 7 $file; echo; done"
    assert exec_in_container(home, "bash", "-O", "nullglob", "-c", script).split() == ["CRYPTED"] * count
    assert exec_in_container(home, "stat", "-fc", "%T", "/tmp") == "tmpfs\n"
    # The administrator has all files, but no password.
    assert "BEGIN ENCRYPTED PRIVATE KEY" in exec_in_container(
        home, "sh", "-c", "sed -n '/^anna@/s/.*private_key=//p' /srv/mail/users/logins | base64 -d"
    )
    assert "Private key not available" in exec_in_container(
        home, "doveadm", "fetch", "-u", ANNA, "body", "all", fails=True
    )
    # Another user's key does not decrypt the file.
    copy = "cd /srv/mail/homes; set -- anna/Maildir/cur/*; cp -a $1 ben/Maildir/.Trash/cur/"
    with inbox(home, BEN) as client:
        client.select("Trash")
        exec_in_container(home, "sh", "-c", copy)
        assert client.select("Trash") == ("OK", [b"1"])
        with pytest.raises(imaplib.IMAP4.abort):
            client.fetch("1", "(BODY.PEEK[])")
        client.state = "LOGOUT"
        client.shutdown()


def files_with(home, *patterns):
    """The files in a node's data directory, and its log, that contain one of these patterns."""
    result = subprocess.run(
        ["grep", "-rlaFf", "-", home.directory], input=b"\n".join(patterns), capture_output=True, env={"LC_ALL": "C"}
    )
    # Files that a running node deletes during the search are not an error.
    assert all(b"No such file" in line for line in result.stderr.splitlines()), result.stderr
    return result.stdout.splitlines()


def check_disks(homes):
    assert [files_with(home, TEXT, NOISE) for home in homes] == [[], [], []]


def check_search_finds_unencrypted_mail(homes):
    """Unencrypted objects are the positive control. One of them is compressed with zstd, as volumes
    are."""
    homes[0].put("plain", message("control"))
    compressed = subprocess.run(["zstd"], input=message("control", large=True), capture_output=True, check=True)
    homes[0].put("compressed", compressed.stdout)
    for home, pattern in itertools.product(homes, (TEXT, NOISE)):
        wait_until(lambda: files_with(home, pattern), 60, f"{home.name} has the control in clear text")


def check_password_change(home, expected):
    new = "a new password: 50%"
    assert "exists" in exec_in_container(home, "mail-user", "add", "anna", lines=[new], fails=True)
    assert "wrong password" in exec_in_container(
        home, "mail-user", "password", "anna", lines=[PASSWORDS[BEN], new], fails=True
    )
    exec_in_container(home, "mail-user", "password", "anna", lines=[PASSWORDS[ANNA], new])
    assert bodies(home, ANNA, new) == expected
    with pytest.raises(imaplib.IMAP4.error, match="AUTHENTICATIONFAILED"), inbox(home, ANNA):
        pass


def install_mail(home, provider, port):
    """Runs the command from the documentation page."""
    variables = {"DOMAIN": DOMAIN, "SMTP_HOST": RELAY, "SMTP_PORT": port, "SMTP_USER": RELAY_USER}
    variables |= {"SMTP_PASSWORD": RELAY_PASSWORD, "SMTP_CA": provider.authorities.read_text()}
    options = [f"--env={name}={value}" for name, value in variables.items()]
    options += [f"--listen=0.0.0.0:{ports}" for ports in ("25:25", "465:10465/tls", "993:143/tls")]
    app_install(home, "mail", COMPOSE, substitute_image(), *options, "--connect", f"{RELAY}:{port}")


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS")  # Port 465 has implicit TLS.
def test_no_accepted_message_is_lost_or_in_clear_text():
    relay = Relay()
    with MailHomes.of(3) as homes, Outside() as provider, relay.serving(587, provider.tls()):
        install_mail(homes[0], provider, 587)
        lost = owner(homes, "mail")
        survivors = {0, 1, 2} - {lost}
        for user, password in PASSWORDS.items():
            exec_in_container(homes[lost], "mail-user", "add", user.partition("@")[0], lines=[password])
        check_refusals(homes[min(survivors)])

        # This message waits in the queue, which only the volume's key protects.
        relay.busy, outgoing = True, message("outgoing", large=True)
        submit(homes[min(survivors)], outgoing)
        wait_until(lambda: relay.deferred, 60, lambda: homes[lost].trousseau("logs", "mail").stdout)
        [queued] = clear_text_in_volume(homes[lost])
        assert queued.startswith("/srv/queue/")

        homes.fault_everywhere(delay=0.01)
        senders = Senders(homes)
        with Writers(3, senders.deliver, pause=0.2):
            senders.wait_for_mail({0, 1, 2}, each=15)
            homes[lost].kill_tree()
            before = len(senders.accepted)
            pause = senders.wait_for_mail(survivors, each=15)
        check_disks(homes)

        successor = owner(homes, "mail", standbys=1)
        [other] = survivors - {successor}
        relay.busy = False
        exec_in_container(homes[successor], "postqueue", "-f")
        wait_for_empty_queue(homes[successor])
        assert relay.mails == [(ANNA, [OUTSIDER], body_of(outgoing))]

        accepted = {body for body, *_ in senders.accepted}
        read = {user: bodies(homes[other], user) for user in PASSWORDS}
        print(f"{len(accepted)} accepted, {before} before the loss; the next after {pause:.1f} s")
        for user, found in read.items():
            print(f"{user}: {len(found)} read, {len(found) - len(set(found))} duplicates")
            assert [body.split(b"\r\n")[1] for body in accepted - set(found)] == []
        check_mailbox_encryption(homes[successor], len(read[ANNA]))

        # An update to a relay with implicit TLS keeps the users and their mail.
        homes.restart(lost)
        install_mail(homes[successor], provider, 465)
        with relay.serving(465, provider.tls("impostor.example.test")):
            submit(homes[other], message("second"))
            wait_until(
                lambda: "certificate not verified" in exec_in_container(homes[successor], "postqueue", "-j"),
                60, "Postfix refuses the certificate of another host",
            )
        with relay.serving(465, provider.tls()):
            exec_in_container(homes[successor], "postqueue", "-f")
            wait_for_empty_queue(homes[successor])
        assert relay.mails[1:] == [(ANNA, [OUTSIDER], body_of(message("second")))]
        check_password_change(homes[successor], read[ANNA])

        check_disks(homes)
        check_search_finds_unencrypted_mail(homes)
