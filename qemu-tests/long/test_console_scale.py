"""The console's lists need few requests and a small document, however many users and objects there
are. CONSOLE_OBJECTS sets the number of objects."""

import json
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from console import ConsoleUser, browser_profile, command, console_options, launch_chromium
from home import Home

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

USERS = 5_000
OBJECTS = int(os.environ.get("CONSOLE_OBJECTS", "1000000"))
CONNECTIONS, PIPELINED = 32, 50
ROWS_MAX = 60


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options()) as home:
        yield home


@pytest.fixture
def operator(home):
    with launch_chromium() as chromium, browser_profile(chromium) as context:
        page = context.new_page()
        page.goto(home.ready["console"])
        yield ConsoleUser(page, home.ready)


def fill_bucket(home, bucket):
    """Stores empty objects with anonymous, pipelined requests, which are cheap to send."""
    home.s3.create_bucket(Bucket=bucket)
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    home.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": statement}))

    def put(first):
        numbers = range(first, min(first + PIPELINED, OBJECTS))
        requests = (f"PUT /{bucket}/scan-{n:07}.txt HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\n\r\n" for n in numbers)
        with socket.create_connection(("127.0.0.1", home.port), timeout=120) as stream, stream.makefile("rb") as lines:
            stream.sendall("".join(requests).encode())
            for _ in numbers:
                assert lines.readline().startswith(b"HTTP/1.1 200")
                while lines.readline().strip():
                    pass

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(put, range(0, OBJECTS, PIPELINED)))


def scroll_to(user, name):
    """Scrolls until this row appears, and checks at each step that the document stays small."""
    number = int("".join(filter(str.isdigit, name)))
    row = user.main.get_by_role("link", name=name, exact=True)
    for _ in range(100):
        user.page.evaluate("top => scrollTo(0, top)", number * 56)
        user.page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        user.settle()
        assert user.main.get_by_role("row").count() <= ROWS_MAX
        if row.count():
            return
    pytest.fail(f"{name} has not appeared")


def test_bucket_with_very_many_objects(home, operator, report):
    fill_bucket(home, "scans")
    listings = []
    operator.page.on("request", lambda request: listings.append(request.url) if "list-type" in request.url else None)
    operator.go("Buckets")
    started = time.monotonic()
    operator.go("scans")
    report(f"{OBJECTS} objects: first page in {time.monotonic() - started:.2f} s")
    assert len(listings) == 1
    scroll_to(operator, "scan-0003000.txt")
    assert len(listings) == 4
    operator.check_view("many-files")

    last, started = f"scan-{OBJECTS - 1:07}.txt", time.monotonic()
    operator.main.get_by_role("searchbox").fill(last[:-4])
    operator.lists(last)
    report(f"the last object found in {time.monotonic() - started:.2f} s")
    operator.sees("Searched 20,000 names")
    assert len(listings) == 4 + 1 + 20
    operator.search("0020500")
    operator.sees("Searched 20,000 names")
    operator.lists()
    operator.click("Continue")
    operator.lists("scan-0020500.txt")

    operator.search("")
    operator.click("Modified")
    operator.sees("entries are sorted. Search to narrow the list.")
    assert operator.main.get_by_role("row").count() <= ROWS_MAX


def test_five_thousand_users(home, operator, report):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: command(home, home.ready, "user", "invite", f"member{n:04}")["done"], range(USERS)))
    started = time.monotonic()
    operator.go("Users")
    report(f"{USERS} users: first page in {time.monotonic() - started:.2f} s")
    operator.sees("100 so far")
    scroll_to(operator, "member4990")
    operator.sees("5,000 in total")
    operator.check_view("many-users")
    operator.search("4321")
    operator.lists("member4321")
    operator.do("Suspend", row="member4321")
    expect(operator.main.get_by_role("row").nth(1)).to_contain_text("Suspended")
