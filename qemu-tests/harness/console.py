"""The web console of a node, used by a program that signs its commands or through Chromium."""

import base64
import hmac
import json
import os
import secrets
import urllib.error
import urllib.request
from pathlib import Path

from playwright.sync_api import expect

from clients import JAVASCRIPT
from home import free_port

PICTURES = os.environ.get("PICTURES")
"""A directory for screenshots of each view that a test examines."""


def console_options():
    return ["--console", f"127.0.0.1:{free_port()}"]


def fetch(home, path, body=None, **headers):
    """The status and body of a response from the web console."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    try:
        answer = urllib.request.urlopen(urllib.request.Request(home.ready["console"] + path, body, headers), timeout=60)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return answer.status, answer.read().decode()


def scrape(home, key):
    login = base64.b64encode(f"{key['access_key']}:{key['secret_key']}".encode()).decode()
    return fetch(home, "/metrics", authorization=f"Basic {login}")


def send(home, body, signature):
    status, text = fetch(home, "/command", body, x_signature=signature)
    assert status == 200, text
    return json.loads(text)


def sign(home, key, *words):
    """The body of a command, and its signature."""
    fields = {"access_key": key["access_key"], "nonce": secrets.token_hex(), "words": words}
    body = json.dumps(fields | send(home, b"", "00")).encode()
    return body, hmac.digest(f"trousseau-console:{key['secret_key']}".encode(), body, "sha256").hex()


def command(home, key, *words):
    return send(home, *sign(home, key, *words))


class Person:
    """Drives the browser like a user. Finds elements by ARIA role and name, as a screen reader
    does."""

    def __init__(self, page, key):
        self.page, self.main, self.dialog = page, page.get_by_role("main"), page.get_by_role("dialog")
        page.get_by_label("Access key").fill(key["access_key"])
        page.keyboard.press("Tab")
        page.keyboard.insert_text(key["secret_key"])
        page.keyboard.press("Enter")

    def settle(self):
        self.page.evaluate("new Promise(done => setTimeout(done, 30))")
        expect(self.main).to_have_attribute("aria-busy", "false")

    def go(self, *links):
        for name in links:
            self.page.get_by_role("link", name=name, exact=True).first.click()
            self.settle()

    def do(self, action, row=None, read=(), **fields):
        """Clicks a button, fills in its dialog and confirms. Returns the result fields named in
        `read`. Stores the command that the dialog displayed in `self.command`."""
        place = self.main.get_by_role("row").filter(has_text=row) if row else self.main
        place.get_by_role("button", name=action, exact=True).click()
        for label, value in fields.items():
            self.dialog.get_by_label(label).fill(value)
        self.command = self.dialog.locator("form > code").inner_text()
        self.dialog.get_by_role("button", name=action).click()
        values = [self.dialog.get_by_label(label).input_value() for label in read]
        if read:
            self.page.keyboard.press("Escape")
        expect(self.dialog).to_have_text([])
        self.settle()
        return values

    def upload(self, name, body, kind="text/plain"):
        self.main.get_by_label("Drop files").set_input_files({"name": name, "mimeType": kind, "buffer": body})

    def sees(self, text):
        expect(self.main).to_contain_text(text)

    def examine(self, name):
        """Checks that the view fits phone and desktop screens, and passes the accessibility checks
        in both colour schemes."""
        self.page.evaluate((JAVASCRIPT / "node_modules/axe-core/axe.min.js").read_text())
        both = [(380, "dark"), (1400, "light")]
        for width, scheme in [(380, "light"), (1400, "dark"), *both] if PICTURES else both:
            self.page.set_viewport_size({"width": width, "height": 800})
            self.page.emulate_media(color_scheme=scheme)
            if PICTURES:
                self.page.screenshot(path=Path(PICTURES) / f"{name}-{width}-{scheme}.png", full_page=True)
            assert self.page.evaluate("document.documentElement.scrollWidth") <= width
            broken = self.page.evaluate("axe.run({iframes: false, preload: false})")["violations"]
            assert [(rule["id"], rule["nodes"][0]["html"]) for rule in broken] == []
