"""`publish` exposes a bucket only if it succeeds, and `unpublish` ends all public access."""

import json
import os
import subprocess
import threading

import pytest

from home import wait_until
from outside import DOMAIN
from ports import free_port
from test_https import PAGE, listed, node_with_authority
from wire import Request, send


@pytest.fixture(scope="module")
def world():
    with node_with_authority() as (home, authority, _):
        key, port = home.directory / "key", str(free_port())
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
        (home.data / "ssh").mkdir(parents=True)
        (home.data / "ssh/authorized_keys").write_text(f"admin {key.with_suffix('.pub').read_text()}")
        home.arguments += ["--ssh", f"127.0.0.1:{port}"]
        options = ["-oStrictHostKeyChecking=accept-new", f"-oUserKnownHostsFile={home.directory}/known"]
        home.clients = {
            "local": [home.program, "--data", home.data],
            "ssh": ["ssh", "-F", "none", "-i", key, "-p", port, *options, "root@127.0.0.1"],
        }
        home.run()
        wait_until(lambda: listed(home).get(f"s3.{DOMAIN}", {}).get("valid_until"), 60, home.log)
        yield home, authority


def anonymous_status(home, bucket):
    return send(home.address, Request("GET", f"/{bucket}/index.html", [], {"Host": "h"}).bytes(), "GET").status


def test_failed_publish_changes_nothing(world):
    home, _ = world
    home.put("index.html", PAGE, bucket="www.elsewhere.org")
    before = home.run_json("bucket", "list", "--details")
    for bucket in "www.elsewhere.org", "new.elsewhere.org":
        assert "has no address" in home.trousseau("publish", bucket, within=120).stderr
    assert anonymous_status(home, "www.elsewhere.org") == 403
    assert home.run_json("bucket", "list", "--details") == before


@pytest.mark.parametrize("client", ["local", "ssh"])
def test_interrupted_publish_exposes_nothing(world, monkeypatch, client):
    (home, authority), ordered, interrupted = world, threading.Event(), threading.Event()

    def hold_order(_):
        ordered.set()
        interrupted.wait(30)

    monkeypatch.setattr(authority, "refuse", hold_order)
    home.put("index.html", PAGE, bucket=client)
    with subprocess.Popen([*home.clients[client], "publish", client], stdin=subprocess.DEVNULL) as command:
        assert ordered.wait(30)
        command.terminate()
    interrupted.set()
    # Orders are placed one at a time, so this command ends after the first.
    home.run_json("publish", f"after-{client}")
    assert listed(home)[f"{client}.{DOMAIN}"]["valid_until"]
    assert anonymous_status(home, client) == 403


def test_terminal_is_asked_and_unpublish_reverts(world):
    home, authority = world

    def answer(text):
        ours, theirs = os.openpty()
        with open(ours, "r+b", buffering=0) as terminal, open(theirs) as line:
            terminal.write(text)
            command = [home.program, "--data", home.data, "publish", "club"]
            subprocess.run(command, stdin=line, stdout=line, stderr=line, timeout=120)
            return terminal.read(4096).decode()

    for key in "index.html", "missing.html":
        home.put(key, PAGE, bucket="club")
    home.run_json("bucket", "website", "club", "--error", "missing.html")
    assert "2 files" in answer(b"\n")
    assert anonymous_status(home, "club") == 403
    for _ in range(2):
        answer(b"y\n")
        assert home.browse(f"club.{DOMAIN}", authority.root, "/none")[:2] == (404, PAGE)
        home.run_json("unpublish", "club")
        assert home.browse(f"club.{DOMAIN}", authority.root)[0] == anonymous_status(home, "club") == 403


def test_unpublish_closes_or_names_every_other_route(world):
    home, _ = world
    home.s3.create_bucket(Bucket="acl", ObjectOwnership="ObjectWriter")
    home.put("index.html", bucket="acl", ACL="public-read")
    for bucket, more in ("own", {}), ("lan", {"Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}}}):
        home.put("index.html", bucket=bucket)
        allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
        home.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [allow | more]}))
    for bucket in "acl", "own":
        assert anonymous_status(home, bucket) == 200
        home.run_json("unpublish", bucket)
        assert anonymous_status(home, bucket) == 403
    home.run_json("function", "allow", "own")
    for bucket, route in ("lan", "some addresses"), ("own", "function deny own"):
        done = home.trousseau("unpublish", bucket)
        assert done.returncode == 1 and route in done.stderr
