"""CORS: preflight requests without a signature, and the headers that browsers need on every other
response, including errors."""

import urllib.error
import urllib.request

import pytest

from samples import refused

RULES = [
    {
        "ID": "app",
        "AllowedOrigins": ["https://*.example.com"],
        "AllowedMethods": ["PUT", "GET"],
        "AllowedHeaders": ["x-amz-*", "Content-Type"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 3000,
    },
    {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]},
]


def send_request(home, method, path, **headers):
    """The status and headers of a response."""
    request = urllib.request.Request(
        f"{home.url}{path}", method=method, headers={name.replace("_", "-"): value for name, value in headers.items()}
    )
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, response.headers
    except urllib.error.HTTPError as error:
        return error.code, error.headers


def preflight(home, bucket, origin, method, names=""):
    more = {"Access_Control_Request_Headers": names} if names else {}
    return send_request(home, "OPTIONS", f"/{bucket}/k", Origin=origin, Access_Control_Request_Method=method, **more)


@pytest.fixture
def open_bucket(s3, bucket):
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    return bucket


def test_rules_are_stored(s3, open_bucket):
    assert s3.get_bucket_cors(Bucket=open_bucket)["CORSRules"] == RULES
    with refused("InvalidRequest", 400):
        s3.put_bucket_cors(
            Bucket=open_bucket,
            CORSConfiguration={"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["PATCH"]}]},
        )
    s3.delete_bucket_cors(Bucket=open_bucket)
    with refused("NoSuchCORSConfiguration", 404):
        s3.get_bucket_cors(Bucket=open_bucket)


def test_preflight_allows_what_the_rules_allow(home, open_bucket):
    status, headers = preflight(home, open_bucket, "https://app.example.com", "PUT", "x-amz-date, Content-Type")
    assert status == 200
    assert headers["Access-Control-Allow-Origin"] == "https://app.example.com"
    assert headers["Access-Control-Allow-Methods"] == "PUT, GET"
    assert headers["Access-Control-Allow-Headers"] == "x-amz-date, content-type"
    assert headers["Access-Control-Max-Age"] == "3000"
    assert headers["Access-Control-Expose-Headers"] == "ETag"
    assert headers["Access-Control-Allow-Credentials"] == "true"
    assert "Origin" in headers["Vary"]
    status, headers = preflight(home, open_bucket, "http://elsewhere", "GET")
    assert status == 200 and headers["Access-Control-Allow-Origin"] == "*"
    for origin, method, names in [
        ("http://elsewhere", "PUT", ""),
        ("https://app.example.com", "DELETE", ""),
        ("https://app.example.com", "PUT", "authorization"),
    ]:
        status, headers = preflight(home, open_bucket, origin, method, names)
        assert status == 403 and headers["Access-Control-Allow-Origin"] is None


def test_preflight_without_rules_or_method_is_refused(home, bucket):
    assert preflight(home, bucket, "http://a", "GET")[0] == 403
    assert preflight(home, f"{bucket}-none", "http://a", "GET")[0] == 403
    assert send_request(home, "OPTIONS", f"/{bucket}/k")[0] == 400
    assert send_request(home, "OPTIONS", f"/{bucket}/k", Origin="http://a")[0] == 400


def test_changed_rules_apply_immediately(home, s3, bucket):
    for _ in range(5):
        s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
        assert preflight(home, bucket, "http://a", "GET")[0] == 200
        s3.delete_bucket_cors(Bucket=bucket)
        assert preflight(home, bucket, "http://a", "GET")[0] == 403


def test_other_responses_have_cors_headers(home, s3, open_bucket):
    s3.put_object(Bucket=open_bucket, Key="k", Body=b"x")
    url = s3.generate_presigned_url("get_object", Params={"Bucket": open_bucket, "Key": "k"})
    path = url.removeprefix(home.url)
    status, headers = send_request(home, "GET", path, Origin="https://app.example.com")
    assert status == 200 and headers["Access-Control-Allow-Origin"] == "https://app.example.com"
    assert headers["Access-Control-Expose-Headers"] == "ETag"
    status, headers = send_request(home, "GET", path)
    assert status == 200 and headers["Access-Control-Allow-Origin"] is None
    status, headers = send_request(home, "GET", f"/{open_bucket}/k", Origin="http://elsewhere")
    assert status == 403 and headers["Access-Control-Allow-Origin"] == "*", "a page can read the reason of the refusal"
    status, headers = send_request(home, "PUT", f"/{open_bucket}/k", Origin="http://elsewhere")
    assert status == 403 and headers["Access-Control-Allow-Origin"] is None
