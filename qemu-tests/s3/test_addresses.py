"""Presigned URLs and virtual-hosted-style addressing."""

import io
import socket
import time
import urllib.error
import urllib.request
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit, urlunsplit

import pytest
import urllib3

from samples import ODD_KEYS, bytes_of, refused
from wire import Key, Request, connect, presigned, receive, send


def fetch(url, method="GET", body=None, **headers):
    """Sends a request as a browser or curl does; returns status and body."""
    request = urllib.request.Request(url, data=body, method=method, headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


# Presigned.

def test_presigned_put_and_get(s3, bucket):
    body = bytes_of(300_000)
    target = {"Bucket": bucket, "Key": "a b/ü+%"}
    put = s3.generate_presigned_url("put_object", target, ExpiresIn=60)
    assert fetch(put, "PUT", body)[0] == 200
    get = s3.generate_presigned_url("get_object", target, ExpiresIn=60)
    assert fetch(get) == (200, body)
    assert fetch(get, Range="bytes=10-19") == (206, body[10:20])
    # Each URL is valid for its own method only.
    assert fetch(get, "PUT", b"x")[0] == 403
    assert fetch(put)[0] == 403
    assert s3.get_object(**target)["Body"].read() == body
    assert fetch(s3.generate_presigned_url("head_object", target), "HEAD")[0] == 200
    assert fetch(s3.generate_presigned_url("delete_object", target), "DELETE")[0] == 204


def test_default_presigned_urls_of_boto3_are_accepted(home, bucket):
    """Signature Version 2 in us-east-1: put, get with an overridden header, head and delete, in
    path and virtual-host style."""
    def send_to(url, method="GET", body=None):
        # This connects to the node's address, because not every resolver resolves subdomains of
        # localhost. It avoids urllib, which would add a Content-Type header that Signature Version
        # 2 signs.
        parts = urlsplit(url)
        local_url = urlunsplit(parts._replace(netloc=f"127.0.0.1:{home.port}"))
        return urllib3.request(method, local_url, body=body, headers={"Host": parts.netloc}, retries=False)

    for style in ("path", "virtual"):
        s3 = home.client(url=f"http://localhost:{home.port}", signature_version="s3", s3={"addressing_style": style})
        target = {"Bucket": bucket, "Key": "ä b/c"}
        assert send_to(s3.generate_presigned_url("put_object", target, ExpiresIn=60), "PUT", b"old").status == 200
        response = send_to(s3.generate_presigned_url("get_object", {**target, "ResponseContentType": "text/x-old"}))
        assert (response.status, response.headers["content-type"], response.data) == (200, "text/x-old", b"old")
        assert send_to(s3.generate_presigned_url("head_object", target), "HEAD").status == 200
        assert send_to(s3.generate_presigned_url("get_object", target, ExpiresIn=-10)).status == 403
        assert send_to(s3.generate_presigned_url("delete_object", target), "DELETE").status == 204


def test_presigned_url_requires_its_signed_headers(s3, bucket):
    put = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "k", "ContentType": "text/x"}, ExpiresIn=60)
    status, body = fetch(put, "PUT", b"x", **{"Content-Type": "text/y"})
    assert status == 403 and b"SignatureDoesNotMatch" in body
    assert fetch(put, "PUT", b"x", **{"Content-Type": "text/x"})[0] == 200
    assert s3.head_object(Bucket=bucket, Key="k")["ContentType"] == "text/x"


def test_presigned_url_sets_response_headers(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    get = s3.generate_presigned_url(
        "get_object", {"Bucket": bucket, "Key": "k", "ResponseContentDisposition": "attachment"}
    )
    with urllib.request.urlopen(get, timeout=60) as response:
        assert response.headers["Content-Disposition"] == "attachment"


@pytest.mark.parametrize("name", ODD_KEYS, ids=ascii)
def test_presigned_get_of_any_key(home, s3, bucket, key, name):
    s3.put_object(Bucket=bucket, Key=name, Body=name.encode())
    target = presigned(key, "GET", "localhost", f"/{bucket}/{name}")
    response = send(home.address, f"GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    assert (response.status, response.body) == (200, name.encode())


def test_expired_and_changed_presigned_urls_are_refused(home, s3, bucket, key):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    now = datetime.now(UTC)

    def outcome(target):
        response = send(home.address, f"GET {target} HTTP/1.1\r\nHost: h\r\n\r\n".encode())
        return response.code or response.status

    def signed(**kwargs):
        return presigned(key, "GET", "h", f"/{bucket}/k", **kwargs)

    assert outcome(signed()) == 200
    assert outcome(signed(when=now - timedelta(days=6), expires=604_800)) == 200
    assert outcome(signed(when=now - timedelta(minutes=2), expires=60)) == "AccessDenied"
    assert outcome(signed(when=now + timedelta(hours=1), expires=60)) in {"AccessDenied", "RequestTimeTooSkewed"}
    for invalid in (604_801, 0, -1, "x", 2**70):
        # AWS accepts 0; such a URL must not be valid forever.
        assert outcome(signed(expires=invalid)) in {"AuthorizationQueryParametersError", "AccessDenied"}, invalid
    good = signed()
    for old, new in (
        ("X-Amz-Signature=", "X-Amz-Signature=0"),
        ("Algorithm=AWS4-HMAC-SHA256", "Algorithm=AWS4-HMAC-SHA1"),
        ("us-east-1", "eu-west-1"),
        ("%2Fs3%2F", "%2Fiam%2F"),
        ("aws4_request", "aws5_request"),
        ("SignedHeaders=host", "SignedHeaders="),
        ("/k?", "/other?"),
        ("Expires=600", "Expires=601"),
        ("X-Amz-Date=2", "X-Amz-Date=x"),
        ("&X-Amz-Expires=600", ""),
        (key.access_key, "AKNOBODY"),
    ):
        assert old in good
        assert outcome(good.replace(old, new)) in {
            "SignatureDoesNotMatch",
            "AuthorizationQueryParametersError",
            "AuthorizationHeaderMalformed",
            "InvalidAccessKeyId",
            "AccessDenied",
        }, (old, new)


def test_request_with_two_kinds_of_credentials_is_refused(home, s3, bucket, key):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    target = presigned(key, "GET", "h", f"/{bucket}/k")
    header = Request("GET", f"/{bucket}/k", headers={"Host": "h"}).sign(key).headers["Authorization"]
    response = send(home.address, f"GET {target} HTTP/1.1\r\nHost: h\r\nAuthorization: {header}\r\n\r\n".encode())
    assert 400 <= response.status < 500


def test_requests_without_credentials_are_denied(home, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    for method, target in (
        ("GET", "/"),
        ("GET", f"/{bucket}"),
        ("GET", f"/{bucket}/k"),
        ("PUT", f"/{bucket}/new"),
        ("DELETE", f"/{bucket}/k"),
        ("PUT", "/new-bucket"),
    ):
        response = send(home.address, f"{method} {target} HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\n\r\n".encode())
        assert (response.status, response.code) == (403, "AccessDenied"), (method, target)
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"


# Virtual-host style.

@pytest.fixture
def localhost_names(monkeypatch):
    """Resolves every name below localhost to this machine, as most resolvers do; Debian's does
    not."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *args, **kwargs: resolve(
        "127.0.0.1" if str(host).endswith("localhost") else host, *args, **kwargs,
    ))


def test_bucket_in_the_host_name(home, bucket, localhost_names):
    s3 = home.client(url=f"http://localhost:{home.port}", s3={"addressing_style": "virtual"})
    body = bytes_of(100_000)
    for name in ("plain", "a b/ü", "//", f"{bucket}/k", "dir/"):
        s3.put_object(Bucket=bucket, Key=name, Body=body)
        assert s3.get_object(Bucket=bucket, Key=name)["Body"].read() == body
        assert home.s3.get_object(Bucket=bucket, Key=name)["Body"].read() == body, "path style sees the same object"
    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket, Prefix="dir")["Contents"]] == ["dir/"]
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "plain"}]})
    get = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a b/ü"})
    assert f"{bucket}.localhost" in get
    assert fetch(get) == (200, body)
    s3.create_bucket(Bucket=f"{bucket}-new")
    s3.delete_bucket(Bucket=f"{bucket}-new")


def test_connection_serves_several_requests(home, s3, bucket, key):
    """A connection stays usable, even after an error response."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x" * 1000)
    request = Request("GET", f"/{bucket}/k", headers={"Host": "h"}).sign(key).bytes()
    with connect(home.address) as connection:
        for _ in range(20):
            connection.sendall(request)
            assert receive(connection).body == b"x" * 1000
        missing = Request("GET", f"/{bucket}/missing", headers={"Host": "h"}).sign(key).bytes()
        connection.sendall(missing)
        assert receive(connection).code == "NoSuchKey"
        connection.sendall(request)
        assert receive(connection).body == b"x" * 1000


def test_expect_100_continue(home, bucket, key):
    """curl waits for `100 Continue` before it sends a large body; a refused request gets its error
    instead."""
    body = bytes_of(50_000)
    request = Request("PUT", f"/{bucket}/k", headers={"Host": "h", "Expect": "100-continue"}, body=body).sign(key)
    with connect(home.address) as connection:
        connection.sendall(request.head())
        assert connection.recv(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
        connection.sendall(body)
        assert receive(connection).status == 200
    invalid = Request("PUT", f"/{bucket}/k", headers={"Host": "h", "Expect": "100-continue"}, body=body)
    invalid.sign(Key(key.access_key, "wrong"))
    with connect(home.address) as connection:
        connection.sendall(invalid.head())
        assert receive(connection).code == "SignatureDoesNotMatch"


def test_final_response_without_100_continue_closes_connection(home, bucket, key):
    """A client that waits for `100 Continue` and gets a different response cannot know whether the
    server still expects its body.

    botocore mistakes the next response on such a connection for a continuation and waits forever,
    so the server has to close the connection. This also applies to an empty body.
    """
    empty = Request("PUT", f"/{bucket}/empty", headers={"Host": "h", "Expect": "100-continue"}).sign(key)
    missing = Request(
        "PUT", "/nobody-made-this/k", headers={"Host": "h", "Expect": "100-continue"}, body=b"x" * 100_000
    ).sign(key)
    for request, status in ((empty, 200), (missing, 404)):
        with connect(home.address) as connection:
            connection.sendall(request.head())
            if connection.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 100":
                continue
            response = receive(connection)
            assert (response.status, response.headers["Connection"]) == (status, "close")


def test_uploads_of_files_share_one_connection(home, bucket):
    """boto3 waits for `100 Continue` whenever it uploads a file. Uploads must still work after an
    empty file or a refused upload."""
    s3 = home.client(max_pool_connections=1, read_timeout=15)
    for body in (b"", b"x" * 10, b"", b"x" * 200_000, b""):
        s3.put_object(Bucket=bucket, Key="k", Body=io.BytesIO(body))
        assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == body
        with refused("NoSuchBucket"):
            s3.put_object(Bucket="nobody-made-this", Key="k", Body=io.BytesIO(b"y" * 100_000))
        assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == body


def test_every_response_has_the_current_date(home):
    response = send(home.address, b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
    date = datetime.strptime(response.headers["Date"], "%a, %d %b %Y %H:%M:%S GMT").replace(tzinfo=UTC)
    assert abs(date.timestamp() - time.time()) < 60
    assert response.headers["x-amz-request-id"]
