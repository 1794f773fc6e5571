"""`trousseau import` from a real MinIO and a real Garage, while clients keep working."""

import json
import os
import signal
import subprocess
import threading
from datetime import UTC, datetime, timedelta

import pytest
import urllib3
from botocore.exceptions import ClientError

from cluster import Cluster, Writers
from home import Home, program, wait_until
from mixed_cluster import MixedCluster
from other_stores import Garage, Minio
from samples import KIB, MIB, PART_MIN, bytes_of
from stored import RELEASE_0_3, released_program

ODD_KEYS = ["a b+c%20d", "ü/日本語", "dir/", "x&y<z>?#=", "empty"]
CORS = {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.org"]}]}
WEBSITE = {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "404.html"}}


@pytest.fixture(scope="module")
def minio():
    with Minio() as store:
        yield store


@pytest.fixture(scope="module")
def garage():
    with Garage() as store:
        yield store


@pytest.fixture(scope="module")
def node():
    with Home.start(web_domains=["web.test"]) as home:
        yield home


def start_import(home, old, *words, **variables):
    command = [home.program, "--data", home.data, "import", *words, "--json"]
    environment = os.environ | old.environment | variables
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def run_import(home, old, *words, status=0, **variables):
    """Returns the report, or the error message if there is no report."""
    process = start_import(home, old, *words, **variables)
    output, errors = process.communicate(timeout=120)
    assert process.returncode == status, output + errors
    return json.loads(output) if output else errors


def status_of(call, **arguments):
    try:
        return call(**arguments)["ResponseMetadata"]["HTTPStatusCode"]
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


def put_in_parts(s3, bucket, key, parts):
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    done = [
        {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=part)["ETag"]}
        for number, part in enumerate(parts, 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": done})
    return b"".join(parts)


def listing(s3, bucket, page_size=1000, **more):
    pages = s3.get_paginator("list_objects_v2").paginate(
        Bucket=bucket, PaginationConfig={"PageSize": page_size}, **more
    )
    found = []
    for page in pages:
        found += [(one["Key"], one["ETag"], one["Size"], one["LastModified"]) for one in page.get("Contents", [])]
        found += [(one["Prefix"],) for one in page.get("CommonPrefixes", [])]
    return sorted(found)


def history(s3, bucket):
    """Everything that a client can learn about the versions, except for their ids."""
    listed = s3.list_object_versions(Bucket=bucket)
    found = [(one["Key"], one["LastModified"], one["IsLatest"]) for one in listed.get("DeleteMarkers", [])]
    for one in listed["Versions"]:
        version = {"Bucket": bucket, "Key": one["Key"], "VersionId": one["VersionId"]}
        got = s3.get_object(**version)
        fields = ["ETag", "Metadata", "ContentType", "CacheControl", "ObjectLockMode", "ObjectLockRetainUntilDate"]
        details = [got.get(name) for name in [*fields, "ObjectLockLegalHoldStatus"]]
        tags = s3.get_object_tagging(**version)["TagSet"]
        found.append((one["Key"], one["LastModified"], one["IsLatest"], details, tags, got["Body"].read()))
    return sorted(found, key=lambda one: one[:2])


def test_minio_bucket_keeps_versions_locks_and_settings(node, minio):
    old, bucket = minio.s3, {"Bucket": "vault"}
    old.create_bucket(**bucket, ObjectLockEnabledForBucket=True)
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::vault/a*"}
    old.put_bucket_policy(**bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    old.put_bucket_tagging(**bucket, Tagging={"TagSet": [{"Key": "team", "Value": "blue"}]})
    rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 30}}
    old.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    for key in ODD_KEYS:
        old.put_object(**bucket, Key=key, Body=b"" if key in ("empty", "dir/") else key.encode())
    for turn in range(3):
        more = {"Metadata": {"turn": str(turn)}, "Tagging": f"n={turn}", "CacheControl": "no-cache"}
        old.put_object(**bucket, Key="notes", Body=bytes_of(turn * 70 * KIB), ContentType="text/plain", **more)
    old.delete_object(**bucket, Key="notes")
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until, "ObjectLockLegalHoldStatus": "ON"}
    old.put_object(**bucket, Key="locked", Body=b"evidence", **lock)
    put_in_parts(old, "vault", "parts", [bytes_of(PART_MIN + 1), b"end"])

    assert run_import(node, minio, "s3://vault")["copied"] == 11
    assert run_import(node, minio, "s3://vault")["copied"] == 0
    node.wait_for_status("The import of bucket vault")

    # Changed tags do not show up in listings.
    old.put_object_tagging(**bucket, Key="locked", Tagging={"TagSet": [{"Key": "late", "Value": "yes"}]})
    old.put_object(**bucket, Key="notes", Body=b"again")
    problems = run_import(node, minio, "s3://vault", "--check", status=1)["problems"]
    assert sorted(problem.split('"')[1] for problem in problems) == ["locked", "notes"]
    report = run_import(node, minio, "s3://vault", "--finish")
    assert (report["finished"], report["compared"]) == (1, 12)

    assert history(node.s3, "vault") == history(old, "vault")
    assert node.s3.head_object(**bucket, Key="parts", PartNumber=2)["ContentLength"] == 3
    assert node.s3.get_bucket_tagging(**bucket)["TagSet"] == [{"Key": "team", "Value": "blue"}]
    assert node.s3.get_bucket_lifecycle_configuration(**bucket)["Rules"] == [rule]
    assert "vault/a*" in node.s3.get_bucket_policy(**bucket)["Policy"]
    locked = node.s3.head_object(**bucket, Key="locked")["VersionId"]
    assert status_of(node.s3.delete_object, **bucket, Key="locked", VersionId=locked) == 403
    assert "import" not in node.trousseau("status").stdout

    node.s3.delete_object(**bucket, Key="empty")
    assert "has finished" in str(run_import(node, minio, "s3://vault")["notes"])
    assert "nothing to compare" in run_import(node, minio, "s3://vault", "--check", status=1)
    assert status_of(node.s3.head_object, **bucket, Key="empty") == 404


def test_interrupted_import_continues_and_keeps_local_changes(node, minio):
    old, bucket = minio.s3, {"Bucket": "slow"}
    old.create_bucket(**bucket)
    large = put_in_parts(old, "slow", "large", [bytes_of(PART_MIN), bytes_of(4 * PART_MIN), b"end"])
    for key in ["mine", "deleted-here", "deleted-there"]:
        old.put_object(**bucket, Key=key, Body=b"old")
    node.put("mine", b"here before", bucket="slow")

    def has_a_part():
        uploads = node.s3.list_multipart_uploads(**bucket).get("Uploads", [])
        return uploads and node.s3.list_parts(**bucket, Key="large", UploadId=uploads[0]["UploadId"]).get("Parts")

    for options in [], ["--again"]:
        assert "already has objects" in run_import(node, minio, "s3://slow", *options, status=1)["problems"][0]
    first = start_import(node, minio, "s3://slow", "--merge", "--rate", "20Mbit")
    wait_until(has_a_part, 30, "the first part is copied", interval_max=0.1)
    first.send_signal(signal.SIGKILL)
    first.communicate()
    node.s3.delete_object(**bucket, Key="deleted-here")
    old.delete_object(**bucket, Key="deleted-there")
    report = run_import(node, minio, "s3://slow", "--finish", "--skip-content")
    assert (report["removed"], report["kept"]) == (1, 2)
    assert "slow/deleted-here" in str(report["notes"])
    assert report["read_bytes"] <= len(large) - PART_MIN
    assert [one[0] for one in listing(node.s3, "slow")] == ["large", "mine"]
    assert (node.get("large", "slow"), node.get("mine", "slow")) == (large, b"here before")


def test_bucket_with_default_encryption_gets_encrypted_objects(node, minio):
    minio.s3.create_bucket(Bucket="secret")
    objects = {"parts": put_in_parts(minio.s3, "secret", "parts", [bytes_of(PART_MIN), b"end"])}
    for size in [0, 8 * KIB, 200 * KIB]:
        objects[str(size)] = bytes_of(size)
        minio.s3.put_object(Bucket="secret", Key=str(size), Body=objects[str(size)])
    node.s3.create_bucket(Bucket="secret")
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
    node.s3.put_bucket_encryption(Bucket="secret", ServerSideEncryptionConfiguration={"Rules": rules})
    run_import(node, minio, "s3://secret", "--finish")
    for key, content in objects.items():
        got = node.s3.get_object(Bucket="secret", Key=key)
        assert (got["ServerSideEncryption"], got["Body"].read()) == ("AES256", content)


def test_policy_sees_the_tags_of_an_object_that_is_not_copied(node, minio):
    minio.s3.create_bucket(Bucket="tagged")
    for key in ["open", "private"]:
        minio.s3.put_object(Bucket="tagged", Key=key, Body=b"text", Tagging=f"kind={key}")
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::tagged/*"}
    deny = allow | {"Effect": "Deny", "Condition": {"StringEquals": {"s3:ExistingObjectTag/kind": "private"}}}
    policy = {"Version": "2012-10-17", "Statement": [allow, deny]}
    minio.s3.put_bucket_policy(Bucket="tagged", Policy=json.dumps(policy))
    run_import(node, minio, "s3://tagged", "--read-through")
    node.s3.put_bucket_website(Bucket="tagged", WebsiteConfiguration=WEBSITE)
    assert [node.visit("tagged.web.test", path)[0] for path in ["/open", "/private"]] == [200, 403]
    assert run_import(node, minio, "s3://tagged", "--finish")["finished"] == 1


def test_replaced_bucket_removes_nothing(node, minio):
    old, bucket = minio.s3, {"Bucket": "replaced"}
    old.create_bucket(**bucket)
    old.put_object(**bucket, Key="only-copy", Body=b"precious")
    run_import(node, minio, "s3://replaced", "--read-through")
    run_import(node, minio, "s3://replaced")
    old.delete_object(**bucket, Key="only-copy")
    old.delete_bucket(**bucket)
    old.create_bucket(**bucket)
    assert node.get("only-copy", "replaced") == b"precious"
    assert "has been replaced" in run_import(node, minio, "s3://replaced", "--finish", status=1)["problems"][0]
    run_import(node, minio, "s3://replaced", "--abort")
    assert node.get("only-copy", "replaced") == b"precious"


def test_long_history_reads_through_as_its_newest_version(node, minio):
    old, bucket = minio.s3, {"Bucket": "history"}
    old.create_bucket(**bucket)
    old.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    for number in range(45):
        old.put_object(**bucket, Key="k", Body=b"%d" % number)
    run_import(node, minio, "s3://history", "--read-through")
    assert node.get("k", "history") == b"44"
    old.delete_object(**bucket, Key="k")
    assert status_of(node.s3.head_object, **bucket, Key="k") == 404
    assert run_import(node, minio, "s3://history", "--finish")["compared"] == 46


def test_site_with_a_password_does_not_become_public(node):
    def set_password(home):
        command = [home.program, "--data", home.data, "site", "password", "--site", "members"]
        subprocess.run([*command, "--create"], input=b"secret", check=True, capture_output=True)

    with Home.start() as old:
        set_password(old)
        old.put("index.html", b"minutes", bucket="members")
        old.environment = old.aws_variables
        assert "has a password there" in run_import(node, old, "s3://members", "--finish", status=1)["problems"][0]
        assert node.visit("members.web.test")[0] == 403
        set_password(node)
        assert run_import(node, old, "s3://members", "--finish")["finished"] == 1
    assert node.visit("members.web.test")[0] == 401


def test_mistakes_get_clear_errors_and_create_nothing(node, minio):
    assert "does not exist" in run_import(node, minio, "s3://typo", status=1)["problems"][0]
    assert "403" in run_import(node, minio, "--all", status=1, AWS_SECRET_ACCESS_KEY="wrong")
    assert "AWS_ENDPOINT_URL is not set" in run_import(node, minio, "--all", status=1, AWS_ENDPOINT_URL="")
    assert "without a prefix" in run_import(node, minio, "s3://a/b", status=2)
    assert status_of(node.s3.head_bucket, Bucket="typo") == 404
    node.put("key", bucket="itself")
    report = run_import(node, minio, "s3://itself", "--finish", status=1, **node.aws_variables)
    assert "points to this store" in report["problems"][0]


def test_garage_site_moves_while_a_client_and_visitors_continue(node, garage):
    old, bucket = garage.s3, {"Bucket": "blog"}
    garage.create_bucket("blog")
    garage.cli("bucket", "alias", "blog", "www.blog.test")
    rule = {"Condition": {"KeyPrefixEquals": "old/"}, "Redirect": {"ReplaceKeyPrefixWith": "half/"}}
    old.put_bucket_website(**bucket, WebsiteConfiguration=WEBSITE | {"RoutingRules": [rule]})
    # `key import` creates such a bucket.
    node.run_json("bucket", "create", "blog")
    node.s3.put_bucket_website(**bucket, WebsiteConfiguration=WEBSITE)
    old.put_bucket_cors(**bucket, CORSConfiguration=CORS)
    for key in ["index.html", "404.html", "gone/1", "gone/2", "half/1", "half/2", *ODD_KEYS]:
        old.put_object(**bucket, Key=key, Body=key.encode(), ContentType="text/html")
    video = put_in_parts(old, "blog", "video", [bytes_of(PART_MIN), bytes_of(MIB)])
    switched, written = threading.Event(), {}

    def write_and_read(_, turn):
        s3, key = node.s3 if switched.is_set() else old, f"log/{turn % 5}"
        for earlier, content in written.items():
            assert s3.get_object(**bucket, Key=earlier)["Body"].read() == content
        s3.put_object(**bucket, Key=key, Body=str(turn).encode())
        written[key] = str(turn).encode()
        if switched.is_set():
            assert node.visit("www.blog.test")[::2] == (200, b"index.html")

    with Writers(1, write_and_read, pause=0.1) as client:

        def wait_for_turns(turns):
            target = client.done[0] + turns
            wait_until(lambda: client.failures or client.done[0] >= target, 30, "the client continues")

        assert "importer" not in node.services()
        # Without a region, the command finds Garage's.
        report = run_import(node, garage, "--all", "--read-through", AWS_REGION="", AWS_DEFAULT_REGION="")
        assert (report["buckets"], report["copied"]) == (1, 0)
        assert "everybody may now read" in str(report["notes"])
        wait_for_turns(5)
        switched.set()
        wait_for_turns(2)

        s3, only = node.s3, lambda found: [one for one in found if not one[0].startswith("log/")]
        for more in [{}, {"page_size": 2}, {"Delimiter": "/", "page_size": 1}, {"Prefix": "half/"}]:
            expected = listing(old, "blog", **more | {"page_size": 1000})
            assert only(listing(s3, "blog", **more)) == only(expected)
        assert node.get("video", "blog") == video
        assert node.get("video", "blog", Range=f"bytes={PART_MIN - 2}-{PART_MIN + 1}") == video[PART_MIN - 2 :][:4]
        assert s3.head_object(**bucket, Key="video")["ETag"] == old.head_object(**bucket, Key="video")["ETag"]
        assert node.visit("blog.web.test", "/none")[::2] == (404, b"404.html")
        assert node.visit("blog.web.test", "/old/1")[1]["Location"].endswith("/half/1")

        assert status_of(s3.put_object, **bucket, Key="empty", IfNoneMatch="*") == 412
        etag = old.head_object(**bucket, Key="half/2")["ETag"]
        assert status_of(s3.put_object, **bucket, Key="half/2", Body=b"new", IfMatch=etag) == 200
        s3.create_bucket(Bucket="copies")
        s3.copy_object(Bucket="copies", Key="copy", CopySource="blog/ü/日本語")
        assert node.get("copy", "copies") == "ü/日本語".encode()
        for key in ["gone/1", "gone/2", "half/1"]:
            s3.delete_object(**bucket, Key=key)
        names = [one[0] for one in listing(s3, "blog", Delimiter="/")]
        assert "half/" in names and "gone/" not in names

        run_import(node, garage, "--all")
        old.put_object(**bucket, Key="404.html", Body=b"changed there")
        old.delete_object(**bucket, Key="dir/")
        assert node.get("404.html", "blog") == b"changed there"
        assert status_of(s3.head_object, **bucket, Key="dir/") == 404
        node.run_json("bucket", "create", "not-granted")
        report = run_import(node, garage, "--all", "--finish", status=1)
        assert report["finished"] == 1 and [one.split(":")[0] for one in report["problems"]] == ["not-granted"]
        wait_for_turns(2)

    assert "importer" not in node.services()
    assert status_of(s3.head_object, **bucket, Key="gone/1") == 404
    assert (node.get("half/2", "blog"), node.get("video", "blog")) == (b"new", video)
    assert s3.get_bucket_cors(**bucket)["CORSRules"] == CORS["CORSRules"]
    assert node.run_json("bucket", "info", "blog")["aliases"] == ["www.blog.test"]


def use_slashes(s3, bucket, folder):
    """What an application sees that begins its keys with slashes. The bucket has FOLDER/old."""
    at, seen = {"Bucket": bucket}, []
    for key in f"/{folder}/old", f"//{folder}/old", f"/{folder}/none":
        seen += [status_of(call, **at, Key=key) for call in (s3.get_object, s3.head_object)]
    s3.copy_object(**at, Key=f"/{folder}/copy", CopySource=f"{bucket}/{folder}/old")
    s3.put_object(**at, Key=f"/{folder}/new", Body=b"new")
    put_in_parts(s3, bucket, f"/{folder}/parts", [b"part"])
    s3.delete_object(**at, Key=f"/{folder}/old")
    for prefix in folder, f"/{folder}":
        seen.append([(one[0].removeprefix(folder), one[2]) for one in listing(s3, bucket, Prefix=prefix)])
    return seen


@pytest.mark.parametrize("kind", ["minio", "garage"])
def test_leading_slashes_resolve_as_in_the_old_store(request, kind, tmp_path):
    old, at = request.getfixturevalue(kind), {"Bucket": "media"}
    for name in "media", "empty":
        old.create_bucket(name) if kind == "garage" else old.s3.create_bucket(Bucket=name)
    for key in "/there/old", "/during/old", "/after/old", "/restored/old", "/exact", "/private/a", "/source":
        old.s3.put_object(**at, Key=key, Body=b"photo")
    expected = use_slashes(old.s3, "media", "there")
    with Home.start() as node:
        s3 = node.s3
        node.put("/exact", b"mine", bucket="media")
        run_import(node, old, "s3://media", "s3://empty", "--read-through", "--merge")
        assert use_slashes(s3, "media", "during") == expected
        # MinIO resolves these, too.
        s3.copy_object(Bucket="empty", Key="/copy", CopySource="media//source")
        s3.delete_objects(**at, Delete={"Objects": [{"Key": "/source"}]})
        assert (node.get("copy", "empty"), status_of(s3.head_object, **at, Key="source")) == (b"photo", 404)
        form = s3.generate_presigned_post("media", "/form")
        urllib3.request("POST", form["url"], fields=form["fields"] | {"file": ("name", b"posted")})
        assert node.get("form", "media") == b"posted"
        for key in "after//old", "./after/old":
            assert status_of(s3.head_object, **at, Key=key) == 404
            node.put(key, bucket="media")
        assert run_import(node, old, "s3://media", "--finish")["finished"] == 1
        s3.delete_object(**at, Key="after//old")
        assert use_slashes(s3, "media", "after") == expected
        assert (node.get("/exact", "media"), node.get("exact", "media")) == (b"mine", b"photo")

        node.run_json("backup", tmp_path / "backup")
        node.run_json("restore", tmp_path / "backup", "--bucket", "media", "--as", "second")
        assert use_slashes(s3, "second", "restored") == expected
        node.put("a", bucket="native")
        assert status_of(s3.head_object, Bucket="native", Key="/a") == 404

        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::media/private/*"}
        s3.put_bucket_policy(**at, Policy=json.dumps({"Statement": [deny]}))
        for call in s3.get_object, s3.put_object, s3.delete_object:
            assert status_of(call, **at, Key="/private/a") == 403
        assert status_of(s3.copy_object, **at, Key="leak", CopySource="media//private/a") == 403
        assert s3.delete_objects(**at, Delete={"Objects": [{"Key": "/private/a"}]})["Errors"]


@pytest.mark.long
def test_cluster_with_release_0_3_imports_and_warns_of_slashes(minio):
    minio.s3.create_bucket(Bucket="mixed")
    minio.s3.put_object(Bucket="mixed", Key="/a", Body=b"photo")
    with MixedCluster.of(2, builds=[program(), released_program(RELEASE_0_3)]) as cluster:
        assert "leading slash" in str(run_import(cluster[0], minio, "s3://mixed", "--finish")["warnings"])
        for home in cluster:
            assert [status_of(home.s3.head_object, Bucket="mixed", Key=key) for key in ("a", "/a")] == [200, 404]


@pytest.mark.parametrize("name", ["deleted-parent", "live-parent"])
def test_objects_that_minio_does_not_list_are_kept_or_named(node, minio, name, tmp_path):
    old, bucket, url = minio.s3, {"Bucket": name}, f"s3://{name}"
    old.create_bucket(**bucket)
    old.put_object(**bucket, Key="notes")
    if name == "deleted-parent":
        old.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
        old.delete_object(**bucket, Key="notes")
    keys = ["notes/read", "notes/deep/read", "notes/unread", "notes/deep/unread"]
    for key in keys:
        old.put_object(**bucket, Key=key, Body=key.encode())
    assert "cannot be found by listing" in str(run_import(node, minio, url, "--finish")["warnings"])

    run_import(node, minio, url, "--read-through", "--again")
    assert [node.get(key, name).decode() for key in keys[:2]] == keys[:2]
    [problem] = run_import(node, minio, url, "--finish", status=1)["problems"]
    assert 'below "notes"' in problem
    found = subprocess.check_output(["find", ".", "-name", "xl.meta"], cwd=minio.directory / "data")
    (tmp_path / "keys").write_bytes(found)
    report = run_import(node, minio, url, "--finish", "--keys", tmp_path / "keys")
    [(warning, buckets)] = report["warnings"].items()
    assert (report["finished"], report["copied"], buckets) == (1, 2, [name])
    assert "unless that file is complete" in warning
    assert [node.get(key, name).decode() for key in keys] == keys


def test_settings_that_only_garage_accepts_are_translated(node, garage):
    bucket = {"Bucket": "lenient"}
    garage.create_bucket("lenient")
    rule = {"ID": "all", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
    garage.s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    methods = [["OPTIONS"], ["GET", "OPTIONS"], ["*"]]
    rules = [{"AllowedMethods": one, "AllowedOrigins": ["*"], "ExposeHeaders": ["*"]} for one in methods]
    garage.s3.put_bucket_cors(**bucket, CORSConfiguration={"CORSRules": rules})
    run_import(node, garage, "s3://lenient", "--read-through")
    assert run_import(node, garage, "s3://lenient", "--finish")["finished"] == 1
    assert node.s3.get_bucket_lifecycle_configuration(**bucket)["Rules"] == [rule]
    rules = node.s3.get_bucket_cors(**bucket)["CORSRules"]
    assert [one["AllowedMethods"] for one in rules] == [["GET"], ["GET", "PUT", "POST", "DELETE", "HEAD"]]
    assert "ETag" in rules[0]["ExposeHeaders"]


def test_every_node_reads_through_and_an_outage_is_never_a_404():
    with Minio() as minio, Cluster.of(3) as cluster:
        old, bucket = minio.s3, {"Bucket": "shared"}
        old.create_bucket(**bucket)
        old.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
        large = bytes_of(MIB)
        for key in ["large", "copied", "deleted", "deleted", "waiting"]:
            old.put_object(**bucket, Key=key, Body=large if key == "large" else key.encode())
        run_import(cluster[0], minio, "--all", "--read-through")
        other = cluster[1]
        assert other.get("large", "shared") == large
        assert len(other.s3.list_object_versions(**bucket, Prefix="copied")["Versions"]) == 1
        other.s3.delete_object(**bucket, Key="deleted")
        assert "importer" not in other.services()

        cluster[0].stop()
        cluster.restart(0)
        for home in cluster:
            wait_until(lambda home=home: status_of(home.s3.head_object, **bucket, Key="waiting") == 200, 60, "it reads")
            assert status_of(home.s3.head_object, **bucket, Key="deleted") == 404
            assert [one[0] for one in listing(home.s3, "shared")] == ["copied", "large", "waiting"]
        assert len(other.s3.list_object_versions(**bucket, Prefix="deleted")["Versions"]) == 2

        # Another node takes over.
        cluster[0].kill_tree()
        run_import(cluster[2], minio, "--all", "--read-through")
        assert other.get("waiting", "shared") == b"waiting"

        minio.stop()
        s3 = other.client(cluster[0].ready)
        for key, status in [("waiting", 503), ("unknown", 503), ("copied", 200), ("deleted", 404)]:
            assert status_of(s3.get_object, **bucket, Key=key) == status, key
        assert status_of(s3.list_objects_v2, **bucket) == 503
        assert status_of(s3.put_object, **bucket, Key="waiting", IfNoneMatch="*") == 503
        assert status_of(s3.put_object, **bucket, Key="new") == 200
        other.wait_for_status("through node n2")

        assert cluster[2].run_json("import", "--all", "--abort")["finished"] == 1
        assert [one[0] for one in listing(s3, "shared")] == ["copied", "new"]
