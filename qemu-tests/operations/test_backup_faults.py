"""Backups and restores with damaged files, unmounted disks, interruptions, and nodes in use."""

import http.client
import json
import os
import random
import shutil
import signal
import subprocess
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from botocore.exceptions import ClientError

from home import Home, wait_until, wait_until_passes
from samples import bytes_of


@pytest.fixture(scope="module")
def node():
    """Shared by the tests that look only at their own buckets."""
    with Home.start() as node:
        yield node


def run(node, *args):
    """The exit status and the JSON output of a command that may report a failure."""
    result = node.trousseau(*args, "--json")
    output = (result.stderr if result.returncode else result.stdout).splitlines()[-1]
    assert output.startswith("{"), output
    return result.returncode, json.loads(output)


def fill(node, bucket, count, size=20_000):
    expected = {f"k{number}": bytes_of(size, f"{bucket} {number}") for number in range(count)}
    for key, body in expected.items():
        node.put(key, body, bucket=bucket)
    return expected


def objects(node, bucket):
    entries = node.s3.list_objects_v2(Bucket=bucket).get("Contents", [])
    return {entry["Key"]: node.get(entry["Key"], bucket=bucket) for entry in entries}


def flip(file, offset):
    content = bytearray(file.read_bytes())
    content[offset] ^= 1
    file.write_bytes(content)


def backups(node, target):
    return [backup["backup"] for backup in node.run_json("backup", "list", target)]


def test_damage_to_any_file_loses_only_reported_objects(node, tmp_path):
    seed = int(os.environ.get("SEED", random.randrange(1 << 32)))
    print(f"SEED={seed}")
    rng, original, target = random.Random(seed), tmp_path / "original", tmp_path / "target"
    expected = fill(node, "faults", 4) | {"inline": b"small"}
    node.put("inline", b"small", bucket="faults")
    node.run_json("backup", original, "--bucket", "faults")
    files = [file.relative_to(original) for file in original.rglob("*") if file.is_file() and file.stat().st_size]
    faults = {
        "flip": flip, "truncate": os.truncate, "delete": lambda file, _: file.unlink(),
    }
    for number, name in enumerate(sorted(files)):
        size = (original / name).stat().st_size
        for fault, apply in faults.items():
            shutil.rmtree(target, ignore_errors=True)
            shutil.copytree(original, target)
            apply(target / name, rng.randrange(size))
            bucket = f"{fault}-{number}"
            status, response = run(node, "restore", target, "--bucket", "faults", "--as", bucket)
            lost = {loss["key"] for loss in response["lost"]}
            assert objects(node, bucket) == {key: expected[key] for key in expected.keys() - lost}, (name, fault)
            has_blocks = size > 80_000
            assert len(lost) <= (0 if not has_blocks else 1 if fault == "flip" else 4), (name, fault)
            # A restore does not read a whole pack: it skips the pack's own index and any second
            # copy.
            if lost or name.parts[0] != "packs" or fault != "flip":
                assert status == 1 and response["damage"][0].startswith(str(name)), (name, fault, response)
            if lost and fault == "flip":
                assert (target / "damaged" / name.name).exists(), "the next backup must verify this pack"
            status, checked = run(node, "backup", "check", target)
            assert status == 1 and {loss["key"] for loss in checked["lost"]} == lost, (name, fault)


@pytest.mark.parametrize("fault", ["flipped", "deleted"])
def test_next_backup_replaces_a_lost_pack(node, tmp_path, fault):
    expected = fill(node, fault, 3)
    node.run_json("backup", tmp_path, "--bucket", fault)
    pack = max(tmp_path.glob("packs/*/*"), key=lambda file: file.stat().st_size)
    flip(pack, 100) if fault == "flipped" else pack.unlink()
    for foreign in ("index/.DS_Store", "backups/Thumbs.db"):
        (tmp_path / foreign).write_text("x" * 100)
    assert pack.name in str(node.run_json("backup", tmp_path, "--bucket", fault).get("warnings"))
    node.run_json("restore", tmp_path, "--bucket", fault, "--as", f"{fault}-again")
    assert objects(node, f"{fault}-again") == expected
    assert node.run_json("backup", "check", tmp_path)["wrong"] == []


def test_restore_skips_only_objects_that_exceed_the_quota(node, tmp_path):
    expected = fill(node, "roomy", 2)
    upload = {"Bucket": "roomy", "Key": "a-large"}
    upload["UploadId"] = node.s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": node.s3.upload_part(**upload, PartNumber=1, Body=bytes_of(200_000))["ETag"]}
    node.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    node.run_json("backup", tmp_path, "--bucket", "roomy")
    node.run_json("bucket", "create", "tight")
    node.run_json("bucket", "quota", "tight", "--max-size", "100KB")
    status, response = run(node, "restore", tmp_path, "--bucket", "roomy", "--as", "tight")
    assert (status, [loss["key"] for loss in response["lost"]]) == (1, ["a-large"])
    assert objects(node, "tight") == expected
    assert "Uploads" not in node.s3.list_multipart_uploads(Bucket="tight")


def test_delete_markers_are_restored_to_a_standby_only(node, tmp_path):
    node.s3.create_bucket(Bucket="source", ObjectLockEnabledForBucket=True)
    expected = fill(node, "source", 1)
    for is_deleted in (False, True):
        if is_deleted:
            marker = node.s3.delete_object(Bucket="source", Key="k0")["VersionId"]
        node.run_json("backup", tmp_path, "--bucket", "source")
        node.run_json("restore", tmp_path, "--bucket", "source", "--as", "standby")
        assert objects(node, "standby") == ({} if is_deleted else expected)
    node.s3.delete_object(Bucket="source", Key="k0", VersionId=marker)
    assert "delete markers" in node.run_json("restore", tmp_path, "--bucket", "source")["notes"][0]
    assert objects(node, "source") == expected


def test_backup_is_compressed(node, tmp_path):
    node.put("log", b"GET /index.html 200\n" * 100_000, bucket="text")
    assert node.run_json("backup", tmp_path, "--bucket", "text")["written_bytes"] < 20_000


def test_unreadable_object_is_reported_and_the_rest_is_saved(tmp_path):
    with Home.start() as node:
        expected = fill(node, "data", 2)
        complete = node.run_json("backup", tmp_path)["backup"]
        node.put("rotten\n", bytes_of(200_000), bucket="data")
        [block] = node.data.glob("blocks/files/*/*")
        flip(block, 1_000)
        node.put("later", b"later", bucket="data")
        last_backup_ms = wait_until_passes(lambda: node.run_json("status")["last_backup_ms"])
        status, first = run(node, "backup", tmp_path, "--keep", 1)
        assert status == 1 and [(loss["bucket"], loss["key"]) for loss in first["unsaved"]] == [("data", "rotten\n")]
        second = node.trousseau("backup", tmp_path, "--keep", 1)
        assert second.returncode == 1 and 'bucket data, key "rotten\\n"' in second.stderr
        kept = backups(node, tmp_path)
        assert len(kept) == 2 and kept[0] == complete and first["backup"] not in kept
        assert wait_until_passes(lambda: node.run_json("status")["last_backup_ms"]) == last_backup_ms
        status, restored = run(node, "restore", tmp_path, "--bucket", "data", "--as", "again")
        assert status == 1 and [loss["key"] for loss in restored["lost"]] == ["rotten\n"]
        assert objects(node, "again") == expected | {"later": b"later"}


def test_retention_counts_per_cluster_and_bucket_selection(tmp_path):
    with Home.start() as old, Home.start() as new:
        photos = fill(old, "photos", 2)
        fill(old, "database", 2)
        key = old.run_json("key", "create", "viewer")
        old.run_json("key", "allow", "viewer", "--bucket", "photos", "--read")
        full = old.run_json("backup", tmp_path, "--keep", 1)["backup"]
        partial = [old.run_json("backup", tmp_path, "--bucket", "database", "--keep", 1)["backup"] for _ in range(2)]
        empty = new.run_json("backup", tmp_path, "--keep", 1)["backup"]
        assert backups(new, tmp_path) == [full, partial[1], empty]

        restored = new.run_json("restore", tmp_path)
        assert (restored["backup"], restored["absent_buckets"]) == (partial[1], {"photos": full})
        advice = f"--backup {full} --bucket photos --with-keys"
        assert advice in new.trousseau("restore", tmp_path).stdout
        new.run_json("restore", tmp_path, *advice.split())
        assert new.client(key).get_object(Bucket="photos", Key="k0")["Body"].read() == photos["k0"]

        new.run_json("backup", "delete", tmp_path, "--backup", full)
        assert backups(new, tmp_path) == [partial[1], empty]
        assert new.run_json("backup", "check", tmp_path)["wrong"] == []


def test_restore_keeps_the_settings_of_a_node_in_use(tmp_path):
    def lock(days):
        rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": days}}
        s3.put_object_lock_configuration(
            Bucket="locked", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
        )

    def versioning(status):
        s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": status})

    def may_write(key):
        try:
            return bool(node.client(key).put_object(Bucket="data", Key="probe", Body=b""))
        except ClientError:
            return False

    with Home.start() as node:
        s3, expected = node.s3, fill(node, "data", 2)
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        s3.create_bucket(Bucket="versions")
        lock(1)
        versioning("Enabled")
        node.put("undeleted", b"x", bucket="versions")
        marker = s3.delete_object(Bucket="versions", Key="undeleted")["VersionId"]
        versioning("Suspended")
        stolen, app = node.run_json("key", "create", "stolen", "--root"), node.run_json("key", "create", "app")
        node.run_json("key", "allow", "app", "--bucket", "data", "--read", "--write")
        node.run_json("bucket", "public", "data", "on")
        rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}}
        s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})
        node.run_json("backup", tmp_path)

        node.run_json("key", "delete", "stolen")
        node.run_json("key", "deny", "app", "--bucket", "data", "--write")
        lock(365)
        versioning("Enabled")
        s3.delete_object(Bucket="versions", Key="undeleted", VersionId=marker)
        s3.delete_bucket_policy(Bucket="data")
        s3.delete_bucket_lifecycle(Bucket="data")
        s3.delete_object(Bucket="data", Key="k1")

        restored = node.run_json("restore", tmp_path)
        assert objects(node, "data") == expected and objects(node, "versions") == {"undeleted": b"x"}
        assert not may_write(stolen) and not may_write(app)
        assert restored["changes"] == [] and len(restored["withheld"]) == 2
        node.run_json("restore", tmp_path, "--bucket", "data", "--as", "beside")

        s3.delete_object(Bucket="data", Key="k1")
        planned = node.run_json("restore", tmp_path, "--with-keys", "--dry-run")["changes"]
        assert planned == [*restored["withheld"], 'add the key "k1", version null, to the bucket data']
        assert list(objects(node, "data")) == ["k0"] and not may_write(stolen)
        assert node.run_json("restore", tmp_path, "--with-keys")["changes"] == restored["withheld"]
        assert may_write(stolen) and may_write(app)

        assert s3.get_bucket_versioning(Bucket="versions")["Status"] == "Enabled"
        locked = s3.get_object_lock_configuration(Bucket="locked")["ObjectLockConfiguration"]
        assert locked["Rule"]["DefaultRetention"]["Days"] == 365
        for bucket in ("data", "beside"):
            with pytest.raises(ClientError, match="NoSuchBucketPolicy"):
                s3.get_bucket_policy(Bucket=bucket)
        with pytest.raises(ClientError, match="NoSuchLifecycleConfiguration"):
            s3.get_bucket_lifecycle_configuration(Bucket="data")


def test_unmounted_target_is_refused(node, tmp_path):
    def backup(target, *more):
        return node.trousseau("backup", target, "--bucket", "mounts", *more)

    fill(node, "mounts", 1)
    disk = tmp_path / "usb"
    assert backup(disk / "backup").returncode == 1 and not disk.exists()
    disk.mkdir()
    assert "own file system" in backup(disk / "backup").stdout
    assert "Warning" not in backup(disk / "backup").stdout
    (disk / "backup").rename(tmp_path / "elsewhere")
    (tmp_path / "link").symlink_to(disk)
    for spelling in (f"{disk}/backup/", f"{disk}/../usb/./backup", tmp_path / "link/backup"):
        refused = backup(spelling)
        assert refused.returncode == 1 and "mounted" in refused.stderr and list(disk.iterdir()) == []
    assert backup(disk / "backup", "--new").returncode == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a file system")
def test_stray_backup_below_a_mount_point_is_refused(node, tmp_path):
    fill(node, "stray", 1)
    args = ["backup", tmp_path, "--bucket", "stray"]
    node.run_json(*args)
    script = 'mount -t tmpfs disk "$0" && exec "$@"'
    mounted = ["unshare", "--mount", "sh", "-c", script, tmp_path, node.program, "--data", node.data]
    result = subprocess.run([*mounted, *args, "--new"], capture_output=True, text=True, timeout=60)
    assert result.returncode == 0 and "Warning" not in result.stdout, result.stderr
    assert "another file system" in node.trousseau(*args).stderr


def test_endless_passphrase_file_is_refused(node, tmp_path):
    args = ["prlimit", "--as=1073741824", node.program, "backup", "list", tmp_path, "--passphrase-file", "/dev/zero"]
    result = subprocess.run(args, capture_output=True, text=True, timeout=60)
    assert result.returncode == 2 and "longer than 64 KiB" in result.stderr


class Store(ThreadingHTTPServer):
    """A proxy to a node's S3 that rejects conditional writes, as Backblaze B2 does. It can stall
    requests for packs."""

    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.node, self.stalls = node, None
        self.has_stalled, self.resume = threading.Event(), threading.Event()

    def start(self, node, *args):
        ready = self.node.ready
        environment = os.environ | {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.server_port}", "AWS_REGION": ready["region"],
            "AWS_ACCESS_KEY_ID": ready["access_key"], "AWS_SECRET_ACCESS_KEY": ready["secret_key"],
        }
        args = [node.program, "--data", node.data, *args, "--json"]
        return subprocess.Popen(args, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def run(self, node, *args, status=0):
        with self.start(node, *args) as command:
            output = command.communicate(timeout=60)[0]
        assert command.returncode == status, output
        return output if status else json.loads(output)

    @contextmanager
    def stalled(self, method, node, *args):
        """Runs a command until its first request for a pack with this method. The command is killed
        when the `with` block ends."""
        self.stalls, self.has_stalled, self.resume = method, threading.Event(), threading.Event()
        with self.start(node, *args) as command:
            try:
                wait_until(lambda: self.has_stalled.is_set() or command.poll() is not None, 60, "it stalls")
                assert command.poll() is None, command.stdout.read()
                self.stalls = None
                yield command
            finally:
                command.kill()
                self.resume.set()


class Forwarder(BaseHTTPRequestHandler):
    def forward(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if "if-none-match" in self.headers:
            return self.send_error(501)
        if "/packs/" in self.path and self.command == self.server.stalls:
            self.server.has_stalled.set()
            return self.server.resume.wait()
        with closing(http.client.HTTPConnection("127.0.0.1", self.server.node.port)) as upstream:
            upstream.request(self.command, self.path, body, dict(self.headers))
            response = upstream.getresponse()
            content = response.read()
        self.send_response(response.status)
        self.send_header("content-length", str(len(content)))
        self.send_header("connection", "close")
        self.end_headers()
        return self.wfile.write(content)

    do_GET = do_PUT = do_HEAD = do_DELETE = forward

    def log_message(self, *_):
        pass


@pytest.fixture
def store(home):
    with Store(home) as store:
        threading.Thread(target=store.serve_forever, daemon=True).start()
        yield store
        store.shutdown()


def test_interrupted_backup_leaves_no_snapshot_and_no_lock(node, store, bucket):
    # More than a pack, so that the upload begins while the snapshot exists.
    fill(node, "large", 1, 34 << 20)
    args = ["backup", f"s3://{bucket}", "--bucket", "large"]
    for signal_number, snapshots_left in ((signal.SIGTERM, 0), (signal.SIGKILL, 1)):
        with store.stalled("PUT", node, *args) as command:
            assert len(node.run_json("snapshot", "list", "large")) == 1
            assert "another command is modifying" in store.run(node, *args, status=1)
            command.send_signal(signal_number)
            assert command.wait(30) == -signal_number
        assert len(node.run_json("snapshot", "list", "large")) == snapshots_left
    store.run(node, *args)
    assert node.run_json("snapshot", "list", "large") == []
    assert "Contents" not in store.node.s3.list_objects_v2(Bucket=bucket, Prefix="lock")


def test_interrupted_restore_resumes_and_blocks_pruning(node, store, bucket):
    target, chosen = f"s3://{bucket}", ["--bucket", "limited"]
    fill(node, "limited", 3)
    node.run_json("bucket", "quota", "limited", "--max-objects", "100")
    first = store.run(node, "backup", target, *chosen)["backup"]
    args = ["restore", target, *chosen, "--as", "resumed"]
    with store.stalled("GET", node, *args):
        node.put("meanwhile", b"x", bucket="resumed")
        assert store.run(node, "backup", target, *chosen, "--keep", "1")["removed_backups"] == 0
    resumed = store.run(node, *args)
    assert (resumed["backup"], resumed["versions"]) == (first, 3), "it must not switch to the newer backup"
    assert node.run_json("bucket", "info", "resumed")["max_objects"] == 100
    assert store.run(node, "backup", target, *chosen, "--keep", "1")["removed_backups"] == 2
