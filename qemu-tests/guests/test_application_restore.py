"""An application's data comes back from a backup, and nothing else can change its volume."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from botocore.exceptions import ClientError

from guests import app_install, image, install
from home import Home, program, wait_until
from mixed_cluster import MixedCluster
from replicated import SERVE, SHELL, findings_of, output, owner, shell_image
from scheduled_backups import PASSPHRASE, bucket_keys, wait_for_backup
from stored import RELEASE_0_3, released_program

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")

BUCKET = "trousseau-app-wiki-volume"
OPTIONS = ["--site", "wiki", "--replicated", "--disk", 128]


def run(home, script, name="wiki"):
    return output(f"127.0.0.1:{home.web_port}", script, host=f"{name}.localhost")


def write(home, day, name="wiki"):
    run(home, f"echo {day} | dd of=/srv/day conv=fsync", name)


def state(home):
    return run(home, "cat /srv/day; md5sum /srv/large")


def keys(home, prefix, bucket=BUCKET):
    return [item["Key"] for item in home.s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", [])]


def refusal(home, *args):
    result = home.trousseau(*args, within=300)
    assert result.returncode == 1, result
    return result.stdout + result.stderr


def damage_largest(packs, offset):
    with max(packs, key=lambda path: path.stat().st_size).open("r+b") as file:
        file.seek(offset)
        file.write(bytes(16))


@pytest.fixture(scope="module")
def node():
    with Home.start(web_domains=[]) as home:
        install(home, "wiki", shell_image(home.directory / "wiki.tar"), *OPTIONS)
        run(home, "dd if=/dev/urandom of=/srv/large bs=1M count=8 conv=fsync")
        yield home


@pytest.fixture(scope="module")
def monday(node):
    """A backup, and the application's state in it."""
    write(node, "monday")
    node.run_json("backup", node.directory / "usb")
    return node.directory / "usb", state(node)


def test_root_key_and_bucket_commands_cannot_change_a_volume(node):
    s3, before = node.s3, keys(node, "data/chunk/") + keys(node, "files/")
    chunk, expiry = before[0], {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
    for request in (
        partial(s3.delete_object, Key=chunk),
        partial(s3.delete_object, Key=before[-1]),
        partial(s3.put_object, Key=chunk, Body=b"x"),
        partial(s3.copy_object, Key=chunk, CopySource=f"{BUCKET}/deployment"),
        partial(s3.create_multipart_upload, Key=chunk),
        partial(s3.put_bucket_lifecycle_configuration, LifecycleConfiguration=expiry),
        partial(s3.put_bucket_versioning, VersioningConfiguration={"Status": "Enabled"}),
        s3.delete_bucket,
    ):
        with pytest.raises(ClientError, match="volume of the application wiki"):
            request(Bucket=BUCKET)
    assert s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": chunk}]})["Errors"]
    for words in ("quota", BUCKET, "--max-objects", 1), ("alias", "add", BUCKET, "other"), ("public", BUCKET, "on"):
        assert "volume of the application wiki" in refusal(node, "bucket", *words)
    assert set(before) <= set(keys(node, ""))


def test_installed_application_is_restored_and_its_data_kept(node, monday):
    usb, saved = monday
    write(node, "tuesday")
    plain = node.run_json("restore", usb)
    assert (plain["kept"], plain["versions"]) == (0, 0) and "app restore wiki" in str(plain["notes"])
    assert "differs" in refusal(node, "restore", usb, "--bucket", BUCKET)
    assert "no backup of the application" in refusal(node, "app", "restore", "wika", "--from", usb, "--yes")
    assert "cancelled" in refusal(node, "app", "restore", "wiki", "--from", usb)
    assert run(node, "cat /srv/day") == "tuesday"

    node.run_json("app", "restore", "wiki", "--from", usb, "--yes", "--watch", 0)
    assert state(node) == saved and not keys(node, ".staged/")
    node.run_json("restore", "wiki", "--at", "previous", "--yes", "--watch", 0)
    assert run(node, "cat /srv/day") == "tuesday"


@pytest.mark.parametrize("name, options", [("shaky", ["--replicated", "--disk", 128]), ("frail", ["--local"])])
def test_crash_after_a_restore_is_reported_and_the_data_kept(node, tmp_path, name, options):
    # The program dies once whenever it starts on the saved data.
    script = "httpd -p 8080 -h /www; rm /srv/fail && sync && sleep 5 && exit 1; sleep 600"
    install(node, name, shell_image(tmp_path / "a.tar", script, StopSignal="SIGKILL"), "--site", name, *options)
    run(node, "touch /srv/fail; echo saved >/srv/day; sync", name)
    node.run_json("backup", "--server", name)
    node.run_json("backup", tmp_path / "usb")
    write(node, "mistake", name)
    report = refusal(node, "app", "restore", name, "--from", tmp_path / "usb", "--yes")
    assert "is restored, but its program does not keep running" in report and "previous data is kept" in report
    assert f"{name} is running" not in report
    assert run(node, "cat /srv/day", name) == "saved"
    node.run_json("uninstall", name)


def test_install_does_not_erase_a_restored_volume(node, monday):
    usb, saved = monday
    node.run_json("uninstall", "wiki")
    node.run_json("volume", "delete", "wiki", "--yes")
    node.run_json("restore", usb)
    chunks = keys(node, "data/")
    assert "app restore wiki" in install(node, "wiki", node.directory / "wiki.tar", *OPTIONS, fails=True)
    assert keys(node, "data/") == chunks
    node.run_json("app", "restore", "wiki", "--from", usb, "--yes", "--watch", 0)
    assert state(node) == saved


def test_damaged_backup_starts_nothing_unless_accepted(node, monday, tmp_path):
    usb, saved = monday
    damaged = shutil.copytree(usb, tmp_path / "damaged")
    damage_largest(damaged.glob("packs/*/*"), 4 << 20)
    write(node, "friday")
    node.run_json("backup", tmp_path / "friday")
    assert "--accept-damage" in refusal(node, "app", "restore", "wiki", "--from", damaged, "--yes")
    assert run(node, "cat /srv/day") == "friday"
    with Home.start(web_domains=[]) as new:
        refusal(new, "restore", damaged)
        assert "incomplete" in refusal(new, "restore", "wiki", "--at", "latest", "--yes")
        new.run_json("restore", usb)
        restored = keys(new, "")
        new.run_json("restore", tmp_path / "friday")
        assert keys(new, "") == restored, "two states of the volume are mixed"
        new.run_json("restore", "wiki", "--at", "latest", "--yes", "--watch", 0)
        assert state(new) == saved
    accepted = node.run_json("app", "restore", "wiki", "--from", damaged, "--accept-damage", "--yes", "--watch", 0)
    assert "zeros" in str(accepted["warnings"]) and run(node, "cat /srv/day") == "monday"
    assert "Input/output error" in run(node, "! cat /srv/large >/dev/null")
    (finding,) = wait_until(lambda: findings_of(node, "volume-damaged"), 60, "status reports the damage")
    assert finding["parameters"]["application"] == "wiki" and finding["parameters"]["object"] not in keys(node, "data/")
    assert "object data/" in finding["what"]
    wait_until(lambda: finding in node.run_json("alerts", "show")["findings"], 60, "the damage raises an alert")
    node.run_json("app", "restore", "wiki", "--from", usb, "--yes", "--watch", 0)
    assert not findings_of(node, "volume-damaged")


@pytest.mark.long
def test_damage_is_resolved_by_deleting_the_file(tmp_path):
    with Home.start(web_domains=[]) as home:
        install(home, "wiki", shell_image(tmp_path / "wiki.tar"), *OPTIONS)
        run(home, "dd if=/dev/urandom of=/srv/large bs=1M count=8 conv=fsync")
        home.run_json("backup", backup := tmp_path / "usb")
        damage_largest(backup.glob("packs/*/*"), 4 << 20)
        result = home.run_json("app", "restore", "wiki", "--from", backup, "--accept-damage", "--yes", "--watch", 0)
        assert "earlier state" not in str(result["warnings"])
        run(home, "! cat /srv/large >/dev/null")
        (finding,) = wait_until(lambda: findings_of(home, "volume-damaged"), 60, "status reports the damage")
        assert finding["parameters"]["object"] in str(result["warnings"])
        run(home, "rm -f /srv/large; sync")
        wait_until(lambda: not findings_of(home, "volume-damaged"), 90, "the finding is resolved")


@pytest.mark.long
def test_lost_end_of_the_log_is_reported(tmp_path):
    """Uses `backup now`, because the flush of `backup create` appends small records."""
    (usb := tmp_path / "usb").mkdir()
    (config := tmp_path / "node.toml").write_text(f'[backup]\ntarget = "{usb}"\n')
    with Home.start(web_domains=[], options=["--config", str(config)]) as home:
        wait_for_backup(home, "backup_problem")
        install(home, "wiki", shell_image(tmp_path / "wiki.tar"), *OPTIONS)
        overwrite = "dd if=/dev/urandom of=/srv/file bs=40k count=1 oflag=direct conv=notrunc"
        run(home, f"{overwrite}; sync")

        def back_up():
            home.run_json("backup", "now", "--new")
            wait_for_backup(home)

        def large_newest_record():
            newest = home.s3.list_objects_v2(Bucket=BUCKET, Prefix="data/log/")["Contents"][-1]
            return newest["Size"] > 40_000 and newest["Key"]

        def attempt():
            """The new packs of a backup, unless the journal has written a later record."""
            back_up()
            packs = set(usb.glob("packs/*/*"))
            run(home, f"{overwrite}; sleep 2")
            key = large_newest_record()
            back_up()
            return key and large_newest_record() == key and set(usb.glob("packs/*/*")) - packs

        damage_largest(wait_until(attempt, 120, "a backup that adds one large record"), 20_000)
        words = "app", "restore", "wiki", "--from", usb, "--accept-damage", "--yes", "--watch", 0
        assert "earlier state" in str(home.run_json(*words)["warnings"])


def test_backup_during_an_update_has_the_previous_version(node, tmp_path):
    write(node, "sunday")
    migration = "echo migrating | dd of=/srv/day conv=fsync; echo half-migrated; sleep 5; exit 1"
    with ThreadPoolExecutor() as pool:
        update = pool.submit(install, node, "wiki", shell_image(tmp_path / "2.tar", migration), fails=True)
        wait_until(lambda: "half-migrated" in node.trousseau("logs", "wiki").stdout, 120, "the update changes the data")
        node.run_json("backup", tmp_path / "backup")
        update.result()
    with Home.start(web_domains=[]) as new:
        new.run_json("app", "restore", "wiki", "--from", tmp_path / "backup", "--yes", "--watch", 0)
        assert run(new, "cat /srv/day") == "sunday"


def test_both_kinds_return_from_an_encrypted_scheduled_backup(node, tmp_path, monkeypatch):
    install(node, "notes", node.directory / "wiki.tar", "--site", "notes", "--local")
    for name in "wiki", "notes":
        write(node, "saved", name)
    assert "app backup notes" in node.trousseau("backup", tmp_path / "early").stderr
    node.run_json("backup", "--server", "notes")
    with Home.start() as store:
        store.s3.create_bucket(Bucket="vault")
        settings = bucket_keys(store, "vault") | {"passphrase": PASSPHRASE}
        node.run_json("config", "set", *(f"backup.{key}={value}" for key, value in settings.items()))
        wait_until(lambda: "backup_target" in node.trousseau("status", "--json").stdout, 120, "the node restarts")
        wait_for_backup(node, within=120)
        for name in "wiki", "notes":
            write(node, "mistake", name)
        node.run_json("backup", "--server", "notes", "--keep", 1)
        node.run_json("app", "restore", "wiki", "--yes", "--watch", 0)
        assert not node.services()["backup-writer"]["denied"]

        (passphrase := tmp_path / "passphrase").write_text(PASSPHRASE)
        for variable, value in store.aws_variables.items():
            monkeypatch.setenv(variable, value)
        source = "--from", settings["target"], "--passphrase-file", passphrase
        node.run_json("app", "restore", "notes", *source, "--yes", "--watch", 0)
    assert [run(node, "cat /srv/day", name) for name in ("wiki", "notes")] == ["saved"] * 2
    assert not keys(node, ".staged/", "trousseau-servers")


def test_backup_and_lifecycle_rule_of_release_0_3_lose_nothing(tmp_path):
    def run_in(home, script):
        result = home.trousseau("exec", "wiki", "--", "busybox", "sh", "-c", script)
        assert result.returncode == 0, result
        return result.stdout

    with MixedCluster.of(2, builds=[released_program(RELEASE_0_3), program()]) as cluster:
        old, new = cluster
        install(old, "wiki", shell_image(tmp_path / "wiki.tar"), "--replicated", "--disk", 128)
        run_in(old, "echo monday | dd of=/srv/day conv=fsync")
        old.run_json("backup", tmp_path / "usb")
        run_in(old, "echo tuesday | dd of=/srv/day conv=fsync")
        new.run_json("app", "restore", "wiki", "--from", tmp_path / "usb", "--yes", "--watch", 0)
        owner(cluster, "wiki", 1)
        new.run_json("move", "wiki", old.name)
        assert run_in(old, "cat /srv/day") == "monday\n"

        old.run_json("uninstall", "wiki")
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}
        old.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
        assert old.stop() == 0
        old.program = program()
        cluster.restart(0).wait_until_serving()
        before = keys(old, "")
        for home in cluster:
            home.run_json("lifecycle")
        assert keys(old, "") == before


def test_unchanged_image_is_stored_and_fetched_once(tmp_path):
    size, quickly = 4 << 20, ("--yes", "--watch", 0)

    def update(file, word):
        app_install(home, "wiki", file, *OPTIONS, "--env", f"WORD={word}", "--watch", 0)

    def stored():
        return {one["Key"]: one["Size"] for one in home.s3.list_objects_v2(Bucket=BUCKET, Prefix="files/")["Contents"]}

    def fetched_bytes():
        lines = home.trousseau("metrics", "--prometheus").stdout.splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("trousseau_sent_bytes_total"))

    layers = {name: {"www/cgi-bin/sh": SHELL, "name": name.encode(), "large": os.urandom(size)} for name in "ab"}
    old, new = (image(tmp_path / f"{name}.tar", SERVE, layer, StopSignal="SIGKILL") for name, layer in layers.items())
    with Home.start(web_domains=[]) as home:
        update(old, 1)
        first = stored()
        update(old, 2)
        home.run_json("app", "rollback", "wiki", *quickly)
        update(old, 3)
        assert sum(count for key, count in stored().items() if key not in first) < 50_000
        home.run_json("backup", tmp_path / "usb")

        # The first version is gone, but the kept one needs its image. This is the only download.
        update(new, 4)
        home.run_json("app", "rollback", "wiki", *quickly)
        assert run(home, "cat /name") == "a"
        wait_until(lambda: fetched_bytes() > size, 30, "the download is counted")
        assert fetched_bytes() < 2 * size

        update(new, 5)
        update(new, 6)
        assert not first.keys() & stored().keys() and sum(stored().values()) < 2 * size
        home.run_json("app", "restore", "wiki", "--from", tmp_path / "usb", *quickly)
        assert run(home, "cat /name") == "a"

        # An update stores an unchanged image again if it has lost a block.
        earlier = home.blocks()
        update(new, 7)
        before = stored()
        for name, path in home.blocks().items():
            if name not in earlier and path.stat().st_size >= size:
                path.unlink()
        update(new, 8)
        assert sum(count for key, count in stored().items() if key not in before) > size
