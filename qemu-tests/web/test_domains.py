"""Users attach their own domains after proving them by DNS, and cannot take any other name."""

import itertools
import json
import time

import pytest

from console import command
from domains import hosting
from guests import HTTPD, image, install
from home import Home, wait_until
from logins import new_user
from outside import DOMAIN
from samples import refused

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def world():
    with hosting(["--s3-domain", f"files.{DOMAIN}"]) as world:
        yield world


class SiteOwner:
    """A user with a public site, whose page is the site's name."""

    def __init__(self, home, prefix="user"):
        self.home, self.name = home, f"{prefix}{next(NUMBERS)}"
        self.session = new_user(home, self.name)
        self.s3 = home.client(self.session)
        self.site = self.publish(f"{self.name}-site")

    def publish(self, site):
        self.run("bucket", "create", site)
        self.s3.put_object(Bucket=site, Key="index.html", Body=site.encode())
        self.run("bucket", "website", site, "--public")
        return site

    def run(self, *words):
        answer = command(self.home, self.session, *words)
        assert "done" in answer, answer
        return answer["done"]

    def error(self, *words):
        answer = command(self.home, self.session, *words)
        assert "done" not in answer, answer
        return json.dumps(answer)

    def add(self, domain):
        return self.run("domain", "add", domain, "--site", self.site)["records"]

    def wait_for_certificate(self, state):
        def listed():
            return [row for row in self.run("domain", "list") if row["certificate"] == state]

        return wait_until(listed, 90, self.home.log)[0]


def aliases(world, site):
    return world.home.run_json("bucket", "info", site)["aliases"]


def test_proved_domain_serves_the_site_with_a_certificate(world):
    ana, domain = SiteOwner(world.home), "www.ana.test"
    proof, *targets = ana.add("HTTPS://WWW.Ana.test./index.html")
    assert (proof["type"], proof["name"]) == ("TXT", f"_trousseau.{domain}")
    assert targets[0] == {"type": "CNAME", "name": domain, "value": f"s3.{DOMAIN}"}
    assert ana.add(domain)[0] == proof, "repeating the command keeps the proof"

    missing = ana.error("domain", "verify", domain)
    assert "has no TXT record yet" in missing and proof["value"] in missing
    world.texts[proof["name"]] = ["<script>"]
    assert "is not a proof" in ana.error("domain", "verify", domain)
    (row,) = ana.run("domain", "list")
    assert (row["proof"], row["certificate"], aliases(world, ana.site)) == ("pending", "none", [])

    # The proof alone attaches the domain, but the CA cannot reach it yet.
    world.create_records([proof | {"value": f'"{proof["value"]}"'}])
    assert ana.run("domain", "verify", f"{domain}.")["proof"] == "verified"
    assert domain in ana.wait_for_certificate("failed")["problem"]
    world.create_records(targets)
    ana.run("domain", "verify", domain)
    assert ana.wait_for_certificate("valid")["url"] == f"https://{domain}:{world.https_port}"
    assert world.visit(domain) == (200, ana.site.encode())
    assert ana.run("domain", "verify", domain)["certificate"] == "valid"

    second = ana.publish("ana-second")
    assert ana.run("domain", "add", domain, "--site", second)["proof"] == "verified"
    assert world.visit(domain) == (200, second.encode())
    assert ana.run("domain", "remove", domain) == {"removed": domain, "site": second}
    assert world.visit(domain)[0] == 404
    assert "no domain" in ana.error("domain", "remove", domain)
    ana.add(domain)
    assert "holds another proof" in ana.error("domain", "verify", domain)


def test_longest_domain_is_proved_served_and_restored(world, tmp_path):
    # With this user's name, the domain does not fit in the name of a vault entry.
    home, ana = world.home, SiteOwner(world.home, "u" * 30)
    parent = f"{'b' * 63}.{'c' * 63}.{'d' * 56}.test"
    domain = f"xn--caf-dma{'a' * 52}.{parent}"
    assert len(domain) == 253 and "253" in ana.error("domain", "add", f"{domain}s", "--site", ana.site)
    with refused("InvalidBucketName", 400):
        home.s3.list_objects_v2(Bucket=domain)
    records = ana.add(domain)
    assert records[0]["name"] == f"_trousseau.{parent}"
    world.create_records(records)
    ana.run("domain", "verify", domain)
    assert ana.wait_for_certificate("valid")["domain"] == domain
    assert world.visit(domain) == (200, ana.site.encode())
    with refused("InvalidBucketName", 400):
        home.s3.create_bucket(Bucket=domain)

    (tmp_path / "site").mkdir()
    (tmp_path / "site/index.html").write_text("draft")
    preview = home.run_json("site", "deploy", tmp_path / "site", "--site", domain, "--preview", "1d")
    assert f"//{preview['id']}--{ana.site}.{DOMAIN}" in preview["url"]
    assert world.visit(f"{preview['id']}--{ana.site}.{DOMAIN}") == (200, b"draft")

    home.run_json("backup", tmp_path / "backup")
    with Home.start(web_domains=[]) as new:
        new.run_json("restore", tmp_path / "backup", "--with-keys")
        assert new.visit(domain, "/")[::2] == (200, ana.site.encode())
        (row,) = new.run_json("domain", "list", "--search", parent)
        assert (row["proof"], row["certificate"]) == ("verified", "valid")
    ana.run("domain", "remove", domain)
    assert world.visit(domain)[0] == 404 and ana.run("domain", "list") == []


def test_only_a_new_proof_takes_a_domain_over(world):
    seller, buyer, domain = SiteOwner(world.home), SiteOwner(world.home), "shop.test"
    world.create_records(seller.add(domain))
    seller.run("domain", "verify", domain)
    assert "do not own" in buyer.error("domain", "add", domain, "--site", seller.site)
    assert "do not own" in buyer.error("domain", "list", "--site", seller.site)
    assert "no domain" in buyer.error("domain", "remove", domain)
    assert "no domain" in buyer.error("domain", "verify", domain)
    assert buyer.run("domain", "list") == []
    records = buyer.add(domain)
    assert "holds another proof" in buyer.error("domain", "verify", domain)
    assert aliases(world, seller.site) == [domain]
    listed = world.home.run_json("domain", "list", "--search", domain)
    assert {row["user"]: row["proof"] for row in listed} == {seller.name: "verified", buyer.name: "pending"}

    world.create_records(records)
    buyer.run("domain", "verify", domain)
    assert (aliases(world, seller.site), aliases(world, buyer.site)) == ([], [domain])
    # The seller's record still exists, and no longer counts.
    assert seller.run("domain", "list") == []
    seller.add(domain)
    assert "holds another proof" in seller.error("domain", "verify", domain)


def test_long_list_shows_the_same_state_as_a_short_one(world):
    ana = SiteOwner(world.home)
    world.create_records(ana.add("listed.test"))
    ana.run("domain", "verify", "listed.test")
    row = ana.wait_for_certificate("valid")
    for number in range(50):
        world.home.run_json("domain", "add", f"host{number}.many.test", "--site", ana.site)
    listed = world.home.run_json("domain", "list", "--site", ana.site)
    assert [one["proof"] for one in listed[:-1]] == ["pending"] * 50 and listed[-1] == row


def test_shared_site_does_not_give_its_domain_away(world):
    ana, ben, domain = SiteOwner(world.home), SiteOwner(world.home), "shared.test"
    world.create_records(ana.add(domain))
    ana.run("domain", "verify", domain)
    ana.run("bucket", "share", ana.site, "--user", ben.name, "--owner")
    ben.run("domain", "add", domain, "--site", ana.site)
    assert ben.run("domain", "add", domain, "--site", ben.site)["proof"] == "pending"
    assert "holds another proof" in ben.error("domain", "verify", domain)
    assert (aliases(world, ana.site), aliases(world, ben.site)) == ([domain], [])


def test_operators_names_stay_with_the_operator(world):
    home, ana = world.home, SiteOwner(world.home)
    for own in (DOMAIN, f"s3.{DOMAIN}", f"shop.{DOMAIN}", f"a.files.{DOMAIN}"):
        assert "cluster's own names" in ana.error("domain", "add", own, "--site", ana.site)
    home.s3.create_bucket(Bucket="club.test")
    home.run_json("bucket", "alias", "add", "club.test", "www.club.test")
    for domain in ("club.test", "www.club.test"):
        world.create_records(ana.add(domain))
        assert "the operator uses" in ana.error("domain", "verify", domain)
    assert aliases(world, ana.site) == []
    assert [row["proof"] for row in home.run_json("domain", "list", "--site", "club.test")] == ["verified"] * 2


def test_user_cannot_create_a_name_that_captures_a_host(world):
    home, ana = world.home, SiteOwner(world.home)
    program = image(home.directory / "wiki.tar", HTTPD)
    install(home, "wiki", program, "--site", "notes")

    def is_reserved():
        answer = command(home, ana.session, "bucket", "create", "notes")
        if "done" in answer:
            ana.run("bucket", "delete", "notes")
        return "done" not in answer

    wait_until(is_reserved, 30, home.log)
    for name in ("www.bank.test", f"0123abcd--{ana.site}", "console", "www", "files", "notes"):
        with refused("InvalidBucketName", 400):
            ana.s3.create_bucket(Bucket=name)
        assert "name" in ana.error("bucket", "create", name)
    assert "denied" in ana.error("bucket", "alias", "add", ana.site, "www.bank.test")
    assert [bucket["Name"] for bucket in ana.s3.list_buckets()["Buckets"]] == [ana.site]
    # A key without a user can, as in earlier releases.
    plain = home.client(home.run_json("key", "create", "plain", "--create-buckets"))
    for name in ("www.bank.test", "www"):
        plain.create_bucket(Bucket=name)


def test_checks_and_domains_of_a_user_are_limited(world):
    ana = SiteOwner(world.home)
    for number in range(20):
        ana.add(f"host{number}.limit.test")
    assert "limit is 20 domains" in ana.error("domain", "add", "more.limit.test", "--site", ana.site)
    start, checks = time.monotonic(), 0
    while "too many checks" not in ana.error("domain", "verify", "host0.limit.test"):
        checks += 1
        assert checks <= 10 + (time.monotonic() - start) / 6
    assert world.outside.queried_names.count("_trousseau.host0.limit.test") == checks >= 10


def test_namesake_does_not_inherit_a_proof(world, tmp_path):
    home, ana = world.home, SiteOwner(world.home)
    add_as_operator = "domain", "add", "arranged.test", "--site", ana.site
    world.create_records(ana.add("own.test") + home.run_json(*add_as_operator)["records"])
    home.run_json("backup", tmp_path / "backup", "--bucket", ana.site)
    home.run_json("bucket", "owner", ana.site, "--none")
    home.run_json("user", "delete", ana.name)
    home.run_json("user", "invite", ana.name)
    home.run_json("restore", tmp_path / "backup", "--with-keys")
    home.run_json("bucket", "owner", ana.site, ana.name)
    for domain in "own.test", "arranged.test":
        home.trousseau("domain", "verify", domain)
    records = home.run_json(*add_as_operator)["records"]
    home.trousseau("domain", "verify", "arranged.test")
    assert aliases(world, ana.site) == []
    world.create_records(records)
    assert home.run_json("domain", "verify", "arranged.test")["proof"] == "verified"


def test_deleting_a_user_deletes_their_claims(world):
    home, ana = world.home, SiteOwner(world.home)
    ana.add("gone.test")
    home.run_json("bucket", "owner", ana.site, "--none")
    assert len(home.run_json("domain", "list", "--search", "gone.test")) == 1
    home.run_json("user", "delete", ana.name)
    assert home.run_json("domain", "list", "--search", "gone.test") == []
