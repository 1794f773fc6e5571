"""RenameObject: changes the key atomically, supports conditions, and is safe to repeat."""

import threading

import pytest
from botocore.exceptions import ClientError

from samples import MIB, SIZES, bytes_of, keys_of, refused
from wire import Request, send

NO_ETAG = '"00000000000000000000000000000000"'


@pytest.mark.parametrize("size", SIZES)
def test_renamed_object_exists_only_under_its_new_key(s3, bucket, size):
    body = bytes_of(size)
    s3.put_object(Bucket=bucket, Key="old", Body=body, Metadata={"m": "1"}, Tagging="t=1", ContentType="text/x")
    before = s3.head_object(Bucket=bucket, Key="old")
    s3.rename_object(Bucket=bucket, Key="new", RenameSource="old")
    response = s3.get_object(Bucket=bucket, Key="new")
    assert response["Body"].read() == body
    for name in ("ETag", "LastModified", "Metadata", "ContentType"):
        assert response[name] == before[name]
    assert response["TagCount"] == 1
    with refused("404"):
        s3.head_object(Bucket=bucket, Key="old")
    assert keys_of(s3.list_objects_v2(Bucket=bucket)) == ["new"]


def test_multipart_object_is_renamed(s3, bucket):
    bodies = [bytes_of(5 * MIB), bytes_of(MIB, 1)]
    upload = s3.create_multipart_upload(Bucket=bucket, Key="old")["UploadId"]
    parts = [
        {
            "PartNumber": number,
            "ETag": s3.upload_part(Bucket=bucket, Key="old", UploadId=upload, PartNumber=number, Body=body)["ETag"],
        }
        for number, body in enumerate(bodies, 1)
    ]
    s3.complete_multipart_upload(Bucket=bucket, Key="old", UploadId=upload, MultipartUpload={"Parts": parts})
    s3.put_object(Bucket=bucket, Key="new", Body=bytes_of(200_000))
    s3.rename_object(Bucket=bucket, Key="new", RenameSource="old")
    assert s3.get_object(Bucket=bucket, Key="new")["Body"].read() == b"".join(bodies)


def test_sources_are_url_encoded_keys(home, s3, bucket, key):
    for number, (name, header) in enumerate(
        [
            ("a b", "a%20b"),
            ("ü/ö", "%C3%BC/%C3%B6"),
            ("a+b", "a+b"),
            ("a%b", "a%25b"),
            ("with/bucket", f"/{bucket}/with/bucket"),
        ]
    ):
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode())
        request = Request(
            "PUT", f"/{bucket}/new{number}", [("renameObject", "")], {"Host": "h", "x-amz-rename-source": header}
        )
        assert send(home.address, request.sign(key).bytes()).status == 200, header
        assert s3.get_object(Bucket=bucket, Key=f"new{number}")["Body"].read() == name.encode()
    for header in ("", "%zz", "/", f"/{bucket}/"):
        request = Request("PUT", f"/{bucket}/x", [("renameObject", "")], {"Host": "h", "x-amz-rename-source": header})
        response = send(home.address, request.sign(key).bytes())
        assert (response.status, response.code) in ((400, "InvalidArgument"), (404, "NoSuchKey")), header


def test_conditions_of_a_rename(s3, bucket):
    source = s3.put_object(Bucket=bucket, Key="old", Body=b"1")["ETag"]
    target = s3.put_object(Bucket=bucket, Key="new", Body=b"22")["ETag"]
    modified = s3.head_object(Bucket=bucket, Key="old")["LastModified"]
    for conditions in (
        {"SourceIfMatch": NO_ETAG},
        {"SourceIfNoneMatch": source},
        {"SourceIfNoneMatch": "*"},
        {"SourceIfModifiedSince": modified},
        {"DestinationIfMatch": NO_ETAG},
        {"DestinationIfNoneMatch": "*"},
        {"DestinationIfNoneMatch": target},
    ):
        with refused("PreconditionFailed", 412):
            s3.rename_object(Bucket=bucket, Key="new", RenameSource="old", **conditions)
    assert s3.get_object(Bucket=bucket, Key="new")["Body"].read() == b"22"
    s3.rename_object(
        Bucket=bucket,
        Key="new",
        RenameSource="old",
        SourceIfMatch=source,
        SourceIfUnmodifiedSince=modified,
        DestinationIfMatch=target,
    )
    assert s3.get_object(Bucket=bucket, Key="new")["Body"].read() == b"1"
    with refused("NoSuchKey", 404):
        s3.rename_object(Bucket=bucket, Key="new", RenameSource="old")


def test_rename_can_be_repeated_with_its_token(s3, bucket):
    s3.put_object(Bucket=bucket, Key="old", Body=b"1")
    for _ in range(3):
        s3.rename_object(Bucket=bucket, Key="new", RenameSource="old", ClientToken="t1")
    with refused("IdempotencyParameterMismatch", 400):
        s3.rename_object(Bucket=bucket, Key="new", RenameSource="other", ClientToken="t1")
    with refused("NoSuchKey", 404):
        s3.rename_object(Bucket=bucket, Key="new", RenameSource="old", ClientToken="t2")


def test_one_of_32_renames_to_one_key_succeeds(s3, bucket):
    for number in range(32):
        s3.put_object(Bucket=bucket, Key=f"old{number}", Body=str(number).encode())
    start, winners, codes = threading.Barrier(32), [], []

    def rename(number):
        start.wait()
        try:
            s3.rename_object(Bucket=bucket, Key="new", RenameSource=f"old{number}", DestinationIfNoneMatch="*")
            winners.append(number)
        except ClientError as error:
            codes.append(error.response["Error"]["Code"])

    threads = [threading.Thread(target=rename, args=(number,)) for number in range(32)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(winners) == 1 and codes == ["PreconditionFailed"] * 31
    assert s3.get_object(Bucket=bucket, Key="new")["Body"].read() == str(winners[0]).encode()
    assert len(keys_of(s3.list_objects_v2(Bucket=bucket))) == 32


def test_rename_is_atomic_for_listings(s3, bucket):
    """Exactly one of the keys exists at every moment; a listing is one read."""
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    stop = threading.Event()
    seen = []

    def list_keys():
        while not stop.is_set():
            seen.append(tuple(keys_of(s3.list_objects_v2(Bucket=bucket))))

    threads = [threading.Thread(target=list_keys) for _ in range(4)]
    for thread in threads:
        thread.start()
    for number in range(60):
        one, other = ("a", "b") if number % 2 == 0 else ("b", "a")
        s3.rename_object(Bucket=bucket, Key=other, RenameSource=one)
    stop.set()
    for thread in threads:
        thread.join()
    assert set(seen) <= {("a",), ("b",)} and seen


def test_rename_is_refused_in_a_versioned_bucket(s3, bucket):
    s3.put_object(Bucket=bucket, Key="old", Body=b"1")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    with refused("InvalidBucketState", 409):
        s3.rename_object(Bucket=bucket, Key="new", RenameSource="old")
