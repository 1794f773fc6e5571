"""`export`, `plan` and `apply`: on one node, and from a laptop to rebuild a cluster of three."""

import json
import os
import re
import shutil
import subprocess
import tomllib
from contextlib import contextmanager

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster
from console import console_options
from guests import app_install, archive, minimal_packages
from home import Home, wait_until
from laptop import Laptop
from logins import log_in, new_user
from ports import free_port
from replicated import SHELL, append_and_sync, output, shell_image

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers and volumes need root")

MATCHES = "The cluster matches the directory.\n"
PLAIN = ["busybox", "httpd", "-f", "-p", "8081"]
COMPOSE = """\
services:
  web:
    image: shell:1
    environment: {TOKEN: "${TOKEN}", MAIL: "${MAIL}", OWN_PASSWORD: "${OWN_PASSWORD}"}
    volumes: ["./conf:/conf:ro"]
    depends_on: [db]
    stop_signal: SIGKILL
  db:
    image: shell:1
    stop_signal: SIGKILL
"""
DECLARED = """\
[app.wiki]
sources = ["compose.yaml", "images.tar"]
site = ["wiki=web:8080"]
internet_for = ["web"]
bucket = ["web=photos"]
watch = 0
env.TOKEN = { secret = "token" }
files.".env" = { secret = "dotenv" }

[bucket.photos]
max_size = "5GB"
domains = ["photos.example.net"]
groups.board = ["read"]

[key.frame]
access_key = "GKframe"
secret_key = { secret = "frame" }
buckets.photos = ["read"]

[group.board]
members = ["ana"]

[settings.s3]
hosts = ["s3.example.org"]

[[rule]]
from = "wiki/db"
never = "outside:internet"

[[rule]]
from = "everybody"
never = "bucket:photos"
"""
SECRETS = 'token = "hush-token"\ndotenv = "MAIL=hush-mail"\nframe = "hush-frame-0123456789"\n'


def write_project(directory):
    (directory / "conf").mkdir(parents=True)
    (directory / "conf/motto").write_text("hello")
    (directory / "compose.yaml").write_text(COMPOSE)
    shell_image(directory / "images.tar", name="shell:1")
    return directory


def in_wiki(home, script):
    return output(f"127.0.0.1:{home.web_port}", script, host="wiki.localhost")


class Directory:
    def __init__(self, home, path):
        self.home, self.path, self.secrets = home, path / "home", path / "secrets.toml"
        self.file = write_project(self.path / "apps/wiki").parents[1] / "cluster.toml"
        self.file.write_text(DECLARED)
        self.secrets.write_text(SECRETS)

    def edit(self, old, new):
        assert old in self.file.read_text()
        self.file.write_text(self.file.read_text().replace(old, new))

    def run(self, command, *options, status=0):
        result = self.home.trousseau(command, self.path, *options, within=300)
        text = result.stderr + result.stdout
        print(text)
        assert result.returncode == status and "hush" not in text
        return text

    def apply(self, *options):
        return self.run("apply", "--yes", "--secrets", self.secrets, *options)


class TestOneNode:
    @pytest.fixture(scope="class")
    @staticmethod
    def node():
        with Home.start(web_domains=[], options=console_options()) as home:
            home.client(new_user(home, "ana")).create_bucket(Bucket="diary")
            yield home

    @pytest.fixture
    def directory(self, node, tmp_path):
        return Directory(node, tmp_path)

    def test_interrupted_apply_continues(self, node, directory):
        assert 'cluster.toml:17: the secret "frame" needs a value' in directory.run("plan", status=1)
        command = [node.program, "--data", node.data, "apply", directory.path, "--yes", "--secrets", directory.secrets]
        with subprocess.Popen(command, env={"XDG_RUNTIME_DIR": directory.path.parent}) as process:
            wait_until(lambda: "photos" in node.trousseau("bucket", "list").stdout, 120, "apply has begun", 0.05)
            process.kill()
        assert "+ wiki/web gains: reach outside:internet" in directory.apply()
        assert directory.apply() == directory.run("plan", "--check") == MATCHES
        assert in_wiki(node, "echo $TOKEN $MAIL $(cat /conf/motto)") == "hush-token hush-mail hello"
        directory.file.write_text(DECLARED, encoding="utf-8-sig", newline="\r\n")
        assert directory.run("plan", "--check") == MATCHES

    def test_mistake_or_broken_rule_changes_nothing(self, node, directory):
        directory.apply()
        for old, new, expected in [
            ('["web"]', '["web", "db"]', ":26: refused, because wiki/db must never reach outside:internet"),
            ("watch = 0", 'connect = "example.org:25"', ":26: refused"),
            ('max_size = "5GB"', "public = true", ":30: refused"),
            ("outside:internet", "outside:internt", ":26: the rule names"),
            ('["web"]', '["wbe"]', ":4: --internet: there is no container"),
            ("watch = 0", 'memory = "lots"', ":6: invalid value"),
            ("watch = 0", "memroy = 5", ":6: unknown key"),
            ("watch = 0", 'use = "wiki"', ":6: the applications use each other"),
            ("hosts =", "hots =", ":24: "),
            ("[group.board]", "[bucket.diary]\n[group.board]", ":20: diary: another bucket, a user"),
        ]:
            directory.file.write_text(DECLARED.replace(old, new) + "[bucket.early]\n")
            assert f"cluster.toml{expected}" in directory.run("apply", "--yes", status=1)
        directory.file.write_text(DECLARED + "[bucket.early]\n")
        (directory.path / "apps/wiki/compose.yaml").write_text(COMPOSE + "    privileged: true\n")
        assert "line 11" in directory.run("apply", "--yes", status=1)
        assert "early" not in node.trousseau("bucket", "list").stdout

    def test_plan_shows_rights_and_becomes_outdated(self, node, directory):
        directory.apply()
        directory.edit('internet_for = ["web"]\n', "")
        directory.edit('board = ["read"]', 'board = ["read", "write"]')
        (directory.path / "apps/wiki/images.tar").unlink()
        plan = json.loads(directory.run("plan", "--json", "--check", status=1))
        assert plan["restarts"] == ["app wiki"]
        assert {(one["who"], one["gained"], one["right"]) for one in plan["rights"]} == {
            ("wiki/web", False, "reach outside:internet"),
            ("group board", True, "write to bucket photos"),
            ("user ana", True, "write to bucket photos"),
        }
        node.run_json("key", "role", "frame", "inspect")
        assert "outdated" in directory.run("apply", "--plan", plan["id"], status=1)
        assert node.run_json("caps", "--can", "wiki/web", "outside:internet")["can"]
        directory.run("apply", "--plan", json.loads(directory.run("plan", "--json"))["id"])
        assert not node.run_json("caps", "--can", "wiki/web", "outside:internet")["can"]
        assert directory.run("plan", "--check") == MATCHES

    def test_secrets_rotate(self, node, directory):
        directory.apply()
        generated = in_wiki(node, "echo $OWN_PASSWORD")
        directory.secrets.write_text(SECRETS.replace("hush", "hush2"))
        directory.apply()
        assert in_wiki(node, "echo $TOKEN $MAIL $OWN_PASSWORD") == f"hush2-token hush2-mail {generated}"
        node.client({"access_key": "GKframe", "secret_key": "hush2-frame-0123456789"}).list_objects(Bucket="photos")
        with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
            node.client({"access_key": "GKframe", "secret_key": "hush-frame-0123456789"}).list_objects(Bucket="photos")

    def test_generated_key_gets_its_policy(self, node, directory):
        policy = json.dumps({"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::notes"}})
        directory.file.write_text(f"[bucket.notes]\n[key.clerk]\nrole = 'inspect'\npolicy = '{policy}'")
        text = directory.apply()
        assert '+ key clerk gains: Action "s3:*"' in text and "+ key clerk gains: the role inspect" in text
        key = {f"{kind}_key": value for kind, value in re.findall(r"(access|secret) key  (\S+)", text)}
        assert node.client(key).list_objects_v2(Bucket="notes")["KeyCount"] == 0
        assert json.loads(directory.run("plan", "--json"))["changes"] == []
        directory.edit("[bucket.notes]", "[key.script]\nbuckets.notes = ['read']\n[bucket.notes]")
        (key,) = node.run_json("apply", directory.path, "--yes")["generated_keys"]
        assert node.client(key).list_objects_v2(Bucket="notes")["KeyCount"] == 0
        node.run_json("key", "delete", key["name"])

    def test_only_prune_removes_and_data_stays(self, node, directory):
        directory.apply()
        node.put("cat", b"meow", "photos")
        in_wiki(node, "echo kept > /srv/page")
        node.run_json("bucket", "share", "diary", "--group", "board", "--read")
        directory.file.write_text("")
        assert directory.apply().endswith("Nothing to apply.\n")
        directory.run("plan", "--check", status=1)
        directory.apply("--prune")
        kept = json.loads(directory.run("plan", "--json", "--prune"))["kept"]
        assert [line.split(":")[0] for line in kept] == ["group board", "bucket photos"]
        directory.file.write_text(DECLARED)
        directory.apply()
        assert (node.get("cat", "photos"), in_wiki(node, "cat /srv/page")) == (b"meow", "kept")

    def test_options_of_an_image_survive_an_export(self, node, tmp_path):
        image = shell_image(tmp_path / "box.tar", StopSignal="SIGKILL")
        options = "--memory 100 --cpu 50 --keep /var/a --connect mail.example.org:25 --idle 90s --env A=hush"
        app_install(node, "box", image, *options.split(), "--cache", "/var/b", "--listen", f"127.0.0.1:{free_port()}")
        app_install(node, "plain", image, "--single-user", "--port", 8081, "--use", "box", "--", *PLAIN)
        directory = Directory(node, tmp_path)
        assert "replaces nothing" in directory.run("export", status=1)
        shutil.rmtree(directory.path)
        assert "outside" in directory.run("export", "--secrets", directory.path / "s.toml", status=1)
        assert "copy box.tar" in directory.run("export")
        assert directory.run("plan", "--check") == MATCHES
        directory.edit('connect = ["mail.example.org:25"]', "watch = 0")
        shutil.copy(image, directory.path / "apps/plain")
        directory.edit('"8081"]', '"8081", "-v"]\nwatch = 0')
        assert "- plain loses: reach outside:host" in directory.run("apply", "--yes")
        assert directory.run("plan", "--check") == MATCHES


class Homes(Cluster):
    def new_home(self):
        return Home(web_domains=[], options=console_options())


@contextmanager
def cluster_of_three(laptop, name, directory):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    with Homes() as cluster:
        for number, address in enumerate(addresses):
            laptop.authorize(data := directory / f"{name}{number}")
            cluster.add(f"z{number}", data, ssh=address)
        cluster.apply_layout(3)
        laptop.add(name, *addresses)
        yield cluster


def sql(home, statement):
    return output(f"127.0.0.1:{home.web_port}", f"sqlite3 /data/db '{statement}'", host="sql.localhost").split()


def objects(home):
    buckets = ["photos", "flyers", "diary"]
    versions = [(name, one) for name in buckets for one in home.s3.list_object_versions(Bucket=name)["Versions"]]
    return [(name, one["Key"], home.get(one["Key"], name, VersionId=one["VersionId"])) for name, one in versions]


def fill(laptop, home):
    """Uses only the ordinary commands. Returns an access key."""
    home.client(new_user(home, "ana")).create_bucket(Bucket="diary")
    key = laptop.json("key", "create", "frame")
    (write_project(laptop.home / "wiki") / ".env").write_text("MAIL=hush-mail\n")
    for line in [
        "bucket create photos", "bucket create flyers", "bucket website flyers --public",
        "bucket alias add flyers www.example.net", "bucket quota photos --max-size 5GB", "user group create board",
        "user group add board ana", "bucket share photos --group board --read",
        "key allow frame --bucket photos --read", "bucket share flyers --user ana --write",
        "config set --cluster webhooks.chat=http://127.0.0.1:9/hush",
        "app install wiki/compose.yaml wiki/images.tar --site wiki=web:8080 --bucket web=photos --disk 128"
        " --env TOKEN=hush-token --yes",
    ]:
        laptop.json(*line.split())
    (laptop.home / "shell.tar").write_bytes(archive({"www/cgi-bin/sh": SHELL}))
    options = "--name db --port 8080 --site sql --disk 128 --yes -- busybox httpd -f -p 8080 -h /www"
    laptop.json("app", "install", *minimal_packages("sqlite3", "busybox-static"), "shell.tar", *options.split())
    sql(home, "create table if not exists numbers as select value n from generate_series(1, 1000)")
    in_wiki(home, append_and_sync("$OWN_PASSWORD", "page"))
    home.s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
    for bucket in ["photos", "photos", "flyers", "diary"]:
        for size in [10, 300_000]:
            home.put(f"file-{size}", os.urandom(size), bucket)
    return key


@pytest.mark.long
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_laptop_rebuilds_a_cluster_of_three(tmp_path, is_interrupted):
    laptop = Laptop(tmp_path)
    directory, secrets = laptop.home / "home", laptop.home / "secrets.toml"
    (laptop.home / "passphrase").write_text("open sesame\n")
    target = ["usb", "--passphrase-file", "passphrase"]
    with cluster_of_three(laptop, "old", tmp_path) as old:
        key = fill(laptop, old[0])
        saved, password = objects(old[0]), in_wiki(old[0], "cat /srv/page")
        laptop.json("export", "home", "--secrets", secrets)
        assert laptop.run("plan", "home", "--check").stdout == MATCHES
        laptop.json("bucket", "public", "photos", "on")  # The directory has the last word.
        sql(old[0], "insert into numbers select 1001 except select n from numbers")  # Its commit is not synced.
        created = laptop.run("backup", "create", *target)
        assert created.returncode == 0 and "may lack" not in created.stderr, created

    exported = "".join(path.read_text() for path in directory.rglob("*") if path.is_file())
    print(exported)
    assert not any(value in exported for value in ["hush", password, *tomllib.loads(secrets.read_text()).values()])
    assert secrets.stat().st_mode & 0o777 == 0o600
    secrets.write_text(secrets.read_text() + 'webhooks-chat = "http://127.0.0.1:9/hush"\n')
    # `apply` installs wiki. The packages of db are lost, so it comes from the backup.
    shutil.copy(laptop.home / "wiki/images.tar", directory / "apps/wiki")

    with cluster_of_three(laptop, "new", tmp_path) as new:
        applied = laptop.run("apply", "home", "--secrets", secrets, input="y\n")
        assert applied.returncode == 1 and "Waiting: app db" in applied.stdout, applied.stderr
        assert in_wiki(new[1], "echo $TOKEN $MAIL; ls /srv") == "hush-token hush-mail"
        laptop.json("backup", "create", *target)  # as a schedule in the settings would
        if is_interrupted:
            streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            with laptop.start("backup", "restore", *target, **streams) as restore:
                assert any(b"the data of wiki with" in line for line in restore.stdout)
        restored = laptop.json("backup", "restore", *target)
        assert (restored["applications"], restored["withheld"]) == (["db", "wiki"], [])
        assert len({one["node"] for one in new[0].run_json("placement")["applications"]} - {None}) == 2
        plan = laptop.run("plan", "home", "--secrets", secrets, "--check")
        assert (plan.returncode, plan.stdout) == (0, MATCHES), plan.stderr

        assert len(laptop.json("key", "list", "--search", "server-wiki")) == 1
        assert objects(new[2]) == saved
        assert sql(new[2], "select n from numbers order by n") == [str(n) for n in range(1, 1002)]
        assert in_wiki(new[1], "cat /srv/page; echo $OWN_PASSWORD").split() == [password, password]
        session = log_in(new[1], "ana")
        for credentials, bucket in [(session, "diary"), (session, "photos"), (key, "photos")]:
            assert new[1].client(credentials).list_objects_v2(Bucket=bucket)["KeyCount"] == 2
        assert new[2].visit("www.example.net", "/file-10")[0] == 200

        # The cluster is now in use.
        in_wiki(new[0], append_and_sync("later", "page"))
        laptop.json("key", "delete", "frame")
        assert "frame" in str(laptop.json("backup", "restore", *target, "--backup", restored["backup"])["withheld"])
        assert in_wiki(new[0], "tail -1 /srv/page") == "later"
