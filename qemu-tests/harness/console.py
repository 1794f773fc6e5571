"""Clients of the web console: one sends signed commands over HTTP, the other drives Chromium."""

import base64
import hmac
import json
import os
import re
import secrets
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, BrowserContext, Error, Route, expect, sync_playwright

from clients import JAVASCRIPT
from home import REPOSITORY, Home
from ports import free_port

PICTURES = os.environ.get("PICTURES")
"""A directory for screenshots of each view that a test checks."""
LIVE_SITE = os.environ.get("LIVE_SITE")
"""If set, Chromium gets scripts and style sheets from the source tree, without a build."""
SITE = REPOSITORY / "services/web/pages/site"
expect.set_options(timeout=60_000)


def console_options():
    return ["--console", f"127.0.0.1:{free_port()}"]


def node_fixtures(**options):
    """The fixtures `node`, which has a console and runs for a whole module, and `home`, the same
    node without extra permissions for its console. `options` are those of `Home`."""

    @pytest.fixture(scope="module")
    def node():
        with Home.start(options=[*console_options(), "--name", "attic"], **options) as home:
            yield home

    @pytest.fixture
    def home(node):
        node.run_json("config", "unset", "console.allow")
        return node

    return node, home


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
        yield playwright.chromium.launch(executable_path=Path(__file__).with_name("lean-chromium"), args=args)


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
            context.route(re.compile(r"^https?://[^/]+/[\w/-]+\.(js|css|svg)$"), serve_from_source)
        yield context
    assert errors == [], errors


def serve_from_source(route: Route) -> None:
    path = SITE / urlsplit(route.request.url).path[1:]
    return route.fulfill(path=path) if path.is_file() else route.fallback()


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
        try:
            self.page.evaluate("new Promise(done => setTimeout(done, 30))")
        except Error as error:
            # The console reloads when its session ends.
            if "Execution context was destroyed" not in error.message:
                raise
        self.wait_for_rendering()

    def wait_for_rendering(self):
        """A view that is still loading, for example after an upload, replaces the current one. That
        closes its menus and empties its fields."""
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
        self.wait_for_rendering()
        expect(button.or_(menu).first).to_be_visible()
        if not button.count():
            menu.click()
        button.first.click()

    def fill(self, **fields):
        """Fills in the dialog. `True` checks a checkbox or a radio button."""
        for label, value in fields.items():
            control = self.dialog.get_by_label(label).first
            if isinstance(value, bool):
                control.set_checked(value)
            elif control.evaluate("control => control.localName") == "select":
                control.select_option(label=value)
            else:
                control.fill(value)

    def do(self, action, row=None, read=(), **fields):
        """Clicks a button, fills in its dialog and confirms. Returns the result fields named in
        `read`. Stores the command that the dialog displayed in `self.command`; members get none."""
        self.click(action, row)
        self.fill(**fields)
        expect(self.dialog.locator("[type=submit]")).to_be_visible()
        self.command = "".join(self.dialog.locator("form .command code").all_inner_texts())
        self.dialog.locator("[type=submit]").click()
        values = [self.dialog.get_by_label(label).input_value() for label in read]
        if read:
            self.page.keyboard.press("Escape")
        expect(self.dialog).to_have_text([])
        self.settle()
        return values

    def upload(self, name, body, kind="text/plain"):
        self.click("Upload")
        self.choose("Upload files", {"name": name, "mimeType": kind, "buffer": body})

    def upload_file(self, path):
        """Much faster than `upload` for a large file."""
        self.click("Upload")
        self.choose("Upload files", path)

    def choose(self, button, files):
        """Clicks a button that opens the browser's file dialog, and selects files or a folder."""
        with self.page.expect_file_chooser() as chooser:
            self.click(button)
        assert chooser.value.element.evaluate("input => input.isConnected"), "iOS discards a detached input"
        chooser.value.set_files(files)

    def drop(self, files):
        """Drops text files, given by name, on the page's drop zone."""
        transfer = self.page.evaluate_handle(
            """files => {
              const transfer = new DataTransfer();
              for (const [name, text] of Object.entries(files)) transfer.items.add(new File([text], name));
              return transfer;
            }""",
            files,
        )
        self.main.locator(".drop").dispatch_event("drop", {"dataTransfer": transfer})

    def search(self, text):
        self.wait_for_rendering()
        self.main.get_by_role("searchbox").fill(text)
        self.settle()

    def lists(self, *names):
        """Asserts the names in the page's list."""
        expect(self.main.locator(".data-table .identity-name")).to_have_text(list(names))

    def fails(self, action, message, row=None, **fields):
        """Like `do`, for an action that must show this error."""
        self.click(action, row)
        self.fill(**fields)
        self.dialog.locator("[type=submit]").click()
        expect(self.dialog.get_by_role("alert")).to_contain_text(message)
        self.page.keyboard.press("Escape")
        self.settle()

    def sees(self, text):
        expect(self.main).to_contain_text(text)

    def check_view(self, name):
        check_view(self.page, name)


CLIPPED = """[...document.querySelectorAll(".identity-name, .badge, .tabs a, .data-table td .button")].filter(one => {
  const box = one.getBoundingClientRect(), frame = one.closest("td, .card, dialog, body").getBoundingClientRect();
  return box.width
    && (one.scrollWidth > one.clientWidth + 1 || box.right > frame.right + 1 || box.left < frame.left - 1);
}).map(one => one.textContent)"""
"""The names, badges and buttons that do not fit their place."""


def check_view(page, name):
    """Checks that the view fits phone and desktop screens, and passes the accessibility checks
    in both colour schemes."""
    if not page.evaluate("'axe' in window"):
        page.evaluate((JAVASCRIPT / "node_modules/axe-core/axe.min.js").read_text())
    variants = [(380, "dark"), (1400, "light")]
    for width, scheme in [(380, "light"), (1400, "dark"), *variants] if PICTURES else variants:
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme)
        if PICTURES:
            is_whole = not page.locator("dialog, .queue, .data-selection:visible, .data-table tr:nth-child(20)").count()
            page.screenshot(path=Path(PICTURES) / f"{name}-{width}-{scheme}.png", full_page=is_whole)
        assert page.evaluate("document.documentElement.scrollWidth") <= width
        assert page.evaluate(CLIPPED) == []
        violations = page.evaluate("axe.run({iframes: false, preload: false})")["violations"]
        assert [(rule["id"], rule["nodes"][0]["html"]) for rule in violations] == []
