"""https: S3 and web sites over TLS, with certificates from the local CA, from the operator, and
from an ACME CA."""

import http.client
import json
import socket
import ssl
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

import pytest
from botocore.exceptions import SSLError
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store

from authority import Authority
from browser import browse, connect
from cluster import Cluster
from home import Home, wait_until
from outside import DOMAIN, Outside
from ports import free_port
from samples import KIB, MIB, PART_MIN, SIZES, bytes_of
from test_website import publish

PAGE = b"<h1>hello</h1>"
CIPHERS = {
    ssl.TLSVersion.TLSv1_2: [
        "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384", "ECDHE-ECDSA-CHACHA20-POLY1305",
    ],
    ssl.TLSVersion.TLSv1_3: ["TLS_AES_128_GCM_SHA256"],
}


class HttpsHome(Home):
    """A node with https, with methods to connect to it as a client."""

    def __init__(self, *args, options=(), ports=None, **more):
        self.https_port, self.http_port = ports or (free_port(), free_port())
        addresses = ["--https", f"127.0.0.1:{self.https_port}", "--http", f"127.0.0.1:{self.http_port}"]
        super().__init__(*args, options=[*addresses, *options], **more)

    def write_root(self):
        """Exports the root certificate of the local CA as the owner would; returns the file."""
        def written():
            done = self.trousseau("certificate", "authority")
            return done.returncode == 0 and done.stdout

        root = self.directory / "root.pem"
        root.write_text(wait_until(written, 30, "the local CA is created"))
        return root

    def connect(self, host, context):
        return connect(self.https_port, host, context)

    def browse(self, host, root, path="/"):
        return browse(self.https_port, host, root, path)

    def serial(self, host, root):
        """The serial number of the host's certificate; None if a browser does not get the page."""
        with suppress(ssl.SSLError, ConnectionError):
            status, page, certificate = self.browse(host, root)
            if (status, page) == (200, PAGE):
                return certificate["serialNumber"]

    def publish(self, bucket):
        """Makes a bucket a web site with one page."""
        self.put("index.html", PAGE, bucket=bucket, ContentType="text/html")
        publish(self.s3, bucket)


@pytest.fixture(scope="module")
def home():
    with HttpsHome.start() as home:
        with home.without_restarts():
            yield home
        assert not home.alarms()


@pytest.fixture(scope="module")
def root(home):
    return home.write_root()


@pytest.fixture(scope="module")
def s3(home, root):
    return home.client(url=f"https://127.0.0.1:{home.https_port}", verify=str(root))


def test_local_ca_never_repeats_a_serial_number(home, root):
    hosts = ["nas.local", "nas.lan", "localhost", "127.0.0.1"]
    assert len({home.browse(host, root)[2]["serialNumber"] for host in hosts}) == len(hosts)


@pytest.mark.parametrize("name", [x509.DNSName("nas.local"), x509.IPAddress(ip_address("127.0.0.1"))], ids=str)
def test_local_ca_follows_the_rules_of_the_web_pki(home, root, name):
    with connect(home.https_port, str(name.value), ssl.create_default_context(cafile=root)) as tls:
        certificate = x509.load_der_x509_certificate(tls.getpeercert(binary_form=True))
    policy = PolicyBuilder().store(Store(x509.load_pem_x509_certificates(root.read_bytes())))
    assert policy.build_server_verifier(name).verify(certificate, [])[0] == certificate


def test_objects_of_all_sizes_pass_unchanged(s3):
    s3.create_bucket(Bucket="sizes")
    for size in [*SIZES, 5 * MIB + 3]:
        body = bytes_of(size)
        s3.put_object(Bucket="sizes", Key=str(size), Body=body)
        assert s3.get_object(Bucket="sizes", Key=str(size))["Body"].read() == body, size
        if size > 100:
            part = s3.get_object(Bucket="sizes", Key=str(size), Range=f"bytes=13-{size - 7}")["Body"].read()
            assert part == body[13 : size - 6], size
    upload = s3.create_multipart_upload(Bucket="sizes", Key="parts")["UploadId"]
    parts = [bytes_of(PART_MIN), bytes_of(100 * KIB)]
    done = [
        {"PartNumber": number, "ETag": s3.upload_part(
            Bucket="sizes", Key="parts", UploadId=upload, PartNumber=number, Body=part)["ETag"]}
        for number, part in enumerate(parts, 1)
    ]
    s3.complete_multipart_upload(Bucket="sizes", Key="parts", UploadId=upload, MultipartUpload={"Parts": done})
    with ThreadPoolExecutor(8) as pool:
        read = pool.map(lambda _: s3.get_object(Bucket="sizes", Key="parts")["Body"].read(), range(16))
        assert all(body == b"".join(parts) for body in read)


def test_connections_survive_small_and_large_requests(s3):
    """Over TLS, boto3 uses chunked transfer encoding. Small requests move a connection to another
    thread, and a large one moves it back."""
    s3.create_bucket(Bucket="lasting")

    def work(key):
        for size in [*[4 * KIB] * 6, 100 * KIB] * 3:
            body = bytes_of(size)
            put = s3.put_object(Bucket="lasting", Key=key, Body=body)
            got = s3.get_object(Bucket="lasting", Key=key)
            assert got["Body"].read() == body
            for response in (put["ResponseMetadata"], got["ResponseMetadata"]):
                assert (response["HTTPHeaders"].get("connection"), response["RetryAttempts"]) == (None, 0)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, "abcd"))


def test_every_version_and_cipher_works(home, root):
    for version, ciphers in CIPHERS.items():
        for cipher in ciphers:
            context = ssl.create_default_context(cafile=str(root))
            context.minimum_version = context.maximum_version = version
            if version == ssl.TLSVersion.TLSv1_2:
                context.set_ciphers(cipher)
            with home.connect("localhost", context) as client:
                assert client.cipher()[0] == cipher
                for _ in range(2):
                    client.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
                    assert client.recv(1 << 16).startswith(b"HTTP/1.1 403")


def test_bytewise_request_is_served_and_gets_close_notify(home, root):
    context = ssl.create_default_context(cafile=str(root))
    with home.connect("localhost", context) as client:
        for byte in b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n":
            client.send(bytes([byte]))
        response = b""
        while part := client.recv(1 << 16):
            response += part
        # The end of the response is authentic: without close_notify, ssl raises an error here.
        assert response.endswith(b"</Error>")


def test_policy_can_require_tls(home, s3, root):
    s3.create_bucket(Bucket="secure")
    statement = {
        "Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::secure/*",
        "Condition": {"Bool": {"aws:SecureTransport": "false"}},
    }
    s3.put_bucket_policy(Bucket="secure", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    s3.put_object(Bucket="secure", Key="a", Body=b"a")
    assert s3.get_object(Bucket="secure", Key="a")["Body"].read() == b"a"
    guest = home.run_json("key", "create", "guest")
    home.run_json("key", "allow", guest["access_key"], "--bucket", "secure", "--read")
    plain = home.client(guest)
    with pytest.raises(plain.exceptions.ClientError, match="AccessDenied"):
        plain.get_object(Bucket="secure", Key="a")
    url = s3.generate_presigned_url("get_object", Params={"Bucket": "secure", "Key": "a"})
    context = ssl.create_default_context(cafile=str(root))
    assert url.startswith("https://")
    assert urllib.request.urlopen(url, context=context, timeout=60).read() == b"a"


def test_policy_can_check_the_tls_version(home, s3, root):
    s3.create_bucket(Bucket="modern")
    s3.put_object(Bucket="modern", Key="a")
    statement = {
        "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::modern/*",
        "Condition": {"NumericGreaterThan": {"s3:TlsVersion": 1.2}},
    }
    s3.put_bucket_policy(Bucket="modern", Policy=json.dumps({"Statement": statement}))
    for version, status in ((ssl.TLSVersion.TLSv1_2, b"403"), (ssl.TLSVersion.TLSv1_3, b"200")):
        context = ssl.create_default_context(cafile=str(root))
        context.maximum_version = version
        with home.connect("localhost", context) as client:
            client.sendall(b"GET /modern/a HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert client.recv(1 << 16).split()[1] == status


def test_browsers_are_redirected_to_https(home, root):
    home.publish("led")
    assert home.browse("led.web.localhost", root)[:2] == (200, PAGE)
    with closing(http.client.HTTPConnection("127.0.0.1", home.http_port, timeout=60)) as browser:
        browser.request("GET", "/a?b=c", headers={"Host": f"led.web.localhost:{home.http_port}"})
        response = browser.getresponse()
        assert (response.status, response.headers["Location"]) == (
            301, f"https://led.web.localhost:{home.https_port}/a?b=c"
        )
    with socket.create_connection(("127.0.0.1", home.https_port), timeout=60) as mistaken:
        mistaken.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"use https://" in mistaken.recv(1 << 10)


def test_unknown_authority_and_unknown_host_are_refused(home):
    client = home.client(url=f"https://127.0.0.1:{home.https_port}")
    with pytest.raises(SSLError):
        client.list_buckets()
    trusting = ssl.create_default_context()
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
    with pytest.raises(ssl.SSLError, match="UNRECOGNIZED_NAME"):
        home.connect("nothing.example.org", trusting)


def test_custom_certificate_is_reloaded_when_its_file_changes(tmp_path):
    host = f"s3.{DOMAIN}"
    with Outside() as first, Outside() as second:
        chain, key = tmp_path / "chain.pem", tmp_path / "key.pem"
        first.write_certificate(host, chain, key)
        options = ["--certificate", chain, "--certificate", key, "--s3-domain", host]
        with HttpsHome.start(options=options) as home:
            def accepts(outside):
                return s3_responds(home, host, outside.authorities)

            wait_until(lambda: accepts(first), 30, home.log)
            assert [one["host"] for one in home.run_json("certificate", "list")] == [host]
            second.write_certificate(host, chain, key)
            # The launcher polls every 10 s. https fetches the certificate again after a minute, or
            # when it starts.
            wait_until(lambda: home.log().count("valid until") == 2, 60, home.log)
            home.run_json("restart", "https")
            wait_until(lambda: accepts(second), 30, home.log)
            chain.write_text("nonsense")
            wait_until(lambda: "no certificate found" in home.log(), 60, home.log)
            assert accepts(second)
            refused = home.trousseau("certificate", "add", "--file", chain)
            assert (refused.returncode, "no certificate" in refused.stderr) == (1, True)


def s3_responds(home, host, root):
    """Whether S3 responds to a client that trusts only this CA."""
    try:
        return home.browse(host, root)[0] == 403
    except (ssl.SSLError, ConnectionError):
        return False


def test_ca_issues_certificates_for_hosts_of_this_node():
    with Outside() as outside:
        home = HttpsHome(options=outside.options)
        with Authority(outside, home.http_port, home.https_port) as authority, home:
            home.arguments += ["--domain", DOMAIN, *authority.options]
            home.run()
            s3_host = f"s3.{DOMAIN}"
            # This needs no client request.
            wait_until(lambda: listed(home).get(s3_host, {}).get("valid_until"), 60, home.log)
            assert s3_responds(home, s3_host, authority.root)
            # The first visitors of a site wait for its certificate, and only one is ordered.
            home.publish("photos")
            host = f"photos.{DOMAIN}"
            with ThreadPoolExecutor(8) as pool:
                pages = list(pool.map(lambda _: home.browse(host, authority.root)[:2], range(8)))
            assert pages == [(200, PAGE)] * 8
            assert authority.orders() == 2
            home.put("index.html", PAGE, bucket="club", ContentType="text/html")
            published = home.run_json("publish", "club")
            assert published["reached_from_outside"]
            assert published["url"] == f"https://club.{DOMAIN}:{home.https_port}"
            assert home.serial(f"club.{DOMAIN}", authority.root)
            # Nobody can order certificates for other names.
            trusting = ssl._create_unverified_context()
            with pytest.raises(ssl.SSLError, match="UNRECOGNIZED_NAME"):
                home.connect(f"nothing.{DOMAIN}", trusting)
            assert set(listed(home)) == {s3_host, host, f"club.{DOMAIN}"}
            # A renewal that the operator requests.
            serial = home.serial(host, authority.root)
            home.run_json("certificate", "renew", host)
            wait_until(lambda: home.log().count(f"{host} is valid until") == 2, 60, home.log)
            assert authority.orders() == 4
            home.run_json("restart", "https")
            wait_until(lambda: home.serial(host, authority.root) not in (None, serial), 30, home.log)


def listed(home):
    return {one["host"]: one for one in home.run_json("certificate", "list")}


def test_closed_port_is_reported_and_the_other_one_is_used():
    with Outside() as outside:
        home = HttpsHome(options=outside.options)
        closed = free_port()
        with Authority(outside, closed, home.https_port) as authority, home:
            home.arguments += ["--domain", DOMAIN, *authority.options]
            home.run()
            host = f"s3.{DOMAIN}"
            problem = wait_until(lambda: listed(home).get(host, {}).get("problem"), 60, home.log)
            assert "did not find this cluster on port 80" in problem
            home.wait_for_status(f"{host} has no certificate: the CA did not find this cluster on port 80")
            home.wait_for_status(f" certificate renew {host}`")
            refused = home.trousseau("publish", "photos", within=120)
            assert refused.returncode == 1
            assert "is not public yet: the CA did not find this cluster on port 80" in refused.stderr
            assert "Set up port forwarding for ports 80 and 443" in refused.stderr
            # Meanwhile, a visitor gets a certificate from the local CA.
            trusting = ssl._create_unverified_context()
            home.connect(host, trusting).close()
            # The next attempt uses port 443.
            home.run_json("certificate", "renew", host)
            wait_until(lambda: listed(home)[host]["valid_until"], 60, home.log)
            assert listed(home)[host]["problem"] is None


@contextmanager
def node_with_authority(**options):
    """Yields a node that has not been started."""
    with (
        Outside() as outside,
        HttpsHome(options=outside.options) as home,
        Authority(outside, home.http_port, home.https_port, **options) as authority,
    ):
        home.arguments += ["--domain", DOMAIN, *authority.options]
        yield home, authority, outside


def wait_for_finding(home, what, remedy):
    def status():
        found = home.run_json("status")
        return any(what in one["what"] and remedy in one["do"] for one in found.get("findings", [])) and found

    found = wait_until(status, 90, lambda: home.trousseau("status").stdout)
    assert not any(host["reachable"] for host in found.get("public_hosts", []))
    return found


def test_wrong_clock_and_ca_rate_limit_are_reported():
    with node_with_authority() as (home, authority, outside):
        host, right = f"s3.{DOMAIN}", authority.front.tls
        # To the node, this is the same as a clock that is a year behind.
        authority.front.tls = outside.tls(not_before=datetime.now(UTC) + timedelta(days=365))
        home.run()
        wait_for_finding(home, "not valid at the time of this node's clock", "Set the clock")
        authority.front.tls, authority.refuse = right, lambda _: (429, "rateLimited", {"Retry-After": 3 * 86_400})
        home.run_json("certificate", "renew", host)
        status = wait_for_finding(home, "rateLimited", "rate limit is reached")
        assert status["certificates_next_try_ms"] / 1000 > (datetime.now(UTC) + timedelta(days=2)).timestamp()
        metric = "trousseau_certificates_failing{} 1"
        wait_until(lambda: metric in home.run_json("metrics", "--prometheus"), 60, metric)
        assert "accepts the next order in" in home.trousseau("certificate", "renew", host).stderr
        # A name that does not resolve to the node does not count against the rate limit.
        assert "www.elsewhere.org has no address" in home.trousseau("publish", "www.elsewhere.org", within=120).stderr
        assert len(authority.order_requests) == 1


def test_domain_limit_is_one_finding_until_a_wildcard_exists(tmp_path):
    def findings():
        return [one for one in home.run_json("status").get("findings", []) if one["kind"].startswith("certificate")]

    with node_with_authority() as (home, authority, outside):
        detail = f'too many certificates (50) already issued for "{DOMAIN}" in the last 168h0m0s'
        authority.refuse = lambda _: (429, "rateLimited", {"Retry-After": 12_000}, detail)
        home.run()
        for site in "alto", "bass", "s3":
            if site != "s3":
                home.publish(site)
            home.connect(f"{site}.{DOMAIN}", ssl._create_unverified_context()).close()
        wait_for_finding(home, "Hosts without a certificate: 3.", "50 new certificates a week")
        (finding,) = findings()
        assert "about 10 h" in finding["what"] and finding["parameters"] == {"domain": DOMAIN}
        assert "wildcard" in home.run_json("certificate", "show", f"alto.{DOMAIN}")["advice"]
        assert "wildcard" in home.trousseau("certificate", "renew", f"alto.{DOMAIN}").stderr

        outside.write_certificate(f"*.{DOMAIN}", tmp_path / "chain", tmp_path / "key")
        home.run_json("certificate", "add", "--file", tmp_path / "chain", "--file", tmp_path / "key")
        wait_until(lambda: findings() == [], 60, findings)


def test_renewal_follows_ari_and_survives_a_conflict():
    with node_with_authority() as (home, authority, _):
        authority.renew_now = 2  # after the order, and before its renewal
        authority.refuse = lambda order: "replaces" in order and (409, "alreadyReplaced", {})
        home.run()
        wait_until(lambda: authority.orders() == 2, 90, home.log)
        assert ["replaces" in order for order in authority.order_requests].count(True) == 1


def test_daily_check_changes_only_what_the_ca_wants_renewed():
    with node_with_authority() as (home, authority, _):
        home.run()
        home.publish("photos")
        early, other = f"photos.{DOMAIN}", f"s3.{DOMAIN}"
        home.run_json("certificate", "renew", early)
        wait_until(lambda: home.log().count(" is valid until") == 2, 90, home.log)
        before, requests = listed(home), authority.ari_requests
        assert datetime.fromisoformat(before[other]["next_order"]) > datetime.now(UTC) + timedelta(days=50)
        # The first round starts with the service. Only its first request gets a suggestion.
        authority.renew_now = 1
        home.restart_service("certificates")
        wait_until(lambda: listed(home)[early]["until_ms"] > before[early]["until_ms"], 90, home.log)
        assert listed(home)[other] == before[other] and authority.orders() == 3
        # The next round is a day later, also after a restart.
        home.restart_service("certificates")
        time.sleep(2)
        assert authority.ari_requests == requests + 3  # two checks, and one after the order


def test_handshake_orders_no_certificate_for_a_private_bucket():
    with node_with_authority() as (home, authority, _):
        home.run()
        for bucket in ("diary", "blocked", "open"):
            home.put("index.html", PAGE, bucket=bucket)
        home.s3.put_bucket_website(Bucket="diary", WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
        home.run_json("bucket", "public", "open", "on")
        home.run_json("bucket", "public", "blocked", "on")
        block = {"RestrictPublicBuckets": True}
        home.s3.put_public_access_block(Bucket="blocked", PublicAccessBlockConfiguration=block)
        for label in ("diary.s3", "diary", "blocked.s3", "open.s3"):
            home.connect(f"{label}.{DOMAIN}", ssl._create_unverified_context()).close()
        assert set(listed(home)) - {f"s3.{DOMAIN}"} == {f"open.s3.{DOMAIN}"}
        # The operator can order one.
        host = f"diary.s3.{DOMAIN}"
        home.run_json("certificate", "renew", host)
        wait_until(lambda: s3_responds(home, host, authority.root), 60, home.log)


MAC_KEY = "c2VjcmV0LW9mLXRoZS1leHRlcm5hbC1hY2NvdW50LS0t"


def configure_account(home, user, key=MAC_KEY):
    config = home.directory / "node.toml"
    if not config.exists():
        home.arguments += ["--config", config]
    config.write_text(
        f'[https]\nacme_email = "{user}@example.org"\nacme_eab_key_id = "home"\nacme_eab_hmac_key = "{key}"\n'
    )


@pytest.mark.long
def test_wrong_binding_is_reported_and_the_contact_is_updated():
    with node_with_authority(mac_keys={"home": MAC_KEY}) as (home, authority, _):
        host = f"s3.{DOMAIN}"
        configure_account(home, "me", MAC_KEY[::-1])
        home.run()
        wait_for_finding(home, "cannot create the ACME account", "acme_eab_hmac_key")
        for issued, user in enumerate(["me", "you"], 1):
            home.stop()
            configure_account(home, user)
            home.run().run_json("certificate", "renew", host)
            wait_until(lambda: home.log().count(f"{host} is valid until") == issued, 60, home.log)
            assert authority.contacts[-1] == f"mailto:{user}@example.org"


def test_certificate_of_another_ca_is_renewed():
    """The new CA requires external account binding."""
    with node_with_authority() as (home, staging, outside):
        host = f"s3.{DOMAIN}"
        home.run()
        wait_until(lambda: f"{host} is valid until" in home.log(), 60, home.log)
        home.stop()
        with Authority(outside, home.http_port, home.https_port, mac_keys={"home": MAC_KEY}) as production:
            configure_account(home, "me")
            # Boulder's response to a certificate that it has not issued.
            production.refuse = lambda order: "replaces" in order and (404, "malformed", {})
            home.arguments[home.arguments.index(staging.options[1])] = production.options[1]
            home.run().run_json("certificate", "renew", host)
            wait_until(lambda: home.log().count(f"{host} is valid until") == 2, 60, home.log)
            assert "replaces" in production.order_requests[0] and "replaces" not in production.order_requests[-1]
            assert s3_responds(home, host, production.root)
            assert set(production.contacts) == {"mailto:me@example.org"} and MAC_KEY not in home.log()


def test_rejected_nonces_do_not_delay_a_certificate():
    with node_with_authority() as (home, authority, _):
        authority.bad_nonces = {"sign-me-up": 3, "chalZ": 3}
        home.run()
        wait_until(lambda: listed(home).get(f"s3.{DOMAIN}", {}).get("valid_until"), 60, home.log)
        assert not any(authority.bad_nonces.values()) and "cannot get a certificate" not in home.log()


def test_certificate_expires_while_the_ca_is_unreachable():
    with node_with_authority(valid_s=20) as (home, authority, _):
        host = f"s3.{DOMAIN}"
        home.run()
        wait_until(lambda: listed(home).get(host, {}).get("valid_until"), 60, home.log)
        tls, authority.front.tls = authority.front.tls, None
        wait_for_finding(home, "has expired: the CA cannot be asked", "--acme URL")
        authority.front.tls = tls
        home.run_json("certificate", "renew", host)
        wait_until(lambda: not home.run_json("certificate", "show", host)["problem"], 60, home.log)


def test_nodes_share_certificates_and_acme_challenges():
    with Outside() as outside:
        reached = (free_port(), free_port())
        with Authority(outside, http=reached[1], https=reached[0]) as authority:
            options = [*outside.options, *authority.options, "--domain", DOMAIN]
            cluster = HttpsCluster(options)
            try:
                first = cluster.add("a")
                # The CA can reach only this node.
                cluster.ports = reached
                second = cluster.add("b")
                first.publish("photos")
                host = f"photos.{DOMAIN}"
                serial = first.serial(host, authority.root)
                assert serial
                wait_until(lambda: second.serial(host, authority.root) == serial, 60, second.log)
            finally:
                cluster.end()


class HttpsCluster(Cluster):
    def __init__(self, options):
        super().__init__()
        self.options, self.ports = options, None

    def new_home(self):
        return HttpsHome(options=self.options, ports=self.ports)
