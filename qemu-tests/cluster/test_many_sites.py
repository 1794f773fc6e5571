"""`apply` and `backup restore` with many sites, while a distant home serves its clients."""

import http.client
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from cluster import Writers
from home import Home
from homes import Homes
from variants import long
from wires import clients_address

WEB_PORT = 3902
TIMEOUT = 1_000
SITE = """
[bucket.{0}]
public = true
domains = ["{0}.example.org"]
website.index = "index.html"
"""


def apply_sites(node, directory, names):
    directory.mkdir()
    (directory / "cluster.toml").write_text("".join(map(SITE.format, names)))
    result = node.trousseau("apply", directory, "--yes", within=TIMEOUT)
    assert result.returncode == 0, result.stderr[-2_000:]


def visit(node, name):
    with closing(http.client.HTTPConnection(node.host, WEB_PORT, timeout=60)) as browser:
        browser.request("GET", "/", headers={"Host": f"{name}.example.org"})
        response = browser.getresponse()
        return response.status, response.read().decode()


@pytest.mark.parametrize("count", [48, long(5_000)])
def test_distant_home_serves_during_apply_and_restore(count, tmp_path, report):
    saved, declared = ([f"{kind}-{number}" for number in range(count)] for kind in ("saved", "declared"))
    with Home.start() as old, ThreadPoolExecutor(8) as pool:
        apply_sites(old, tmp_path / "old", saved)
        list(pool.map(lambda name: old.put("index.html", name.encode(), bucket=name), saved))
        assert old.trousseau("backup", "create", tmp_path / "usb", within=TIMEOUT).returncode == 0

    with Homes() as homes:
        for number in range(3):
            homes.add(f"z{number}", web=f"{clients_address(number)}:{WEB_PORT}")
        homes.apply_layout(3)
        near, _, far = homes
        apply_sites(near, tmp_path / "live", ["live"])
        near.put("index.html", b"live", bucket="live")
        # The two other homes commit without the distant one, so its copy of the registry lags.
        for other in (0, 1):
            homes.fault(other, 2, delay=0.03)
            homes.fault(2, other, delay=0.03)
        without_retries = far.client(near.ready)

        def use(number, iteration):
            without_retries.put_object(Bucket="live", Key=str(number), Body=str(iteration))
            assert without_retries.get_object(Bucket="live", Key=str(number))["Body"].read() == b"%d" % iteration
            assert visit(far, "live") == (200, "live")

        with Writers(2, use, pause=0.1) as clients:
            start = time.monotonic()
            apply_sites(near, tmp_path / "new", declared)
            applied = time.monotonic()
            result = near.trousseau("backup", "restore", tmp_path / "usb", "--with-keys", within=TIMEOUT)
            assert result.returncode == 0, result.stdout[-2_000:] + result.stderr
            report(f"apply {applied - start:.1f} s, restore {time.monotonic() - applied:.1f} s, "
                   f"beside {3 * sum(clients.done)} requests")
        assert min(clients.done) > 0
        assert len(far.run_json("bucket", "list")) == 2 * count + 1
        for name in saved[::count // 12]:
            assert visit(far, name) == (200, name)
