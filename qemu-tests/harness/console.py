"""Clients of the web console: one sends signed commands over HTTP, the other drives Chromium."""

import base64
import hmac
import json
import os
import re
import secrets
import shutil
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Browser, BrowserContext, Route, expect, sync_playwright

from clients import JAVASCRIPT
from home import REPOSITORY, free_port

PICTURES = os.environ.get("PICTURES")
"""A directory for screenshots of each view that a test checks."""
LIVE_SITE = os.environ.get("LIVE_SITE")
"""If set, Chromium gets the console's files from the source tree, so a change needs no build."""
SITE = REPOSITORY / "services/web/pages/site"
expect.set_options(timeout=60_000)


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


def sign(home, key, *args, **input):
    """The body of a command, and its signature."""
    fields = {"access_key": key["access_key"], "nonce": secrets.token_hex(), "words": args, **input}
    body = json.dumps(fields | send(home, b"", "00")).encode()
    return body, hmac.digest(f"trousseau-console:{key['secret_key']}".encode(), body, "sha256").hex()


def command(home, key, *args, **input):
    """The answer to a command. `input=TEXT` is the content of its file."""
    return send(home, *sign(home, key, *args, **input))


def result(home, key, *args, **input):
    """The result of a command that must succeed."""
    answer = command(home, key, *args, **input)
    assert "done" in answer, answer
    return answer["done"]


@contextmanager
def launch_chromium(*args: str) -> Iterator[Browser]:
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=args)


@contextmanager
def browser_profile(chromium: Browser, **options: Any) -> Iterator[BrowserContext]:
    """A browser with empty storage. Fails the test if a script throws an error, if the page
    violates its Content-Security-Policy, or if injected text runs as a script."""
    errors: list[str | None] = []
    defaults: dict[str, Any] = {"locale": "en-GB", "ignore_https_errors": True, "reduced_motion": "reduce"}
    with chromium.new_context(**defaults | options) as context:
        context.set_default_timeout(60_000)
        context.on("weberror", lambda event: errors.append(event.error.stack))
        context.on("console", lambda line: errors.append(line.text) if "Content Security Policy" in line.text else None)
        context.on("dialog", lambda dialog: errors.append(dialog.message))
        context.on("dialog", lambda dialog: dialog.dismiss())
        if LIVE_SITE:
            context.route(re.compile(r"^https?://[^/]+/([\w/-]+\.(js|css|svg))?(#.*)?$"), serve_from_source)
        yield context
    assert errors == [], errors


def serve_from_source(route: Route) -> None:
    path = SITE / urlsplit(route.request.url).path[1:]
    if path.is_file():
        return route.fulfill(path=path)
    if path != SITE:
        return route.fallback()
    # The node's page has the headers, and the addresses in its first tag.
    response = route.fetch()
    tag = re.search("<html .*data-s3.*>", response.text())
    if not tag:
        return route.fulfill(response=response)
    page = re.sub("<html .*>", tag[0], (SITE / "index.html").read_text())
    return route.fulfill(response=response, body=page)


class ConsoleUser:
    """Drives the browser like a user. Finds elements by ARIA role and name, as a screen reader
    does."""

    def __init__(self, page, key=None):
        """Logs in with `key`, if there is one."""
        self.page, self.main, self.dialog = page, page.get_by_role("main"), page.get_by_role("dialog")
        if key:
            self.log_in(key)

    def log_in(self, key):
        page = self.page
        page.get_by_role("button", name="Access key", exact=True).click()
        page.get_by_label("Access key").fill(key["access_key"])
        page.keyboard.press("Tab")
        page.keyboard.insert_text(key["secret_key"])
        page.keyboard.press("Enter")

    def settle(self):
        self.page.evaluate("new Promise(done => setTimeout(done, 30))")
        expect(self.page.locator("[aria-busy=true]")).to_have_count(0)

    def go(self, *links):
        for name in links:
            self.page.get_by_role("link", name=name, exact=True).first.click()
            self.settle()

    def click(self, name, row=None):
        """Clicks a button of the page or of a row. Opens the menu if the button is in it."""
        scope = self.main.get_by_role("row").filter(has_text=row) if row else self.main
        button = scope.get_by_role("button", name=name, exact=True)
        menu = scope.get_by_role("button", name=re.compile("^Actions for " if row else "^More actions"))
        expect(button.or_(menu).first).to_be_visible()
        if not button.count():
            menu.click()
        button.first.click()

    def fill(self, **fields):
        """Fills in the dialog. `True` checks a checkbox or a radio button."""
        for label, value in fields.items():
            control = self.dialog.get_by_label(label)
            if isinstance(value, bool):
                control.set_checked(value)
            elif control.evaluate("control => control.localName") == "select":
                control.select_option(label=value)
            else:
                control.fill(value)

    def do(self, action, row=None, read=(), **fields):
        """Clicks a button, fills in its dialog and confirms. Returns the result fields named in
        `read`. Stores the command that the dialog displayed in `self.command`."""
        self.click(action, row)
        self.fill(**fields)
        self.command = self.dialog.locator("form .command code").inner_text()
        self.dialog.locator("[type=submit]").click()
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
            is_whole = not page.locator("dialog, .data-table[aria-busy] tr:nth-child(20)").count()
            page.screenshot(path=Path(PICTURES) / f"{name}-{width}-{scheme}.png", full_page=is_whole)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        violations = page.evaluate("axe.run({iframes: false, preload: false})")["violations"]
        assert [(rule["id"], rule["nodes"][0]["html"]) for rule in violations] == []
