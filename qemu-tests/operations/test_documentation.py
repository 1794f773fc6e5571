"""The manual builds as a site, whose links and search work."""

import shutil
import subprocess
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from console import launch_chromium
from home import REPOSITORY


def build(repository, directory):
    return subprocess.run([sys.executable, repository / "packaging/manual", directory], capture_output=True, text=True)


@pytest.fixture
def site(tmp_path):
    """The address of the manual. Building it checks every link and anchor."""
    result = build(REPOSITORY, tmp_path)
    assert result.returncode == 0, result.stdout + result.stderr
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path / "site")) as http:
        Thread(target=http.serve_forever).start()
        yield f"http://127.0.0.1:{http.server_port}/"
        http.shutdown()


def test_search_finds_a_section_without_third_parties(site):
    with launch_chromium("--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1") as chromium:
        page, requested = chromium.new_page(), []
        page.set_default_timeout(120_000)
        page.on("request", lambda request: requested.append(request.url))
        page.goto(site, wait_until="networkidle")
        page.get_by_role("button", name="Search").first.click()
        page.get_by_role("combobox").fill("power plug")
        page.locator("a[href*='pull-a-plug']").click()
        page.wait_for_url("**/docs/tutorial.html*")
    assert [url for url in requested if not url.startswith(site)] == []


@pytest.mark.parametrize(
    ("links", "named"),
    [
        ("[a](a.md) [b](gone.md)", "gone.md"),
        ("[a](a.md#gone)", "anchor"),
        ("[a](a.md) [b](#gone)", "anchor"),
        ("", "a.md"),
    ],
)
def test_broken_link_or_unreachable_page_fails_the_build(tmp_path, links, named):
    for directory in "docs", "packaging":
        (tmp_path / directory).mkdir()
    shutil.copy(REPOSITORY / "packaging/manual", tmp_path / "packaging")
    (tmp_path / "docs/README.md").write_text(f"# Manual\n\n## Start\n\n{links}\n")
    (tmp_path / "docs/a.md").write_text("# A\n")
    result = build(tmp_path, tmp_path)
    assert result.returncode != 0 and named in result.stdout + result.stderr
