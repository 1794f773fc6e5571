"""Logins over HTTP: invitations, passwords, passkeys, rate limits, and a real OpenID Connect
provider. Each test is a different client behind a trusted proxy."""

import base64
import hashlib
import itertools
import json
import os
import struct
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

import logins
from console import command, fetch
from home import Home, wait_until
from identity_provider import CLIENT_ID, CLIENT_SECRET, IdentityProvider
from logins import PASSWORD, LoginRefused, invite, new_user
from outside import DOMAIN, Outside, WebServer
from ports import free_port
from variants import long

ORIGIN = "https://console.example.test"
ADDRESSES = (f"192.0.2.{number}" for number in itertools.count(1))


@pytest.fixture(scope="module")
def outside():
    with Outside() as outside:
        yield outside


@pytest.fixture(scope="module")
def provider(outside):
    with IdentityProvider([ORIGIN], outside) as provider:
        yield provider


@pytest.fixture(scope="module")
def home(outside, provider, tmp_path_factory):
    config = tmp_path_factory.mktemp("config") / "node.toml"
    config.write_text(provider.section(create_users=True, quota="1MB"))
    options = ["--config", str(config), "--console", f"127.0.0.1:{free_port()}", "--trusted-proxy", "127.0.0.1"]
    with Home.start(options=[*options, *outside.options]) as home:
        yield home
        assert not home.services()["accounts"].get("denied")


class Client:
    """A browser at its own address."""

    def __init__(self, home):
        self.address = next(ADDRESSES)
        headers = {"x_forwarded_for": self.address, "origin": ORIGIN}
        self.post = partial(logins.post, home, **headers)
        self.signed = partial(logins.post_signed, home, **headers)
        self.log_in = partial(logins.log_in, home, **headers)

    def confirm(self, session, proof=None):
        proof = proof or {"method": "password", "user": session["user"], "password": PASSWORD}
        return self.signed(session, "confirm", proof)

    def visit(self, provider, login, **start):
        """The proof of a login at the provider."""
        flow = self.post("provider", start)
        return {"method": "provider", "ticket": flow["ticket"], **provider.authorize(flow["url"], login)}


@pytest.fixture
def client(home):
    return Client(home)


@contextmanager
def refused(message):
    with pytest.raises(LoginRefused, match=message):
        yield


def works(home, session):
    return command(home, session, "whoami").get("done", {}).get("name") == session["user"]


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Passkey:
    """An authenticator with one credential, and the browser's part of WebAuthn."""

    def __init__(self, client, user, algorithm="ES256"):
        self.client, self.user, self.id, self.counter = client, user, os.urandom(16), 0
        self.key, self.scheme = {
            "ES256": lambda: (ec.generate_private_key(ec.SECP256R1()), [ec.ECDSA(hashes.SHA256())]),
            "EdDSA": lambda: (ed25519.Ed25519PrivateKey.generate(), []),
            "RS256": lambda: (rsa.generate_private_key(65537, 2048), [padding.PKCS1v15(), hashes.SHA256()]),
        }[algorithm]()

    def data(self, kind, flags, origin=ORIGIN, **changes):
        self.counter += 1
        client_data = {"type": f"webauthn.{kind}", "origin": origin, **self.client.post("challenge"), **changes}
        party = hashlib.sha256(ORIGIN.removeprefix("https://").encode()).digest()
        return json.dumps(client_data).encode(), party + struct.pack(">BI", flags, self.counter)

    def registration(self):
        client_data, data = self.data("create", 0x45)
        der = self.key.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        parts = {
            "client_data": client_data,
            "authenticator_data": data + bytes(16) + b"\0\x10" + self.id,
            "public_key": der,
        }
        return {"method": "passkey", "registration": {name: encode(value) for name, value in parts.items()}}

    def proof(self, flags=5, **changes):
        client_data, data = self.data("get", flags, **changes)
        signature = self.key.sign(data + hashlib.sha256(client_data).digest(), *self.scheme)
        parts = {
            "id": self.id,
            "user_handle": self.user.encode(),
            "client_data": client_data,
            "authenticator_data": data,
        }
        return {"method": "passkey", "signature": encode(signature)} | {
            name: encode(value) for name, value in parts.items()
        }


def test_service_runs_only_while_it_is_needed(home):
    assert fetch(home, "/")[0] == 200 and json.loads(fetch(home, "/login/options")[1])["provider"].startswith(
        "localhost"
    )
    assert home.services()["accounts"]["state"] == "idle"
    new_user(home, "first")
    wait_until(lambda: home.services()["accounts"]["state"] == "idle", 60, "the service exits")
    assert works(home, logins.log_in(home, "first"))


def test_invitation_works_once_and_recovery_replaces_the_login(home, client):
    link = invite(home, "ana")
    assert client.post("invitation", link) == {"is_recovery": False}
    with refused("403 this link"):
        client.post("invitation", link | {"user": "first"})
    with refused("400 a password needs 10"):
        client.post("invitation", link | {"add": {"method": "password", "password": "too short"}})
    accept = link | {"add": {"method": "password", "password": "cr\u00e8me br\u00fbl\u00e9e"}}
    session = client.post("invitation", accept)
    home.client(session).create_bucket(Bucket="recipes")
    with refused("403 this link"):
        client.post("invitation", accept)
    assert works(home, client.log_in(" Ana", "cre\u0300me bru\u0302le\u0301e"))
    listed = home.run_json("user", "session", "list", "ana")
    assert {(one["method"], one["address"]) for one in listed} == {("password", client.address)}
    wait_until(lambda: f"ana logged in from {client.address}" in home.log(), 30, home.log)
    assert session["secret_key"] not in home.log()

    assert client.post("invitation", invite(home, "ana")) == {"is_recovery": True} and works(home, session)
    recovered = new_user(home, "ana")
    assert not works(home, session) and home.client(recovered).head_bucket(Bucket="recipes")
    with refused("403"):
        client.log_in("ana", accept["add"]["password"])
    home.run_json("user", "suspend", "ana")
    with refused("403 .*suspended"):
        client.log_in("ana")


def test_guessing_is_limited_and_locks_nobody_out(home, client):
    new_user(home, "ben")

    def guess(name):
        with pytest.raises(LoginRefused) as refusal:
            client.log_in(name, "a wrong password")
        return str(refusal.value).partition(";")[0]

    with ThreadPoolExecutor(8) as threads:
        known, unknown = (sorted(threads.map(guess, [name] * 8)) for name in ("ben", "nobody"))
    assert known == unknown == 5 * ["403 the user name or the password is wrong"] + 3 * ["429 too many attempts"]
    service = home.services()["accounts"]
    assert service["restarts"] == 0 and service["memory_kb"] < 19 * 1024, "the memory of each hash is released"
    with refused("429"):
        client.log_in("ben")
    assert works(home, Client(home).log_in("ben"))
    wait_until(lambda: f"failed login from {client.address}: wrong password for ben" in home.log(), 30, home.log)
    for _ in range(60):
        with pytest.raises(LoginRefused) as refusal:
            client.post("invitation", {"user": "ben", "token": "guessed"})
        if str(refusal.value).startswith("429"):
            break  # Every ten seconds, the limit admits one more attempt.
    assert str(refusal.value).startswith("429")


def test_change_needs_the_session_and_a_fresh_proof(home, client):
    other, session, second_user = new_user(home, "cleo"), client.log_in("cleo"), new_user(home, "dan")
    add = {"add": {"method": "password", "password": "another long password"}}
    for forged in session | {"secret_key": "x"}, home.run_json("user", "key", "create", "cleo", "laptop"):
        with refused("403 the session has ended"):
            client.signed(forged, "methods")
    with refused("403 .*another user"):
        client.confirm(session, {"method": "password", "user": "dan", "password": PASSWORD})
    for confirmation in {"confirmation": ""}, client.confirm(second_user), client.confirm(other):
        with refused("403 the confirmation"):
            client.signed(session, "change", confirmation | add)
    confirmation = client.confirm(session)
    with refused("400 this is your only way"):
        client.signed(session, "change", confirmation | {"remove": {"method": "password"}})
    client.signed(session, "change", confirmation | add)
    assert works(home, session) and not works(home, other) and client.log_in("cleo", add["add"]["password"])
    with refused("403"):
        client.log_in("cleo")


@pytest.mark.parametrize("algorithm", ["ES256", "EdDSA", "RS256"])
def test_passkey_is_checked_completely(home, client, algorithm):
    name = algorithm.lower()
    passkey = Passkey(client, name, algorithm)
    session = client.post("invitation", invite(home, name) | {"add": passkey.registration()})
    proof = passkey.proof()
    assert works(home, client.post("session", proof))
    impostor = Passkey(client, name)
    impostor.id, impostor.counter = passkey.id, 100
    for wrong, message in [
        (proof, "counter"),
        (impostor.proof(), "signature"),
        (passkey.proof(flags=1), "verified"),
        (passkey.proof(origin=f"{ORIGIN}:8443"), "origin"),
        (passkey.proof(challenge=encode(os.urandom(56))), "expired"),
        (passkey.proof() | {"user_handle": encode(b"first")}, "not registered"),
    ]:
        with refused(f"403 .*{message}"):
            client.post("session", wrong)

    # A synchronized passkey has no counter, so only its challenge prevents a replay.
    second, confirmation = Passkey(client, name), client.confirm(session, passkey.proof())
    second.counter = -1
    client.signed(session, "change", confirmation | {"add": second.registration() | {"name": "phone"}})
    second.counter = -1
    proof = second.proof()
    client.post("session", proof)
    with refused("403 this attempt has expired"):
        client.post("session", proof)
    left = client.signed(session, "change", confirmation | {"remove": {"method": "passkey", "id": encode(passkey.id)}})
    assert [one["name"] for one in left["passkeys"]] == ["phone"]
    with refused("403 .*not registered"):
        client.post("session", passkey.proof())


def test_other_origins_and_bad_requests_are_refused(home, client):
    for headers in {"content_type": "text/plain"}, {"sec_fetch_site": "same-site"}:
        with refused("403 expected JSON"):
            client.post("challenge", **headers)
    for action, body in ("none", {}), ("session", {"method": "magic"}), ("session", {"user": "x" * 20_000}):
        with refused("400"):
            client.post(action, body)


def test_provider_creates_users_and_takes_over_none(home, provider, client):
    session = client.post("session", client.visit(provider, "1:Eve"))
    assert session["user"] == "eve" and home.run_json("user", "info", "eve")["quota_bytes"] == 1_000_000
    assert client.post("session", client.visit(provider, "1:renamed"))["user"] == "eve"
    local = new_user(home, "fay")
    invite(home, "invited")
    for login in "2:eve", "2:fay", "2:invited", "2:not a name":
        with refused("403 .*ask an operator"):
            client.post("session", client.visit(provider, login))

    confirmation = client.confirm(local)
    with refused("403 .*another user"):
        client.signed(local, "change", confirmation | {"add": client.visit(provider, "1:eve")})
    assert client.signed(local, "change", confirmation | {"add": client.visit(provider, "2:fay")})["provider"]
    assert client.post("session", client.visit(provider, "2:fay"))["user"] == "fay"
    assert (
        client.post("invitation", invite(home, "invited") | {"add": client.visit(provider, "3")})["user"] == "invited"
    )
    with refused("403 this attempt"):
        client.confirm(session, client.visit(provider, "1"))
    assert client.confirm(session, client.visit(provider, "1", fresh=True))
    assert provider.requests().count("/jwks") == 1


def test_replaced_identity_loses_its_sessions(home, provider, client):
    own = new_user(home, "ines")
    confirmation = client.confirm(own)
    client.signed(own, "change", confirmation | {"add": client.visit(provider, "stolen")})
    thief = client.post("session", client.visit(provider, "stolen"))
    assert works(home, thief)
    client.signed(own, "change", confirmation | {"add": client.visit(provider, "fresh")})
    assert works(home, own) and not works(home, thief)


def test_code_works_only_once_and_in_its_own_flow(provider, client):
    own, stolen = client.visit(provider, "4:gil"), client.visit(provider, "1")
    with refused("403 this attempt"):
        client.post("session", stolen | {"ticket": own["ticket"]})
    with refused("502 .*invalid_grant"):
        client.post("session", own | {"code": stolen["code"]})
    assert client.post("session", own)["user"] == "gil"
    with refused("502 .*invalid_grant"):
        client.post("session", own)


@pytest.mark.parametrize("algorithm", ["ES256", long("EdDSA")])
def test_provider_may_be_down_and_rotate_its_keys(home, provider, client, algorithm):
    proof = client.visit(provider, "1")
    provider.stop()
    with refused("502 .*Connection refused"):
        client.post("session", proof)
    assert works(home, new_user(home, "meanwhile"))
    provider.start(algorithm=algorithm, name_in_token=False)
    assert (
        client.post("session", client.visit(provider, f"{algorithm}:new-{algorithm}"))["user"]
        == f"new-{algorithm.lower()}"
    )
    assert "/me" in provider.requests()


def test_hanging_provider_gets_only_half_of_the_login_slots(provider, client):
    proof = client.visit(provider, "1")
    with ThreadPoolExecutor(9) as threads, provider.hanging():
        calls = [threads.submit(client.post, "session", proof) for _ in range(9)]
        with refused("503 .*waiting for the identity provider"):
            next(as_completed(calls)).result()


def test_only_the_operator_can_waive_a_fresh_login(home, provider, client):
    def without_auth_time(login):
        flow = client.post("provider", {"fresh": True})
        url = flow["url"].partition("&prompt=")[0]
        return {"method": "provider", "ticket": flow["ticket"], **provider.authorize(url, login)}

    def is_confirmed():
        with suppress(LoginRefused):
            return Client(home).confirm(session, without_auth_time("jo"))

    session = client.post("session", client.visit(provider, "jo"))
    with refused("403 .*log out there"):
        client.confirm(session, client.visit(provider, "jo:jo:3600", fresh=True))
    with refused("403 .*auth_time.*oidc.require_fresh_login"):
        client.confirm(session, without_auth_time("jo"))

    home.run_json("config", "set", "oidc.require_fresh_login=false")
    wait_until(is_confirmed, 30, home.log)
    wait_until(lambda: '"jo" without a fresh login' in home.log(), 30, home.log)
    assert client.confirm(session, client.visit(provider, "jo:jo:3600", fresh=True))
    with refused("403"):
        client.confirm(session, without_auth_time("kim"))


def test_only_configured_servers_are_contacted(home, outside, client):
    """It changes the configuration of the running node, so it is the last test."""
    requested = []

    def respond(request, _body):
        requested.append(request.path)
        endpoints = {"authorization_endpoint": f"{issuer}/auth", "token_endpoint": f"{issuer}/token"}
        document = {"issuer": issuer, "jwks_uri": f"https://{keys_host}/keys", "keys": [], **endpoints}
        return 200, {}, json.dumps(document).encode()

    def configure(arguments, expected):
        def result():
            try:
                return client.post("provider")["url"]
            except LoginRefused as refusal:
                return str(refusal)

        home.run_json("config", *arguments)
        wait_until(lambda: expected in result(), 30, result)

    shown = home.trousseau("config", "show").stdout
    assert CLIENT_ID in shown and CLIENT_SECRET not in shown
    with WebServer("127.0.0.1", outside.tls(), respond) as server:
        issuer, keys_host = f"https://id.{DOMAIN}:{server.server_port}", f"keys.{DOMAIN}:{server.server_port}"
        configure(["set", f"oidc.issuer={issuer}/"], "check `oidc.issuer`")
        configure(["set", f"oidc.issuer={issuer}"], f"is {keys_host} in `oidc.other_hosts`?")
        assert "/keys" not in requested
        configure(["set", f"oidc.other_hosts={keys_host}"], f"{issuer}/auth?")
    configure(["unset", "oidc"], "no OpenID Connect provider")
    assert works(home, new_user(home, "without"))


def test_transfer_adds_one_passkey_for_one_user_and_origin(home, client):
    session, _ = (logins.new_user(home, name) for name in ("mover", "stayer"))
    with refused("confirmation has expired"):
        client.signed(session, "start-transfer", {"confirmation": "", "origin": ORIGIN})
    confirmation = client.confirm(session)

    def start(origin=ORIGIN):
        return client.signed(session, "start-transfer", confirmation | {"origin": origin})

    def finish(token, user="mover"):
        return client.post("finish-transfer", token | {"user": user} | Passkey(client, user).registration())

    used = start()
    assert works(home, finish(used))
    for token, user in (used, "mover"), (start(), "stayer"), (start("https://blog.example.test"), "mover"):
        with refused("expired"):
            finish(token, user)
    token = start()
    home.run_json("user", "session", "end", "mover", session["access_key"])
    with refused("expired"):
        finish(token)
