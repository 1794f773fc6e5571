"""The recipe `git`. The client uses Gitea's pages and API, and the real git."""

import json
import os
import re
import subprocess
import tempfile
from base64 import b64encode
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from images import add, build, conda, copied, debian, fingerprint, layer
from recipes import RecipeClient
from single_sign_on import ScriptedBrowser

ANSWERS = {}
WRITES_PER_PUSH = 10
"""A push starts Gitea's program three times, as hooks, so the other words become comments."""


def images():
    """The official image is based on Alpine, so the recipe's scripts get BusyBox's commands.
    conda-forge has no newer Gitea."""
    commands = ("awk", "find", "grep", "ln", "mkdir", "rm", "sha256sum", "sync")
    files = dict.fromkeys(commands, Path("/bin/busybox"))
    files["gitea"] = b'#!/bin/bash\nexec -a "$0" /app/gitea/gitea -c /etc/gitea/app.ini "$@"\n'

    def fill(tar):
        for name, value in files.items():
            add(tar, f"usr/local/bin/{name}", value)

    data = "/var/lib/gitea"
    archive = build(
        "docker.gitea.com/gitea:29.0.0-rootless",
        copied("gitea", {"app/gitea/gitea": conda("gitea=1.25.5") / "bin/gitea"}),
        debian("git", "curl", "gettext-base", "busybox-static"),
        layer(f"gitea-commands-{fingerprint(files)}", fill),
        command=[],
        ports=["2222/tcp", "3000/tcp"],
        volumes={data: "git", "/etc/gitea": "git"},
        users={"git": (1000, f"{data}/git")},
        environment=[f"GITEA_WORK_DIR={data}", f"GITEA_CUSTOM={data}/custom", f"HOME={data}/git", "TMPDIR=/tmp/gitea"],
        User="1000:1000",
        WorkingDir=data,
    )
    return [archive]


def basic(name, password):
    return {"Authorization": "Basic " + b64encode(f"{name}:{password}".encode()).decode()}


def submit(browser, page, url, fields):
    token = re.search(r"csrfToken: '([^']*)'", page.body.decode())[1]
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    return browser.request(url, urlencode(fields | {"_csrf": token}), form)


class Client(RecipeClient):
    @property
    def url(self):
        return self.cluster.url("git")

    def open_session(self, name, session):
        """A browser that is logged in to Gitea."""
        browser = ScriptedBrowser(self.cluster, session, self.node)
        page = browser.open(f"{self.url}/user/oauth2/trousseau")
        if page.url.endswith("/user/link_account"):  # The member has no email address.
            fields = {"user_name": name, "email": f"{name}@home.test"}
            assert submit(browser, page, f"{page.url}_signup", fields).status == 303
        else:
            assert (page.status, page.url) == (200, f"{self.url}/")
        return browser

    def log_in(self, name, session):
        browser, url = self.open_session(name, session), f"{self.url}/user/settings/applications"
        scopes = {f"scope-{scope}": f"write:{scope}" for scope in ("issue", "repository", "user")}
        submit(browser, browser.open(url), url, {"name": "laptop"} | scopes)
        token = re.search(r"flash-info.*?\b([0-9a-f]{40})\b", browser.open(url).body.decode(), re.S)[1]
        self.authorization, self.writes = basic(name, token), 0
        self.directory = tempfile.TemporaryDirectory()
        self.git("init", "--bare")
        self.repository = self.api("user/repos", {"name": "words", "private": True})["full_name"]
        self.api(f"repos/{self.repository}/issues", {"title": "Words"})

    def api(self, path, body=None, method=None):
        headers = self.authorization | {"Content-Type": "application/json"}
        body = body and json.dumps(body)
        response = self.cluster.request(f"{self.url}/api/v1/{path}", body, headers, method, self.node)
        assert response.status in (200, 201, 202, 204), (response.status, response.body)
        return json.loads(response.body or "null")

    def git(self, *arguments, within=20):
        site = urlsplit(self.url)
        settings = [
            f"http.curloptResolve={site.hostname}:{site.port or 443}:{self.cluster.address(self.node)}",
            f"http.sslCAInfo={self.cluster.outside.authorities}",
            f"http.extraHeader=Authorization: {self.authorization['Authorization']}",
            "user.name=Member",
            "user.email=member@home.test",
        ]
        command = ["git", "-C", self.directory.name, *(word for one in settings for word in ("-c", one)), *arguments]
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_TERMINAL_PROMPT": "0"}
        # Unlike Python's time limit, `timeout` also ends the helpers of git.
        command = ["timeout", str(within), *command]
        result = subprocess.run(command, env=environment, input="", capture_output=True, text=True)
        assert result.returncode == 0, (result.returncode, result.stderr)
        return result.stdout.strip()

    def push(self, text, remote=None, within=20):
        """Each word has its own branch and history, so a later push cannot hide its loss."""
        commit = self.git("commit-tree", "-m", text, self.git("mktree"))
        self.git("push", remote or f"{self.url}/{self.repository}", f"{commit}:refs/heads/{text}", within=within)

    def write(self, text):
        self.writes += 1
        if self.writes % WRITES_PER_PUSH == 1:
            self.push(text)
        else:
            self.api(f"repos/{self.repository}/issues/1/comments", {"body": text})

    def read(self):
        with tempfile.TemporaryDirectory() as clone:
            self.git("clone", "--bare", f"{self.url}/{self.repository}", clone)
            pushed = self.git("-C", clone, "for-each-ref", "--format=%(subject)").split()
        return {*pushed, *(comment["body"] for comment in self.api(f"repos/{self.repository}/issues/1/comments"))}
