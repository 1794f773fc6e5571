"""One example of each kind of data that a store keeps: `fill` stores them, and `check` verifies
them, possibly with a different release.

    python3 qemu-tests/harness/stored.py NAME

This command fills a single node and a three-node cluster using the built program (or TROUSSEAU),
and saves their data in released/. Files there never change: each later release has to open them.
"""

import datetime
import hashlib
import json
import socket
import subprocess
import sys
import urllib.request
from contextlib import contextmanager, suppress

from home import REPOSITORY, Home, program, s3_client, wait_until
from samples import MIB, PART_MIN, bytes_of, refused

RELEASED = REPOSITORY / "qemu-tests/released"
RELEASES = (RELEASED / "commits").read_text().split()
"""The released commits, oldest first. Only long tests run other programs than the last."""
RELEASE_0_1, RELEASE_0_2, RELEASE_0_3 = RELEASES
CLUSTER_PORT = 3990
"""The base port of a stored cluster. Its nodes find each other on the ports that follow it."""
FREE_PORT_TIMEOUT = 300
TAR = ["tar", "--zstd", "--numeric-owner", "--xattrs"]
ALIAS = "www.example.org"
QUOTA_OBJECTS = 1_000
LOCKED_UNTIL = datetime.datetime(2056, 1, 1, tzinfo=datetime.UTC)
TAGS = [{"Key": "a", "Value": "1"}]
SIZES = {
    "empty": 0,
    "small": 100,
    "inline-edge": 8_192,
    "packed": 30_000,
    "block": 300_000,
    "two-blocks": 5_000_000,
    "dossier/é à+b %2F.txt": 1_234,
}


def sha256(body):
    return hashlib.sha256(body).hexdigest()


def fill(home, with_snapshot=True):
    """Stores everything; returns what `check` needs, as JSON-serialisable data. The snapshot raises
    the format to 9."""
    s3 = home.s3
    expected = {"objects": [], "versions": []}

    def put(bucket, key, size, **kwargs):
        body = bytes_of(size, bucket + key)
        etag = s3.put_object(Bucket=bucket, Key=key, Body=body, **kwargs)["ETag"]
        remember(bucket, key, body, etag, kwargs.get("ContentType"), kwargs.get("Metadata", {}))

    def remember(bucket, key, body, etag, kind=None, metadata=None):
        expected["objects"].append(
            {
                "bucket": bucket,
                "key": key,
                "bytes": len(body),
                "sha256": sha256(body),
                "etag": etag,
                "type": kind,
                "metadata": metadata or {},
            }
        )

    for bucket in ("plain", "sealed", "site"):
        s3.create_bucket(Bucket=bucket)
    s3.create_bucket(Bucket="kept", ObjectLockEnabledForBucket=True)
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(Bucket="sealed", ServerSideEncryptionConfiguration={"Rules": [rule]})
    for key, size in SIZES.items():
        put("plain", key, size, ContentType="text/x-test", Metadata={"colour": "blue"})
        if size < MIB:
            put("sealed", key, size)
    s3.put_object_tagging(Bucket="plain", Key="small", Tagging={"TagSet": TAGS})

    multi, unfinished = ({"Bucket": "plain", "Key": key} for key in ("multi", "unfinished"))
    upload = s3.create_multipart_upload(**multi)["UploadId"]
    parts = [bytes_of(PART_MIN + number, "part") for number in (1, 2)]
    etags = [
        s3.upload_part(**multi, UploadId=upload, PartNumber=number, Body=part)["ETag"]
        for number, part in enumerate(parts, 1)
    ]
    listed = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
    result = s3.complete_multipart_upload(**multi, UploadId=upload, MultipartUpload={"Parts": listed})
    remember("plain", "multi", b"".join(parts), result["ETag"])
    upload, part = s3.create_multipart_upload(**unfinished)["UploadId"], bytes_of(6_000_000, "unfinished")
    etag = s3.upload_part(**unfinished, UploadId=upload, PartNumber=1, Body=part)["ETag"]
    expected["upload"] = {"id": upload, "etag": etag, "sha256": sha256(part)}

    for number in range(3):
        body = bytes_of(1_000 + number, "version")
        version = s3.put_object(Bucket="kept", Key="v", Body=body)["VersionId"]
        expected["versions"].append({"key": "v", "id": version, "sha256": sha256(body)})
    s3.delete_object(Bucket="kept", Key="v")
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": LOCKED_UNTIL}
    expected["locked"] = s3.put_object(Bucket="kept", Key="locked", Body=b"stay", **lock)["VersionId"]

    put("site", "index.html", 50, ContentType="text/html")
    s3.put_bucket_website(
        Bucket="site",
        WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "404.html"}},
    )
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/*"}
    s3.put_bucket_policy(Bucket="site", Policy=json.dumps({"Version": "2012-10-17", "Statement": [public]}))
    s3.put_bucket_cors(
        Bucket="site",
        CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["https://a.example"]}]},
    )
    expiry = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 30}}
    s3.put_bucket_lifecycle_configuration(Bucket="plain", LifecycleConfiguration={"Rules": [expiry]})
    run_command(home, "bucket", "alias", "add", "site", ALIAS)
    run_command(home, "bucket", "quota", "plain", "--max-objects", QUOTA_OBJECTS)

    kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "alias/first"}
    for command, key, size in (("create", "by-kms-1", 70_000), ("rotate", "by-kms-2", 700)):
        run_command(home, "kms", command, "first")
        put("sealed", key, size, **kms)
    s3.create_bucket(Bucket="lists", ObjectOwnership="ObjectWriter")
    put("lists", "public", 900, ACL="public-read")
    put("lists", "cool", 20_000, StorageClass="STANDARD_IA")
    s3.create_bucket(Bucket="moments")
    old_body = bytes_of(40_000, "then")
    s3.put_object(Bucket="moments", Key="k", Body=old_body)
    if with_snapshot:
        run_command(home, "snapshot", "create", "moments", "--name", "then")
        expected["snapshot"] = {"sha256": sha256(old_body)}
    put("moments", "k", 50_000)
    friend = run_command(home, "key", "create", "friend")
    run_command(home, "key", "allow", "friend", "--bucket", "plain", "--read")
    expected["friend"] = {name: friend[name] for name in ("access_key", "secret_key")}
    return expected


def check(s3, expected):
    """Verifies everything that `fill` stored, without changing it."""
    for item in expected["objects"]:
        response = s3.get_object(Bucket=item["bucket"], Key=item["key"])
        body = response["Body"].read()
        what = f"{item['bucket']}/{item['key']}"
        assert (len(body), sha256(body)) == (item["bytes"], item["sha256"]), what
        assert (response["ETag"], response["Metadata"]) == (item["etag"], item["metadata"]), what
        assert item["type"] in (None, response["ContentType"]), what
    for bucket in ("plain", "sealed", "site"):
        stored = {item["key"]: item["etag"] for item in expected["objects"] if item["bucket"] == bucket}
        listed = {entry["Key"]: entry["ETag"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]}
        assert listed.items() >= stored.items(), bucket
    for version in expected["versions"]:
        assert (
            sha256(s3.get_object(Bucket="kept", Key=version["key"], VersionId=version["id"])["Body"].read())
            == version["sha256"]
        )
    (marker,) = s3.list_object_versions(Bucket="kept")["DeleteMarkers"]
    assert marker["Key"] == "v" and marker["IsLatest"]
    with refused("AccessDenied", 403):
        s3.delete_object(Bucket="kept", Key="locked", VersionId=expected["locked"])
    assert s3.get_object_tagging(Bucket="plain", Key="small")["TagSet"] == TAGS
    assert s3.get_bucket_website(Bucket="site")["IndexDocument"]["Suffix"] == "index.html"
    assert "GetObject" in s3.get_bucket_policy(Bucket="site")["Policy"]
    assert s3.get_bucket_cors(Bucket="site")["CORSRules"][0]["AllowedOrigins"] == ["https://a.example"]
    assert s3.get_bucket_lifecycle_configuration(Bucket="plain")["Rules"][0]["Expiration"]["Days"] == 30
    (rule,) = s3.get_bucket_encryption(Bucket="sealed")["ServerSideEncryptionConfiguration"]["Rules"]
    assert rule["ApplyServerSideEncryptionByDefault"]["SSEAlgorithm"] == "AES256"
    assert s3.get_object(Bucket=ALIAS, Key="index.html")["ContentLength"] == 50
    if "friend" in expected:
        check_additions_of_0_2(s3, expected["friend"])


def check_additions_of_0_2(s3, friend):
    """KMS keys, access control lists, storage classes and the rights of a second key."""
    url = s3.meta.endpoint_url
    client = s3_client(url, friend["access_key"], friend["secret_key"], s3.meta.region_name)
    assert client.get_object(Bucket="plain", Key="small")["ContentLength"] == SIZES["small"]
    with refused("AccessDenied", 403):
        client.put_object(Bucket="plain", Key="small", Body=b"not allowed")
    with urllib.request.urlopen(f"{url}/lists/public", timeout=60) as anonymous:
        assert len(anonymous.read()) == 900
    assert s3.head_object(Bucket="lists", Key="cool")["StorageClass"] == "STANDARD_IA"
    assert s3.head_object(Bucket="sealed", Key="by-kms-1")["ServerSideEncryption"] == "aws:kms"


def check_snapshot(home, s3, expected):
    """Restores the snapshot, which changes the bucket `moments`. Release 0.1 has no snapshots."""
    if "snapshot" in expected:
        run_command(home, "snapshot", "restore", "moments", "then")
        assert sha256(s3.get_object(Bucket="moments", Key="k")["Body"].read()) == expected["snapshot"]["sha256"]


def write_more(s3, expected):
    """Completes the upload that the earlier release began, and stores new objects."""
    upload = expected["upload"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": upload["etag"]}]}
    s3.complete_multipart_upload(Bucket="plain", Key="unfinished", UploadId=upload["id"], MultipartUpload=parts)
    assert sha256(s3.get_object(Bucket="plain", Key="unfinished")["Body"].read()) == upload["sha256"]
    for key, size in SIZES.items():
        s3.put_object(Bucket="plain", Key=f"new/{key}", Body=bytes_of(size, "new"))
    s3.delete_object(Bucket="plain", Key="new/small")


def check_new(s3):
    """Verifies what `write_more` stored."""
    assert "Contents" not in s3.list_objects_v2(Bucket="plain", Prefix="new/small")
    for key, size in SIZES.items():
        assert key == "small" or s3.get_object(Bucket="plain", Key=f"new/{key}")["Body"].read() == bytes_of(
            size, "new"
        ), key


@contextmanager
def released(name):
    """Yields a stopped node with the data of an earlier release, and a description of that data."""
    with home_of(name) as home:
        unpack(name, home.data)
        yield home, description(name)


def released_program(commit):
    """The path of the program of a released commit, which is built once."""
    result = subprocess.run([RELEASED / "build", commit], capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return result.stdout.strip()


def commit_of(path):
    """The commit of a released program, taken from its path."""
    return path.rpartition("-")[2]


def description(name):
    return json.loads((RELEASED / f"{name}.json").read_text())


def unpack(name, directory):
    directory.mkdir()
    subprocess.run([*TAR, "-xpf", RELEASED / f"{name}.tar.zst", "-C", directory], check=True)


def is_free(port):
    with socket.socket() as probe, suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("127.0.0.1", port))
        return True
    return False


def home_of(name):
    """Creates the node for this data set; a name that ends with `-cluster` means three nodes."""
    if not name.endswith("-cluster"):
        return Home()
    # Another run of the tests on this machine may be using the port.
    wait_until(lambda: is_free(CLUSTER_PORT), FREE_PORT_TIMEOUT, f"port {CLUSTER_PORT} is free")
    home = Home(port=CLUSTER_PORT)
    home.arguments += ["--nodes", "3", "--zones", "3"]
    return home


def command_output(home, *args, node="n1"):
    """Runs a command on the only node, or on one of a cluster."""
    data = home.data / node if "--nodes" in home.arguments else home.data
    command = [program(), "--data", data, *map(str, args)]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stderr
    return result.stdout


def run_command(home, *args):
    """Like `command_output`, with the parsed output of --json."""
    return json.loads(command_output(home, *args, "--json"))


def save_release_data(name):
    """Fills a new store, stops it normally and packs its directory."""
    with home_of(name) as home:
        home.run()
        expected = fill(home)
        expected |= {"access_key": home.ready["access_key"], "secret_key": home.ready["secret_key"]}
        assert home.stop() == 0
        subprocess.run([*TAR, "-cSpf", RELEASED / f"{name}.tar.zst", "-C", home.data, "."], check=True)
        (RELEASED / f"{name}.json").write_text(json.dumps(expected, indent=1) + "\n")


if __name__ == "__main__":
    for kind in ("", "-cluster"):
        save_release_data(sys.argv[1] + kind)
