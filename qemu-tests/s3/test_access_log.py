"""Server access logging with boto3: the requests to one bucket are logged as objects in another."""

import http.client
import re
import shlex
from contextlib import closing

import pytest

from home import Home, wait_until
from samples import refused

FIELDS = [
    "owner", "bucket", "time", "client", "requester", "request_id", "operation", "key", "request_line",
    "status", "error", "sent", "size", "total_ms", "turn_around_ms", "referer", "user_agent", "version",
    "host_id", "signature", "cipher", "authentication", "host", "tls", "access_point", "acl", "region",
]  # fmt: skip
"""The fields in https://docs.aws.amazon.com/AmazonS3/latest/userguide/LogFormat.html."""


@pytest.fixture(scope="module")
def home():
    """A node whose services may restart."""
    with Home.start() as home:
        yield home


@pytest.fixture
def logs(s3, bucket):
    name = f"{bucket}-logs"
    s3.create_bucket(Bucket=name)
    return name


def enable_logging(s3, bucket, logs, prefix="", **kwargs):
    target = {"TargetBucket": logs, "TargetPrefix": prefix, **kwargs}
    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={"LoggingEnabled": target})


def parse_line(line):
    line = re.sub(r"\[(.*?)\]", r'"\1"', line, count=1)
    values = shlex.split(line)
    assert len(values) == len(FIELDS), line
    return dict(zip(FIELDS, values, strict=True))


def read_log(home, s3, logs):
    """Flushes the log by restarting the frontend, and returns the log's object keys and lines."""
    home.restart_service("s3-frontend")

    def found():
        return s3.list_objects_v2(Bucket=logs).get("Contents")

    keys = [item["Key"] for item in wait_until(found, 30, "the log is written")]
    text = "".join(s3.get_object(Bucket=logs, Key=key)["Body"].read().decode() for key in keys)
    return keys, [parse_line(line) for line in text.splitlines()]


def test_requests_are_in_the_log(home, s3, bucket, logs):
    enable_logging(s3, bucket, logs, "photos/")
    status = s3.get_bucket_logging(Bucket=bucket)["LoggingEnabled"]
    assert status == {"TargetBucket": logs, "TargetPrefix": "photos/"}
    s3.put_object(Bucket=bucket, Key="red cat.jpg", Body=b"x" * 1000)
    s3.get_object(Bucket=bucket, Key="red cat.jpg", Range="bytes=0-99")["Body"].read()
    with closing(http.client.HTTPConnection(home.url.removeprefix("http://"))) as anonymous:
        anonymous.request("GET", f"/{bucket}/secret", headers={"User-Agent": 'a" 200 - b'})
        assert anonymous.getresponse().status == 403
    with refused("NoSuchKey", 404):
        s3.get_object(Bucket=bucket, Key="absent")
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "red cat.jpg"}, {"Key": "other"}]})

    keys, lines = read_log(home, s3, logs)
    assert all(re.fullmatch(r"photos/\d{4}(-\d\d){5}-[0-9A-F]{16}", key) for key in keys)
    by_operation = {}
    for line in lines:
        by_operation.setdefault(line["operation"], []).append(line)
        assert line["bucket"] == bucket and line["client"] == "127.0.0.1"
    (put,) = by_operation["REST.PUT.OBJECT"]
    assert put["key"] == "red%2520cat.jpg" and put["size"] == "1000" and put["status"] == "200"
    assert put["requester"].startswith("arn:aws:iam:::user/") and put["signature"] == "SigV4"
    part, denied, absent = by_operation["REST.GET.OBJECT"]
    assert (part["status"], part["sent"], part["size"]) == ("206", "100", "1000")
    assert (denied["status"], denied["error"], denied["requester"]) == ("403", "AccessDenied", "-")
    assert denied["user_agent"] == "a%22 200 - b"
    assert (absent["status"], absent["error"]) == ("404", "NoSuchKey")
    deleted = [line["key"] for line in by_operation["BATCH.DELETE.OBJECT"]]
    assert deleted == ["red%2520cat.jpg", "other"]

    s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus={})
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=bucket)


def test_log_has_a_folder_for_each_day(home, s3, bucket, logs):
    by_day = {"PartitionedPrefix": {"PartitionDateSource": "EventTime"}}
    enable_logging(s3, bucket, logs, TargetObjectKeyFormat=by_day)
    assert s3.get_bucket_logging(Bucket=bucket)["LoggingEnabled"]["TargetObjectKeyFormat"] == by_day
    s3.head_bucket(Bucket=bucket)
    (key,), _ = read_log(home, s3, logs)
    day = r"\d{4}/\d\d/\d\d/\d{4}-\d\d-\d\d-00-00-00"
    assert re.fullmatch(rf"trousseau/us-east-1/{bucket}/{day}-[0-9A-F]{{16}}", key)


def test_log_needs_a_bucket_that_the_caller_may_write(home, s3, bucket, logs):
    with refused("InvalidTargetBucketForLogging", 400):
        enable_logging(s3, bucket, f"{logs}-none")
    created = home.run_json("key", "create", f"logger-{bucket}")
    home.run_json("key", "allow", created["access_key"], "--bucket", bucket, "--owner")
    other = home.client(created)
    with refused("InvalidTargetBucketForLogging", 400):
        enable_logging(other, bucket, logs)
    home.run_json("key", "allow", created["access_key"], "--bucket", logs, "--write")
    enable_logging(other, bucket, logs)


def test_terraform_log_bucket_policy_is_accepted(s3, logs):
    policy = """{"Version": "2012-10-17", "Statement": [{"Effect": "Allow",
        "Principal": {"Service": "logging.s3.amazonaws.com"}, "Action": "s3:PutObject",
        "Resource": "arn:aws:s3:::%s/*", "Condition": {"StringEquals": {"aws:SourceAccount": "1"}}}]}"""
    s3.put_bucket_policy(Bucket=logs, Policy=policy % logs)
    with refused("MalformedPolicy", 400):
        s3.put_bucket_policy(Bucket=logs, Policy=(policy % logs).replace("Allow", "Deny"))
