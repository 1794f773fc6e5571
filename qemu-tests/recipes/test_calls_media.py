"""Two Chromium browsers with fake devices hold a call, each in its own network namespace."""

import shutil
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect, sync_playwright

import single_sign_on
from home import wait_until
from internet import Network
from outside import DOMAIN
from recipes import install
from single_sign_on import LoginCluster, ScriptedBrowser

pytestmark = pytest.mark.long

RECORD_CONNECTION = """window.RTCPeerConnection = class extends RTCPeerConnection {
    constructor(options) { super(options); window.connection = this; }
}"""
HOLD_RELAY_CANDIDATES = """{
    const add = RTCPeerConnection.prototype.addIceCandidate;
    window.release = {};
    RTCPeerConnection.prototype.addIceCandidate = async function (init) {
        const { type, priority } = new RTCIceCandidate(init);
        if (type !== "relay") return add.call(this, init);
        release[priority >>> 24 >= 2 ? "udp" : "tcp"] = () => add.call(this, init);
    };
}"""
STATISTICS = """async () => {
    if (window.connection?.connectionState !== "connected") return null;
    const report = await connection.getStats(), video = document.querySelector("video[controls]");
    const find = (type, kind) => [...report.values()].find(row => row.type === type && row.kind === kind);
    const pair = report.get(find("transport").selectedCandidatePairId);
    return {
        path: report.get(pair?.localCandidateId)?.relayProtocol ?? "direct",
        frames: video?.getVideoPlaybackQuality().totalVideoFrames ?? 0,
        sound: find("inbound-rtp", "audio")?.totalAudioEnergy ?? 0,
    };
}"""


@pytest.fixture
def networks():
    """The node's network and those of two browsers, which cannot reach each other."""
    with Network() as server, Network() as first, Network() as second:
        server.run("sysctl", "-qw", "net.ipv4.ip_forward=0", "net.ipv6.conf.all.forwarding=0")
        server.ip("address add 192.0.2.1/32 dev lo")
        for number, client in enumerate([first, second], 1):
            link, subnet = f"cable{number}", f"10.0.{number}"
            server.ip(f"link add {link} type veth peer name cable netns {client.pid}", f"link set {link} up")
            server.ip(f"route add {subnet}.0/24 dev {link} src 192.0.2.1")
            client.ip("link set cable up")
            set_address(client, f"{subnet}.2")
        yield server, first, second


def set_address(network, address):
    network.ip("address flush dev cable", f"address add {address}/24 dev cable")
    network.ip("route add default via 192.0.2.1 dev cable onlink")


@pytest.fixture
def cluster(networks, tmp_path, monkeypatch):
    monkeypatch.setattr(single_sign_on, "address", lambda node: "0.0.0.0")
    with networks[0].entered(), LoginCluster.start(tmp_path) as cluster:
        cluster.ana = cluster.member("ana", "members")
        install(cluster, "calls")
        yield cluster


@pytest.fixture
def pages(networks, cluster):
    flags = [f"--host-resolver-rules=MAP *.{DOMAIN} 192.0.2.1, MAP *.{DOMAIN}. 192.0.2.1"]
    flags += ["--ignore-certificate-errors", "--use-fake-device-for-media-stream=fps=5"]
    with sync_playwright() as playwright, ExitStack() as stack:
        pages, errors = [], []
        for network, locale in zip(networks[1:], ["en-GB", "fr-FR"], strict=True):
            launcher = network.directory / "chromium"
            launcher.write_text(f'#!/bin/sh\nexec {" ".join(network.inside)} {shutil.which("chromium")} "$@"\n')
            launcher.chmod(0o755)
            browser = stack.enter_context(playwright.chromium.launch(executable_path=launcher, args=flags))
            pages.append(page := browser.new_page(locale=locale, permissions=["camera", "microphone"]))
            page.set_default_timeout(90_000)
            page.add_init_script(RECORD_CONNECTION)
            page.on("pageerror", lambda error: errors.append(error.stack))
            page.on("console", lambda line: print(line.text))
        yield pages
        assert errors == []


def receives_media(page, path):
    def is_playing():
        before = page.evaluate(STATISTICS)
        page.wait_for_timeout(2000)
        print(after := page.evaluate(STATISTICS))
        is_on_path = before and after and before["path"] == after["path"] == path
        return is_on_path and after["frames"] > before["frames"] and after["sound"] > before["sound"] + 0.001

    wait_until(is_playing, 90, f"sound and video arrive ({path})")


def join_room(cluster, ana, guest):
    url = cluster.url("calls")
    (login := ScriptedBrowser(cluster, cluster.ana)).open(url)
    cookies = login.cookies[f"calls.{DOMAIN}"].items()
    ana.context.add_cookies([{"name": name, "value": value, "url": url} for name, value in cookies])
    ana.goto(url)
    ana.get_by_role("button", name="Open a room").click()
    ana.get_by_label("Your name").fill("Ana")
    ana.get_by_role("button", name="Join").click()
    guest.goto(ana.url)
    guest.get_by_label("Votre nom").fill("<b>Ben</b>")
    guest.get_by_role("button", name="Rejoindre").click()


def test_call_moves_to_udp_if_tcp_connects_first(networks, cluster, pages):
    for page in pages:
        page.add_init_script(HOLD_RELAY_CANDIDATES)
    join_room(cluster, *pages)
    for page in pages:
        page.wait_for_function("() => release.udp && release.tcp")
    number = [page.evaluate("connection.localDescription.type") for page in pages].index("answer")
    answerer, network = pages[number], networks[1 + number]
    rule = "ipproto udp dport 3478 prohibit"  # After `blackhole`, Chromium would close its socket.
    network.ip(f"rule add {rule}")
    for page in pages:
        page.evaluate("release.udp()")
    wait_until(lambda: (answerer.evaluate(STATISTICS) or {}).get("path") == "tcp", 10, "TCP connects")
    network.ip(f"rule delete {rule}")
    for page in pages:
        page.evaluate("release.tcp()")
    for page in pages:
        receives_media(page, "udp")


def test_call_outlasts_restarts_and_changed_networks(networks, cluster, pages):
    (server, _, guest_network), (ana, guest) = networks, pages
    join_room(cluster, ana, guest)
    for page in pages:
        receives_media(page, "udp")
    expect(ana.locator("figcaption")).to_have_text(["You", "<b>Ben</b>"])

    # Both servers lose their state, as in a failover. The guest moves to a network without UDP.
    guest.get_by_role("button", name="Caméra").click()
    cluster[0].trousseau("app", "stop", "calls", within=300).check_returncode()
    set_address(guest_network, "10.0.2.3")
    guest_network.ip("rule add ipproto udp dport 3478 blackhole")
    cluster[0].trousseau("app", "start", "calls", within=300).check_returncode()
    receives_media(guest, "tcp")
    receives_media(ana, "udp")

    guest.get_by_role("button", name="Quitter").click()
    expect(ana.locator("figcaption")).to_have_text(["You"], timeout=25_000)

    # With a route between the browsers, the call continues without the cluster.
    server.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    guest_network.ip("rule delete ipproto udp dport 3478 blackhole")
    guest.get_by_label("Votre nom").fill("Ben")
    guest.get_by_role("button", name="Rejoindre").click()
    receives_media(guest, "direct")
    cluster[0].trousseau("app", "stop", "calls", within=300).check_returncode()
    receives_media(ana, "direct")
    ana.get_by_role("button", name="Microphone").click()
    wait_until(lambda: ana.evaluate("connection.getSenders()[0].track === null"), 10, "the microphone is off")
