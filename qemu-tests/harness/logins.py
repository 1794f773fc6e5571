"""Logs users in over HTTP, as the web console does. The node needs `console_options()`.

alice = new_user(home, "alice", "--quota", "50MB")
home.client(alice).create_bucket(Bucket="photos")
command(home, alice, "whoami")
"""

import hmac
import json
from urllib.parse import parse_qsl, urlsplit

from console import fetch

PASSWORD = "correct horse battery"


class LoginRefused(Exception):
    def __init__(self, status, message):
        super().__init__(f"{status} {message}")


def post(home, action, body=None, **headers):
    """The response to `POST /login/ACTION`. Raises LoginRefused."""
    headers = {"content_type": "application/json", "origin": home.ready["console"]} | headers
    status, text = fetch(home, f"/login/{action}", json.dumps(body or {}).encode(), **headers)
    if status != 200:
        raise LoginRefused(status, json.loads(text)["error"])
    return json.loads(text)


def signed(session, action, request=None):
    """The body of an action on the account of a session."""
    text, key = json.dumps(request or {}), f"trousseau-console:{session['secret_key']}"
    signature = hmac.digest(key.encode(), f"{action} {text}".encode(), "sha256").hex()
    return {"access_key": session["access_key"], "signature": signature, "request": text}


def post_signed(home, session, action, request=None, **headers):
    return post(home, action, signed(session, action, request), **headers)


def invite(home, name, *options):
    """Runs `user invite`. Returns the `user` and the `token` of its link."""
    link = dict(parse_qsl(urlsplit(home.run_json("user", "invite", name, *options)["link"]).fragment))
    return {"user": link["user"], "token": link["token"]}


def new_user(home, name, *options, password=PASSWORD):
    """Invites a user, who sets a password. Returns the session: `access_key` and `secret_key`."""
    return post(
        home, "invitation", invite(home, name, *options) | {"add": {"method": "password", "password": password}}
    )


def personal_bucket(home, user, label):
    """The name of the bucket that a member sees as `label` in the console."""
    return f"{label}--{home.run_json('user', 'show', user)['id'][:12]}"


def log_in(home, name, password=PASSWORD, **headers):
    """A new session of a user."""
    return post(home, "session", {"method": "password", "user": name, "password": password}, **headers)
