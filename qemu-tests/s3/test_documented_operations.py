"""docs/reference/s3.md is correct: exactly the operations that it lists as missing return
NotImplemented."""

import re

import pytest

from home import REPOSITORY
from wire import Request, send

ROW = re.compile(r"^\| (\w+) \| `(\w+) (\S+?)( x-amz-copy-source)?` \| (yes|no) \|", re.M)
TABLE = ROW.findall((REPOSITORY / "docs/reference/s3.md").read_text())


@pytest.fixture(scope="module")
def bucket(s3):
    s3.create_bucket(Bucket="surface")
    return "surface"


def test_table_has_each_operation_once():
    assert len(TABLE) > 100
    assert len({operation for operation, *_ in TABLE}) == len(TABLE)


# DeleteBucket comes last, because the others need the bucket.
@pytest.mark.parametrize(
    "operation, method, target, is_copy, supported", sorted(TABLE, key=lambda row: row[0] == "DeleteBucket")
)
def test_operation_matches_the_table(home, s3, bucket, key, operation, method, target, is_copy, supported):
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    path, _, query = target.replace("{Bucket}", bucket).replace("{Key}", "k").partition("?")
    pairs = [tuple(pair.partition("=")[::2]) for pair in query.split("&") if pair]
    headers = {"Host": "h"} | ({"x-amz-copy-source": f"/{bucket}/k"} if is_copy else {})
    response = send(home.address, Request(method, path, pairs, headers).sign(key).bytes(), method)
    if method == "HEAD":
        assert (response.status == 501) == (supported == "no"), response.status
    else:
        is_unimplemented = response.code == "NotImplemented" and operation.encode() in response.body
        assert is_unimplemented == (supported == "no"), (response.status, response.body)
    s3.delete_object(Bucket=bucket, Key="k")
