"""Real applications as images and Compose files, each with a real client, following
docs/operations/applications.md. harness/images.py builds the images."""

import json
import os
import select
import shutil
import smtplib
import socket
import struct
import subprocess
import zipfile
from contextlib import ExitStack
from http.client import HTTPException
from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect, sync_playwright

import images
from guests import app_install, get
from home import Home, wait_until
from internet import KEY, SERVERS, Internet, Network
from outside import DOMAIN
from ports import free_port
from router import Router

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need a node that runs as root")

WAIT = ["--wait", 240]
PASSWORD = "correct-horse-battery"


@pytest.fixture
def node():
    """A node with https at `https_port`. The file `authority` holds the certificate of its CA."""
    port = free_port()
    with Home.start(options=["--https", f"127.0.0.1:{port}"]) as home:
        home.https_port, home.authority = port, home.directory / "authority.pem"
        home.authority.write_text(home.certificate_authority())
        yield home


def site(node, name):
    return f"https://{name}.web.localhost:{node.https_port}"


def run(*args, fails=False, **options):
    """Runs a client. Returns its output, or its error messages if it must fail."""
    result = subprocess.run([*map(str, args)], capture_output=True, text=True, timeout=180, **options)
    assert bool(result.returncode) == fails, result.stdout[-2000:] + result.stderr
    return result.stderr if fails else result.stdout


def curl(node, url, *options):
    """Fetches a page with the cookies of earlier calls."""
    cookies = node.directory / "cookies"
    common = ["-sSL", "--fail-with-body", "--noproxy", "*", "--cacert", node.authority, "-b", cookies, "-c", cookies]
    return run("curl", *common, *options, url)


def exec_output(node, *args):
    """The output of `trousseau exec`."""
    result = node.trousseau("exec", *args)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def eventually(fetch):
    """Repeats `fetch` while it fails, and returns its result."""
    failures = []

    def attempt():
        try:
            return fetch()
        except (AssertionError, OSError, HTTPException) as failure:
            failures.append(failure)
            return None

    return wait_until(attempt, 120, lambda: f"a response; the last failure: {failures[-1:]}")


def restart(node):
    node.stop(within=60)
    node.run()


@pytest.mark.long
def test_wordpress_with_mariadb_from_a_compose_file(node, tmp_path):
    compose, url = shutil.copy(images.FILES / "blog.yaml", tmp_path / "compose.yaml"), site(node, "blog")
    app_install(node, "blog", compose, images.wordpress(), images.mariadb(), "--site", "blog", *WAIT)
    assert 'name="weblog_title"' in curl(node, url)
    form = {"weblog_title": "Kitchen notes", "user_name": "cook", "admin_email": "cook@home.test"}
    form |= {"admin_password": PASSWORD, "admin_password2": PASSWORD}
    assert "Success!" in curl(node, f"{url}/wp-admin/install.php?step=2", "-d", urlencode(form))
    page = curl(node, url)
    assert "<title>Kitchen notes</title>" in page and "Hello world!" in page
    assert f"{url}/wp-includes/" in page, "WordPress knows its public address"

    login = {"log": "cook", "pwd": PASSWORD, "redirect_to": f"{url}/wp-admin/admin-ajax.php?action=rest-nonce"}
    nonce = curl(node, f"{url}/wp-login.php", "-d", urlencode(login))
    (tmp_path / "soup.txt").write_text("leeks")
    upload = ["-H", f"X-WP-Nonce: {nonce}", "-F", f"file=@{tmp_path}/soup.txt"]
    uploaded = json.loads(curl(node, f"{url}/?rest_route=/wp/v2/media", *upload))["source_url"]
    assert exec_output(node, "blog", "--service", "db", "--", "stat", "-c", "%U", "/var/lib/mysql/blog") == "mysql\n"

    # After a restart, WordPress works only if both volumes and the generated password were kept.
    restart(node)
    assert "Hello world!" in eventually(lambda: curl(node, url))
    assert curl(node, uploaded) == "leeks"


INSTALL_PLUGIN = f"""<?php
define('WP_ACCESSIBLE_HOSTS', 'mirror.{DOMAIN}');
define('FS_METHOD', 'direct');
require 'wp-load.php';
require 'wp-admin/includes/admin.php';
require 'wp-admin/includes/class-wp-upgrader.php';
(new Plugin_Upgrader())->install('http://mirror.{DOMAIN}/soup.zip');
print_r(get_plugins());
"""


@pytest.mark.long
def test_wordpress_downloads_a_plugin(tmp_path):
    sources = [shutil.copy(images.FILES / "blog.yaml", tmp_path / "compose.yaml"), images.wordpress(), images.mariadb()]
    with zipfile.ZipFile(tmp_path / "soup.zip", "w") as plugin:
        plugin.writestr("soup/soup.php", "<?php /* Plugin Name: Soup of the day */")
    with Internet() as internet, Router(internet) as router, router.lan.entered():
        internet.set_records("mirror", SERVERS)
        internet.start("python3", "-m", "http.server", "-d", tmp_path, "80")
        with Home.start(options=["--nameserver", internet.nameserver]) as node:
            app_install(node, "blog", *sources, "--listen", "127.0.0.1:80", "--internet-for", "wordpress", *WAIT)
            form = {"weblog_title": "Notes", "user_name": "cook", "admin_email": "cook@home.test"}
            assert "Success!" in get("127.0.0.1", "wp-admin/install.php?step=2", urlencode(form).encode())
            exec_output(node, "blog", "--service", "wordpress", "--", "sh", "-c", 'echo "$0" >add.php', INSTALL_PLUGIN)
            assert "Soup of the day" in get("127.0.0.1", "add.php")
            assert not node.run_json("caps", "--can", "blog/db", "outside:internet")["can"]


@pytest.mark.long
def test_gitea_refuses_a_force_push_to_a_protected_branch(node, tmp_path):
    url, port, key = site(node, "git"), free_port(), tmp_path / "key"
    options = ["--port", 3000, "--site", "git", "--listen", f"127.0.0.1:{port}:22"]
    app_install(node, "git", images.gitea(), *options, "--env", f"ROOT_URL={url}/", "--env", "USER_UID=1234", *WAIT)
    account = ["--username", "cook", "--password", PASSWORD, "--email", "cook@home.test"]
    exec_output(node, "git", "--user", "git", "--", "gitea", "admin", "user", "create", *account)
    assert exec_output(node, "git", "--", "stat", "-c", "%u", "/data/git") == "1234\n"

    def post(path, **body):
        curl(node, f"{url}/api/v1/{path}", "-u", f"cook:{PASSWORD}", "--json", json.dumps(body))

    def git(*args, fails=False):
        ssh = f"ssh -F /dev/null -i {key} -o IdentitiesOnly=yes -o BatchMode=yes"
        ssh += f" -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile={tmp_path}/known"
        environment = {"PATH": os.environ["PATH"], "GIT_SSH_COMMAND": ssh, "GIT_SSL_CAINFO": node.authority}
        author = ["-c", "user.name=cook", "-c", "user.email=cook@home.test"]
        return run("git", *author, *args, fails=fails, cwd=tmp_path, env=environment)

    def commit(text, *options):
        (tmp_path / "soup").write_text(text)
        git("add", "soup")
        git("commit", "-m", f"Add {text}", *options)
        return git("rev-parse", "HEAD").strip()

    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    post("user/keys", title="laptop", key=key.with_suffix(".pub").read_text())
    post("user/repos", name="recipes")
    post("repos/cook/recipes/branch_protections", rule_name="main", enable_push=True)
    remote = f"ssh://git@127.0.0.1:{port}/cook/recipes.git"
    git("init", "-b", "main")
    first = commit("leeks")
    git("push", remote, "main", "main:draft")

    # Only a hook in the volume protects the branch. Git ignores a hook that it cannot execute.
    rewritten = commit("onions", "--amend")
    git("push", "--force", remote, "main:draft")
    assert "protected from force push" in git("push", "--force", remote, "main", fails=True)
    branches = git("ls-remote", "--heads", f"{url}/cook/recipes.git").split()
    assert branches == [rewritten, "refs/heads/draft", first, "refs/heads/main"]
    # Gitea updates its pages from a queue.
    assert "Add leeks" in eventually(lambda: curl(node, f"{url}/cook/recipes/commits/branch/main"))


@pytest.mark.long
def test_node_chat_uses_websockets_in_chromium(node, tmp_path):
    url, store = site(node, "chat"), tmp_path / ".pki/nssdb"
    app_install(node, "chat", images.chat(), "--site", "chat", "--env", "GREETING=welcome", *WAIT)
    assert "127.0.0.1" in [item["address"] for item in json.loads(curl(node, f"{url}/interfaces"))["lo"]]
    store.mkdir(parents=True)
    run("certutil", "-d", f"sql:{store}", "-A", "-t", "C,,", "-n", "node", "-i", node.authority)
    with sync_playwright() as playwright:
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), env=environment)
        pages, messages = [browser.new_page(), browser.new_page()], ["welcome"]
        for page in pages:
            page.goto(url)
            expect(page.get_by_role("listitem")).to_have_text(messages, timeout=60_000)
        for sender, text in zip(pages, ["Is dinner ready?", "soon" * 50_000], strict=True):
            sender.get_by_label("Message").fill(text)
            sender.keyboard.press("Enter")
            messages.append(text)
            for page in pages:
                expect(page.get_by_role("listitem")).to_have_text(messages, timeout=60_000)


def reflexive_address(client):
    """Sends a STUN binding request (RFC 8489). Returns the address that the server has seen, or
    None if it does not respond."""
    cookie, xor_mapped_address = 0x2112A442, 0x20
    client.send(struct.pack(">HHI", 1, 0, cookie) + os.urandom(12))
    if not select.select([client], [], [], 2)[0]:
        return None
    kind, port, address = struct.unpack_from(">H4xHI", client.recv(1500), 20)
    assert kind == xor_mapped_address
    return socket.inet_ntoa(struct.pack(">I", address ^ cookie)), port ^ cookie >> 16


@pytest.mark.long
def test_coturn_sees_the_real_address_and_relays_over_udp():
    image, turn_client, server = images.coturn(), images.program("coturn", "turnutils_uclient"), "192.0.2.1"
    with Network() as server_network, Network() as client_network:
        server_network.ip(f"link add cable type veth peer name cable netns {client_network.pid}")
        for network, address in [(server_network, server), (client_network, "192.0.2.7")]:
            network.ip(f"address add {address}/24 dev cable", "link set cable up")
        with server_network.entered(), Home.start() as node:
            ports = ["--listen", "0.0.0.0:3478:3478", "--listen", "0.0.0.0:3478:3478/udp"]
            app_install(node, "turn", image, *ports, "--env", f"TURN_USER=caller:{PASSWORD}", *WAIT)
            for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                with client_network.entered(), socket.socket(type=kind) as client:
                    client.connect((server, 3478))
                    host, port = wait_until(lambda: reflexive_address(client), 30, "coturn responds")
                    assert host == "192.0.2.7"
                    # Peers send their datagrams to the reported port, so it must be the real one.
                    assert kind == socket.SOCK_STREAM or port == client.getsockname()[1]
            # With -y, two clients send to each other through the relay.
            report = client_network.run(*turn_client, "-y", "-c", "-n", 10, "-u", "caller", "-w", PASSWORD, server)
            assert "tot_send_msgs=20, tot_recv_msgs=20" in report


@pytest.mark.long
def test_prosody_passes_a_message_between_its_two_ports(node):
    starttls, direct = (f"127.0.0.1:{free_port()}" for _ in range(2))
    options = ["--listen", f"{starttls}:5222", "--listen", f"{direct}:5223"]
    options += ["--env", "DOMAIN=home.test", "--env", "LOCAL=cook", "--env", f"PASSWORD={PASSWORD}"]
    app_install(node, "xmpp", images.prosody(), *options, *WAIT)
    exec_output(node, "xmpp", "--", "prosodyctl", "register", "guest", "home.test", PASSWORD)
    client = [*images.program("go-sendxmpp", "go-sendxmpp"), "--no-tls-verify", "-p", PASSWORD]
    run(*client, "-u", "cook@home.test", "-j", starttls, "guest@home.test", input="dinner is ready")
    listen = [*client, "-u", "guest@home.test", "-j", direct, "--tls", "--listen"]
    with subprocess.Popen(listen, stdout=subprocess.PIPE, text=True) as guest:
        try:
            assert select.select([guest.stdout], [], [], 60)[0], "no message has arrived"
            assert "cook@home.test: dinner is ready" in guest.stdout.readline()
        finally:
            guest.kill()


@pytest.mark.long
def test_postfix_delivers_a_mail_and_is_no_open_relay(node):
    port = free_port()
    app_install(node, "mail", images.postfix(), "--listen", f"127.0.0.1:{port}:25", "--env", "DOMAIN=home.test", *WAIT)
    with smtplib.SMTP("127.0.0.1", port, "client.test", timeout=60) as client:
        client.sendmail("guest@away.test", "cook@home.test", "Subject: dinner\r\n\r\nI bring leeks.\r\n")
        # Postfix would relay for a client that appears to connect from 127.0.0.1.
        client.mail("guest@away.test")
        status, text = client.rcpt("other@away.test")
        assert status == 554 and b"Relay access denied" in text
    wait_until(lambda: "status=sent" in node.trousseau("logs", "mail").stdout, 60, "/dev/log reports the delivery")
    assert "I bring leeks." in exec_output(node, "mail", "--user", "vmail", "--", "cat", "/var/mail/inbox")
    # sendmail queues the mail through postdrop, which is set-group-ID.
    exec_output(node, "mail", "--user", "nobody", "--", "sh", "-c", "echo And salt. | sendmail cook@home.test")
    wait_until(lambda: "And salt." in exec_output(node, "mail", "--", "cat", "/var/mail/inbox"), 90, node.log)


def bson(document):
    """Encodes a document whose values are strings, documents and lists."""
    body = b""
    for key, value in document.items():
        if isinstance(value, str):
            kind, data = 2, struct.pack("<i", len(value) + 1) + value.encode() + b"\0"
        else:
            kind, data = (3, bson(value)) if isinstance(value, dict) else (4, bson(dict(enumerate(value))))
        body += bytes([kind]) + f"{key}\0".encode() + data
    return struct.pack("<i", len(body) + 5) + body + b"\0"


@pytest.mark.long
def test_mongodb_keeps_a_document_through_a_kill(node):
    port, op_msg = free_port(), 2013

    def command(**fields):
        body = bson(fields | {"$db": "home"})
        with socket.create_connection(("127.0.0.1", port), 120) as server, server.makefile("rb") as reply:
            server.sendall(struct.pack("<5ib", 21 + len(body), 1, 0, op_msg, 0, 0) + body)
            return reply.read(int.from_bytes(reply.read(4), "little") - 4)

    app_install(node, "mongo", images.mongodb(), "--listen", f"127.0.0.1:{port}", *WAIT)
    command(insert="pantry", documents=[{"name": "leeks"}], writeConcern={"w": "majority"})
    killed = node.kill("mongo")
    wait_until(lambda: node.pid("mongo") != killed, 60, node.log)
    assert b"leeks" in command(find="pantry")


@pytest.mark.long
def test_two_postfix_servers_deliver_to_each_other():
    image, nodes = images.postfix(), {}
    with Internet() as internet, ExitStack() as stack:
        for number in (7, 8):
            host, domain = stack.enter_context(Router(internet, number)), f"h{number}.{DOMAIN}"
            internet.set_records(f"mail.h{number}", host.public)
            update = f"server {SERVERS}\nzone {DOMAIN}.\nadd {domain}. 60 MX 10 mail.{domain}.\nsend\n"
            internet.run("knsupdate", "-v", "-y", KEY, text=update)
            with host.entered():
                nodes[number] = stack.enter_context(Home.start(options=["--nameserver", internet.nameserver]))
            options = ["--listen", "0.0.0.0:25", "--connect", "*:25", "--env", f"DOMAIN={domain}"]
            app_install(nodes[number], "mail", image, *options, *WAIT)
        for sender, receiver in [(7, 8), (8, 7)]:
            # An ordinary user can write the queue only through postdrop, which is set-group-ID.
            script = f"echo leeks | sendmail cook@h{receiver}.{DOMAIN}"
            exec_output(nodes[sender], "mail", "--user", "nobody", "--", "sh", "-c", script)
            eventually(lambda: exec_output(nodes[receiver], "mail", "--", "grep", "leeks", "/var/mail/inbox"))
            assert f"[9.9.0.{sender}]" in exec_output(nodes[receiver], "mail", "--", "cat", "/var/mail/inbox")


@pytest.mark.long
def test_jvm_derives_its_heap_from_the_memory_limit(node):
    address = f"127.0.0.1:{free_port()}"
    app_install(node, "jvm", images.java(), "--listen", address, "--memory", 400, *WAIT)
    seen = json.loads(get(address))
    # The image requests half of the memory. Some garbage collectors do not count one survivor
    # space.
    assert 180 <= seen["heap_mib"] <= 200
    assert "lo" in seen["interfaces"] and seen["host"] == exec_output(node, "jvm", "--", "hostname").strip()


@pytest.mark.long
def test_dotnet_server_keeps_a_note(node):
    address = f"127.0.0.1:{free_port()}"
    app_install(node, "notes", images.dotnet(), "--listen", address, *WAIT)
    assert "lo" in json.loads(get(address, "interfaces"))
    get(address, "note", b"buy leeks")
    restart(node)
    assert eventually(lambda: get(address, "note")) == "buy leeks"
