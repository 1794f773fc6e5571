"""Programs that homes run, unmodified, from Debian and PyPI. Each does one task of its users."""

import io
import json
import subprocess
import sys
import urllib.request
import wave

import pytest

from guests import archive, get, install, packages
from home import Home, free_port, wait_until

SYNAPSE = "matrix-synapse==1.163.2"


@pytest.fixture
def serve(tmp_path):
    """Installs packages and runs a script that listens at port 8000. Returns the address."""

    def serve(names, script, *words, files=None):
        address, own = f"127.0.0.1:{free_port()}", tmp_path / "own.tar"
        own.write_bytes(archive({"start": script.encode()} | (files or {})))
        options = ["--port", 8000, "--listen", address, "--wait", 240, *words]
        install(home, "app", *packages(*names.split(), "dash"), own, *options, "--", "sh", "-e", "/start")
        return address

    with Home.start() as home:
        yield serve


def test_synapse_keeps_a_message(serve, tmp_path):
    wheels = ["--python-version", "3.11", "--only-binary", ":all:", "--no-compile", "--target", tmp_path / "synapse"]
    subprocess.run([sys.executable, "-m", "pip", "install", "-q", *wheels, SYNAPSE], check=True)
    subprocess.run(["tar", "cf", "synapse.tar", "synapse"], cwd=tmp_path, check=True)
    own = b"""
enable_registration: true
enable_registration_without_verification: true
listeners: [{port: 8000, type: http, bind_addresses: [127.0.0.1], resources: [{names: [client]}]}]"""
    script = """cd /data; export PYTHONPATH=/synapse
python3 -m synapse.app.homeserver -H home.test -c home.yaml --generate-config --report-stats no
exec python3 -m synapse.app.homeserver -c home.yaml -c /own.yaml"""
    address = serve("python3", script, tmp_path / "synapse.tar", files={"own.yaml": own})

    def ask(path, token="", **body):
        query = token and f"?access_token={token}"
        return json.loads(get(address, f"_matrix/client/v3/{path}{query}", json.dumps(body).encode() if body else None))

    token = ask("register", username="member", password="secret", auth={"type": "m.login.dummy"})["access_token"]
    room = ask("createRoom", token, name="kitchen")["room_id"]
    event = ask(f"rooms/{room}/send/m.room.message", token, msgtype="m.text", body="dinner")["event_id"]
    assert ask(f"rooms/{room}/event/{event}", token)["content"]["body"] == "dinner"


def test_git_takes_a_push_and_gives_a_clone(serve, tmp_path):
    script = "git init --bare /data/r; exec git daemon --port=8000 --base-path=/data --export-all --enable=receive-pack"
    url = f"git://{serve('git', script)}/r"
    steps = f"""git init a; cd a; echo text >file; git add file; git -c user.name=a -c user.email=a@a commit -m first
git push {url} HEAD:refs/heads/work; git clone -b work {url} ../b"""
    subprocess.run(["sh", "-ec", steps], cwd=tmp_path, check=True)
    assert (tmp_path / "b/file").read_text() == "text\n"


def test_dokuwiki_saves_a_page(serve):
    script = "cd /usr/share/dokuwiki; for m in ctype xml; do set -- $@ -d extension=$m; done\n"
    script += "exec /usr/bin/php8* $@ -S 127.0.0.1:8000"
    address = serve("php-cgi dokuwiki", script, "--keep", "/var/lib/dokuwiki/data")
    get(address, "doku.php", b"id=recipes&do=save&wikitext=**soup**")
    assert "<strong>soup</strong>" in get(address, "doku.php?id=recipes")


def test_prometheus_watches_itself(serve):
    job = b"scrape_configs: [{job_name: own, scrape_interval: 1s, static_configs: [{targets: ['localhost:8000']}]}]"
    script = "exec prometheus --config.file /job --storage.tsdb.path /data --web.listen-address :8000"
    address = serve("prometheus", script, files={"job": job})
    wait_until(lambda: 'scrape_pool_targets{scrape_job="own"} 1' in get(address, "metrics"), 60, "it has a target")
    wait_until(lambda: '"1"]' in get(address, "api/v1/query?query=up"), 60, "the target is up")


def test_rclone_keeps_files_by_webdav(serve):
    address = serve("rclone", "exec rclone serve webdav /data --addr :8000")
    urllib.request.urlopen(urllib.request.Request(f"http://{address}/letter", b"dear", method="PUT")).close()
    assert get(address, "letter") == "dear"


def test_supysonic_finds_the_music_of_a_folder(serve, tmp_path):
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
