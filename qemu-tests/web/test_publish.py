"""`publish` and `reach` from homes behind routers: DNS records, wildcards, tests by other members,
and visitors that one home forwards to another."""

import base64
import hashlib
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from guests import HTTPD, image, install
from home import wait_until
from internet import SECRET, SERVERS
from outside import DOMAIN, WebServer
from public_homes import PAGE, RFC_2136, home_behind_carrier_nat, public_homes
from samples import MIB, bytes_of


def wait_until_reachable(home):
    wait_until(lambda: home.run_json("reach")["hosts"][0]["reachable"], 90, lambda: home.trousseau("reach").stdout)
    home.wait_for_status(" is reachable: n")


def assert_diagnosis(home, what, remedy):
    """After `reach`, `status` must name the cause and the remedy, and must not say "reachable"."""

    def conclusive_status():
        status = home.trousseau("status").stdout
        return (what in status or "Some checks have not finished" not in status) and status

    home.run_json("reach")
    status = wait_until(conclusive_status, 60, "the checks of `status` finish")
    assert what in status and remedy in status and "is reachable" not in status, status


def test_home_without_a_domain_is_published_at_its_address(report):
    with public_homes() as homes:
        home = homes.add_home()
        published = homes.publish(home)
        report(f"published in {published['seconds']:.1f} s")
        assert published["url"] == "https://9.9.0.2/photos/index.html" and published["reached_from_outside"]
        wait_until(lambda: homes.fetch(published["url"]) == PAGE, 30, home.log)
        assert homes.authority.order_requests[-1]["profile"] == "shortlived"
        assert not home.run_json("publish", "photos")["reached_from_outside"], "an old certificate proves nothing"
        # A new address, with the challenge on port 443.
        home.stop()
        home.router.restart("9.9.0.77")
        home.arguments = [word for word in home.arguments if word not in ("--http", "0.0.0.0:80")]
        url = home.run().run_json("publish", "photos")["url"]
        assert "9.9.0.77" in url
        wait_until(lambda: homes.fetch(url) == PAGE, 30, home.log)


def test_member_in_another_zone_finds_each_cause():
    with public_homes() as homes:
        records = homes.internet.set_records
        records("*.a", "9.9.0.2")
        home = homes.add_home("a", listen="[::]")
        assert_diagnosis(home, "is not tested", "member with public https in another zone")
        homes.add_home(listen="[::]")
        router = home.router
        wait_until_reachable(home)
        for addresses, what, remedy in [
            ([], "has no address", "Set its record"),
            ([SERVERS], f"resolves to {SERVERS}, which is not the address of a running node", "Set its record"),
            ([router.node], f"resolves to {router.node}, which is not", "Set its record"),
            ([f"10.0.0.{last}" for last in range(60)], "resolves to 10.0.0.", "Set its record"),  # needs TCP
            ([router.public, "2a01:9::1"], "has an AAAA record, 2a01:9::1, that points to no", "remove this record"),
            ([router.node_v6], "has IPv6 only", "Add an A record"),
        ]:
            records("*.a", *addresses)
            assert_diagnosis(home, what, remedy)
        records("*.a", router.public, router.node_v6)
        wait_until_reachable(home)
        router.block(443, 80)
        assert_diagnosis(home, "Port 443 of 9.9.0.2 accepts no connection", "Set up port forwarding")
        router.block(80)
        assert_diagnosis(home, "Port 80 of 9.9.0.2 is blocked", "ask your ISP")
        router.restart("9.9.0.77")
        assert_diagnosis(home, f"has changed, and s3.a.{DOMAIN} still resolves to 9.9.0.2", "[dns] in node.toml")
        records("*.a", router.public)
        wait_until_reachable(home)


def test_domain_and_name_server_of_the_cluster_reach_a_new_home(tmp_path):
    (settings := tmp_path / "settings.toml").write_text(f'[https]\ndomains = ["club.{DOMAIN}"]\n{RFC_2136}')
    with public_homes() as homes:
        first = homes.add_home()
        first.run_json("config", "apply", "--cluster", settings)
        url = homes.publish(first)["url"]
        second = homes.add_home()
        first.run_json("node", "trust", second.name)
        wait_until(lambda: homes.internet.records("photos.club") == ["9.9.0.2", "9.9.0.3"], 120, second.log)
        wait_until(lambda: homes.fetch("--connect-to", "::9.9.0.3:", url) == PAGE, 90, second.log)
        wait_until(lambda: "dns.key" in second.trousseau("config", "show", "--json").stdout, 90, second.log)
        assert SECRET not in second.trousseau("config", "show").stdout + second.log()


def test_site_and_renewals_continue_when_one_of_three_homes_is_lost(report):
    with public_homes() as homes:
        first, second, _ = (homes.add_home("club", RFC_2136) for _ in range(3))
        homes.apply_layout(3)
        internet, authority = homes.internet, homes.authority
        published = homes.publish(second)
        report(f"published in {published['seconds']:.1f} s")
        assert published["reached_from_outside"] and homes.fetch(published["url"]) == PAGE
        wait_until(lambda: internet.records("any.s3.club") == ["9.9.0.2", "9.9.0.3", "9.9.0.4"], 60, first.log)
        wait_until(
            lambda: second.run_json("certificate", "show", f"photos.s3.club.{DOMAIN}")["valid_until"], 60, first.log
        )
        read_with_clients(homes, published["url"])
        wait_until(lambda: all(one["if_lost"]["sites"] == "work" for one in second.run_json("overview")["homes"]), 90,
                   lambda: second.trousseau("overview").stdout)
        first.kill_tree()
        wait_until(lambda: internet.records("photos.club") == ["9.9.0.3", "9.9.0.4"], 90, second.log)
        wait_until(lambda: homes.fetch(published["url"]) == PAGE, 60, second.log)
        wildcard, before = f"*.club.{DOMAIN}", authority.orders()
        until_ms = second.run_json("certificate", "show", wildcard)["until_ms"]
        wait_until(lambda: second.trousseau("certificate", "renew", wildcard).returncode == 0, 60, second.log)
        wait_until(lambda: second.run_json("certificate", "show", wildcard)["until_ms"] > until_ms, 60, second.log)
        assert authority.orders() == before + 1 and internet.records("_acme-challenge.club", "TXT") == []
        wait_until_reachable(second)


@pytest.mark.long
def test_public_name_of_an_application_survives_the_loss_of_its_home(tmp_path):
    with public_homes() as homes:
        first, second, _ = (homes.add_home("club", RFC_2136) for _ in range(3))
        homes.apply_layout(3)
        script = f"echo started >>/srv/starts; sync; {HTTPD}"
        install(first, "notes", image(tmp_path / "notes.tar", script), "--site", "notes")
        url = f"https://notes.club.{DOMAIN}/starts"
        wait_until(lambda: homes.fetch(url) == "started\n", 90, first.log)
        first.kill_tree()
        wait_until(lambda: homes.internet.records("notes.club") == ["9.9.0.3", "9.9.0.4"], 90, second.log)
        wait_until(lambda: homes.fetch(url) == "started\n" * 2, 60, second.log)


def read_with_clients(homes, url):
    """aws-cli, rclone with the bucket in the host name, and Chromium accept the certificates."""
    client, root, key = homes.internet.client, homes.authority.root, homes[0].ready
    login = [f"AWS_ACCESS_KEY_ID={key['access_key']}", f"AWS_SECRET_ACCESS_KEY={key['secret_key']}"]
    endpoint, aws = f"https://s3.club.{DOMAIN}", Path(sys.executable).with_name("aws")
    assert (
        client(*login, aws, "--ca-bundle", root, "--endpoint-url", endpoint, "s3", "cp", "s3://photos/index.html", "-")
        == PAGE
    )
    remote = f":s3,provider=AWS,env_auth,endpoint='{endpoint}':photos/index.html"
    assert client(*login, "rclone", "--ca-cert", root, "cat", remote) == PAGE
    store = homes.internet.directory / ".pki/nssdb"
    store.mkdir(parents=True)
    client("certutil", "-d", f"sql:{store}", "-A", "-t", "C,,", "-n", "test", "-i", root)
    assert PAGE in client(
        "chromium", "--headless", "--no-sandbox", "--disable-background-networking", "--dump-dom", url
    )


def test_home_behind_carrier_nat_is_reached_through_another(tmp_path):
    with public_homes() as homes:
        home, url = home_behind_carrier_nat(homes)
        large = tmp_path / "large"
        large.write_text(bytes_of(4 * MIB).hex())
        s3 = home.client(url=f"https://s3.a.{DOMAIN}")
        assert (
            homes.fetch("-fT", large, s3.generate_presigned_url("put_object", {"Bucket": "photos", "Key": "large"}))
            == ""
        )
        with ThreadPoolExecutor(4) as pool:
            copies = pool.map(lambda _: hashlib.sha256(homes.fetch(f"{url}/large").encode()).digest(), range(4))
        assert set(copies) == {hashlib.sha256(large.read_bytes()).digest()}
        # More visitors than one connection between the nodes carries.
        crowd = ["--http1.1", "--parallel", "--parallel-immediate", "--parallel-max", "150", "--connect-timeout", "50"]
        assert homes.fetch(*crowd, f"{url}/?[1-300]") == PAGE * 300
        assert homes.fetch("--parallel", "-w", "%{http_version}", f"{url}/?[1-9]").replace(PAGE, "") == "2" * 9
        assert SERVERS in home.trousseau("logs", "--requests").stdout
        assert "photos" not in homes[1].trousseau("logs", "--requests").stdout
        assert not [one["name"] for node in homes for one in node.run_json("caps") if one["alarm"]]
        risk = "Visitors reach the cluster only at the public address of n1."
        wait_until(lambda: risk in home.trousseau("status").stdout, 60, lambda: home.trousseau("status").stdout)
        assert home.run_json("status")["offline"] == []
        with home.paused("reach"):  # Its responses are late, as on a saturated uplink.
            homes[1].run_json("reach")
            time.sleep(3)  # `https` reads the routes each second.
            assert homes.fetch(url) == PAGE
        home.kill("https")
        wait_until(lambda: homes.fetch(url) == PAGE, 60, home.log)


def test_dyndns_follows_the_address_and_wrong_logins_are_reported():
    changes, password = [], "another"

    def provider(request, _):
        if base64.b64decode(request.headers["Authorization"].split()[1]).decode() != f"me:{password}":
            return 200, {}, b"badauth"
        changes.append(parse_qs(urlsplit(request.path).query))
        return 200, {}, b"good"

    with public_homes() as homes, WebServer(SERVERS, homes.outside.tls(), provider) as server:
        url = f"https://dyndns.{DOMAIN}:{server.server_port}/nic/update"
        home = homes.add_home("a", f'[dns]\nurl = "{url}"\nuser = "me"\npassword = "open sesame"\n')
        assert_diagnosis(home, "check `user` and `password`", "Correct [dns]")
        password = "open sesame"
        assert_diagnosis(home, "updates have stopped", " restart names`")
        assert not changes
        home.restart_service("names")
        for address in ("9.9.0.2", None, "9.9.0.77"):
            home.router.restart(address)
            home.run_json("reach")
        assert changes == [{"hostname": [f"a.{DOMAIN}"], "myip": [address]} for address in ("9.9.0.2", "9.9.0.77")]
        other = homes.add_home("b", RFC_2136.replace(SECRET, "d3Jvbmc="))
        assert_diagnosis(other, "rejected `key`", "Correct [dns]")
        assert password not in home.log()
