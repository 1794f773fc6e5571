"""Popular home server programs, unmodified, from Debian and PyPI. Each performs one typical
task. qemu-tests/all runs one from Debian and one from PyPI; test_servers.py covers the `install`
options."""

import io
import json
import re
import struct
import subprocess
import urllib.request
import wave
import zlib
from urllib.parse import urlencode

import pytest

from guests import HTTPD, archive, get, image, install, minimal_packages, wheels
from home import Home, wait_until
from ports import free_port


@pytest.fixture
def node():
    with Home.start() as home:
        yield home


@pytest.fixture
def serve(node, tmp_path):
    """Installs packages and runs a script that listens on port 8000. Returns the address."""

    def serve(names, script, *args, files=None):
        address, extra = f"127.0.0.1:{free_port()}", tmp_path / "own.tar"
        extra.write_bytes(archive({"start": script.encode()} | (files or {})))
        options = ["--port", 8000, "--listen", address, "--wait", 240, "--env", "PYTHONPATH=/app", *args]
        install(node, "app", *minimal_packages(*names.split(), "dash"), extra, *options, "--", "sh", "-e", "/start")
        return address

    return serve


def restart(node):
    """Restarts the server, and waits until its new process is ready."""
    old_pid = node.pid("app")
    node.run_json("restart", "app")
    wait_until(lambda: node.pid("app") != old_pid and not node.run_json("status").get("not_ready"), 120, node.log)


def send(address, path, body, method="POST", **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    request = urllib.request.Request(f"http://{address}/{path}", body, headers, method=method)
    with urllib.request.urlopen(request, timeout=120) as response:
        return response.read()


@pytest.mark.long
def test_synapse_stores_a_message(serve):
    extra = b"""
server_name: home.test
report_stats: false
signing_key: ed25519 test AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA
macaroon_secret_key: secret
trusted_key_servers: []
database: {name: sqlite3, args: {database: /data/db}}
bcrypt_rounds: 4
enable_registration: true
enable_registration_without_verification: true
listeners: [{port: 8000, type: http, bind_addresses: [127.0.0.1], resources: [{names: [client]}]}]"""
    script = "cd /data; exec python3 -m synapse.app.homeserver -c /own.yaml"
    address = serve("python3", script, wheels("synapse"), files={"own.yaml": extra})

    def call_api(path, token="", **body):
        query = token and f"?access_token={token}"
        return json.loads(get(address, f"_matrix/client/v3/{path}{query}", json.dumps(body).encode() if body else None))

    token = call_api("register", username="member", password="secret", auth={"type": "m.login.dummy"})["access_token"]
    room = call_api("createRoom", token, name="kitchen")["room_id"]
    event = call_api(f"rooms/{room}/send/m.room.message", token, msgtype="m.text", body="dinner")["event_id"]
    assert call_api(f"rooms/{room}/event/{event}", token)["content"]["body"] == "dinner"


def test_git_accepts_a_push_and_serves_a_clone(serve, tmp_path):
    script = "git init --bare /data/r; exec git daemon --port=8000 --base-path=/data --export-all --enable=receive-pack"
    url = f"git://{serve('git', script)}/r"
    steps = f"""git init a; cd a; echo text >file; git add file; git -c user.name=a -c user.email=a@a commit -m first
git push {url} HEAD:refs/heads/work; git clone -b work {url} ../b"""
    subprocess.run(["sh", "-ec", steps], cwd=tmp_path, check=True)
    assert (tmp_path / "b/file").read_text() == "text\n"


@pytest.mark.long
def test_dokuwiki_saves_a_page(serve):
    script = "cd /usr/share/dokuwiki; for m in ctype xml; do set -- $@ -d extension=$m; done\n"
    script += "exec /usr/bin/php8* $@ -S 127.0.0.1:8000"
    address = serve("php-cgi dokuwiki", script, "--keep", "/var/lib/dokuwiki/data")
    get(address, "doku.php", b"id=recipes&do=save&wikitext=**soup**")
    assert "<strong>soup</strong>" in get(address, "doku.php?id=recipes")


@pytest.mark.long
def test_prometheus_scrapes_itself(serve):
    job = b"scrape_configs: [{job_name: own, scrape_interval: 1s, static_configs: [{targets: ['localhost:8000']}]}]"
    script = "exec prometheus --config.file /job --storage.tsdb.path /data --web.listen-address :8000"
    address = serve("prometheus", script, files={"job": job})
    wait_until(lambda: 'scrape_pool_targets{scrape_job="own"} 1' in get(address, "metrics"), 60, "it has a target")
    wait_until(lambda: '"1"]' in get(address, "api/v1/query?query=up"), 60, "the target is up")


@pytest.mark.long
def test_rclone_stores_files_over_webdav(serve):
    address = serve("rclone", "exec rclone serve webdav /data --addr :8000")
    send(address, "letter", b"dear", "PUT")
    assert get(address, "letter") == "dear"


@pytest.mark.long
def test_supysonic_finds_music_in_a_folder(serve, tmp_path):
    with wave.open(song := io.BytesIO(), "w") as sound:
        sound.setparams((1, 1, 8000, 0, "NONE", ""))
        sound.writeframes(b"a" * 8000)
    (tmp_path / "music").mkdir()
    (tmp_path / "music/lullaby.wav").write_bytes(song.getvalue())
    script = """supysonic-cli user add member -p secret
supysonic-cli folder add music /folder; supysonic-cli folder scan
exec gunicorn 'supysonic.web:create_application()'"""
    files = {"etc/supysonic": b"[base]\ndatabase_uri = sqlite:////data/db"}
    address = serve("supysonic gunicorn", script, "--folder", tmp_path / "music", "--activate", "--notify", files=files)
    assert "lullaby" in get(address, "rest/getRandomSongs.view?u=member&p=secret&c=test&v=1.9.0")


@pytest.mark.long
def test_sspwd_stores_a_password(serve, node):
    address = serve("python3", "exec python3 /app/bin/sspwd serve --port 8000 --no-browser", wheels("sspwd"))

    def post(path, **body):
        send(address, f"api/v1/{path}", json.dumps(body).encode(), Content_Type="application/json")

    post("projects", name="family", password="master password")
    post("entries?project=family", title="bank", password="open sesame")
    restart(node)
    with pytest.raises(OSError, match="401"):
        get(address, "api/v1/entries?project=family")
    post("projects/family/unlock", password="master password")
    assert [entry["password"] for entry in json.loads(get(address, "api/v1/entries?project=family"))] == ["open sesame"]


def png(side):
    """A grey square."""
    header, rows = struct.pack(">IIBBBBB", side, side, 8, 0, 0, 0, 0), (b"\0" + b"\x80" * side) * side
    chunks = [b"IHDR" + header, b"IDAT" + zlib.compress(rows), b"IEND"]
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks
    )


def test_copyparty_stores_a_photo_and_makes_its_thumbnail(serve, node):
    script = "exec python3 -m copyparty -i 127.0.0.1 -p 8000 --http-only --grid --th-size 64x48 -v /data/photos::rw"
    address = serve("python3", script, wheels("copyparty"))
    send(address, "summer/lake.png", png(640), "PUT")
    restart(node)
    assert [photo["href"] for photo in json.loads(get(address, "summer/?ls"))["files"]] == ["lake.png"]
    assert send(address, "summer/lake.png", None, "GET") == png(640)
    thumbnail = send(address, "summer/lake.png?th=j", None, "GET")
    assert re.search(rb"(?s)\A\xff\xd8.*\xff[\xc0\xc2]..\x08\0\x30\0\x40", thumbnail), "a JPEG of 64 by 48 pixels"


@pytest.mark.long
def test_papis_stores_a_document_and_finds_it_by_a_new_tag(serve, node):
    # Without --from, it would look the file up in online catalogues.
    script = """test -d /data/Documents || python3 -m papis add --batch --from yaml /lease.yaml /lease.txt
exec python3 -m papis serve --port 8000"""
    files = {"lease.txt": b"The rent is due.", "lease.yaml": b"title: Lease"}
    address = serve("python3", script, wheels("papis"), files=files)
    [document] = json.loads(get(address, "api/library/papers/document"))
    get(address, f"library/papers/document/{document['papis_id']}", b"newkey-name=tags&newkey-value=flat")
    restart(node)
    assert json.loads(get(address, "api/library/papers/document/tags:car")) == []
    [found] = json.loads(get(address, "api/library/papers/document/tags:flat"))
    file = found["files"][0].removeprefix("/data/Documents/papers/")
    assert found["title"] == "Lease" and get(address, f"library/papers/file/{file}") == "The rent is due."


@pytest.mark.long
def test_reader_fetches_a_feed_and_remembers_a_flag(serve, node, tmp_path):
    days = ("Monday", "Friday")
    items = "".join(f"<item><guid>urn:{day}</guid><title>market-{day}</title></item>" for day in days)
    feed = f'<rss version="2.0"><channel><title>Village</title>{items}</channel></rss>'
    install(node, "news", image(tmp_path / "news.tar", HTTPD, {"srv/feed.xml": feed.encode()}))
    url = "http://news:8080/feed.xml"
    script = f"""test -f /data/db || python3 -m reader --db /data/db add --update {url}
exec python3 -m reader --db /data/db web --port 8000"""
    address = serve("python3", script, wheels("reader"), "--use", "news", "--env", "READER_NO_VENDORED_FEEDPARSER=1")
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
    with browser.open(f"http://{address}/", timeout=120) as response:
        token = re.search(r'name="csrf_token"[^>]* value="(.*?)"', response.read().decode())[1]
    mark = {"csrf_token": token, "feed": url, "entry": "urn:Friday", "important": "important", "next": "/"}
    browser.open(f"http://{address}/entry-actions", urlencode(mark).encode(), timeout=120).close()
    node.run_json("withdraw", "app", "--use", "news")
    restart(node)
    assert "market-Monday" in get(address)
    assert set(re.findall(r"market-(\w+)", get(address, "?important=yes"))) == {"Friday"}
