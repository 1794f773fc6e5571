"""The recipe `calls`: access to rooms, signalling and the relay."""

import hmac
import json
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import images
from ports import free_port
from recipes import calls, install
from single_sign_on import LoginCluster, NotApproved

LINK_SECRET = "0123456789abcdef"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LoginCluster.start(tmp_path_factory.mktemp("calls")) as cluster:
        cluster.ana, port = cluster.member("ana", "members"), free_port()
        listeners = [f"--listen=127.0.0.1:{port}:relay:3478{kind}" for kind in ("", "/udp")]
        install(cluster, "calls", f"--env=RELAY_PORT={port}", f"--env=LINK_SECRET={LINK_SECRET}", *listeners)
        yield cluster


def open_room(cluster, session):
    client = calls.Client(cluster)
    client.log_in("", session)
    return client


@pytest.fixture
def room(cluster):
    return open_room(cluster, cluster.ana)


def test_only_members_open_a_room(cluster, room):
    room.write("ana")
    with pytest.raises(NotApproved):
        open_room(cluster, cluster.member("eve", "others"))
    assert cluster.request(cluster.url("calls") + "/open", "", {"Remote-Id": "1"}).status == 401


def test_changed_or_expired_link_is_refused(room):
    name, expiry, signature = room.token.split("-")
    assert int(expiry) == pytest.approx(time.time() + 30 * 86400, abs=600)
    for token in (f"{'0' * 16}-{expiry}-{signature}", f"{name}-{int(expiry) + 1}-{signature}", ""):
        assert room.post("poll", name="eve", token=token).status == 403
    for seconds, status in [(600, 200), (-1, 403)]:
        claim = f"{name}-{int(time.time()) + seconds}"
        token = f"{claim}-{hmac.digest(LINK_SECRET.encode(), claim.encode(), 'sha256').hex()[:32]}"
        assert room.post("poll", name="ben", token=token).status == status


def test_messages_stay_in_their_room(cluster, room):
    ben, ana = room.join("ben", key="ben")["id"], room.join("ana")["id"]
    other = open_room(cluster, cluster.ana)
    assert list(other.join("eve")["names"].values()) == ["eve"]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(room.join, "ana", wait=True)
        assert other.post("send", to=ana, text="from another room").status == 404
        assert room.post("send", key=ben, to=ana, text="with the public ID").status == 404
        assert room.post("send", key="ben", to=ana, text="offer").status == 200
        assert waiting.result(10)["messages"] == [{"from": ben, "text": "offer"}]


def test_rooms_and_inboxes_are_bounded(room):
    ana = room.join("ana")["id"]
    assert [room.post("poll", name="guest", key=key).status for key in "12345678"] == [200] * 7 + [429]
    room.post("leave", key="1")
    assert len(room.join("guest", key="8")["names"]) == 8
    assert [room.post("send", to=ana, text="x" * 60_000).status for _ in range(3)] == [200, 200, 429]
    assert room.post("send", to=ana, text="x" * 70_000).status == 413


def test_malformed_requests_get_client_errors(cluster, room):
    generator, values = random.Random(0), [None, 7, "", "é" * 65, [room.token], {"toString": 1}]
    for value in values:
        for field in ("token", "key", "name"):
            assert room.post("poll", **{"name": "ana", field: value}).status in (400, 403), (field, value)
        for body in (json.dumps(value), generator.randbytes(50)):
            assert cluster.request(cluster.url("calls") + "/room/poll", body).status in (400, 403), body


def test_relay_connects_only_participants(cluster, room):
    relay = room.join("ana")["relay"]

    def report(password, *options):
        command = [*images.program("coturn", "turnutils_uclient"), "-c", "-n5", f"-p{relay['port']}", *options]
        command += ["-u", relay["username"], "-w", password, "127.0.0.1"]
        return subprocess.run(command, capture_output=True, text=True, timeout=60).stdout

    assert "tot_send_msgs=10, tot_recv_msgs=10" in report(relay["credential"], "-y")
    assert "Cannot complete Allocation" in report("wrong", "-y")
    neighbour = cluster[0].trousseau("app", "exec", "calls", "--container=rooms", "--", "hostname", "-I").stdout
    assert "error 403" in report(relay["credential"], "-e", neighbour.split()[0])
