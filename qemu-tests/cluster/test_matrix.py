"""The Matrix homeserver of docs/recipes/matrix.md survives the loss of its site without losing
an acknowledged message or upload."""

import http.client
import itertools
import json
import os
import shutil
import socket
import ssl
import time
from contextlib import ExitStack, closing, suppress

import pytest

from cluster import Writers
from guests import app_install
from home import Home, wait_until
from homes import Homes
from internet import Internet
from outside import DOMAIN
from recipes import RECIPES
from recipes.matrix import CLIENT, images
from replicated import owner
from router import Router

SERVER_NAME, SITE, BUCKET = "home.test", "matrix.web.localhost", "matrix-media"
USER, PASSWORD = "cook", "correct-horse-battery"
RECOVERY_TIMEOUT = 300
DELAY = 0.01
"""The network delay in each direction, in seconds."""


def install_matrix(home, recipe="matrix", name=SERVER_NAME):
    home.run_json("config", "set", "--cluster", "console.url=https://console.web.localhost")
    home.run_json("user", "group", "create", "members")
    app_install(home, "matrix", "--recipe", recipe, *images(), f"--env=SERVER_NAME={name}")


class Unavailable(Exception):
    """The request has no response, or a 5xx status."""


class Client:
    """A Matrix client that reaches the site through any node, by HTTPS."""

    def __init__(self, homes, site=SITE, address=None):
        self.site, self.address = site, address
        self.homes, self.token, self.room = homes, None, None
        self.tls = ssl.create_default_context(cadata=homes[0].certificate_authority(60))
        self.numbers, self.unconfirmed, self.acknowledged = itertools.count(), {}, []

    def request(self, node, method, path, body=None):
        """The status and the body of the response."""
        headers = {"Content-Type": "application/octet-stream" if isinstance(body, bytes) else "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        try:
            with closing(http.client.HTTPConnection(self.site, timeout=60)) as connection:
                plain = socket.create_connection((self.address or self.homes[node].host, 443), 60)
                connection.sock = self.tls.wrap_socket(plain, server_hostname=self.site)
                connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
                response = connection.getresponse()
                content = response.read()
        except (OSError, http.client.HTTPException) as failure:
            raise Unavailable(failure) from failure
        if response.status >= 500:
            raise Unavailable(response.status, content)
        return response.status, content

    def request_json(self, node, method, path, body=None):
        status, content = self.request(node, method, path, body)
        assert status == 200, content
        return json.loads(content)

    def send(self, node, _iteration):
        """Sends a message. After a failure it retries the transaction, as Matrix clients do."""
        text = self.unconfirmed.setdefault(node, f"message-{next(self.numbers)}")
        path, start = f"{CLIENT}/rooms/{self.room}/send/m.room.message/{text}", time.monotonic()
        with suppress(Unavailable):
            event = self.request_json(node, "PUT", path, {"msgtype": "m.text", "body": text})["event_id"]
            self.acknowledged.append((event, text, node, time.monotonic(), start))
            del self.unconfirmed[node]

    def wait_for_messages(self, nodes, count):
        """Waits until each of these nodes has acknowledged `count` new messages."""
        since = time.monotonic()

        def served():
            via = [node for _, _, node, _, began in self.acknowledged if began > since]
            return all(via.count(node) >= count for node in nodes)

        wait_until(served, RECOVERY_TIMEOUT, f"messages through {nodes}", interval_max=0.1)

    def history(self, node):
        """The event ID and the text of every message in the room."""
        messages, position = [], ""
        while True:
            page = self.request_json(node, "GET", f"{CLIENT}/rooms/{self.room}/messages?dir=b&limit=100{position}")
            events = [event for event in page["chunk"] if event["type"] == "m.room.message"]
            messages += [(event["event_id"], event["content"]["body"]) for event in events]
            if "end" not in page:
                return messages
            position = f"&from={page['end']}"

    def upload(self, node, content):
        """Returns the media ID."""
        return self.request_json(node, "POST", "/_matrix/media/v3/upload", content)["content_uri"].rpartition("/")[2]

    def download(self, node, media):
        return self.request(node, "GET", f"/_matrix/client/v1/media/download/{SERVER_NAME}/{media}")


def exec_in_synapse(home, *args):
    result = home.trousseau("exec", "matrix", "--service", "synapse", "--", *args, within=120)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def object_key(media):
    return f"local_content/{media[:2]}/{media[2:4]}/{media[4:]}"


def log_in(client, home):
    """Adds an administrator on the node that runs Synapse, and creates a room."""
    status, refusal = client.request(0, "POST", f"{CLIENT}/register", {"username": "guest", "password": PASSWORD})
    assert status == 403 and b"Registration has been disabled" in refusal
    exec_in_synapse(home, "register_new_matrix_user", "-c", "/config/homeserver.yaml", "-u", USER, "-p", PASSWORD, "-a")
    login = {"type": "m.login.password", "identifier": {"type": "m.id.user", "user": USER}, "password": PASSWORD}
    session = client.request_json(0, "POST", f"{CLIENT}/login", login)
    assert session["well_known"]["m.homeserver"]["base_url"] == f"https://{SITE}/"
    client.token = session["access_token"]
    unlimited = {"messages_per_second": 0, "burst_count": 0}
    client.request_json(0, "POST", f"/_synapse/admin/v1/users/{session['user_id']}/override_ratelimit", unlimited)
    client.room = client.request_json(0, "POST", f"{CLIENT}/createRoom", {"name": "kitchen"})["room_id"]


@pytest.mark.long
@pytest.mark.timeout(1500)
def test_no_acknowledged_message_or_upload_is_lost():
    with Homes() as homes:
        for number in range(3):
            homes.add(zone=f"z{number}", https="0.0.0.0:443")
        homes.apply_layout(3)
        install_matrix(homes[0])
        lost = owner(homes, "matrix")
        survivors = sorted({0, 1, 2} - {lost})
        client = Client(homes)
        log_in(client, homes[lost])
        keys = client.request_json(lost, "GET", "/_matrix/key/v2/server")["verify_keys"]

        homes.fault_everywhere(delay=DELAY)
        content = os.urandom(3 << 20)
        with Writers(3, client.send, pause=0.1):
            client.wait_for_messages([0, 1, 2], 20)
            media = client.upload(lost, content)
            homes[lost].kill_tree()
            before = len(client.acknowledged)
            client.wait_for_messages(survivors, 20)
        times = sorted(at for *_, at, _ in client.acknowledged)
        pause = max(later - earlier for earlier, later in itertools.pairwise(times))
        print(f"{before} messages before the loss of n{lost}, {len(times) - before} after it; pause: {pause:.1f} s")

        successor = owner(homes, "matrix", standbys=1)
        [other] = set(survivors) - {successor}
        history = client.history(other)
        assert {(event, text) for event, text, *_ in client.acknowledged} - set(history) == set()
        assert len({text for _, text in history}) == len(history), "a repeated transaction is stored once"
        assert client.request_json(other, "GET", "/_matrix/key/v2/server")["verify_keys"] == keys

        assert homes[other].get(object_key(media), BUCKET) == content
        assert client.download(other, media) == (200, content)
        # The bucket has the only copy.
        homes[other].s3.delete_object(Bucket=BUCKET, Key=object_key(media))
        assert client.download(other, media)[0] == 404

        # An upload removes old files from the cache.
        cache, old = ["find", "/var/tmp/media", "-type", "f"], client.upload(other, b"leeks")
        exec_in_synapse(homes[successor], *cache, "-exec", "touch", "-d", "1 hour ago", "{}", "+")
        new = client.upload(other, b"onions")
        assert exec_in_synapse(homes[successor], *cache).split() == [f"/var/tmp/media/{object_key(new)}"]
        assert client.download(other, old) == (200, b"leeks")


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.skipif(os.geteuid() != 0, reason="containers need a node that runs as root")
def test_two_homeservers_federate(tmp_path):
    with Internet() as internet, ExitStack() as stack:
        clients = []
        for number in (7, 8):
            host = stack.enter_context(Router(internet, number, port_control=False, upnp=False))
            internet.set_records(f"matrix.h{number}", host.public)
            domain = f"h{number}.{DOMAIN}"
            options = ["--nameserver", internet.nameserver, "--https", "0.0.0.0:443", "--web-domain", domain]
            with host.entered():
                home = stack.enter_context(Home.start(options=options))
            clients.append(Client([home], f"matrix.{domain}", host.public))
        # The nodes' own certificate authorities are valid only for local names.
        for client in clients:
            client.tls.check_hostname, client.tls.verify_mode = False, ssl.CERT_NONE
        recipe = shutil.copytree(RECIPES / "matrix", tmp_path / "matrix")
        with (recipe / "settings.yaml").open("a") as settings:
            settings.write("federation_verify_certificates: false\n")
        stack.enter_context(internet.entered())
        for client in clients:
            install_matrix(client.homes[0], recipe, client.site)
            log_in(client, client.homes[0])
            assert client.request_json(0, "GET", "/.well-known/matrix/server") == {"m.server": f"{client.site}:443"}
        one, other = clients
        one.request_json(0, "POST", f"{CLIENT}/rooms/{one.room}/invite", {"user_id": f"@{USER}:{other.site}"})
        other.room = other.request_json(0, "POST", f"{CLIENT}/join/{one.room}", {})["room_id"]
        for sender, receiver in [(one, other), (other, one)]:
            sender.send(0, 0)
            [(event, text, *_)] = sender.acknowledged
            wait_until(lambda: (event, text) in receiver.history(0), 120, receiver.homes[0].log)
