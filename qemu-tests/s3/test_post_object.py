"""HTML form uploads: signed with a policy, or anonymous if the bucket's policy allows it."""

import http.client
import json
import secrets
from urllib.parse import parse_qs, urlsplit

import pytest

from samples import MIB, bytes_of


def post(home, bucket, fields, body, filename="my file.txt", after=()):
    """Uploads a file through a form; returns the response's status, headers and body."""
    boundary = secrets.token_hex(16)
    parts = [
        f'--{boundary}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'.encode()
        for name, value in fields.items()
    ]
    parts.append(
        f'--{boundary}\r\nContent-Disposition: form-data; name="file"; filename="{filename}"\r\n'
        f'Content-Type: text/x-guess\r\n\r\n'.encode()
    )
    parts += [body, b"\r\n"]
    parts += [
        f'--{boundary}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'.encode()
        for name, value in after
    ]
    parts.append(f"--{boundary}--\r\n".encode())
    connection = http.client.HTTPConnection(*home.address, timeout=60)
    connection.request(
        "POST", f"/{bucket}", b"".join(parts), {"Content-Type": f"multipart/form-data; boundary={boundary}"}
    )
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response.status, response.headers, text


@pytest.mark.parametrize("size", [0, 1, 5_000, 8192, 8193, 65_536, 65_537, 300_000, 4 * MIB, 9 * MIB + 7, 13 * MIB])
def test_form_upload_is_stored_unchanged(home, s3, bucket, size):
    body = bytes_of(size)
    form = s3.generate_presigned_post(
        bucket,
        "user/${filename}",
        Fields={"Content-Type": "text/plain", "x-amz-meta-a": "b"},
        Conditions=[
            ["starts-with", "$key", "user/"],
            {"Content-Type": "text/plain"},
            {"x-amz-meta-a": "b"},
            ["content-length-range", 0, 20 * MIB],
        ],
    )
    status, headers, text = post(home, bucket, form["fields"], body)
    assert status == 204 and text == "", text
    stored = s3.get_object(Bucket=bucket, Key="user/my file.txt")
    assert stored["Body"].read() == body
    assert stored["ContentType"] == "text/plain" and stored["Metadata"] == {"a": "b"}
    assert headers["ETag"] == stored["ETag"]
    assert headers["Location"].endswith(f"/{bucket}/user/my%20file.txt")


def test_form_selects_the_response_status(home, s3, bucket):
    def submit(**kwargs):
        form = s3.generate_presigned_post(
            bucket, "k", Fields=dict(kwargs), Conditions=[{name: value} for name, value in kwargs.items()]
        )
        return post(home, bucket, form["fields"], b"x")

    assert submit(success_action_status="200")[0] == 200
    assert submit(success_action_status="999")[0] == 204
    status, _, text = submit(success_action_status="201")
    assert status == 201 and f"<Bucket>{bucket}</Bucket><Key>k</Key><ETag>" in text
    status, headers, _ = submit(success_action_redirect="http://example.com/done?x=1")
    assert status == 303
    target = urlsplit(headers["Location"])
    assert target.netloc == "example.com"
    assert parse_qs(target.query) == {
        "x": ["1"],
        "bucket": [bucket],
        "key": ["k"],
        "etag": ['"9dd4e461268c8034f5c8564e155c67a6"'],
    }


def test_file_type_is_the_default_content_type(home, s3, bucket):
    form = s3.generate_presigned_post(bucket, "k")
    assert post(home, bucket, form["fields"], b"x", after=[("submit", "Upload")])[0] == 204
    assert s3.head_object(Bucket=bucket, Key="k")["ContentType"] == "text/x-guess"
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"


def test_form_that_violates_its_policy_stores_nothing(home, s3, bucket):
    form = s3.generate_presigned_post(
        bucket, "a/${filename}", Conditions=[["starts-with", "$key", "a/"], ["content-length-range", 2, 5]]
    )
    fields = form["fields"]
    expired = s3.generate_presigned_post(bucket, "k", ExpiresIn=-5)["fields"]
    cases = [
        (fields | {"key": "b/x"}, b"xxx", 403, "AccessDenied"),
        (fields | {"x-amz-meta-more": "1"}, b"xxx", 403, "Extra input fields"),
        (fields, b"x", 400, "EntityTooSmall"),
        (fields, b"x" * 6, 400, "EntityTooLarge"),
        (fields, b"x" * 9 * MIB, 400, "EntityTooLarge"),
        (expired, b"x", 403, "Policy expired"),
        (fields | {"x-amz-signature": "0" * 64}, b"xxx", 403, "SignatureDoesNotMatch"),
        ({name: value for name, value in fields.items() if name != "policy"}, b"xxx", 400, "InvalidArgument"),
        ({name: value for name, value in fields.items() if not name.startswith("x-amz")}, b"xxx", 403, "AccessDenied"),
        (fields | {"policy": fields["policy"][:-8]}, b"xxx", 400, "InvalidPolicyDocument"),
        ({name: value for name, value in fields.items() if name != "key"}, b"xxx", 400, "InvalidArgument"),
        (fields | {"acl": "public-read"}, b"xxx", 403, "Extra input fields"),
        ({}, b"xxx", 400, "InvalidArgument"),
        (fields | {"x-amz-meta-long": "x" * 30_000}, b"xxx", 400, "MaxPostPreDataLengthExceededError"),
    ]
    for invalid_fields, body, expected, message in cases:
        status, _, text = post(home, bucket, invalid_fields, body)
        assert status == expected and message in text, (expected, message, status, text)
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
    assert post(home, bucket, fields, b"xxx")[0] == 204


def test_form_for_another_bucket_is_refused(home, s3, bucket):
    s3.create_bucket(Bucket=f"{bucket}-other")
    form = s3.generate_presigned_post(bucket, "k")
    assert post(home, f"{bucket}-other", form["fields"], b"x")[0] == 403
    assert post(home, f"{bucket}-none", form["fields"], b"x")[0] == 404


def test_form_signed_by_an_unauthorized_key_is_refused(home, s3, bucket):
    key = home.run_json("key", "create", f"poster-{bucket}")
    fields = home.client(key).generate_presigned_post(bucket, "k")["fields"]
    assert post(home, bucket, fields, b"x")[0] == 403
    home.run_json("key", "allow", key["access_key"], "--bucket", bucket, "--write")
    assert post(home, bucket, fields, b"x")[0] == 204


def test_anonymous_form_needs_a_bucket_policy(home, s3, bucket):
    assert post(home, bucket, {"key": "in/k"}, b"x")[0] == 403
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{bucket}/in/*"}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [allow]}))
    assert post(home, bucket, {"key": "in/k"}, b"x")[0] == 204
    assert post(home, bucket, {"key": "out/k"}, b"x")[0] == 403


def test_invalid_forms_are_refused(home, bucket):
    for kind, body, status in [
        ("text/plain", b"x", 412),
        ("multipart/form-data", b"x", 400),
        ("multipart/form-data; boundary=b", b"nonsense", 400),
        ("multipart/form-data; boundary=b", b"", 400),
    ]:
        connection = http.client.HTTPConnection(*home.address, timeout=60)
        connection.request("POST", f"/{bucket}", body, {"Content-Type": kind})
        response = connection.getresponse()
        assert response.status == status, (kind, body, response.read())
        connection.close()
