"""The recipe `calls`, with Debian's coturn and conda-forge's Node.js."""

import json
import secrets

from images import build, debian, nodejs
from recipes import RecipeClient
from single_sign_on import ScriptedBrowser

ANSWERS = {"GROUP": "members"}


def images():
    return [
        build(
            "coturn/coturn:4.19.2",
            debian("coturn"),
            command=[],
            ports=["3478/tcp", "3478/udp", "5349/tcp", "5349/udp"],
            volumes={"/var/lib/coturn": "nobody"},
            User="nobody",
        ),
        nodejs(),
    ]


class Client(RecipeClient):
    def log_in(self, name, session):
        """Opens a room, and keeps the token of its link."""
        browser, url = ScriptedBrowser(self.cluster, session, self.node), self.cluster.url("calls")
        assert browser.open(url).status == 200
        response = browser.request(f"{url}/open", "", {"Origin": url})
        assert response.status == 303, response.body
        self.token, self.key = response.headers["Location"].partition("#")[2], secrets.token_hex(16)

    def post(self, action, **fields):
        body = json.dumps({"token": self.token, "key": self.key} | fields)
        return self.cluster.request(f"{self.cluster.url('calls')}/room/{action}", body, node=self.node)

    def join(self, name, **fields):
        response = self.post("poll", name=name, **fields)
        assert response.status == 200, (response.status, response.body)
        return json.loads(response.body)

    def write(self, text):
        """Joins the room under this name."""
        room = self.join(text)
        assert room["names"][room["id"]] == text

    def read(self):
        return None
