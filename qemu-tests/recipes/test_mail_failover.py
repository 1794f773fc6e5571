"""The recipe `mail` survives the loss of its site without losing an accepted message, and keeps no
message body in clear text on a disk."""

import imaplib
import itertools
import os
import smtplib
import socket
import subprocess
import time
from contextlib import ExitStack, suppress

import pytest

from cluster import Writers
from home import wait_until
from homes import Homes
from outside import Outside
from recipes import install
from recipes.mail import OUTSIDER, Client, Relay, body_of, message, run_in
from replicated import FAILOVER_TIMEOUT, owner
from single_sign_on import LoginCluster
from wires import clients_address

TEXT = b"I bring leeks and a secret recipe"
"""Every body begins with this."""
EIGHT_BIT = bytes.maketrans(b"\0\r\n", b"abc")
NOISE = os.urandom(32).translate(EIGHT_BIT)
"""Large bodies embed this among random bytes, where compression alone would leave it visible."""


class NameServer(Outside):
    """Resolves the relay's name to the address at which one node reaches this test."""

    def __init__(self, number):
        super().__init__()
        self.address = socket.inet_aton(f"198.19.{number}.2")

    def _reply(self, question):
        return super()._reply(question).replace(socket.inet_aton("127.0.0.1"), self.address)


class MailHomes(Homes, LoginCluster):
    """Nodes with a name server each."""

    address = staticmethod(clients_address)

    def __init__(self):
        self.name_servers = ExitStack()
        super().__init__()

    def add(self, zone, **options):
        with self.network_of(len(self)):
            names = self.name_servers.enter_context(NameServer(len(self)))
        return super().add(zone, **options | {"https": f"0.0.0.0:{self.ports[0]}", "nameserver": names.nameserver})

    def leave(self):
        self.name_servers.close()
        super().leave()


def new_body(name, large=False):
    lines = [TEXT, name.encode()]
    if large:
        filler = [os.urandom(900).translate(EIGHT_BIT) for _ in range(400)]
        lines += [*filler[:200], NOISE, *filler[200:]]
    return b"\r\n".join(lines)


def member(homes, name):
    with homes.network_of(0):
        session = homes.member(name, "members")
    return name, session


def bodies(user):
    with user.imap() as client:
        client.select()
        # Mail programs ask for previews, which Dovecot would store in its index.
        assert TEXT in repr(client.fetch("1:*", "(PREVIEW)")).encode()
    # The filter sometimes takes random bytes for spam.
    return user.bodies() + user.bodies("Junk")


def flush_queue(home):
    run_in(home, "smtp", "postqueue", "-f")
    wait_until(
        lambda: not run_in(home, "smtp", "postqueue", "-j"),
        FAILOVER_TIMEOUT,
        lambda: run_in(home, "smtp", "postqueue", "-p"),
    )


class Senders:
    """Delivers mail for both users through each node, as remote mail servers would, and records
    what was accepted."""

    def __init__(self, homes, recipients):
        self.recipients, self.statuses = recipients, set()
        self.homes, self.accepted, self.numbers = homes, [], itertools.count()

    def deliver(self, node, iteration):
        mail = message(new_body(f"m{next(self.numbers)}", large=iteration % 5 == 0))
        sender = Client(self.homes)
        sender.node = node
        with suppress(OSError), sender.smtp() as client:
            if iteration % 2:
                client.starttls()
            start = time.monotonic()
            try:
                refused = client.sendmail(OUTSIDER, self.recipients, mail)
            except smtplib.SMTPRecipientsRefused as error:
                refused = error.recipients
            # While the cluster elects a leader, LDAP can defer a recipient.
            self.statuses |= {status for status, _ in refused.values()}
            if not refused:
                self.accepted.append((body_of(mail), node, start))

    def wait_for_mail(self, nodes, each):
        """Waits for more messages through each of these nodes. Returns the seconds until the first
        one."""
        since = time.monotonic()

        def new(node):
            return [began - since for _, via, began in self.accepted if via == node and began > since]

        wait_until(lambda: all(len(new(node)) >= each for node in nodes), FAILOVER_TIMEOUT, f"mail through {nodes}")
        return min(min(new(node)) for node in nodes)


def clear_text_in_volumes(home):
    search = ("sh", "-c", 'grep -rlF "$0" /srv; test $? -le 1', TEXT.decode())
    return [file for container in ("smtp", "imap", "filter") for file in run_in(home, container, *search).split()]


def check_mailbox_encryption(home, count, ben):
    assert clear_text_in_volumes(home) == []
    script = "for file in /srv/mail/homes/ana+*/Maildir/{,.Junk/}{cur,new}/*; do head -c 7 $file; echo; done"
    assert run_in(home, "imap", "bash", "-O", "nullglob", "-c", script).split() == ["CRYPTED"] * count
    assert run_in(home, "imap", "stat", "-fc", "%T", "/tmp") == "tmpfs\n"
    # Another user's key does not decrypt the file.
    copy = "cd /srv/mail/homes; set -- ana+*/Maildir/cur/*; cp -a $1 ben+*/Maildir/.Trash/cur/"
    with ben.imap() as client:
        client.select("Trash")
        run_in(home, "imap", "sh", "-c", copy)
        assert client.select("Trash") == ("OK", [b"1"])
        with pytest.raises(imaplib.IMAP4.abort):
            client.fetch("1", "(BODY.PEEK[])")
        client.state = "LOGOUT"
        client.shutdown()


def check_disks(homes):
    assert [home.files_with(TEXT, NOISE) for home in homes] == [[], [], []]


def check_search_finds_unencrypted_mail(homes):
    """Unencrypted objects are the positive control. One of them is compressed with zstd, as volumes
    are."""
    homes[0].put("plain", new_body("control"))
    compressed = subprocess.run(["zstd"], input=new_body("control", large=True), capture_output=True, check=True)
    homes[0].put("compressed", compressed.stdout)
    for home, pattern in itertools.product(homes, (TEXT, NOISE)):
        wait_until(lambda: home.files_with(pattern), 60, f"{home.name} has the control in clear text")


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS")  # Port 465 has implicit TLS.
def test_no_accepted_message_is_lost_or_in_clear_text(tmp_path):
    with MailHomes.start(tmp_path, 3) as homes, Relay().serving("0.0.0.0", 587, homes.outside.tls()) as relay:
        accounts = [member(homes, "ana"), member(homes, "ben")]
        install(homes, "mail", *relay.options(587))
        lost = owner(homes, "mail")
        survivors = {0, 1, 2} - {lost}
        ana, ben = users = [Client(homes), Client(homes)]
        for user, account in zip(users, accounts, strict=True):
            user.node = min(survivors)
            user.log_in(*account)
        records = run_in(homes[lost], "filter", "bash", "/recipe/dns.sh")

        # This message waits in the queue, which only the volume's key protects.
        relay.busy, outgoing = True, new_body("outgoing", large=True)
        ana.send(outgoing)
        wait_until(lambda: relay.deferred, 60, lambda: homes[lost].trousseau("logs", "mail").stdout)
        [queued] = clear_text_in_volumes(homes[lost])
        assert queued.startswith("/srv/queue/")

        homes.fault_everywhere(delay=0.01)
        senders = Senders(homes, [ana.address, ben.address])
        with Writers(3, senders.deliver, pause=0.2):
            senders.wait_for_mail({0, 1, 2}, each=15)
            homes[lost].kill_tree()
            before = len(senders.accepted)
            pause = senders.wait_for_mail(survivors, each=15)
        assert senders.statuses <= {451}
        check_disks(homes)

        successor = owner(homes, "mail", standbys=1)
        [ana.node] = [ben.node] = survivors - {successor}
        relay.busy = False
        flush_queue(homes[successor])
        assert [(*envelope, body_of(mail)) for *envelope, mail in relay.mails] == [(ana.address, [OUTSIDER], outgoing)]
        assert run_in(homes[successor], "filter", "bash", "/recipe/dns.sh") == records

        accepted = {body for body, *_ in senders.accepted}
        read = {user.name: bodies(user) for user in users}
        print(f"{len(accepted)} accepted, {before} before the loss; the next after {pause:.1f} s")
        for user, found in read.items():
            print(f"{user}: {len(found)} read, {len(found) - len(set(found))} duplicates")
            assert [body.split(b"\r\n")[1] for body in accepted - set(found)] == []
        check_mailbox_encryption(homes[successor], len(read["ana"]), ben)

        # An update to a relay with implicit TLS keeps the keys and the mail.
        homes.restart(lost)
        install([homes[successor]], "mail", *relay.options(465))
        with relay.serving("0.0.0.0", 465, homes.outside.tls("impostor.example.test")):
            ana.send(new_body("second"))
            wait_until(
                lambda: "certificate not verified" in run_in(homes[successor], "smtp", "postqueue", "-j"),
                60, "Postfix refuses the certificate of another host",
            )
        with relay.serving("0.0.0.0", 465, homes.outside.tls()):
            flush_queue(homes[successor])
        assert [body_of(mail) for *_, mail in relay.mails[1:]] == [new_body("second")]
        ana.new_device_password()
        ana.post(secret=ana.code)
        assert bodies(ana) == read["ana"]

        check_disks(homes)
        check_search_finds_unencrypted_mail(homes)
