"""Migrates from a real Garage and a real MinIO by following the manual, while clients keep working.

`pytest -s` shows the time of each step."""

import http.client
import shlex
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from cluster import Writers
from home import Home, s3_client, wait_until
from other_stores import Garage, Minio
from samples import KIB, bytes_of, refused
from test_examples import blocks
from variants import long

FILES = {"style.css": 20 * KIB, "app.js": 100 * KIB, **{f"posts/{number}.html": 8 * KIB for number in range(7)}}


def follow(page, home, old, replace, switch):
    """Types the page's blocks into one shell, and calls `switch` where the text says so."""
    environment = old.tool_environment | {"PATH": f"{home.directory}/bin:{old.tool_environment['PATH']}"}
    (home.directory / "bin").mkdir()
    (home.directory / "bin/trousseau").write_text(f'#!/bin/sh\nexec {home.program} --data {home.data} "$@"\n')
    (home.directory / "bin/trousseau").chmod(0o755)
    log, pipes = home.directory / "shell.log", {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["bash", "-e", "-o", "pipefail"], cwd=home.directory, env=environment, **pipes) as shell:
        for _, script in blocks(f"docs/operations/{page}"):
            text, begin = script, time.monotonic()
            for placeholder, value in replace.items():
                text = text.replace(placeholder, value)
            print(f"eval {shlex.quote(text)} </dev/null >{log} 2>&1; echo", file=shell.stdin, flush=True)
            assert shell.stdout.readline(), script + log.read_text()
            print(f"{time.monotonic() - begin:6.1f} s until the end of: {script.splitlines()[-1]}")
            if "--read-through" in script:
                switch()
    assert "import" not in home.trousseau("status").stdout


class Clients:
    """Background clients that use the old store until `switch`."""

    def __init__(self, *clients):
        self.has_switched = threading.Event()
        self.writers = Writers(len(clients), lambda number, turn: clients[number](self.side(), turn), pause=0.05)

    def side(self):
        return "new" if self.has_switched.is_set() else "old"

    def switch(self):
        self.continue_a_while()
        self.has_switched.set()
        self.continue_a_while()

    def continue_a_while(self):
        """Each client takes ten more turns, at its own speed."""
        def fewest_turns():
            return min(now - then for now, then in zip(writers.done, before, strict=True))

        writers, before = self.writers, list(self.writers.done)
        wait_until(lambda: writers.failures or fewest_turns() >= 10, 120, lambda: f"{before} grew: {writers.done}")


class Uploader:
    """Overwrites, deletes and reads a few objects, and tracks their expected contents."""

    def __init__(self, bucket, **clients):
        self.bucket, self.clients, self.expected = bucket, clients, {}

    def __call__(self, side, turn):
        s3, key = self.clients[side], f"uploads/{turn % 7}"
        if turn % 5 == 4:
            s3.delete_object(Bucket=self.bucket, Key=key)
            self.expected.pop(key, None)
        else:
            self.expected[key] = b"%d" % turn + bytes_of(turn % 3 * 40 * KIB)
            s3.put_object(Bucket=self.bucket, Key=key, Body=self.expected[key])
        if turn % 3 == 0:
            self.check(side)

    def check(self, side):
        s3 = self.clients[side]
        keys = [one["Key"] for one in s3.list_objects_v2(Bucket=self.bucket, Prefix="uploads/").get("Contents", [])]
        assert {key: s3.get_object(Bucket=self.bucket, Key=key)["Body"].read() for key in keys} == self.expected


def content(site, path):
    return f"{path} of {site}".encode() + bytes_of(FILES.get(path, 0))


def visit(port, site, turn):
    host = [f"site-{site}.web.test", f"www.site-{site}.test"][turn % 2]
    path = ["index.html", *FILES][turn % (len(FILES) + 1)]
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as browser:
        browser.request("GET", "/" + path.replace("index.html", ""), headers={"Host": host})
        response = browser.getresponse()
        assert (response.status, response.read()) == (200, content(site, path)), (host, path)


def create_site(garage, site):
    """Creates a site in Garage, and returns its owner's key."""
    key = garage.api("CreateKey", name=f"member-{site}")
    bucket = garage.api("CreateBucket", globalAlias=f"site-{site}")["id"]
    garage.api("AddBucketAlias", bucketId=bucket, globalAlias=f"www.site-{site}.test")
    garage.api("UpdateBucket", id=bucket, body={"websiteAccess": {"enabled": True, "indexDocument": "index.html"}})
    for owner in (key["accessKeyId"], garage.access_key):
        garage.api("AllowBucketKey", bucketId=bucket, accessKeyId=owner, permissions={"read": True, "write": True})
    for path in ("index.html", *FILES):
        garage.s3.put_object(Bucket=f"site-{site}", Key=path, Body=content(site, path))
    return key["accessKeyId"], key["secretAccessKey"]


@pytest.mark.parametrize("sites", [3, long(500)])
def test_garage_with_its_sites(sites):
    with Garage() as garage, Home.start(web_domains=["web.test"]) as home:
        with ThreadPoolExecutor(2) as pool:
            keys = list(pool.map(lambda site: create_site(garage, site), range(sites)))
        ports = {"old": garage.web_port, "new": home.web_port}
        old, new = (s3_client(url, *keys[0], "garage") for url in (garage.url, home.url))
        uploader = Uploader("site-0", old=old, new=new)
        clients = Clients(uploader, lambda side, turn: visit(ports[side], turn * 7 % sites, turn))
        with clients.writers:
            follow("from-garage.md", home, garage, {"http://192.168.1.10:3900": garage.url}, clients.switch)
            garage.stop()
            clients.continue_a_while()
        print("turns of the uploader and of the visitor:", clients.writers.done)

        uploader.check("new")
        for site, key in enumerate(keys):
            for turn in range(len(FILES) + 1):
                visit(home.web_port, site, turn)
            owner = s3_client(home.url, *key, "garage")
            owner.put_object(Bucket=f"www.site-{site}.test", Key="moved")
            with refused("AccessDenied"):
                owner.put_object(Bucket=f"site-{(site + 1) % sites}", Key="moved")


def test_minio_with_a_user():
    with Minio() as minio, Home.start() as home:
        minio.s3.create_bucket(Bucket="files")
        minio.s3.put_object(Bucket="files", Key="old", Body=bytes_of(300 * KIB))
        minio.run("mc", "admin", "user", "add", "old", "application", "its-secret")
        minio.run("mc", "admin", "policy", "attach", "old", "readwrite", "--user", "application")
        old, new = (s3_client(url, "application", "its-secret", "us-east-1") for url in (minio.url, home.url))
        uploader = Uploader("files", old=old, new=new)
        clients = Clients(uploader)
        replace = {"http://192.168.1.10:9000": minio.url, "minioadmin": minio.access_key, "PASSWORD": minio.secret_key}
        with clients.writers:
            follow("from-minio.md", home, minio, replace, clients.switch)
            minio.stop()
            clients.continue_a_while()

        uploader.check("new")
        root = s3_client(home.url, minio.access_key, minio.secret_key, "us-east-1")
        assert root.get_object(Bucket="files", Key="old")["Body"].read() == bytes_of(300 * KIB)
