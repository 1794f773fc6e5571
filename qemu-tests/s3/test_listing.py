"""ListObjects and ListObjectsV2, compared with a small model, using keys that are easy to
mishandle."""

import threading

import pytest

from samples import CONTROL_KEYS, ODD_KEYS, keys_of, refused
from variants import long
from wire import Request, send

KEYS = sorted(set(ODD_KEYS + CONTROL_KEYS), key=lambda key: key.encode())
"""In S3's order: by their bytes in UTF-8."""


def model(keys, prefix="", delimiter="", after=""):
    """Everything that a listing has to show, in order: keys, and the common prefixes that replace
    groups of keys.

    After a common prefix, the listing continues after all keys with this prefix, as the next page
    of version 1 does. After a key, it continues with what follows that key, even if this is a
    common prefix of the key itself.
    """
    lines = []
    for key in sorted(keys, key=lambda key: key.encode()):
        cut = key.find(delimiter, len(prefix)) if delimiter else -1
        line = key if cut < 0 else key[:cut + len(delimiter)]
        sort_key = line if delimiter and after.endswith(delimiter) else key
        if key.startswith(prefix) and sort_key.encode() > after.encode() and line not in lines[-1:]:
            lines.append(line)
    return lines


def lines_of(response):
    """The keys and common prefixes of one page, in order."""
    prefixes = [entry["Prefix"] for entry in response.get("CommonPrefixes", [])]
    return sorted(keys_of(response) + prefixes, key=lambda line: line.encode())


@pytest.fixture(scope="module")
def odd_bucket(s3):
    s3.create_bucket(Bucket="odd-keys")
    for key in KEYS:
        s3.put_object(Bucket="odd-keys", Key=key, Body=key.encode())
    return "odd-keys"


PREFIXES = ["", "a", "a/", "dir/", "dir//", "/", "//", "%", "a%", "ü", "x" * 1024, "nothing", "+", " "]
DELIMITERS = ["", "/", "//", "%", "b", " ", "ü", "\n", "a/.", "🎉"]
PAGINGS = [
    (long if page < 7 and delimiter not in ("", "/", "%") else pytest.param)(delimiter, page)
    for delimiter in DELIMITERS
    for page in (1, 2, 7, 1000)
]
"""The smallest pages cause most of the requests."""


@pytest.mark.parametrize("delimiter, page", PAGINGS, ids=ascii)
@pytest.mark.parametrize("call", ["list_objects", "list_objects_v2"])
def test_every_page_size_lists_everything_once(s3, odd_bucket, call, delimiter, page):
    for prefix in ["", "dir/"] if page == 1 else PREFIXES:
        pages = s3.get_paginator(call).paginate(
            Bucket=odd_bucket, Prefix=prefix, Delimiter=delimiter, PaginationConfig={"PageSize": page},
        )
        lines = []
        for response in pages:
            found = lines_of(response)
            assert len(found) <= page
            assert response["MaxKeys"] == page
            if call == "list_objects_v2":
                assert response["KeyCount"] == len(found)
            lines += found
        assert lines == model(KEYS, prefix, delimiter), (prefix, page)


def test_entries_have_size_class_and_owner(s3, odd_bucket):
    for response in s3.get_paginator("list_objects_v2").paginate(Bucket=odd_bucket, FetchOwner=True):
        for entry in response["Contents"]:
            assert entry["Size"] == len(entry["Key"].encode())
            assert entry["StorageClass"] == "STANDARD"
            assert entry["Owner"]["ID"]


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_listing_starts_after_any_marker(s3, odd_bucket, delimiter):
    for after in ["", " ", "a", "a/", "a/b", "dir", "dir/", "dir/a", "dir0", "zzz", "\U0010ffff"]:
        expected = model(KEYS, delimiter=delimiter, after=after)
        response = s3.list_objects_v2(Bucket=odd_bucket, Delimiter=delimiter, StartAfter=after)
        assert lines_of(response) == expected, after
        response = s3.list_objects(Bucket=odd_bucket, Delimiter=delimiter, Marker=after)
        assert lines_of(response) == expected, after


def test_page_size_of_0_lists_nothing(s3, odd_bucket):
    response = s3.list_objects_v2(Bucket=odd_bucket, MaxKeys=0)
    assert (response["KeyCount"], response["IsTruncated"], lines_of(response)) == (0, False, [])


def test_pages_have_at_most_1000_entries(s3, bucket):
    keys = [f"{number:05}" for number in range(1050)]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    for call in (s3.list_objects, s3.list_objects_v2):
        for parameters in ({}, {"MaxKeys": 1000}, {"MaxKeys": 5000}):
            response = call(Bucket=bucket, **parameters)
            assert (response["MaxKeys"], response["IsTruncated"], len(keys_of(response))) == (1000, True, 1000)
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    assert [key for response in pages for key in keys_of(response)] == keys


def test_next_marker_comes_only_with_a_delimiter(s3, odd_bucket):
    assert "NextMarker" not in s3.list_objects(Bucket=odd_bucket, MaxKeys=1)
    assert s3.list_objects(Bucket=odd_bucket, MaxKeys=1, Delimiter="/")["NextMarker"]


def test_wrong_parameters_are_refused(home, s3, odd_bucket, key):

    def list_with(*query):
        return send(home.address, Request("GET", f"/{odd_bucket}", list(query), {"Host": "h"}).sign(key).bytes())

    for wrong in ("-1", "x", "2147483648", "1.5"):
        for version in ([], [("list-type", "2")]):
            assert list_with(*version, ("max-keys", wrong)).code == "InvalidArgument", wrong
    assert list_with(("encoding-type", "base64")).code == "InvalidArgument"
    assert list_with(("list-type", "3")).code == "InvalidArgument"
    with refused("InvalidArgument", 400):
        s3.list_objects_v2(Bucket=odd_bucket, ContinuationToken="nonsense")


def test_names_are_url_encoded_on_request_only(home, s3, odd_bucket, key):
    query = [("list-type", "2"), ("prefix", "a+"), ("delimiter", "+"), ("start-after", "a b")]
    plain = send(home.address, Request("GET", f"/{odd_bucket}", query, {"Host": "h"}).sign(key).bytes()).xml()
    assert plain.findtext("Prefix") == "a+"
    encoded = send(
        home.address,
        Request("GET", f"/{odd_bucket}", [*query, ("encoding-type", "url")], {"Host": "h"}).sign(key).bytes(),
    ).xml()
    assert encoded.findtext("EncodingType") == "url"
    assert (encoded.findtext("Prefix"), encoded.findtext("Delimiter")) == ("a%2B", "%2B")
    assert encoded.findtext("StartAfter") in ("a+b", "a%20b")


def test_listing_is_exact_during_writes(s3, bucket):
    """Permanent keys appear in every listing, while many others are created and deleted between the
    pages."""
    permanent = [f"stay/{number:03}" for number in range(100)]
    for key in permanent:
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    done = threading.Event()

    def churn(worker):
        number = 0
        while not done.is_set():
            key = f"stay/{number % 100:03}+{worker}"
            s3.put_object(Bucket=bucket, Key=key, Body=b"x")
            s3.delete_object(Bucket=bucket, Key=key)
            number += 1

    workers = [threading.Thread(target=churn, args=(worker,)) for worker in range(3)]
    for worker in workers:
        worker.start()
    try:
        for _ in range(20):
            pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, PaginationConfig={"PageSize": 9})
            keys = [key for response in pages for key in keys_of(response)]
            assert keys == sorted(set(keys))
            assert [key for key in keys if "+" not in key] == permanent
    finally:
        done.set()
        for worker in workers:
            worker.join()
