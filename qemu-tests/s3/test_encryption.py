"""Encryption at rest: by bucket default, by request header, and with a customer-provided key."""

import base64
import hashlib
import json
import re
import threading

import pytest

from home import Home
from samples import MIB, PART_MIN, SIZES, bytes_of, refused
from test_post_object import post
from wire import Request, send

KEY = bytes(range(32))
OTHER = bytes(range(1, 33))


def customer(key, prefix="SSECustomer"):
    """The parameters of a customer key. botocore adds them automatically for most operations, but
    not for all."""
    md5 = base64.b64encode(hashlib.md5(key).digest()).decode()
    return {f"{prefix}Algorithm": "AES256", f"{prefix}Key": base64.b64encode(key).decode(), f"{prefix}KeyMD5": md5}


CUSTOMER = customer(KEY)
OTHER_CUSTOMER = customer(OTHER)
SOURCE = customer(KEY, "CopySourceSSECustomer")
KEY_MD5 = CUSTOMER["SSECustomerKeyMD5"]
MANAGED = {"ServerSideEncryption": "AES256"}
DEFAULT = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}, "BucketKeyEnabled": False}]}

KMS = {"ServerSideEncryption": "aws:kms"}
KINDS = {"managed": (MANAGED, {}), "kms": (KMS, {}), "customer": (CUSTOMER, CUSTOMER)}
"""Kind → the parameters for writing an object, and the parameters for reading it."""


def upload(s3, bucket, key, parts, part_parameters, **parameters):
    """Creates a multipart object; returns the responses to its creation and its completion."""
    started = s3.create_multipart_upload(Bucket=bucket, Key=key, **parameters)
    target = {"Bucket": bucket, "Key": key, "UploadId": started["UploadId"]}
    result = [
        s3.upload_part(**target, PartNumber=number, Body=body, **part_parameters)
        for number, body in enumerate(parts, 1)
    ]
    listed = [{"PartNumber": number, "ETag": response["ETag"]} for number, response in enumerate(result, 1)]
    return started, s3.complete_multipart_upload(**target, MultipartUpload={"Parts": listed})


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("size", SIZES)
def test_encrypted_objects_are_returned_unchanged(s3, bucket, kind, size):
    put, get = KINDS[kind]
    body = bytes_of(size)
    stored = s3.put_object(Bucket=bucket, Key="k", Body=body, **put)
    found = s3.get_object(Bucket=bucket, Key="k", **get)
    assert found["Body"].read() == body
    head = s3.head_object(Bucket=bucket, Key="k", **get)
    for response in (stored, found, head):
        if kind != "customer":
            assert response["ServerSideEncryption"] == put["ServerSideEncryption"]
            assert response["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
        else:
            assert response["SSECustomerAlgorithm"] == "AES256" and response["SSECustomerKeyMD5"] == KEY_MD5
            assert (
                re.fullmatch('"[0-9a-f]{32}"', response["ETag"])
                and hashlib.md5(body).hexdigest() not in response["ETag"]
            )
            assert response["ETag"] == stored["ETag"]
    assert head["ContentLength"] == size
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["Size"] == size


@pytest.mark.parametrize("kind", KINDS)
def test_any_range_can_be_read(s3, bucket, kind, rng):
    """The ranges cover the boundaries of chunks (65,520 bytes of plaintext) and blocks (4 MiB of
    stored data)."""
    put, get = KINDS[kind]
    size = 9 * MIB + 13
    body = bytes_of(size)
    s3.put_object(Bucket=bucket, Key="k", Body=body, **put)
    boundaries = [0, 1, 65_519, 65_520, 65_521, 64 * 65_520, 4 * MIB, 8 * MIB, size - 1]
    ranges = [(first, min(size - 1, first + length)) for first in boundaries for length in (0, 1, 65_520)]
    ranges += [tuple(sorted((rng.randrange(size), rng.randrange(size)))) for _ in range(20)]
    for first, last in ranges:
        part = s3.get_object(Bucket=bucket, Key="k", Range=f"bytes={first}-{last}", **get)
        assert part["Body"].read() == body[first:last + 1], (first, last)
    assert s3.get_object(Bucket=bucket, Key="k", Range="bytes=-5", **get)["Body"].read() == body[-5:]


@pytest.mark.parametrize("kind", KINDS)
def test_multipart_objects_are_encrypted_part_by_part(s3, bucket, kind, rng):
    put, get = KINDS[kind]
    parts = [bytes_of(PART_MIN + 3, 1), bytes_of(PART_MIN, 2), bytes_of(1000, 3)]
    whole = b"".join(parts)
    started, completed = upload(s3, bucket, "k", parts, get, **put)
    head = s3.head_object(Bucket=bucket, Key="k", **get)
    if kind != "customer":
        assert (
            started["ServerSideEncryption"]
            == completed["ServerSideEncryption"]
            == head["ServerSideEncryption"]
            == put["ServerSideEncryption"]
        )
        md5s = b"".join(hashlib.md5(part).digest() for part in parts)
        assert head["ETag"] == f'"{hashlib.md5(md5s).hexdigest()}-3"'
    else:
        assert started["SSECustomerKeyMD5"] == head["SSECustomerKeyMD5"] == KEY_MD5
    assert s3.get_object(Bucket=bucket, Key="k", **get)["Body"].read() == whole
    assert s3.get_object(Bucket=bucket, Key="k", PartNumber=2, **get)["Body"].read() == parts[1]
    for _ in range(15):
        first, last = sorted((rng.randrange(len(whole)), rng.randrange(len(whole))))
        assert (
            s3.get_object(Bucket=bucket, Key="k", Range=f"bytes={first}-{last}", **get)["Body"].read()
            == whole[first : last + 1]
        )
    attributes = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=["ObjectSize", "ObjectParts"], **get)
    assert attributes["ObjectSize"] == len(whole) and attributes["ObjectParts"]["TotalPartsCount"] == 3


def test_parts_need_the_key_of_their_upload(s3, bucket):
    target = {"Bucket": bucket, "Key": "k"}
    started = s3.create_multipart_upload(**target, **CUSTOMER)["UploadId"]
    for parameters in ({}, OTHER_CUSTOMER):
        with refused("InvalidRequest", 400):
            s3.upload_part(**target, UploadId=started, PartNumber=1, Body=b"x", **parameters)
    plain = s3.create_multipart_upload(**target)["UploadId"]
    with refused("InvalidRequest", 400):
        s3.upload_part(**target, UploadId=plain, PartNumber=1, Body=b"x", **CUSTOMER)
    part = s3.upload_part(**target, UploadId=started, PartNumber=1, Body=b"x", **CUSTOMER)
    assert s3.list_parts(**target, UploadId=started, **CUSTOMER)["Parts"][0]["Size"] == 1
    result = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    with refused("InvalidRequest", 400):
        s3.complete_multipart_upload(**target, UploadId=started, MultipartUpload=result, **OTHER_CUSTOMER)
    s3.complete_multipart_upload(**target, UploadId=started, MultipartUpload=result, **CUSTOMER)
    assert s3.get_object(**target, **CUSTOMER)["Body"].read() == b"x"


def test_object_cannot_be_read_without_its_key(s3, bucket):
    s3.put_object(Bucket=bucket, Key="theirs", Body=b"secret", **CUSTOMER)
    s3.put_object(Bucket=bucket, Key="ours", Body=b"plain")
    s3.put_object(Bucket=bucket, Key="managed", Body=b"managed", **MANAGED)
    requested = ["ObjectSize"]
    for parameters, code, status in [({}, "InvalidRequest", 400), (OTHER_CUSTOMER, "AccessDenied", 403)]:
        with refused(code, status):
            s3.get_object(Bucket=bucket, Key="theirs", **parameters)
        with refused(str(status), status):
            s3.head_object(Bucket=bucket, Key="theirs", **parameters)
        with refused(code, status):
            s3.get_object_attributes(Bucket=bucket, Key="theirs", ObjectAttributes=requested, **parameters)
    for key in ("ours", "managed"):
        with refused("InvalidRequest", 400):
            s3.get_object(Bucket=bucket, Key=key, **CUSTOMER)
    assert (
        s3.get_object_attributes(Bucket=bucket, Key="theirs", ObjectAttributes=requested, **CUSTOMER)["ObjectSize"] == 6
    )
    s3.delete_object(Bucket=bucket, Key="theirs")


@pytest.mark.parametrize("size", [5, 20_000, 5 * MIB])
def test_copies_have_the_requested_encryption(s3, bucket, size):
    body = bytes_of(size)
    sources = {"plain": ({}, {}), "managed": (MANAGED, {}), "customer": (CUSTOMER, SOURCE)}
    copies = {"plain": ({}, {}), "managed": (MANAGED, {}), "customer": (OTHER_CUSTOMER, OTHER_CUSTOMER)}
    for source, (put, read) in sources.items():
        s3.put_object(Bucket=bucket, Key=source, Body=body, **put)
        for name, (requested, get) in copies.items():
            copied = s3.copy_object(
                Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": source}, **read, **requested
            )
            found = s3.get_object(Bucket=bucket, Key="copy", **get)
            assert found["Body"].read() == body, (source, name)
            assert (
                found.get("ServerSideEncryption")
                == copied.get("ServerSideEncryption")
                == ("AES256" if name == "managed" else None)
            )
            assert ("SSECustomerAlgorithm" in found) == ("SSECustomerAlgorithm" in copied) == (name == "customer")
    with refused("InvalidRequest", 400):
        s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": "customer"})
    with refused("AccessDenied", 403):
        s3.copy_object(
            Bucket=bucket,
            Key="copy",
            CopySource={"Bucket": bucket, "Key": "customer"},
            **customer(OTHER, "CopySourceSSECustomer"),
        )


def test_copy_onto_itself_encrypts_an_object(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x" * 70_000, Metadata={"a": "b"})
    with refused("InvalidRequest", 400):
        s3.copy_object(Bucket=bucket, Key="k", CopySource={"Bucket": bucket, "Key": "k"})
    s3.copy_object(Bucket=bucket, Key="k", CopySource={"Bucket": bucket, "Key": "k"}, **MANAGED)
    found = s3.get_object(Bucket=bucket, Key="k")
    assert (
        found["Body"].read() == b"x" * 70_000
        and found["ServerSideEncryption"] == "AES256"
        and found["Metadata"] == {"a": "b"}
    )


def test_parts_are_copied_between_keys(s3, bucket):
    body = bytes_of(PART_MIN + 70_000)
    s3.put_object(Bucket=bucket, Key="source", Body=body, **CUSTOMER)
    target = {"Bucket": bucket, "Key": "k"}
    started = s3.create_multipart_upload(**target, **OTHER_CUSTOMER)["UploadId"]
    copy = {
        **target,
        "UploadId": started,
        "CopySource": {"Bucket": bucket, "Key": "source"},
        **SOURCE,
        **OTHER_CUSTOMER,
    }
    first = s3.upload_part_copy(**copy, PartNumber=1)
    second = s3.upload_part_copy(**copy, PartNumber=2, CopySourceRange="bytes=65519-65601")
    parts = [
        {"PartNumber": number, "ETag": result["CopyPartResult"]["ETag"]} for number, result in [(1, first), (2, second)]
    ]
    s3.complete_multipart_upload(**target, UploadId=started, MultipartUpload={"Parts": parts})
    assert s3.get_object(**target, **OTHER_CUSTOMER)["Body"].read() == body + body[65519:65602]


def test_bucket_default_encrypts_new_objects(s3, bucket):
    with refused("ServerSideEncryptionConfigurationNotFoundError", 404):
        s3.get_bucket_encryption(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="before", Body=b"x")
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=DEFAULT)
    assert s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"] == DEFAULT
    assert s3.put_object(Bucket=bucket, Key="put", Body=b"x")["ServerSideEncryption"] == "AES256"
    s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": "before"})
    upload(s3, bucket, "multipart", [b"x"], {})
    s3.put_object(Bucket=bucket, Key="theirs", Body=b"x", **CUSTOMER)
    for key in ("put", "copy", "multipart"):
        found = s3.get_object(Bucket=bucket, Key=key)
        assert found["ServerSideEncryption"] == "AES256" and found["Body"].read() == b"x", key
    assert "ServerSideEncryption" not in s3.head_object(Bucket=bucket, Key="before")
    assert s3.head_object(Bucket=bucket, Key="theirs", **CUSTOMER)["SSECustomerKeyMD5"] == KEY_MD5
    s3.delete_bucket_encryption(Bucket=bucket)
    assert "ServerSideEncryption" not in s3.put_object(Bucket=bucket, Key="after", Body=b"x")
    assert s3.get_object(Bucket=bucket, Key="put")["Body"].read() == b"x"


def test_default_applies_to_every_later_put(s3, bucket):
    """Other threads of the frontend may have cached the previous settings of the bucket."""
    for _ in range(5):
        for key in range(16):
            s3.put_object(Bucket=bucket, Key=str(key), Body=b"warm")
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=DEFAULT)
        responses = []
        threads = [
            threading.Thread(
                target=lambda key=key: responses.append(s3.put_object(Bucket=bucket, Key=f"k{key}", Body=b"x"))
            )
            for key in range(16)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert [response.get("ServerSideEncryption") for response in responses] == ["AES256"] * 16
        s3.delete_bucket_encryption(Bucket=bucket)


def test_unsupported_encryption_is_refused(s3, bucket):
    def rule(**settings):
        return {"Rules": [{"ApplyServerSideEncryptionByDefault": settings}]}

    with refused("NotImplemented", 501):
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rule(SSEAlgorithm="aws:kms:dsse"))
    with refused("InvalidArgument", 400):
        s3.put_bucket_encryption(
            Bucket=bucket, ServerSideEncryptionConfiguration=rule(SSEAlgorithm="AES256", KMSMasterKeyID="k")
        )
    with refused("NotImplemented", 501):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", ServerSideEncryption="aws:kms:dsse")
    with refused("InvalidArgument", 400):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", SSEKMSKeyId="alias/nobody", **KMS)
    with refused("InvalidArgument", 400):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", SSEKMSKeyId="alias/aws/s3", **MANAGED)
    with refused("InvalidArgument", 400):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", SSEKMSEncryptionContext="no context", **KMS)
    with refused("InvalidArgument", 400):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", SSEKMSEncryptionContext="e" * 4_000, **KMS)
    with refused("InvalidArgument", 400):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x", ServerSideEncryption="AES256", **CUSTOMER)
    with refused("404"):
        s3.head_object(Bucket=bucket, Key="k")


def test_kms_keys_are_created_and_rotated(home, s3, bucket):
    name = f"media-{bucket}"
    created = home.run_json("kms", "create", name)
    assert created["version"] == 1
    context = base64.b64encode(b'{"project": "a"}').decode()
    for key_id in (created["arn"], created["id"], f"alias/{name}"):
        requested = KMS | {"SSEKMSKeyId": key_id, "SSEKMSEncryptionContext": context, "BucketKeyEnabled": True}
        put = s3.put_object(Bucket=bucket, Key=key_id, Body=b"x", **requested)
        assert (put["SSEKMSKeyId"], put["SSEKMSEncryptionContext"]) == (created["arn"], context)
        head = s3.head_object(Bucket=bucket, Key=key_id)
        assert (head["SSEKMSKeyId"], head["BucketKeyEnabled"]) == (created["arn"], True)
    assert home.run_json("kms", "rotate", name)["version"] == 2
    s3.put_object(Bucket=bucket, Key="new", Body=b"x", SSEKMSKeyId=name, **KMS)
    for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]:
        assert s3.get_object(Bucket=bucket, Key=entry["Key"])["Body"].read() == b"x"
    versions = {key["name"]: key["version"] for key in home.run_json("kms", "list")}
    assert versions == {"aws/s3": 1, name: 2}
    assert home.trousseau("kms", "create", name).returncode != 0
    assert home.trousseau("kms", "rotate", "nobody").returncode != 0


def test_bucket_default_can_be_a_kms_key(home, s3, bucket):
    created = home.run_json("kms", "create", f"default-{bucket}")
    for key, arn in ((created["arn"], created["arn"]), (None, home.run_json("kms", "list")[0]["arn"])):
        settings = {"SSEAlgorithm": "aws:kms"} | ({"KMSMasterKeyID": key} if key else {})
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": settings, "BucketKeyEnabled": True}]}
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)
        assert s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"] == rules
        s3.put_object(Bucket=bucket, Key="k", Body=b"x")
        upload(s3, bucket, "parts", [bytes(PART_MIN), b"x"], {})
        for name in ("k", "parts"):
            found = s3.get_object(Bucket=bucket, Key=name)
            assert (found["ServerSideEncryption"], found["SSEKMSKeyId"]) == ("aws:kms", arn)
            assert found["Body"].read().endswith(b"x")
        assert s3.put_object(Bucket=bucket, Key="k", Body=b"x", **MANAGED)["ServerSideEncryption"] == "AES256"


def test_inconsistent_encryption_headers_are_refused(home, s3, bucket, key):
    prefix = "x-amz-server-side-encryption-customer"
    valid = {
        f"{prefix}-algorithm": "AES256",
        f"{prefix}-key": base64.b64encode(KEY).decode(),
        f"{prefix}-key-MD5": KEY_MD5,
    }

    def put(headers, method="PUT"):
        return send(
            home.address,
            Request(method, f"/{bucket}/k", headers={"Host": "h", **headers}, body=b"x" if method == "PUT" else b"")
            .sign(key)
            .bytes(),
        )

    for name in valid:
        response = put({other: value for other, value in valid.items() if other != name})
        assert response.code == "InvalidArgument" and valid[f"{prefix}-key"].encode() not in response.body
    wrong = base64.b64encode(hashlib.md5(OTHER).digest()).decode()
    assert put(valid | {f"{prefix}-key-MD5": wrong}).code == "InvalidArgument"
    assert put(valid | {f"{prefix}-key": base64.b64encode(b"short").decode()}).code == "InvalidArgument"
    assert put(valid | {f"{prefix}-algorithm": "AES128"}).code == "InvalidEncryptionAlgorithmError"
    # A proxy reports that the key was sent without TLS.
    assert put(valid | {"X-Forwarded-Proto": "http"}).code == "InvalidRequest"
    assert put(valid | {"X-Forwarded-Proto": "https"}).status == 200
    assert put(valid, "DELETE").code == "InvalidRequest"
    assert put({"x-amz-server-side-encryption": "AES256"}, "GET").code == "InvalidArgument"


def test_form_uploads_are_encrypted(home, s3, bucket):
    for size in (10, 20_000, 9 * MIB):
        body = bytes_of(size)
        fields = {"x-amz-server-side-encryption": "AES256"}
        form = s3.generate_presigned_post(bucket, "k", Fields=dict(fields), Conditions=[fields])
        status, headers, text = post(home, bucket, form["fields"], body)
        assert status == 204 and headers["x-amz-server-side-encryption"] == "AES256", text
        found = s3.get_object(Bucket=bucket, Key="k")
        assert found["Body"].read() == body and found["ServerSideEncryption"] == "AES256"
        names = [f"x-amz-server-side-encryption-customer-{name}" for name in ("algorithm", "key", "key-MD5")]
        fields = dict(zip(names, ["AES256", base64.b64encode(KEY).decode(), KEY_MD5], strict=True))
        form = s3.generate_presigned_post(
            bucket, "k", Fields=dict(fields), Conditions=[{name: value} for name, value in fields.items()]
        )
        status, headers, text = post(home, bucket, form["fields"], body)
        assert status == 204, text
        assert s3.get_object(Bucket=bucket, Key="k", **CUSTOMER)["Body"].read() == body


def test_policy_can_require_encryption(home, s3, bucket):
    deny = {
        "Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket}/*",
        "Condition": {"StringNotEquals": {"s3:x-amz-server-side-encryption": "AES256"}},
    }
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    with refused("AccessDenied", 403):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", **MANAGED)


def test_renamed_object_keeps_its_encryption(s3, bucket):
    for name, (put, get) in KINDS.items():
        s3.put_object(Bucket=bucket, Key=name, Body=b"x" * 20_000, **put)
        s3.rename_object(Bucket=bucket, Key=f"{name}-new", RenameSource=name)
        assert s3.get_object(Bucket=bucket, Key=f"{name}-new", **get)["Body"].read() == b"x" * 20_000


def test_versions_keep_their_own_encryption(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    first = s3.put_object(Bucket=bucket, Key="k", Body=b"one", **CUSTOMER)["VersionId"]
    second = s3.put_object(Bucket=bucket, Key="k", Body=b"two", **MANAGED)["VersionId"]
    third = s3.put_object(Bucket=bucket, Key="k", Body=b"three")["VersionId"]
    assert s3.get_object(Bucket=bucket, Key="k", VersionId=first, **CUSTOMER)["Body"].read() == b"one"
    assert s3.get_object(Bucket=bucket, Key="k", VersionId=second)["Body"].read() == b"two"
    assert s3.get_object(Bucket=bucket, Key="k", VersionId=third)["Body"].read() == b"three"


def test_no_plaintext_of_an_encrypted_object_is_on_disk():
    """Searches every file of the data directory for inline, packed and block data. The objects are
    readable after a restart."""
    needle = b"the needle that must not be found"
    bodies = {size: (needle * (size // len(needle) + 1))[:size] for size in (1000, 30_000, 6 * MIB)}
    with Home.start() as home:
        home.s3.create_bucket(Bucket="home")
        for size, body in bodies.items():
            home.s3.put_object(Bucket="home", Key=f"plain-{size}", Body=body)
        assert files_containing(home, needle), "the search finds what is not encrypted"
        for size in bodies:
            home.s3.delete_object(Bucket="home", Key=f"plain-{size}")
    with Home.start() as home:
        home.s3.create_bucket(Bucket="home")
        for size, body in bodies.items():
            home.s3.put_object(Bucket="home", Key=f"managed-{size}", Body=body, **MANAGED)
            home.s3.put_object(Bucket="home", Key=f"customer-{size}", Body=body, **CUSTOMER)
        upload(home.s3, "home", "parts", [bodies[6 * MIB], bodies[1000]], {}, **MANAGED)
        home.kill("metadata")
        home.kill("s3-frontend")
        home.wait_until_serving()
        for size, body in bodies.items():
            assert home.s3.get_object(Bucket="home", Key=f"managed-{size}")["Body"].read() == body
            assert home.s3.get_object(Bucket="home", Key=f"customer-{size}", **CUSTOMER)["Body"].read() == body
        assert not any(files_containing(home, secret) for secret in (needle, KEY, base64.b64encode(KEY)))
        keys = home.data / "metadata" / "encryption-keys"
        assert keys.stat().st_mode & 0o777 == 0o600 and re.fullmatch(r"\d+ [0-9a-f]{64}\n", keys.read_text())


def files_containing(home, needle):
    return [path for path in home.data.rglob("*") if path.is_file() and needle in path.read_bytes()]
