"""The recipe `mail` on one node: accounts, keys, aliases, DKIM, the spam filter and delivery."""

import hashlib
import imaplib
import json
import re
import smtplib
import subprocess
import sys
import time
from pathlib import Path

import dkim
import pytest
from playwright.sync_api import expect

from console import browser_profile
from guests import app_install
from home import wait_until
from internet import KEY, SERVERS, Internet
from logins import PASSWORD, new_user
from outside import DOMAIN
from ports import free_port
from recipes import RECIPES, install
from recipes.mail import ANSWERS, OUTSIDER, Client, PageRefused, Relay, body_of, images, message, run_in
from router import Router
from single_sign_on import LoginCluster

GTUBE = b"XJS*C4JDBQADN1.NSBN3*2IDNEN*GTUBE-STANDARD-ANTI-UBE-TEST-EMAIL*C.34X"
"""The standard test text of spam filters."""


def install_on_loopback(cluster, *options):
    targets = {25: "smtp:25", 465: "smtp:465/tls", 993: "imap:143/tls"}
    cluster.mail_ports = {port: free_port() for port in targets}
    listeners = [f"--listen=127.0.0.1:{cluster.mail_ports[port]}:{target}" for port, target in targets.items()]
    cluster[0].run_json("user", "group", "create", "members")
    cluster.groups.add("members")
    install(cluster, "mail", *listeners, *options)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    port, aliases = free_port(), f"Board = ana, ben@{DOMAIN}\r\nold={OUTSIDER} typo=nobody"
    with (
        LoginCluster.start(tmp_path_factory.mktemp("mail")) as cluster,
        Relay().serving("127.0.0.1", port, cluster.outside.tls()) as cluster.relay,
    ):
        answers = [f"--env=ALIASES={aliases}", f"--env=POSTMASTER=ana@{DOMAIN}"]
        install_on_loopback(cluster, *cluster.relay.options(port), *answers)
        yield cluster


def newcomer(cluster, name):
    client = Client(cluster, cluster.mail_ports)
    client.use_account(name, cluster.member(name, "members"))
    return client


def member(cluster, name):
    client = Client(cluster, cluster.mail_ports)
    client.log_in(name, cluster.member(name, "members"))
    return client


@pytest.fixture(scope="module")
def ana(cluster):
    return member(cluster, "ana")


def admin(cluster, *words, **options):
    return run_in(cluster[0], "imap", "python3", "/recipe/admin.py", *words, **options)


def wait_for(client, body, folder="INBOX"):
    wait_until(lambda: body in client.bodies(folder), 60, lambda: client.cluster[0].trousseau("logs", "mail").stdout)


def relayed(relay, body):
    return wait_until(lambda: [mail for *_, mail in relay.mails if body_of(mail) == body], 60, f"{body} is sent")[0]


def stored_keys(cluster, name):
    return json.loads(run_in(cluster[0], "imap", "cat", f"/srv/keys/{name}.json"))


def assert_refused(client, reason, password=None):
    with pytest.raises(imaplib.IMAP4.error, match=reason):
        client.bodies(password=password)


def test_signature_matches_the_printed_dns_record(cluster, ana):
    zone = run_in(cluster[0], "filter", "bash", "/recipe/dns.sh")
    assert f"{DOMAIN}. 3600 IN MX 10 mail.{DOMAIN}.\n" in zone
    texts = {name: "".join(value.split('"')[1::2]) for name, value in re.findall(r"(\S+) 3600 IN TXT (.*)", zone)}

    def verify(mail):
        return dkim.verify(mail, dnsfunc=lambda name, **_: texts[name.decode()].encode())

    ana.send(b"signed leeks")
    mail = relayed(cluster.relay, b"signed leeks")
    assert verify(mail)
    assert not verify(mail.replace(b"leeks", b"beans"))
    # An outsider who claims a member's address gets no signature.
    ana.receive(b"forwarded", ana.address, f"old@{DOMAIN}")
    assert b"DKIM-Signature" not in relayed(cluster.relay, b"forwarded")
    with ana.smtp() as client:
        client.sendmail("", f"old@{DOMAIN}", message(b"false bounce", f"mailer-daemon@{DOMAIN}", f"old@{DOMAIN}"))
    assert b"DKIM-Signature" not in relayed(cluster.relay, b"false bounce")

    ana.receive(b"mistyped alias", to=f"typo@{DOMAIN}")
    mails = cluster.relay.mails
    [bounce] = wait_until(lambda: [mail for *_, mail in mails if b"User doesn't exist" in mail], 60, "a bounce")
    assert verify(bounce) and b"mistyped alias" not in bounce
    assert "nobody" not in admin(cluster, "list")
    assert texts[f"mail.{DOMAIN}."] == "v=spf1 a ~all"


def test_only_the_owners_of_an_address_receive_and_send(cluster, ana):
    ben = member(cluster, "ben")
    cluster.member("nonmember", "others")
    for name, readers in {"BOARD": [ana, ben], "postmaster": [ana], "ben+shop": [ben]}.items():
        ana.receive(name.encode(), to=f"{name}@{DOMAIN}")
        for reader in readers:
            wait_for(reader, name.encode())
    ben.send(b"as the board", sender=f"board@{DOMAIN}")
    assert b"DKIM-Signature" in relayed(cluster.relay, b"as the board")
    ben.send(b"read receipt", sender="", author=ben.address)
    for sender in (ana.address, f"postmaster@{DOMAIN}", "ben@elsewhere.test"):
        with pytest.raises(smtplib.SMTPRecipientsRefused, match="not owned by user"):
            ben.send(b"refused", sender=sender)
    for sender in (ben.address, ""):
        with pytest.raises(smtplib.SMTPDataError, match="From header"):
            ben.send(b"refused", sender=sender, author=ana.address)
    for author in (f'((a)) "<{ben.address}>" <{ana.address}>', f'(") <{ana.address}> (") <{ben.address}>'):
        with pytest.raises(smtplib.SMTPDataError, match="From header"):
            ben.send(b"refused", author=author)
    for author in (f"{ben.address} (Ben)", rf'"Ben \"B\" :-)" (treasurer) <{ben.address}>'):
        ben.send(b"with a comment", author=author)
    with ana.smtp() as client:
        client.ehlo()
        assert not client.has_extn("auth")
        for sender in (OUTSIDER, ana.address):
            client.mail(sender)
            status, text = client.rcpt("other@elsewhere.test")
            assert status == 554 and b"Relay access denied" in text
            assert [client.rcpt(f"{name}@{DOMAIN}")[0] for name in ("nobody", "nonmember", "*")] == [550] * 3
            client.rset()
    with ana.submission() as client, pytest.raises(smtplib.SMTPRecipientsRefused, match=r"554.*Access denied"):
        client.sendmail(ana.address, OUTSIDER, b"no login")


def test_an_alias_belongs_to_its_members_and_not_to_its_namesake(cluster, ana):
    ana.send(b"as the postmaster", sender=f"postmaster@{DOMAIN}")
    assert b"DKIM-Signature" in relayed(cluster.relay, b"as the postmaster")
    for name in ("webmaster", "board"):
        namesake = member(cluster, name)
        for sender in (namesake.address, ""):
            with pytest.raises(smtplib.SMTPRecipientsRefused, match="not owned by user"):
                namesake.send(b"refused", sender=sender, author=namesake.address)


def test_spam_is_refused_or_filed(cluster, ana, monkeypatch):
    records = {"_dmarc.bank.test": ["v=DMARC1; p=reject"], "_dmarc.away.test": ["v=DMARC1; p=quarantine"]}
    monkeypatch.setattr(cluster.outside, "texts", lambda name: records.get(name, []))
    for body, sender in [(GTUBE, OUTSIDER), (b"forged", "boss@bank.test")]:
        with pytest.raises(smtplib.SMTPDataError, match="554"):
            ana.receive(body, sender)
    ana.receive(b"doubtful", "sales@away.test")
    wait_for(ana, b"doubtful", "Junk")
    assert b"doubtful" not in ana.bodies()

    # A block list answers with 127.0.0.2. Clients on the loopback interface appear as 240.0.0.1.
    reply = cluster.outside._reply
    monkeypatch.setattr(cluster.outside, "other_hosts", {"1.0.0.240.zen.spamhaus.org"})
    monkeypatch.setattr(cluster.outside, "_reply", lambda query: reply(query).replace(b"\x7f\0\0\1", b"\x7f\0\0\2"))
    ana.receive(b"listed")
    wait_for(ana, b"listed", "Junk")


def test_mail_arrives_without_dns(cluster, ana, monkeypatch):
    unanswered = []
    monkeypatch.setattr(cluster.outside, "_reply", lambda query: unanswered.append(query) or b"")
    start = time.monotonic()
    ana.receive(b"no DNS", "guest@uncached.test")
    assert time.monotonic() - start < 15 and unanswered
    wait_for(ana, b"no DNS")


def test_reset_login_needs_the_recovery_code(cluster):
    eve = newcomer(cluster, "eve")
    eve.write("early")
    wait_until(lambda: "eve unprotected" in admin(cluster, "list"), 60, "the first mail creates the mailbox")
    exposed = stored_keys(cluster, "eve")
    with pytest.raises(PageRefused, match="copy differs"):
        eve.set_recovery_code(repeated="not noted")
    code, phone = eve.set_recovery_code(), eve.password
    eve.write("late")
    wait_for(eve, b"late")

    # The operator has the files, the cluster's hash of the password, and a recovery link.
    keys = stored_keys(cluster, "eve")
    assert keys["public_key"] != exposed["public_key"] and "BEGIN PRIVATE KEY" not in json.dumps(keys)
    [(slot, [_, locked])] = keys["devices"].items()
    for guess in ("", slot, hashlib.sha256(phone.replace("-", "").encode()).hexdigest()):
        run_in(cluster[0], "imap", "openssl", "pkey", "-passin", f"pass:{guess}", text=locked, fails=True)
    fetch = ["doveadm", "-c", "/recipe/dovecot.conf", "fetch", "-u", "eve", "body", "all"]
    assert "Private key not available" in run_in(cluster[0], "imap", *fetch, fails=True)
    eve.use_account("eve", new_user(cluster[0], "eve"))
    assert_refused(eve, "First add this device at https://mail")
    for attempt in (eve.post, eve.set_recovery_code):
        for secret in ("", eve.password):
            with pytest.raises(PageRefused, match="does not open"):
                attempt(secret=secret)
    with pytest.raises(smtplib.SMTPAuthenticationError, match="535"):
        eve.send(b"refused")

    eve.post(secret=f" {code.lower()} ")
    assert eve.read() == {"early", "late"}
    assert_refused(eve, "AUTHENTICATIONFAILED", phone)
    log = cluster[0].trousseau("logs", "mail").stdout.replace("-", "").lower()
    assert not any(secret.replace("-", "").lower() in log for secret in (code, phone))


@pytest.mark.long
def test_devices_are_added_and_withdrawn(cluster, ana):
    dan = member(cluster, "dan")
    dan.write("kept")
    phone, device = dan.password, dan.device
    dan.new_device_password()
    for password in (PASSWORD, ana.password):
        with pytest.raises(PageRefused, match="not valid"):
            dan.post(secret=phone, password=password)
    dan.post(secret=phone)
    wait_for(dan, b"kept")
    for password in (ana.password, dan.code):
        assert_refused(dan, "AUTHENTICATIONFAILED", password)
    assert dan.bodies(password=phone.upper().replace("-", " ")) == [b"kept"]
    dan.change_account("remove-device-password", {"name": device})
    assert_refused(dan, "AUTHENTICATIONFAILED", phone)

    dan.set_recovery_code(secret=phone)
    for secret in (dan.code, phone):
        with pytest.raises(PageRefused, match="does not open"):
            dan.post(secret=secret)
    for _ in range(7):
        dan.set_recovery_code(secret=dan.password)
    with pytest.raises(PageRefused, match="cannot be replaced again"):
        dan.set_recovery_code(secret=dan.password)
    dan.write("newest")
    wait_for(dan, b"newest")
    assert dan.read() == {"kept", "newest"}


@pytest.mark.long
def test_reset_is_reversible_and_a_namesake_gets_nothing(cluster):
    kim = member(cluster, "kim")
    kim.write("private")
    wait_for(kim, b"private")
    for command in ("reset", "delete"):
        assert "--yes" in admin(cluster, command, "kim", fails=True)
        assert "expected a user name" in admin(cluster, command, "../kim", "--yes", fails=True)
    undo = admin(cluster, "reset", "kim", "--yes").partition("run: ")[2]
    kim.set_recovery_code()
    assert kim.read() == set()
    admin(cluster, "reset", "kim", "--yes")
    run_in(cluster[0], "imap", *undo.split())
    assert kim.read() == {"private"}

    with kim.imap() as session:
        cluster[0].run_json("user", "delete", "kim")
        assert member(cluster, "kim").read() == set()
        with pytest.raises(smtplib.SMTPRecipientsRefused, match="550"):
            kim.write("refused")
        admin(cluster, "delete", "kim", "--yes")
        assert session.readline().startswith(b"* BYE")
        session.state = "LOGOUT"
        session.shutdown()
    assert re.findall("kim(.)", run_in(cluster[0], "imap", "ls", "/srv/keys", "/srv/mail/homes")) == ["-", "-"]


@pytest.mark.long
def test_mail_waits_while_its_key_is_unreadable(cluster):
    lea, home = member(cluster, "lea"), cluster[0]
    run_in(home, "imap", "chmod", "0", "/srv/keys/lea.json")
    lea.write("patient")
    wait_until(lambda: re.search("deferred.*lea@", run_in(home, "smtp", "postqueue", "-j")), 60, "a deferral")
    run_in(home, "imap", "chmod", "600", "/srv/keys/lea.json")
    run_in(home, "smtp", "postqueue", "-f")
    wait_for(lea, b"patient")


@pytest.mark.long
def test_hung_filter_is_replaced(cluster, ana):
    script = 'cd /proc; kill -STOP "$(grep -la "^rspamd: rspamd_proxy" [0-9]*/cmdline | cut -d/ -f1)"'
    run_in(cluster[0], "filter", "bash", "-c", script)
    wait_until(lambda: "force kill worker" in cluster[0].trousseau("logs", "mail").stdout, 180, "its end")
    ana.receive(b"after the hang")
    wait_for(ana, b"after the hang")


@pytest.mark.long
def test_page_works_in_a_french_browser(cluster):
    zoe, url = newcomer(cluster, "zoe"), cluster.url("mail")
    assert cluster.request(url, headers={"Remote-User": "zoe"}).status == 401
    zoe.page()
    with cluster.chromium() as chromium, browser_profile(chromium, locale="fr-FR") as profile:
        cookies = zoe.browser.cookies[f"mail.{DOMAIN}"].items()
        profile.add_cookies([{"name": name, "value": value, "url": url} for name, value in cookies])
        page = profile.new_page()
        page.goto(url)
        code = page.locator("code").inner_text()
        page.get_by_label("Nouveau mot de passe").fill(zoe.password)
        page.get_by_label("Saisissez le code").fill('"><b>é')
        page.get_by_role("button").click()
        expect(page.get_by_role("alert")).to_contain_text("Votre copie diffère", timeout=60_000)
        expect(page.get_by_label("Saisissez le code")).to_have_value('"><b>é')
        page.get_by_label("Saisissez le code").fill(code)
        page.get_by_role("button").click()
        expect(page.get_by_role("status")).to_contain_text("prête", timeout=60_000)
        assert page.reload().ok
    assert zoe.read() == set()


@pytest.mark.parametrize(
    ("aliases", "error"),
    [("board", "expected an entry"), ("a=|program", "expected an entry"), ("a=b a=c", "twice"), ("a=b b=a", "alias b")],
)
def test_bad_aliases_are_explained(aliases, error):
    command = [sys.executable, "-Bc", "import start_smtp; start_smtp.alias_table('example.test')"]
    result = subprocess.run(command, cwd=RECIPES / "mail", env=ANSWERS | {"ALIASES": aliases}, capture_output=True)
    assert result.returncode == 1 and error in result.stderr.decode()


def test_bad_aliases_fail_the_update_without_retries(cluster, ana):
    result = cluster[0].trousseau("app", "set", "mail", "--env=ALIASES=board", "--yes", within=180)
    output = result.stdout + result.stderr
    assert result.returncode == 1 and "ALIASES: expected an entry" in output, output
    assert "check exited with status 1" in output
    assert "Only these containers restart: check, smtp" in output
    ana.receive(b"the old aliases apply", to=f"postmaster@{DOMAIN}")
    wait_for(ana, b"the old aliases apply")


@pytest.mark.long
def test_direct_delivery_follows_the_mx_record(tmp_path):
    with (
        Internet() as internet,
        Router(internet, 7) as host,
        host.entered(),
        LoginCluster.start(tmp_path, nameserver=internet.nameserver) as cluster,
    ):
        # Like those of large providers, these TXT records do not fit in a datagram.
        records = [f"MX 10 ca.{DOMAIN}.", 'TXT "v=spf1 ip4:240.0.0.1 -all"', *(f"TXT {n:0200}" for n in range(8))]
        additions = "".join(f"add far.{DOMAIN}. 60 {record}\n" for record in records)
        update = f"server {SERVERS}\nzone {DOMAIN}.\n{additions}send\n"
        internet.run("knsupdate", "-v", "-y", KEY, text=update)
        install_on_loopback(cluster)
        ana = member(cluster, "ana")
        with internet.entered(), Relay().serving(SERVERS, 25, cluster.outside.tls()) as server, host.entered():
            ana.send(b"direct", f"guest@far.{DOMAIN}")
            assert b"DKIM-Signature" in relayed(server, b"direct")
        ana.receive(b"reply", f"guest@far.{DOMAIN}")
        wait_for(ana, b"reply")
        with ana.imap() as client:
            client.select()
            assert "spf=pass" in repr(client.fetch("1", "(BODY.PEEK[HEADER])"))


@pytest.mark.long
def test_earlier_example_moves_with_its_mail(tmp_path):
    password, port, relay = "100%u of $HOME: a 'long' one", free_port(), Relay().options(free_port())
    with LoginCluster.start(tmp_path) as cluster:
        options = [*relay, f"--env=DOMAIN={DOMAIN}", f"--listen=127.0.0.1:{port}:25"]
        example = Path(__file__).with_name("mail-example.yaml")
        app_install(cluster[0], "mail", example, *images("15.1.0", "bookworm"), *options)
        run_in(cluster[0], "mail", "mail-user", "add", "ana", text=f"{password}\n")
        Client(cluster, {25: port}).receive(b"before", to=f"ana@{DOMAIN}")
        wait_until(lambda: not run_in(cluster[0], "mail", "postqueue", "-j"), 60, "delivery")
        run_in(cluster[0], "mail", "sh", "-c", "postconf defer_transports=lmtp && postfix reload")
        Client(cluster, {25: port}).receive(b"queued", to=f"ana@{DOMAIN}")
        wait_until(lambda: '"deferred"' in run_in(cluster[0], "mail", "postqueue", "-j"), 60, "a deferral")

        install_on_loopback(cluster, "--name=mail", *relay)
        run_in(cluster[0], "smtp", "postqueue", "-f")
        ana = newcomer(cluster, "ana")
        ana.write("after")
        assert admin(cluster, "list") == "ana imported\n" and "previous mail password" in ana.page()
        with pytest.raises(PageRefused, match="does not open"):
            ana.set_recovery_code(secret=PASSWORD)
        ana.set_recovery_code(secret=password)
        wait_until(lambda: ana.read() == {"before", "queued", "after"}, 60, ana.read)
