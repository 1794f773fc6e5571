"""Multipart uploads: the object appears atomically when the upload is completed, and consists
only of the listed parts."""

import hashlib
import threading

import pytest

from samples import MIB, PART_MIN, bytes_of, refused


def create_upload(s3, bucket, key="k", **kwargs):
    return s3.create_multipart_upload(Bucket=bucket, Key=key, **kwargs)["UploadId"]


def upload_part(s3, bucket, upload, number, body, key="k"):
    """Uploads a part and returns its entry for the part list of CompleteMultipartUpload."""
    part = s3.upload_part(Bucket=bucket, Key=key, UploadId=upload, PartNumber=number, Body=body)
    assert part["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
    return {"PartNumber": number, "ETag": part["ETag"]}


def complete(s3, bucket, upload, parts, key="k", **kwargs):
    return s3.complete_multipart_upload(
        Bucket=bucket, Key=key, UploadId=upload, MultipartUpload={"Parts": parts}, **kwargs,
    )


def etag_of_parts(bodies):
    digests = b"".join(hashlib.md5(body).digest() for body in bodies)
    return f'"{hashlib.md5(digests).hexdigest()}-{len(bodies)}"'


def test_parts_become_one_object(s3, bucket):
    bodies = [bytes_of(PART_MIN), bytes_of(9 * MIB + 1, 1), bytes_of(100, 2)]
    upload = create_upload(s3, bucket, ContentType="text/x", Metadata={"a": "b"})
    # Upload the parts out of order, with gaps between their numbers, and one part twice.
    upload_part(s3, bucket, upload, 7, b"to be replaced")
    parts = {
        number: upload_part(s3, bucket, upload, number, body)
        for number, body in [(900, bodies[2]), (2, bodies[0]), (7, bodies[1])]
    }
    with refused("NoSuchKey", 404):
        s3.get_object(Bucket=bucket, Key="k")

    result = complete(s3, bucket, upload, [parts[2], parts[7], parts[900]])
    whole = b"".join(bodies)
    assert (result["ETag"], result["Bucket"], result["Key"]) == (etag_of_parts(bodies), bucket, "k")
    response = s3.get_object(Bucket=bucket, Key="k")
    assert response["Body"].read() == whole
    assert (response["ETag"], response["ContentType"], response["Metadata"]) == (result["ETag"], "text/x", {"a": "b"})
    (entry,) = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert (entry["Size"], entry["ETag"]) == (len(whole), result["ETag"])

    for first, last in [(0, 0), (PART_MIN - 1, PART_MIN), (len(whole) - 1, len(whole) - 1), (4 * MIB - 1, 12 * MIB)]:
        part = s3.get_object(Bucket=bucket, Key="k", Range=f"bytes={first}-{last}")
        assert part["Body"].read() == whole[first:last + 1]
    s3.delete_object(Bucket=bucket, Key="k")
    with refused("NoSuchKey"):
        s3.get_object(Bucket=bucket, Key="k")


def test_one_part_of_an_object_can_be_read(s3, bucket):
    bodies = [bytes_of(PART_MIN), bytes_of(PART_MIN + 3, 1), bytes_of(17, 2)]
    upload = create_upload(s3, bucket)
    complete(
        s3, bucket, upload, [upload_part(s3, bucket, upload, number, body) for number, body in enumerate(bodies, 1)]
    )
    for number, body in enumerate(bodies, 1):
        response = s3.get_object(Bucket=bucket, Key="k", PartNumber=number)
        assert (response["Body"].read(), response["PartsCount"]) == (body, 3)
        assert s3.head_object(Bucket=bucket, Key="k", PartNumber=number)["ContentLength"] == len(body)
    with refused("InvalidPartNumber", 416):
        s3.get_object(Bucket=bucket, Key="k", PartNumber=4)


def test_object_has_only_the_listed_parts(s3, bucket):
    upload = create_upload(s3, bucket)
    upload_part(s3, bucket, upload, 1, bytes_of(PART_MIN))
    second = upload_part(s3, bucket, upload, 2, b"only this")
    complete(s3, bucket, upload, [second])
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"only this"


def test_invalid_completions_are_refused_and_change_nothing(s3, bucket):
    upload = create_upload(s3, bucket)
    one = upload_part(s3, bucket, upload, 1, bytes_of(PART_MIN))
    two = upload_part(s3, bucket, upload, 2, bytes_of(PART_MIN, 1))
    three = upload_part(s3, bucket, upload, 3, b"small")
    four = upload_part(s3, bucket, upload, 4, b"end")
    with refused("InvalidPartOrder", 400):
        complete(s3, bucket, upload, [two, one])
    with refused("InvalidPartOrder", 400):
        complete(s3, bucket, upload, [one, one])
    with refused("InvalidPart", 400):
        complete(s3, bucket, upload, [one, two | {"ETag": one["ETag"]}])
    with refused("InvalidPart", 400):
        complete(s3, bucket, upload, [one, {"PartNumber": 5, "ETag": two["ETag"]}])
    with refused("EntityTooSmall", 400):
        complete(s3, bucket, upload, [one, three, four])
    with refused("MalformedXML", 400):
        complete(s3, bucket, upload, [])
    with refused("NoSuchKey"):
        s3.get_object(Bucket=bucket, Key="k")
    complete(s3, bucket, upload, [one, two, four])
    assert s3.head_object(Bucket=bucket, Key="k")["ContentLength"] == 2 * PART_MIN + 3


def test_part_numbers_are_1_to_10000(s3, bucket):
    upload = create_upload(s3, bucket)
    for number in (0, 10_001, -1, 2**31):
        with refused("InvalidArgument", 400):
            s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=number, Body=b"x")
    last = upload_part(s3, bucket, upload, 10_000, b"the last possible part")
    complete(s3, bucket, upload, [last])
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"the last possible part"


def test_list_of_10001_parts_is_refused(s3, bucket):
    upload = create_upload(s3, bucket)
    etag = upload_part(s3, bucket, upload, 1, b"x")["ETag"]
    with pytest.raises(s3.exceptions.ClientError) as caught:
        complete(s3, bucket, upload, [{"PartNumber": number, "ETag": etag} for number in range(1, 10_001)])
    assert caught.value.response["Error"]["Code"] in {"InvalidPart", "EntityTooSmall"}, "both errors apply"
    with pytest.raises(s3.exceptions.ClientError) as caught:
        complete(s3, bucket, upload, [{"PartNumber": number, "ETag": etag} for number in range(1, 10_002)])
    assert caught.value.response["Error"]["Code"] in {"MalformedXML", "InvalidArgument", "TooManyParts"}


def test_unknown_uploads_are_refused(s3, bucket):
    wrong = {"Bucket": bucket, "Key": "k", "UploadId": "no-such-upload"}
    with refused("NoSuchUpload", 404):
        s3.upload_part(**wrong, PartNumber=1, Body=b"x")
    with refused("NoSuchUpload", 404):
        s3.complete_multipart_upload(**wrong, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": "x"}]})
    with refused("NoSuchUpload", 404):
        s3.abort_multipart_upload(**wrong)
    with refused("NoSuchUpload", 404):
        s3.list_parts(**wrong)
    # An upload belongs to its key.
    upload = create_upload(s3, bucket, "one-key")
    with refused("NoSuchUpload", 404):
        s3.upload_part(Bucket=bucket, Key="other-key", UploadId=upload, PartNumber=1, Body=b"x")


def test_aborted_upload_is_gone(s3, bucket):
    upload = create_upload(s3, bucket)
    part = upload_part(s3, bucket, upload, 1, bytes_of(PART_MIN))
    s3.abort_multipart_upload(Bucket=bucket, Key="k", UploadId=upload)
    with refused("NoSuchUpload", 404):
        upload_part(s3, bucket, upload, 2, b"x")
    with refused("NoSuchUpload", 404):
        complete(s3, bucket, upload, [part])
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    with refused("NoSuchKey"):
        s3.get_object(Bucket=bucket, Key="k")


def test_completion_can_be_repeated(s3, bucket):
    """A client whose connection failed cannot know whether the first request arrived."""
    upload = create_upload(s3, bucket)
    part = upload_part(s3, bucket, upload, 1, b"x")
    first = complete(s3, bucket, upload, [part])
    assert complete(s3, bucket, upload, [part])["ETag"] == first["ETag"]


def test_parts_are_listed_in_pages(s3, bucket):
    upload = create_upload(s3, bucket)
    numbers = [1, 2, 3, 10, 100, 1000, 10_000]
    for number in reversed(numbers):
        upload_part(s3, bucket, upload, number, b"x" * number)
    for page in (1, 2, 3, 1000):
        pages = s3.get_paginator("list_parts").paginate(
            Bucket=bucket, Key="k", UploadId=upload, PaginationConfig={"PageSize": page},
        )
        listed = [part for response in pages for part in response["Parts"]]
        assert [part["PartNumber"] for part in listed] == numbers
        assert [part["Size"] for part in listed] == numbers
        assert {part["ETag"] for part in listed} == {
            f'"{hashlib.md5(b"x" * number).hexdigest()}"' for number in numbers
        }


def test_uploads_are_listed_in_pages(s3, bucket):
    keys = ["a", "a", "a", "b/1", "b/2", "c d", "ü"]
    uploads = sorted((key, create_upload(s3, bucket, key)) for key in keys)
    for page in (1, 2, 1000):
        pages = s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket, PaginationConfig={"PageSize": page})
        listed = [(entry["Key"], entry["UploadId"]) for response in pages for entry in response.get("Uploads", [])]
        assert [key for key, _ in listed] == sorted(keys)
        assert sorted(listed) == uploads
    response = s3.list_multipart_uploads(Bucket=bucket, Prefix="b/")
    assert [entry["Key"] for entry in response["Uploads"]] == ["b/1", "b/2"]
    response = s3.list_multipart_uploads(Bucket=bucket, Delimiter="/")
    assert [entry["Prefix"] for entry in response["CommonPrefixes"]] == ["b/"]
    assert [entry["Key"] for entry in response["Uploads"]] == ["a", "a", "a", "c d", "ü"]


def test_parts_can_be_copied_from_objects(s3, bucket):
    source = bytes_of(11 * MIB)
    s3.put_object(Bucket=bucket, Key="source / ü", Body=source)
    s3.put_object(Bucket=bucket, Key="small", Body=b"small source")
    upload = create_upload(s3, bucket)
    copy = {"Bucket": bucket, "Key": "k", "UploadId": upload}
    sources = [
        ({"Bucket": bucket, "Key": "source / ü"}, f"bytes=0-{PART_MIN - 1}", source[:PART_MIN]),
        ({"Bucket": bucket, "Key": "source / ü"}, f"bytes=3-{6 * MIB}", source[3:6 * MIB + 1]),
        ({"Bucket": bucket, "Key": "source / ü"}, None, source),
        ({"Bucket": bucket, "Key": "small"}, "bytes=6-11", b"source"),
    ]
    parts = []
    for number, (target, byte_range, expected) in enumerate(sources, 1):
        bounds = {"CopySourceRange": byte_range} if byte_range else {}
        result = s3.upload_part_copy(**copy, PartNumber=number, CopySource=target, **bounds)["CopyPartResult"]
        assert result["ETag"] == f'"{hashlib.md5(expected).hexdigest()}"'
        parts.append({"PartNumber": number, "ETag": result["ETag"]})
    complete(s3, bucket, upload, parts)
    s3.delete_object(Bucket=bucket, Key="source / ü")
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"".join(expected for _, _, expected in sources)


def test_invalid_part_copies_are_refused(s3, bucket):
    s3.put_object(Bucket=bucket, Key="source", Body=b"12345")
    upload = create_upload(s3, bucket)
    copy = {"Bucket": bucket, "Key": "k", "UploadId": upload, "PartNumber": 1}
    for byte_range in ("bytes=0-5", "bytes=5-9", "bytes=3-1", "bytes=-2", "bytes=0-", "0-1", "nonsense"):
        with pytest.raises(s3.exceptions.ClientError) as caught:
            s3.upload_part_copy(**copy, CopySource={"Bucket": bucket, "Key": "source"}, CopySourceRange=byte_range)
        assert caught.value.response["Error"]["Code"] in {"InvalidArgument", "InvalidRange", "InvalidRequest"}, (
            byte_range
        )
    with refused("NoSuchKey", 404):
        s3.upload_part_copy(**copy, CopySource={"Bucket": bucket, "Key": "missing"})
    with refused("PreconditionFailed", 412):
        s3.upload_part_copy(**copy, CopySource={"Bucket": bucket, "Key": "source"}, CopySourceIfMatch='"00"')
    assert "Parts" not in s3.list_parts(Bucket=bucket, Key="k", UploadId=upload)


def test_overwrite_during_a_read_mixes_no_versions(s3, bucket):
    """A reader gets one version or the other, never a mixture, even across parts."""
    def put(seed):
        upload = create_upload(s3, bucket)
        bodies = [bytes_of(PART_MIN, seed), bytes_of(PART_MIN, seed + 1000)]
        complete(
            s3, bucket, upload, [upload_part(s3, bucket, upload, number, body) for number, body in enumerate(bodies, 1)]
        )

    versions = {hashlib.md5(bytes_of(PART_MIN, seed) + bytes_of(PART_MIN, seed + 1000)).digest() for seed in range(6)}
    put(0)
    done = threading.Event()
    seen, failures = [], []

    def read():
        while not done.is_set():
            try:
                seen.append(hashlib.md5(s3.get_object(Bucket=bucket, Key="k")["Body"].read()).digest())
            except Exception as error:  # reported by the assertion below
                failures.append(error)
                return

    readers = [threading.Thread(target=read) for _ in range(4)]
    for reader in readers:
        reader.start()
    for seed in range(1, 6):
        put(seed)
    done.set()
    for reader in readers:
        reader.join()
    assert not failures, failures
    assert set(seen) <= versions
