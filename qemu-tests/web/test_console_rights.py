"""The web console returns nothing without a signature, and gives each key only what it is
authorized for."""

import gzip
import json
import re
import urllib.request

import pytest

from console import SITE, command, console_options, fetch, scrape, send, sign
from home import REPOSITORY, Home
from variants import long

REFERENCE = (REPOSITORY / "docs/reference/command-line.md").read_text()  # generated from the definitions
HIDDEN = ["findings", "signed", "help", "server upload"]
ALIASES = re.findall(r"`([^`]+)` \|$", REFERENCE.partition("## Aliases")[2], re.MULTILINE)
COMMANDS = [name.split() for name in re.findall(r"^### `(.+)`", REFERENCE, re.MULTILINE) + ALIASES + HIDDEN]


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options()) as home, home.without_restarts():
        home.put("secret", b"x")
        yield home


def test_unsigned_requests_get_only_static_files(home):
    for file in SITE.rglob("*.*"):
        path = f"/{file.relative_to(SITE)}".removesuffix("index.html")
        assert fetch(home, path) == (200, file.read_text().replace("{S3}", home.url))
    for path in ("/home/secret", "/../Cargo.toml", "/command", "/views/"):
        assert fetch(home, path)[0] == 404
    assert fetch(home, "/metrics")[0] == 401
    for body in (b"\xff", b" " * 40_000):
        assert fetch(home, "/command", body, x_signature="00")[0] == 400
    assert not any(home.run_json("caps", "--can", "pages", to)["can"] for to in ("metadata", "block-store", "network"))


def test_files_are_compressed_and_revalidated(home):
    request = urllib.request.Request(home.ready["console"] + "/app.js", headers={"accept-encoding": "br, gzip"})
    with urllib.request.urlopen(request) as response:
        assert gzip.decompress(response.read()) == (SITE / "app.js").read_bytes()
    assert response.headers["cache-control"] == "no-cache"
    assert fetch(home, "/app.js", if_none_match=response.headers["etag"]) == (304, "")
    assert fetch(home, "/ui.js", if_none_match=response.headers["etag"])[0] == 200


def test_incomplete_commands_and_help_do_not_crash_the_service(home):
    groups = {args[0] for args in COMMANDS if len(args) > 1}
    assert "key" in groups
    key = home.run_json("key", "create", "without-rights")
    for group in groups:
        for rest in [], ["--help"], ["-h"]:
            assert command(home, key, group, *rest).keys() == {"denied", "coded"}


@pytest.mark.parametrize("every_combination", [False, long(True)])
def test_invalid_and_unprivileged_keys_can_run_no_command(home, every_combination):
    """The short variant tries all arguments only with the key that passes authentication."""
    outsider = home.run_json("key", "create", f"outsider-{every_combination:d}")
    arguments = [[], ["home"], ["home/secret"], ["home", "on"]]
    assert len(COMMANDS) > 50
    for fields in {"secret_key": "wrong"}, {"access_key": "unknown"}, outsider:
        key = home.ready | fields
        assert scrape(home, key)[0] == 401
        for args in COMMANDS:
            for rest in arguments if every_combination or fields is outsider else arguments[:1]:
                assert command(home, key, *args, *rest).keys() == {"denied", "coded"}, args


def test_signature_is_valid_once_and_for_one_command(home):
    body, signature = sign(home, home.ready, "status")
    assert "denied" in send(home, body.replace(b"status", b"members"), signature)
    assert send(home, body, signature)["done"]["ready"]
    assert send(home, body, signature.upper())["denied"] == "this signature was used already"


def test_role_change_applies_to_the_next_command(home):
    key = home.run_json("key", "create", "watch")
    for role, reads, changes in (("inspect", True, False), ("admin", True, True), ("none", False, False)):
        home.run_json("key", "role", "watch", role)
        assert (scrape(home, key)[0] == 200, "done" in command(home, key, "first-key")) == (reads, changes)


def test_owner_manages_only_their_own_bucket(home, tmp_path):
    owner = home.run_json("key", "create", "owner", "--create-buckets")
    home.client(owner).create_bucket(Bucket="own")
    friend = command(home, owner, "bucket", "key", "add", "own", "root", "--write")["done"]
    assert re.fullmatch("@own:root:[0-9a-f]{8}", friend["name"])
    home.client(friend).put_object(Bucket="own", Key="gift")
    assert command(home, friend, "bucket", "info", "own")["done"]["objects"] == 1
    for key, args in (
        (friend, "bucket public own on"), (friend, "bucket key add own more"), (friend, "explain own/gift"),
        (owner, "bucket quota own --none"), (owner, "bucket key add home own"), (owner, "explain s3://home/secret"),
    ):
        assert "denied" in command(home, key, *args.split()), args
    home.run_json("key", "allow", friend["name"], "--bucket", "home", "--read")
    assert "has other rights" in command(home, owner, "bucket", "key", "remove", "own", "root")["failed"]
    policy = tmp_path / "policy.json"
    policy.write_text('{"Statement": {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}}')
    home.run_json("key", "policy", "owner", "--file", policy)
    assert "denied" in command(home, owner, "bucket", "public", "own", "on"), "a policy replaces its rights"


def test_explain_hides_outsiders_from_a_key_without_a_role(home, tmp_path):
    owner = home.run_json("key", "create", "nosy", "--create-buckets")
    outsider = home.run_json("key", "create", "bystander")
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::nosy/*"}
    statement["Principal"] = {"AWS": outsider["access_key"]}
    home.client(owner).create_bucket(Bucket="nosy")
    home.client(owner).put_bucket_policy(Bucket="nosy", Policy=json.dumps({"Statement": statement}))
    assert "bystander" in [row["who"] for row in home.run_json("explain", "nosy/a")]
    rows = {row["who"]: row["access_key"] for row in command(home, owner, "explain", "nosy/a")["done"]}
    assert "bystander" not in rows and {"nosy", "others"} <= set(rows) and not any(rows.values())

    del statement["Principal"]
    (tmp_path / "policy").write_text(json.dumps({"Statement": statement}))
    home.run_json("key", "policy", "bystander", "--file", tmp_path / "policy")
    rows = {row["who"]: row["can_read"] for row in command(home, owner, "explain", "nosy/a")["done"]}
    assert rows["bystander"] == "yes", "the owner sees whom an operator has admitted"
