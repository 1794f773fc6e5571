"""The recipe `matrix`. The client speaks the client-server API."""

import json
import re

from images import debian, synapse
from outside import DOMAIN
from recipes import RecipeClient, postgresql
from single_sign_on import ScriptedBrowser

ANSWERS = {"SERVER_NAME": DOMAIN}
CLIENT = "/_matrix/client/v3"


def images():
    return [synapse(), postgresql.image("15.20", debian("postgresql-15"))]


class Client(RecipeClient):
    token = None

    def request(self, method, path, body=None):
        headers = {"Content-Type": "application/octet-stream" if isinstance(body, bytes) else "application/json"}
        headers |= {"Authorization": f"Bearer {self.token}"} if self.token else {}
        body = json.dumps(body) if isinstance(body, dict) else body
        return self.cluster.request(self.cluster.url("matrix") + path, body, headers, method, self.node)

    def api(self, method, path, body=None):
        response = self.request(method, path, body)
        assert response.status == 200, (response.status, response.body)
        return json.loads(response.body)

    def log_in(self, name, session):
        url = self.cluster.url("matrix")
        browser = ScriptedBrowser(self.cluster, session, self.node)
        confirmation = browser.open(f"{url}{CLIENT}/login/sso/redirect?redirectUrl={url}/health")
        assert confirmation.status == 200, confirmation.body
        self.enter({"type": "m.login.token", "token": re.search(r"loginToken=(\w+)", confirmation.body.decode())[1]})

    def enter(self, login):
        """Logs in with these credentials, and creates a room."""
        session = self.api("POST", f"{CLIENT}/login", login)
        self.user, self.token = session["user_id"], session["access_token"]
        self.room = self.api("POST", f"{CLIENT}/createRoom", {"name": "Words"})["room_id"]

    def write(self, text):
        self.api("PUT", f"{CLIENT}/rooms/{self.room}/send/m.room.message/{text}", {"msgtype": "m.text", "body": text})

    def read(self):
        words, position = set(), ""
        while True:
            page = self.api("GET", f"{CLIENT}/rooms/{self.room}/messages?dir=b&limit=500{position}")
            words |= {event["content"]["body"] for event in page["chunk"] if event["type"] == "m.room.message"}
            if "end" not in page:
                return words
            position = f"&from={page['end']}"
