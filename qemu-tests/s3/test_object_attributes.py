"""GetObjectAttributes: only the requested attributes are returned, with checksums of every kind."""

import pytest

from samples import MIB, bytes_of, refused

ALL = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]


def upload_parts(s3, bucket, key, bodies, **kwargs):
    """Creates a multipart object from `bodies`; returns the CompleteMultipartUpload response and
    the UploadPart responses."""
    upload = s3.create_multipart_upload(Bucket=bucket, Key=key, **kwargs)["UploadId"]
    algorithm = {"ChecksumAlgorithm": kwargs["ChecksumAlgorithm"]} if "ChecksumAlgorithm" in kwargs else {}
    responses, parts = [], []
    for number, body in bodies.items():
        response = s3.upload_part(Bucket=bucket, Key=key, UploadId=upload, PartNumber=number, Body=body, **algorithm)
        responses.append(response)
        sums = {
            name: value for name, value in response.items() if name.startswith("Checksum") and name != "ChecksumType"
        }
        parts.append({"PartNumber": number, "ETag": response["ETag"], **(sums if algorithm else {})})
    result = s3.complete_multipart_upload(Bucket=bucket, Key=key, UploadId=upload, MultipartUpload={"Parts": parts})
    return result, responses


@pytest.mark.parametrize("algorithm", ["CRC32", "CRC32C", "SHA1", "SHA256", "CRC64NVME"])
def test_attributes_of_an_object_without_parts(s3, bucket, algorithm):
    put = s3.put_object(Bucket=bucket, Key="k", Body=b"12345", ChecksumAlgorithm=algorithm)
    response = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=ALL)
    assert (response["ETag"], response["ObjectSize"], response["StorageClass"]) == (
        put["ETag"].strip('"'),
        5,
        "STANDARD",
    )
    assert response["Checksum"] == {f"Checksum{algorithm}": put[f"Checksum{algorithm}"], "ChecksumType": "FULL_OBJECT"}
    assert "ObjectParts" not in response
    assert response["LastModified"] == s3.head_object(Bucket=bucket, Key="k")["LastModified"]


@pytest.mark.parametrize(
    "algorithm, kind",
    [
        ("CRC32", "COMPOSITE"),
        ("CRC32", "FULL_OBJECT"),
        ("CRC32C", "COMPOSITE"),
        ("CRC32C", "FULL_OBJECT"),
        ("SHA1", "COMPOSITE"),
        ("SHA256", "COMPOSITE"),
        ("CRC64NVME", "FULL_OBJECT"),
    ],
)
def test_attributes_of_a_multipart_object(s3, bucket, algorithm, kind):
    bodies = {1: bytes_of(5 * MIB), 4: bytes_of(5 * MIB, 1), 9: b"end"}
    result, responses = upload_parts(s3, bucket, "k", bodies, ChecksumAlgorithm=algorithm, ChecksumType=kind)
    got = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=ALL)
    name = f"Checksum{algorithm}"
    assert got["Checksum"] == {name: result[name], "ChecksumType": kind}
    assert got["ObjectSize"] == 10 * MIB + 3
    parts = got["ObjectParts"]
    assert (parts["TotalPartsCount"], parts["IsTruncated"]) == (3, False)
    expected = [
        {"PartNumber": number, "Size": len(body), name: response[name]}
        for (number, body), response in zip(bodies.items(), responses, strict=True)
    ]
    assert parts["Parts"] == expected


def test_only_requested_attributes_are_returned(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"12345")
    available = set(ALL) - {"ObjectParts"}
    for name in available:
        response = s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=[name])
        assert set(response) & set(ALL) == {name}
    with refused("InvalidArgument", 400):
        s3.get_object_attributes(Bucket=bucket, Key="k", ObjectAttributes=["Colour"])
    with refused("NoSuchKey", 404):
        s3.get_object_attributes(Bucket=bucket, Key="missing", ObjectAttributes=ALL)


def test_part_pages_omit_parts_left_out_of_the_object(s3, bucket):
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    etags = {
        number: s3.upload_part(
            Bucket=bucket, Key="k", UploadId=upload, PartNumber=number, Body=bytes_of(5 * MIB, number)
        )["ETag"]
        for number in (1, 2, 3, 4)
    }
    chosen = [{"PartNumber": number, "ETag": etags[number]} for number in (1, 3, 4)]
    s3.complete_multipart_upload(Bucket=bucket, Key="k", UploadId=upload, MultipartUpload={"Parts": chosen})
    seen, marker = [], 0
    while True:
        parts = s3.get_object_attributes(
            Bucket=bucket, Key="k", ObjectAttributes=["ObjectParts"], MaxParts=2, PartNumberMarker=marker,
        )["ObjectParts"]
        assert (parts["TotalPartsCount"], parts["MaxParts"], parts["PartNumberMarker"]) == (3, 2, marker)
        seen += [part["PartNumber"] for part in parts["Parts"]]
        marker = parts["NextPartNumberMarker"]
        if not parts["IsTruncated"]:
            break
    assert seen == [1, 3, 4]


def test_attributes_of_versions(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    first = s3.put_object(Bucket=bucket, Key="k", Body=b"1")["VersionId"]
    second = s3.put_object(Bucket=bucket, Key="k", Body=b"22")["VersionId"]
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    for version, size in ((first, 1), (second, 2)):
        response = s3.get_object_attributes(Bucket=bucket, Key="k", VersionId=version, ObjectAttributes=["ObjectSize"])
        assert (response["VersionId"], response["ObjectSize"]) == (version, size)
    with refused("MethodNotAllowed", 405) as caught:
        s3.get_object_attributes(Bucket=bucket, Key="k", VersionId=marker, ObjectAttributes=ALL)
    assert caught.value.response["ResponseMetadata"]["HTTPHeaders"]["x-amz-delete-marker"] == "true"
