"""`[dns]` with the APIs of DNS providers: address records and wildcard certificates. Everything
runs in a network namespace that has only a loopback interface."""

import time

import pytest

from authority import Authority
from dns_providers import SECRET, Cloudflare, DuckDns, Gandi, Ovh
from home import Home, wait_until
from internet import Network
from outside import DOMAIN, Outside, WebServer
from ports import free_port
from variants import long

V4, V6 = "9.9.0.2", "2a01:9::2"
HOME = f"home.{DOMAIN}"
HOSTS = [f"*.{HOME}", f"s3.{HOME}", f"*.s3.{HOME}"]
FOREIGN = {
    (f"www.{DOMAIN}", "A", "9.9.9.1"),
    (f"s3.{HOME}", "TXT", '"a"'),
    (f"xacme-challenge.{HOME}", "TXT", '"b"'),  # In OVH's filters, `_` matches `x`.
}
"""Records that the node must keep."""


@pytest.fixture(scope="module")
def outside():
    with Network() as network, network.entered(), Outside() as outside:
        yield outside


@pytest.fixture(scope="module")
def authority(outside):
    with Authority(outside, 80, 443) as authority:
        yield authority


@pytest.fixture
def provider(request, outside):
    provider = request.param()
    for record in [*FOREIGN, (HOSTS[0], "A", "9.9.0.7"), (HOSTS[0], "A", V4), (HOSTS[1], "AAAA", "2a01:9::7")]:
        provider.add(*record)
    outside.texts = lambda host: provider.resolve(host, "TXT")
    yield provider
    assert FOREIGN.issubset(provider.records.values())


@pytest.fixture
def home(outside, authority, provider):
    """A node that has not been started."""
    name = type(provider).__name__.lower()
    with WebServer("127.0.0.1", outside.tls(), provider.respond, keep_alive=name != "gandi") as server, Home() as home:
        config = home.directory / "node.toml"
        config.write_text(
            f'[dns]\nprovider = "{name}"\n{provider.CREDENTIALS}\nzone = "{DOMAIN}"\npropagation_seconds = 1\n'
            f'url = "https://api.{DOMAIN}:{server.server_port}{provider.PATH}"\n'
        )
        home.arguments += [*outside.options, *authority.options, "--config", config, "--domain", HOME]
        home.arguments += ["--https", f"127.0.0.1:{free_port()}", "--public-address", V4]
        yield home
        assert SECRET not in home.log() and not home.alarms()


def has_records(provider, *expected):
    return all((provider.resolve(host, "A"), provider.resolve(host, "AAAA")) == expected for host in HOSTS)


@pytest.mark.parametrize("provider", [Cloudflare, long(DuckDns), long(Gandi), Ovh], indirect=True)
def test_provider_gets_addresses_and_challenges(home, provider):
    home.arguments += ["--public-address", V6]
    home.run()
    wait_until(lambda: all(f"{host} is valid until" in home.log() for host in HOSTS[::2]), 60, home.log)
    wait_until(lambda: has_records(provider, [V4], [V6]), 60, home.log)
    assert provider.resolve(f"_acme-challenge.{HOME}", "TXT") == []


@pytest.mark.parametrize("provider", [Cloudflare, DuckDns, Gandi, Ovh], indirect=True)
def test_wrong_credentials_are_reported_and_stale_records_are_deleted(home, provider):
    def status():
        home.run_json("reach")
        return home.trousseau("status").stdout

    provider.secret = "another"
    home.run()
    wait_until(lambda: "changed: the provider of the domain: it rejected the credentials" in status(), 60, status)
    provider.secret = SECRET
    assert "cannot be changed" not in status()
    assert has_records(provider, [V4], [])


@pytest.mark.long
@pytest.mark.timeout(1500)
@pytest.mark.parametrize("provider", [Cloudflare], indirect=True)
def test_failed_orders_yield_to_a_wildcard(home, outside, authority, monkeypatch, tmp_path):
    """It waits for the first retry of two orders."""

    def listed(field):
        return {row["host"]: row[field] for row in home.run_json("certificate", "list") if row["problem"]}

    monkeypatch.setattr(authority, "refuse", lambda _: (429, "rateLimited", {"Retry-After": 86_400}))
    home.run()
    wait_until(lambda: listed("problem").keys() >= set(HOSTS[::2]), 60, home.log)
    monkeypatch.setattr(authority, "refuse", lambda _: (429, "rateLimited", {"Retry-After": 1}))
    home.run_json("bucket", "create", "blog")
    home.run_json("bucket", "website", "blog", "--public")
    waiting, covered = f"blog.{HOME}", f"blog.s3.{HOME}"
    for host in waiting, covered:
        home.run_json("certificate", "renew", host)
        wait_until(lambda host=host: host in listed("problem"), 60, home.log)
    assert listed("next_order")[waiting] < listed("next_order")[HOSTS[0]]

    outside.write_certificate(HOSTS[2], tmp_path / "chain", tmp_path / "key")
    home.run_json("certificate", "add", "--file", tmp_path / "chain", "--file", tmp_path / "key")

    def has_yielded():
        time.sleep(5)
        due = listed("next_order")
        return covered not in due and due[waiting] > due[HOSTS[0]]

    wait_until(has_yielded, 1200, home.log)
