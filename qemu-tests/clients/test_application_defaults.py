"""Requests that applications and their libraries send with default settings."""

import email.header
import json
import re
import uuid
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from urllib.request import Request as HttpRequest
from urllib.request import urlopen

import boto3
import pytest
from botocore.exceptions import ClientError

from home import Home
from samples import CONTROL_KEYS, MIB, PART_MIN, bytes_of, keys_of, refused
from wire import Key, Request, md5_base64, send

PUBLIC = "http://acs.amazonaws.com/groups/global/AllUsers"


@pytest.fixture
def name():
    return f"b-{uuid.uuid4().hex[:12]}"


def send_signed(home, key, method, path, query=(), body=b"", **headers):
    """Sends one signed request; header names are written with underscores."""
    headers = {"Host": "127.0.0.1"} | {name.replace("_", "-"): value for name, value in headers.items()}
    request = Request(method, path, list(query), headers, body)
    return send(home.address, request.sign(key).bytes(), method)


def allow_anonymous(s3, bucket, action="s3:GetObject"):
    statement = {"Effect": "Allow", "Principal": "*", "Action": action, "Resource": f"arn:aws:s3:::{bucket}/*"}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))


# Downloads.

def test_resumed_download_never_mixes_two_versions(home, key, s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"old bytes")["ETag"]
    path = f"/{bucket}/k"
    rest = send_signed(home, key, "GET", path, Range="bytes=4-", If_Range=etag)
    assert (rest.status, rest.body) == (206, b"bytes")
    s3.put_object(Bucket=bucket, Key="k", Body=b"new words")
    for validator in (etag, "Wed, 21 Oct 2115 07:28:00 GMT"):
        full = send_signed(home, key, "GET", path, Range="bytes=4-", If_Range=validator)
        assert (full.status, full.body) == (200, b"new words")


def test_public_object_ignores_unknown_query_parameters(home, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a.png", Body=b"x")
    allow_anonymous(s3, bucket)
    for query in ("?1699999999", "?fbclid=", "?v=3", "?utm_source=a&fbclid=b"):
        with urlopen(f"{home.url}/{bucket}/a.png{query}", timeout=30) as response:
            assert response.read() == b"x", query


def test_non_ascii_metadata_is_readable(home, key, s3, bucket):
    value = "; ".join(["Grüße aus Zürich"] * 8)
    assert send_signed(home, key, "PUT", f"/{bucket}/k", body=b"x", x_amz_meta_n=value).status == 200
    stored_value = s3.head_object(Bucket=bucket, Key="k")["Metadata"]["n"]
    assert stored_value.isascii()
    assert str(email.header.make_header(email.header.decode_header(stored_value))) == value


def test_part_has_its_checksum(s3, bucket):
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k", ChecksumAlgorithm="CRC32")["UploadId"]
    sent = [
        s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=number, Body=bytes_of(size, number))
        for number, size in ((1, PART_MIN), (2, 10))
    ]
    parts = [
        {"PartNumber": number, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]}
        for number, part in enumerate(sent, 1)
    ]
    s3.complete_multipart_upload(Bucket=bucket, Key="k", UploadId=upload, MultipartUpload={"Parts": parts})
    for number, part in enumerate(sent, 1):
        read = s3.head_object(Bucket=bucket, Key="k", PartNumber=number, ChecksumMode="ENABLED")
        assert read["ChecksumCRC32"] == part["ChecksumCRC32"]
        response = s3.get_object(Bucket=bucket, Key="k", PartNumber=number, ChecksumMode="ENABLED")
        assert response["ChecksumCRC32"] == part["ChecksumCRC32"]
        assert response["Body"].read() == bytes_of(PART_MIN if number == 1 else 10, number)


def test_head_reports_the_region_to_a_misconfigured_client(home, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    other_region = Key(home.ready["access_key"], home.ready["secret_key"], "eu-west-1")
    for path in (f"/{bucket}", f"/{bucket}/k", f"/{bucket}/missing"):
        response = send_signed(home, other_region, "HEAD", path)
        assert response.status >= 400 and response.headers["x-amz-bucket-region"] == home.ready["region"], path
    # boto3 switches to the right region automatically.
    other_client = boto3.client(
        "s3", endpoint_url=home.url, region_name="eu-west-1",
        aws_access_key_id=home.ready["access_key"], aws_secret_access_key=home.ready["secret_key"],
    )
    assert other_client.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"


# Uploads.

def test_nextcloud_stores_its_files(home, key, s3, name):
    """The requests of its class `S3ObjectTrait`, sent with the AWS SDK for PHP."""
    assert send_signed(home, key, "HEAD", f"/{name}").status == 404  # doesBucketExist
    assert send_signed(home, key, "PUT", f"/{name}").status == 200
    path, body = f"/{name}/urn:oid:7", bytes_of(2 * MIB, 7)
    defaults = {"x_amz_acl": "private", "x_amz_storage_class": "STANDARD"}
    # curl waits for the response to `Expect` before a large body.
    stored = send_signed(
        home, key, "PUT", path, body=body, Expect="100-continue", Content_Type="text/plain", **defaults
    )
    assert stored.status == 200
    rest = send_signed(home, key, "GET", path, Range="bytes=1048576-")
    assert (rest.status, rest.body) == (206, body[MIB:])
    source = f"/{name}/urn%3Aoid%3A7"
    copied = send_signed(home, key, "PUT", f"/{name}/urn:oid:8", x_amz_copy_source=source, x_amz_acl="private")
    assert copied.status == 200
    assert send_signed(home, key, "DELETE", path).status == 204
    assert s3.get_object(Bucket=name, Key="urn:oid:8")["Body"].read() == body


def test_flysystem_sets_and_reads_visibility(home, key, s3, bucket):
    """Pixelfed and other Laravel applications store files through Flysystem's `AwsS3V3Adapter`."""
    path = f"/{bucket}/public/m/a.jpg"
    allow_anonymous(s3, bucket)
    assert send_signed(home, key, "PUT", path, body=b"x", x_amz_acl="public-read").status == 200
    assert send_signed(home, key, "PUT", path, [("acl", "")], x_amz_acl="public-read").status == 200
    assert send_signed(home, key, "GET", path, [("acl", "")]).status == 200
    moved = send_signed(home, key, "PUT", f"/{bucket}/public/m/b.jpg", x_amz_copy_source=path, x_amz_acl="private")
    assert moved.status == 200
    # Creates a directory, then deletes its parent recursively.
    assert send_signed(home, key, "PUT", f"/{bucket}/public/empty/", x_amz_acl="private").status == 200
    found = send_signed(home, key, "GET", f"/{bucket}", [("encoding-type", "url"), ("prefix", "public/")])
    keys = re.findall(r"<Key>(.*?)</Key>", found.body.decode())
    assert keys == ["public/empty/", "public/m/a.jpg", "public/m/b.jpg"]
    entries = "".join(f"<Object><Key>{item}</Key></Object>" for item in keys)
    body = f'<Delete xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{entries}</Delete>'.encode()
    deleted = send_signed(home, key, "POST", f"/{bucket}", [("delete", "")], body, Content_MD5=md5_base64(body))
    assert deleted.status == 200 and deleted.body.count(b"<Deleted>") == 3


def test_upload_with_a_public_acl_needs_a_public_bucket(home, s3, bucket):
    """Mastodon, PeerTube and others ask for `public-read` with every upload."""
    with pytest.raises(ClientError) as caught:
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    error = caught.value.response["Error"]
    assert error["Code"] == "AccessControlListNotSupported"
    command = error["Message"].split("`")[1].split()
    assert home.trousseau(*command[1:]).returncode == 0, command
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ACL="public-read")
    s3.put_object(Bucket=bucket, Key="k2", Body=b"x", GrantRead=f'uri="{PUBLIC}"')
    s3.put_object_acl(Bucket=bucket, Key="k", ACL="public-read")
    s3.copy_object(Bucket=bucket, Key="k3", CopySource=f"{bucket}/k", ACL="public-read")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k4", ACL="public-read")["UploadId"]
    s3.abort_multipart_upload(Bucket=bucket, Key="k4", UploadId=upload)
    form = s3.generate_presigned_post(bucket, "k5", {"acl": "public-read"}, [{"acl": "public-read"}])
    assert post(form, b"x") == 204
    with refused("AccessControlListNotSupported"):
        s3.put_object(Bucket=bucket, Key="k6", Body=b"x", GrantFullControl='id="somebody"')
    assert keys_of(s3.list_objects_v2(Bucket=bucket)) == ["k", "k2", "k3", "k5"]


def post(form, body):
    """Sends a form as a browser does; returns the status."""
    boundary = uuid.uuid4().hex
    fields = [*form["fields"].items(), ("file", body.decode())]
    parts = [
        f'--{boundary}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n' for name, value in fields
    ]
    data = "".join([*parts, f"--{boundary}--\r\n"]).encode()
    request = HttpRequest(form["url"], data, {"Content-Type": f"multipart/form-data; boundary={boundary}"})
    with urlopen(request, timeout=30) as response:
        return response.status


def test_presigned_urls_and_forms_with_signature_version_2(home, bucket):
    """boto3 uses this version in us-east-1 by default."""
    s3 = home.client(signature_version=None)
    params = {
        "Bucket": bucket, "Key": "k", "ContentType": "text/plain", "Metadata": {"a": "b"}, "ACL": "private",
        "ContentMD5": "nmC4B7QSIdNTgNzlaSgxFA==", "StorageClass": "STANDARD_IA",
    }
    url = s3.generate_presigned_url("put_object", Params=params)
    assert "AWSAccessKeyId=" in url
    request = HttpRequest(url, b"body\n", {"Content-Type": "text/plain"}, method="PUT")
    with pytest.raises(OSError, match="400"):
        urlopen(request, timeout=30)  # The MD5 does not match the body.
    url = s3.generate_presigned_url("put_object", Params={k: v for k, v in params.items() if k != "ContentMD5"})
    urlopen(HttpRequest(url, b"body\n", {"Content-Type": "text/plain"}, method="PUT"), timeout=30).close()
    stored = s3.head_object(Bucket=bucket, Key="k")
    assert (stored["ContentType"], stored["Metadata"]) == ("text/plain", {"a": "b"})
    assert stored["StorageClass"] == "STANDARD_IA"
    with pytest.raises(OSError, match="403"):
        urlopen(HttpRequest(url.replace("text%2Fplain", "text%2Fhtml"), b"x", method="PUT"), timeout=30)
    form = s3.generate_presigned_post(bucket, "form/${filename}")
    assert "AWSAccessKeyId" in form["fields"]
    assert post(form, b"file") == 204
    with pytest.raises(OSError, match="403"):
        post({**form, "fields": {**form["fields"], "signature": "AAAA"}}, b"file")


def test_failed_precondition_is_named_in_the_error(home, key, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    path = f"/{bucket}/k"
    copy = {"x_amz_copy_source": path, "x_amz_metadata_directive": "REPLACE"}
    for method, headers, expected in (
        ("PUT", {"If_None_Match": "*"}, "If-None-Match"),
        ("PUT", {"If_Match": '"0"'}, "If-Match"),
        ("GET", {"If_Match": '"0"'}, "If-Match"),
        ("GET", {"If_Unmodified_Since": "Thu, 01 Jan 1970 00:00:10 GMT"}, "If-Unmodified-Since"),
        ("PUT", copy | {"x_amz_copy_source_if_match": "0"}, "x-amz-copy-source-If-Match"),
    ):
        response = send_signed(home, key, method, path, **headers)
        assert (response.code, response.xml().findtext("Condition")) == ("PreconditionFailed", expected)
    with refused("NoSuchKey", 404):
        s3.put_object(Bucket=bucket, Key="missing", Body=b"x", IfMatch="*")


def test_location_of_a_completed_upload_is_an_absolute_url(home, s3, bucket):
    key = "a dir/ü.txt"
    upload = s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]
    part = s3.upload_part(Bucket=bucket, Key=key, UploadId=upload, PartNumber=1, Body=b"x")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    result = s3.complete_multipart_upload(Bucket=bucket, Key=key, UploadId=upload, MultipartUpload=parts)
    assert result["Location"] == f"{home.url}/{bucket}/a%20dir/%C3%BC.txt"
    allow_anonymous(s3, bucket)
    with urlopen(result["Location"], timeout=30) as response:
        assert response.read() == b"x"


def test_storage_classes_are_kept_and_returned(s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"x", StorageClass="STANDARD_IA")
    s3.put_object(Bucket=bucket, Key="b", Body=b"x")
    s3.copy_object(Bucket=bucket, Key="c", CopySource=f"{bucket}/a")
    s3.copy_object(Bucket=bucket, Key="d", CopySource=f"{bucket}/b", StorageClass="GLACIER_IR")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="e", StorageClass="ONEZONE_IA")["UploadId"]
    assert s3.list_parts(Bucket=bucket, Key="e", UploadId=upload)["StorageClass"] == "ONEZONE_IA"
    assert s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0]["StorageClass"] == "ONEZONE_IA"
    expected = {"a": "STANDARD_IA", "b": "STANDARD", "c": "STANDARD", "d": "GLACIER_IR"}
    for listing in (s3.list_objects_v2(Bucket=bucket)["Contents"], s3.list_object_versions(Bucket=bucket)["Versions"]):
        assert {entry["Key"]: entry["StorageClass"] for entry in listing} == expected
    for name, expected_class in expected.items():
        shown = s3.head_object(Bucket=bucket, Key=name).get("StorageClass", "STANDARD")
        attributes = s3.get_object_attributes(Bucket=bucket, Key=name, ObjectAttributes=["StorageClass"])
        assert shown == attributes["StorageClass"] == expected_class
    with refused("InvalidStorageClass", 400):
        s3.put_object(Bucket=bucket, Key="f", Body=b"x", StorageClass="CHEAP")


def test_object_returns_to_the_standard_storage_class(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", StorageClass="STANDARD_IA")
    with refused("BucketNotEmpty", 409):
        s3.delete_bucket(Bucket=bucket)
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{bucket}/k", StorageClass="STANDARD")
    assert "StorageClass" not in s3.head_object(Bucket=bucket, Key="k")


def test_content_encoding_is_returned_as_it_was_written(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ContentEncoding="gzip, br")
    assert s3.head_object(Bucket=bucket, Key="k")["ContentEncoding"] == "gzip, br"


def test_put_into_a_suspended_bucket_returns_no_version(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert "VersionId" in s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    assert "VersionId" not in s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert s3.head_object(Bucket=bucket, Key="k")["VersionId"] == "null"


@pytest.mark.parametrize("control_key", CONTROL_KEYS)
def test_responses_with_control_characters_in_keys_are_valid_xml(home, key, s3, bucket, control_key):
    upload = send_signed(home, key, "POST", f"/{bucket}/{control_key}", [("uploads", "")]).xml().findtext("UploadId")
    s3.abort_multipart_upload(Bucket=bucket, Key=control_key, UploadId=upload)
    s3.put_object(Bucket=bucket, Key=control_key, Body=b"x")
    listing = send_signed(home, key, "GET", f"/{bucket}").xml()
    assert "\ufffd" in listing.findtext("Contents/Key")


# Buckets.

def test_tools_create_the_bucket_before_each_upload(home, s3, name):
    for _ in range(2):
        s3.create_bucket(Bucket=name)  # In us-east-1, repeating this succeeds.
    worker = home.run_json("key", "create", f"worker-{name}")
    assert home.trousseau("key", "allow", worker["access_key"], "--bucket", name, "--write").returncode == 0
    with refused("BucketAlreadyOwnedByYou", 409):
        home.client(worker).create_bucket(Bucket=name)
    with refused("AccessDenied", 403):
        home.client(worker).create_bucket(Bucket=f"{name}-2")


def test_terraform_creates_a_bucket_with_tags(home, key, s3, name):
    tags = [{"Key": "env", "Value": "home"}]
    s3.create_bucket(Bucket=name, CreateBucketConfiguration={"Tags": tags})
    assert s3.get_bucket_tagging(Bucket=name)["TagSet"] == tags
    with refused("InvalidTag"):
        s3.create_bucket(Bucket=f"{name}-2", CreateBucketConfiguration={"Tags": [{"Key": "aws:x", "Value": ""}]})
    with refused("404"):
        s3.head_bucket(Bucket=f"{name}-2")
    # S3 Control: after this error, the provider uses GetBucketTagging.
    control = send_signed(home, key, "GET", f"/v20180820/tags/arn:aws:s3:::{name}", x_amz_account_id="123456789012")
    assert (control.status, control.code) == (405, "MethodNotAllowed")


def test_terraform_lifecycle_rules(s3, bucket):
    rules = [
        {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "log/"}, "Expiration": {"Days": 3},
         "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}},
        {"ID": "off", "Status": "Disabled", "Filter": {"Prefix": ""},
         "Transitions": [{"Days": 30, "StorageClass": "GLACIER"}]},
    ]
    minimum = "varies_by_storage_class"
    s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": rules}, TransitionDefaultMinimumObjectSize=minimum
    )
    stored_value = s3.get_bucket_lifecycle_configuration(Bucket=bucket)
    assert (stored_value["Rules"], stored_value["TransitionDefaultMinimumObjectSize"]) == (rules, minimum)
    put = s3.put_object(Bucket=bucket, Key="log/a", Body=b"x")
    for response in (put, s3.head_object(Bucket=bucket, Key="log/a"), s3.get_object(Bucket=bucket, Key="log/a")):
        date, rule = response["Expiration"].removeprefix('expiry-date="').split('", ')
        expires = datetime.strptime(date, "%a, %d %b %Y %H:%M:%S GMT").replace(tzinfo=UTC)
        assert timedelta(days=2) < expires - datetime.now(UTC) < timedelta(days=5) and rule == 'rule-id="old"'
    assert "Expiration" not in s3.put_object(Bucket=bucket, Key="other", Body=b"x")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="log/b")
    listed = s3.list_parts(Bucket=bucket, Key="log/b", UploadId=upload["UploadId"])
    assert upload["AbortRuleId"] == listed["AbortRuleId"] == "old"
    assert upload["AbortDate"] == listed["AbortDate"] > datetime.now(UTC) + timedelta(days=1)


def test_cors_responses_vary_by_origin(home, key, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert send_signed(home, key, "GET", f"/{bucket}/k").headers["Vary"] is None
    rule = {"AllowedOrigins": ["https://a.example"], "AllowedMethods": ["GET"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    for headers in ({}, {"Origin": "https://b.example"}, {"Origin": "https://a.example"}):
        assert "Origin" in send_signed(home, key, "GET", f"/{bucket}/k", **headers).headers["Vary"], headers


def test_expected_bucket_owner_is_checked(s3, bucket):
    owner = s3.get_bucket_acl(Bucket=bucket)["Owner"]["ID"]
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ExpectedBucketOwner=owner)
    with refused("AccessDenied", 403):
        s3.put_object(Bucket=bucket, Key="k", Body=b"y", ExpectedBucketOwner="123456789012")
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"


# Host names and proxies.

@pytest.fixture(scope="module")
def proxied():
    """A node with a domain for S3, behind a proxy on this host."""
    home = Home()
    home.arguments += ["--s3-domain", "s3.example.org", "--trusted-proxy", "127.0.0.0/8"]
    try:
        yield home.run()
    finally:
        home.end()


def test_unknown_virtual_host_is_not_mistaken_for_path_style(home, key, s3, name):
    other = f"{name}-photos"
    for bucket in (name, other):
        s3.create_bucket(Bucket=bucket)
    response = send_signed(home, key, "PUT", f"/{other}/cat.jpg", body=b"meow", Host=f"{name}.s3.example.com")
    assert response.status == 400 and "--s3-domain s3.example.com" in response.xml().findtext("Message")
    assert send_signed(home, key, "PUT", f"/{other}/cat.jpg", body=b"meow", Host="nas.lan:3900").status == 200
    assert keys_of(s3.list_objects_v2(Bucket=other)) == ["cat.jpg"]


def test_new_bucket_does_not_make_the_host_ambiguous(home, key, s3, name):
    response = send_signed(home, key, "PUT", f"/{name}", Host=f"{name}.lan:3900")
    assert (response.status, response.code) == (400, "InvalidBucketName")
    assert send_signed(home, key, "PUT", f"/{name}", Host="nas.lan:3900").status == 200
    assert send_signed(home, key, "GET", f"/{name}", Host="nas.lan:3900").status == 200


def test_bucket_name_is_taken_from_the_host_header(proxied, name):
    key = Key(proxied.ready["access_key"], proxied.ready["secret_key"])
    proxied.s3.create_bucket(Bucket=name)
    for host in (f"{name}.s3.example.org", f"{name}.localhost"):
        assert send_signed(proxied, key, "PUT", "/a/b", body=b"x", Host=host).status == 200
    assert send_signed(proxied, key, "GET", f"/{name}/a/b", Host="s3.example.org").body == b"x"


def test_trusted_proxy_supplies_client_address_and_scheme(proxied, home, key, s3, name):
    """Covers the common policy that requires TLS, and one that requires a source address."""
    own = Key(proxied.ready["access_key"], proxied.ready["secret_key"])
    resources = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]
    for condition, headers in (
        ({"Bool": {"aws:SecureTransport": "false"}}, {"X_Forwarded_Proto": "https"}),
        ({"NotIpAddress": {"aws:SourceIp": "203.0.113.0/24"}}, {"X_Forwarded_For": "203.0.113.7"}),
    ):
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": resources, "Condition": condition}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [deny]})
        for node, credentials, expected in ((proxied, own, 200), (home, key, 403)):
            with suppress(node.s3.exceptions.BucketAlreadyOwnedByYou):
                node.s3.create_bucket(Bucket=name)
            node.s3.put_bucket_policy(Bucket=name, Policy=policy)
            assert send_signed(node, credentials, "GET", f"/{name}", **headers).status == expected, (
                condition,
                expected,
            )
            assert send_signed(node, credentials, "GET", f"/{name}").status == 403
            node.s3.delete_bucket_policy(Bucket=name)


def test_location_uses_the_clients_scheme(proxied, name):
    key = Key(proxied.ready["access_key"], proxied.ready["secret_key"])
    proxied.s3.create_bucket(Bucket=name)
    headers = {"Host": f"{name}.s3.example.org", "X_Forwarded_Proto": "https"}
    upload = send_signed(proxied, key, "POST", "/k", [("uploads", "")], **headers).xml().findtext("UploadId")
    etag = send_signed(proxied, key, "PUT", "/k", [("uploadId", upload), ("partNumber", "1")], bytes_of(MIB), **headers)
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag.headers['ETag']}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    result = send_signed(proxied, key, "POST", "/k", [("uploadId", upload)], document, **headers)
    assert result.xml().findtext("Location") == f"https://{name}.s3.example.org/k"
