"""The cluster as the OpenID Connect provider of its applications, on three nodes."""

import base64
import hashlib
import json
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256

from console import ConsoleUser, browser_profile
from home import wait_until
from login_pages import submit
from logins import PASSWORD, log_in
from replicated import shell_image
from single_sign_on import LoginCluster

VERIFIER = "v" * 43
CHALLENGE = base64.urlsafe_b64encode(hashlib.sha256(VERIFIER.encode()).digest()).decode().rstrip("=")
PKCE = {"code_challenge": CHALLENGE, "code_challenge_method": "S256"}


def decode(text):
    return base64.urlsafe_b64decode(text + "==")


def query(url):
    return dict(parse_qsl(urlsplit(url).query))


class Client:
    """Acts as an installed application, with the variables that it has got."""

    def __init__(self, cluster, directory, name, *options):
        self.cluster, image = cluster, shell_image(directory / f"{name}.tar")
        options = ["--name", name, "--site", name, "--port", "8080", "--login", "staff", *options]
        cluster[0].run_json("app", "install", image, "--local", "--yes", *options)
        script = "echo $OIDC_CLIENT_ID $OIDC_CLIENT_SECRET $OIDC_REDIRECT_URI $OIDC_DISCOVERY_URL"
        variables = cluster.request(f"{cluster.url(name)}/cgi-bin/sh", script).body.decode().split()
        _, self.id, self.secret, self.redirect_uri, discovery = variables
        self.provider = json.loads(cluster.request(discovery).body)

    def url(self, **parameters):
        own = {"client_id": self.id, "redirect_uri": self.redirect_uri, "response_type": "code", "scope": "openid"}
        return f"{self.provider['authorization_endpoint']}?{urlencode(own | parameters)}"

    def begin(self, node=0, **parameters):
        return self.cluster.request(self.url(**parameters), node=node).headers["Location"]

    def code(self, session, node=0, **parameters):
        return query(self.cluster.approve(session, self.begin(node, **parameters), node)["location"])["code"]

    def post(self, endpoint, node=0, **form):
        body = urlencode({"client_id": self.id, "client_secret": self.secret} | form)
        return json.loads(self.cluster.request(self.provider[f"{endpoint}_endpoint"], body, node=node).body)

    def redeem(self, code, **form):
        own = {"grant_type": "authorization_code", "code": code, "redirect_uri": self.redirect_uri}
        return self.post("token", **own | form)

    def refresh(self, tokens, **form):
        return self.post("token", grant_type="refresh_token", refresh_token=tokens["refresh_token"], **form)

    def user_info(self, token, node=0):
        headers = {"Authorization": f"Bearer {token}"}
        return json.loads(self.cluster.request(self.provider["userinfo_endpoint"], None, headers, node=node).body)

    def keys(self, node=0):
        keys = json.loads(self.cluster.request(self.provider["jwks_uri"], node=node).body)["keys"]
        return {key["kid"]: key for key in keys}

    def claims(self, tokens, node=0):
        header, claims, signature = tokens["id_token"].split(".")
        key = self.keys(node)[json.loads(decode(header))["kid"]]
        public = rsa.RSAPublicNumbers(*(int.from_bytes(decode(key[name])) for name in "en")).public_key()
        public.verify(decode(signature), f"{header}.{claims}".encode(), padding.PKCS1v15(), SHA256())
        return json.loads(decode(claims))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LoginCluster.start(tmp_path_factory.mktemp("cluster"), nodes=3) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def ana(cluster):
    session = cluster.member("ana", "staff", "board")
    cluster[0].run_json("user", "set", "ana", "--display-name", "Ana Été", "--email", "ana@example.test")
    return session


@pytest.fixture(scope="module")
def wiki(cluster, ana, tmp_path_factory):
    return Client(cluster, tmp_path_factory.mktemp("wiki"), "wiki")


@pytest.fixture(scope="module")
def phone(cluster, ana, tmp_path_factory):
    return Client(cluster, tmp_path_factory.mktemp("phone"), "phone", "--login-public")


def test_each_step_of_a_login_works_on_another_node(cluster, wiki, ana):
    location = cluster.approve(ana, wiki.begin(state="a&b é", nonce="n", **PKCE), node=1)["location"]
    reply = query(location)
    assert location.startswith(f"{wiki.redirect_uri}?") and (reply["state"], reply["iss"]) == ("a&b é", cluster.issuer)
    tokens = wiki.redeem(reply["code"], code_verifier=VERIFIER, node=2)
    user = {"sub": cluster[0].run_json("user", "show", "ana")["id"], "preferred_username": "ana", "name": "Ana Été"}
    user |= {"email": "ana@example.test", "email_verified": True, "groups": ["staff"]}
    assert wiki.user_info(tokens["access_token"], node=1) == user
    claims = wiki.claims(tokens)
    assert claims.pop("auth_time") <= claims.pop("iat") <= time.time() < claims.pop("exp")
    assert claims == user | {"iss": cluster.issuer, "aud": "wiki", "nonce": "n"}
    assert [wiki.claims(wiki.refresh(tokens, node=node))["sub"] for node in range(3)] == [user["sub"]] * 3
    assert wiki.post("introspection", token=tokens["access_token"])["username"] == "ana"
    assert wiki.post("revocation", token=tokens["refresh_token"]) == {}
    assert wiki.post("introspection", token=tokens["access_token"], node=2) == {"active": False}
    assert not any(node.services()["_identity"].get("denied") for node in cluster)


def test_code_works_once_in_the_cluster(wiki, ana):
    codes = [wiki.code(ana) for _ in range(4)]
    with ThreadPoolExecutor(12) as pool:
        races = [[pool.submit(wiki.redeem, code, node=node) for node in range(3)] for code in codes]
    for race in races:
        winner, *losers = sorted((one.result() for one in race), key=lambda reply: "error" in reply)
        assert [reply["error"] for reply in losers] == ["invalid_grant"] * 2
        assert wiki.refresh(winner)["error"] == "invalid_grant"


def test_code_and_tokens_serve_only_their_request(wiki, phone, ana):
    code, proof = wiki.code(ana, **PKCE), {"code_verifier": VERIFIER}
    for client, form, error in [
        (wiki, {}, "invalid_grant"),
        (wiki, {"code_verifier": "w" * 43}, "invalid_grant"),
        (wiki, proof | {"redirect_uri": phone.redirect_uri}, "invalid_grant"),
        (wiki, proof | {"client_secret": ""}, "invalid_client"),
        (wiki, proof | {"client_secret": phone.secret}, "invalid_client"),
        (wiki, proof | {"grant_type": "password"}, "unsupported_grant_type"),
        (wiki, proof | {"padding": "x" * 17_000}, "expected at most 16384 bytes"),
        (phone, proof | {"redirect_uri": wiki.redirect_uri}, "invalid_grant"),
    ]:
        assert client.redeem(code, **form)["error"] == error
    assert wiki.redeem(wiki.code(ana), **proof)["error"] == "invalid_grant"
    tokens = wiki.redeem(code, **proof)
    assert phone.refresh(tokens)["error"] == "invalid_grant"
    assert phone.post("introspection", token=tokens["access_token"]) == {"active": False}
    for other in code, tokens["refresh_token"], tokens["id_token"]:
        assert wiki.user_info(other)["error"] == "invalid_token"


def test_only_a_registered_uri_gets_a_response(cluster, wiki, phone, ana):
    page = f"{cluster.issuer}/#view=authorize&error="
    for uri in f"{wiki.redirect_uri}/x", f"{wiki.redirect_uri}?x", phone.redirect_uri, "":
        assert wiki.begin(redirect_uri=uri) == f"{page}redirect"
    assert wiki.begin(client_id="no\nne") == f"{page}client"
    assert query(wiki.begin(response_type="token"))["error"] == "unsupported_response_type"
    assert query(wiki.begin(code_challenge=CHALLENGE))["error"] == "invalid_request"
    assert query(cluster.approve(None, wiki.begin(prompt="none"))["location"])["error"] == "login_required"
    assert "has ended" in cluster.approve(ana | {"secret_key": "wrong"}, wiki.begin())["error"]
    fresh = wiki.begin(prompt="login")
    assert cluster.approve(ana, fresh)["error"] == "login_required"
    assert "code" in query(cluster.approve(log_in(cluster[0], "ana"), fresh)["location"])


def test_public_client_needs_pkce_and_rotates_its_tokens(phone, ana):
    assert query(phone.begin())["error"] == "invalid_request"
    first = phone.redeem(phone.code(ana, **PKCE), code_verifier=VERIFIER, client_secret="")
    second = phone.refresh(first, client_secret="", node=1)
    assert [phone.refresh(tokens, client_secret="")["error"] for tokens in (first, second)] == ["invalid_grant"] * 2


@pytest.mark.parametrize(
    "name, command",
    [("ben", "suspend ben"), ("cam", "group remove staff cam"), ("dan", "session end dan --all")],
)
def test_withdrawn_access_ends_codes_and_tokens_at_once(cluster, wiki, name, command):
    session = cluster.member(name, "staff")
    tokens, code = wiki.redeem(wiki.code(session)), wiki.code(session)
    cluster[0].run_json("user", *command.split())
    for node in range(3):
        assert wiki.refresh(tokens, node=node)["error"] == wiki.redeem(code, node=node)["error"] == "invalid_grant"
        assert wiki.user_info(tokens["access_token"], node)["error"] == "invalid_token"
        assert "location" not in cluster.approve(session, wiki.begin(), node)


def test_namesake_is_another_user(cluster, wiki):
    tokens = wiki.redeem(wiki.code(cluster.member("eve", "staff")))
    cluster[0].run_json("user", "delete", "eve")
    claims = wiki.claims(wiki.redeem(wiki.code(cluster.member("eve", "staff"))))
    assert claims["sub"] != wiki.claims(tokens)["sub"] and claims["preferred_username"] == f"eve-{claims['sub'][:8]}"
    assert wiki.refresh(tokens)["error"] == "invalid_grant"


def test_browser_logs_in_once(cluster, wiki, phone):
    cluster.member("fay")
    with cluster.chromium() as chromium, browser_profile(chromium) as context:
        user = ConsoleUser(page := context.new_page())
        page.goto(wiki.url())
        user.sees("Log in to wiki")
        user.check_view("authorize")
        submit(user.main, "Log in", User_name="fay", Password=PASSWORD)
        user.sees("The account fay has no access to wiki")
        user.check_view("authorize-denied")
        cluster[0].run_json("user", "group", "add", "staff", "fay")
        for client, prompt in (wiki, ""), (phone, ""), (wiki, "login"):
            page.goto(client.url(prompt=prompt, **PKCE), wait_until="commit")
            if prompt:
                submit(user.main, "Log in", User_name="fay", Password=PASSWORD)
            page.wait_for_url(lambda url, client=client: url.startswith(client.redirect_uri))
            assert client.claims(client.redeem(query(page.url)["code"], code_verifier=VERIFIER))["name"] == "fay"
        assert context.cookies() == []


def test_operator_replaces_the_keys(cluster, wiki, ana):
    tokens, old = wiki.redeem(wiki.code(ana)), set(wiki.keys())
    cluster[0].run_json("user", "session", "rotate-keys")
    wait_until(lambda: all(old.isdisjoint(wiki.keys(node)) for node in range(3)), 60, "new keys on all nodes")
    assert wiki.refresh(tokens)["error"] == "invalid_grant"
    assert wiki.claims(wiki.redeem(wiki.code(ana), node=1), node=2)["preferred_username"] == "ana"


def test_login_survives_the_loss_of_a_home(cluster, wiki, ana):
    begun, code, used = wiki.begin(), wiki.code(ana), wiki.code(ana)
    assert "id_token" in wiki.redeem(used)
    cluster[0].kill_tree()
    # An application sends its code only once.
    assert wiki.claims(wiki.redeem(code, node=1), node=2)["preferred_username"] == "ana"
    assert "id_token" in wiki.redeem(query(cluster.approve(ana, begun, node=2)["location"])["code"], node=1)
    assert wiki.redeem(used, node=2)["error"] == "invalid_grant"
