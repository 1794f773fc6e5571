"""Clients of the web console: one sends signed commands over HTTP, the other drives Chromium."""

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
"""A directory for screenshots of each view that a test checks."""


def console_options():
    return ["--console", f"127.0.0.1:{free_port()}"]


def fetch(home, path, body=None, **headers):
    """The status and body of a response from the web console."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    request = urllib.request.Request(home.ready["console"] + path, body, headers)
    try:
        response = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


def scrape(home, key):
    login = base64.b64encode(f"{key['access_key']}:{key['secret_key']}".encode()).decode()
    return fetch(home, "/metrics", authorization=f"Basic {login}")


def send(home, body, signature):
    status, text = fetch(home, "/command", body, x_signature=signature)
    assert status == 200, text
    return json.loads(text)


def sign(home, key, *args):
    """The body of a command, and its signature."""
    fields = {"access_key": key["access_key"], "nonce": secrets.token_hex(), "words": args}
    body = json.dumps(fields | send(home, b"", "00")).encode()
    return body, hmac.digest(f"trousseau-console:{key['secret_key']}".encode(), body, "sha256").hex()


def command(home, key, *args):
    return send(home, *sign(home, key, *args))


class ConsoleUser:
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
        scope = self.main.get_by_role("row").filter(has_text=row) if row else self.main
        scope.get_by_role("button", name=action, exact=True).click()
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

    def check_view(self, name):
        check_view(self.page, name)


def check_view(page, name):
    """Checks that the view fits phone and desktop screens, and passes the accessibility checks
    in both colour schemes."""
    page.evaluate((JAVASCRIPT / "node_modules/axe-core/axe.min.js").read_text())
    variants = [(380, "dark"), (1400, "light")]
    for width, scheme in [(380, "light"), (1400, "dark"), *variants] if PICTURES else variants:
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme)
        if PICTURES:
            page.screenshot(path=Path(PICTURES) / f"{name}-{width}-{scheme}.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        violations = page.evaluate("axe.run({iframes: false, preload: false})")["violations"]
        assert [(rule["id"], rule["nodes"][0]["html"]) for rule in violations] == []
