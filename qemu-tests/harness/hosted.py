"""Checks the users, the site and the application in the stored data of release 0.3.

The application `pair` has two containers. Each counts its requests in a volume, and one calls the
other at 127.0.0.1. Its snapshot was taken after the second request, and the data was saved after
the third."""

import base64

from home import wait_until
from logins import log_in
from replicated import FAILOVER_TIMEOUT
from stored import command_output, run_command

PASSWORD = "a password of release three"


def check_users(home, expected):
    for key in log_in(home, "writer", PASSWORD), expected["reader"]:  # The owner, and a member of a group.
        assert home.client(key).get_object(Bucket="minutes", Key="may.txt")["Body"].read() == b"agreed"
    assert run_command(home, "user", "info", "writer")["quota_bytes"] == 50_000_000


def check_site(home):
    """Also rolls the site back to its first deploy."""
    def visit(path):
        credentials = base64.b64encode(f"visitor:{PASSWORD}".encode()).decode()
        return home.visit("blog.localhost", path, Authorization=f"Basic {credentials}")

    assert home.visit("blog.localhost")[0] == 401
    _, headers, body = visit("/")
    assert (body, headers["X-Colour"], visit("/old")[0]) == (b"second" * 200, "blue", 301)
    run_command(home, "site", "rollback", "--site", "blog")
    assert visit("/")[2] == b"first" * 200


def next_counts(home):
    wait_until(lambda: home.visit("pair.localhost", "/peer")[0] == 200, FAILOVER_TIMEOUT, "both containers respond")
    return [int(home.visit("pair.localhost", path)[2]) for path in ("/count", "/neighbour")]


def check_application(home, expected):
    assert next_counts(home) == [4, 4]
    (service,) = (row for row in run_command(home, "services") if row["name"] == "pair")
    node = service["state"].removeprefix("on ") if service["state"].startswith("on ") else "n1"
    environment = command_output(home, "exec", "pair", "--service", "back", "--", "/env", node=node)
    assert f"SECRET={expected['generated']}" in environment.split()
