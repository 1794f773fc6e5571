"""Test data (bytes and names), and a helper that expects an S3 error."""

import random
from contextlib import contextmanager

import pytest
from botocore.exceptions import ClientError

KIB = 1024
MIB = 1024 * 1024

INLINE_MAX = 8 * KIB  # stored in metadata
PACKED_MAX = 64 * KIB  # packed together by the block-store
BLOCK_MAX = 4 * MIB  # larger objects are several blocks
PART_MIN = 5 * MIB  # S3's minimum for all parts but the last

SIZES = [
    0, 1, 15, 4 * KIB, INLINE_MAX, INLINE_MAX + 1, 40_000, PACKED_MAX, PACKED_MAX + 1, 128 * KIB + 1,
    MIB, BLOCK_MAX - 1, BLOCK_MAX, BLOCK_MAX + 1, 2 * BLOCK_MAX + PACKED_MAX, 11 * MIB + 7,
]
"""Sizes on both sides of each threshold between storage formats."""

ODD_KEYS = [
    "plain", "with space", " leading space", "trailing space ", "  ", "a+b", "a%b", "a%2Fb",
    "a%2fb", "a%b", "a%20b", "/leading", "trailing/", "a//b", "//", "/", "dir/a", "dir/b",
    "dir/sub/c", "dir//d", ".", "..", "./a", "../a", "a/./b", "a/../b", "a/..", "?", "a?b=c", "#",
    "a#b", "a&b", "a=b", "a;b", "a:b", "a@b", "a,b", "a$b", "a!b", "a*b", "(a)", "'", '"', "<", ">",
    "<&>\"'", "]]>", "\\", "a\\b", "|", "^", "`", "{a}", "[a]", "~", "-", "_", "ä", "a\u0308", "ß",
    "é/è", "日本語/キー", "🎉", "\U0010ffff", "\ue000", "\uffee", "\u200b", "\u202e", "\ufeff",
    "\x7f", "\u0080", "\u0085", "\u2028", "tab\t", "line\nfeed", "carriage\rreturn", "versionId",
    "uploads", "?uploads", "acl", "index.html", "CON", "%", "%%", "%zz", "+", "++", "=", "aws:kms",
    "x" * 1024, "ü" * 512, "🎉" * 256,
]
"""Keys that a layer between client and disk might change."""

CONTROL_KEYS = ["\x01", "a\x00b", "a\x00", "\x1f", "\x0b\x0c", "\ufffe", "\uffff"]
"""S3 allows them, but XML 1.0 does not: a listing can contain them only with encoding-type=url."""


def bytes_of(size, seed=0):
    """`size` reproducible bytes; a different seed gives different bytes."""
    return random.Random(f"{size} {seed}").randbytes(size)


@contextmanager
def refused(code, status=None):
    """Expects the call in the `with` block to fail with this error code (for HEAD, whose response
    has no body, with this status)."""
    with pytest.raises(ClientError) as caught:
        yield caught
    response = caught.value.response
    assert response["Error"]["Code"] == code, response
    if status:
        assert response["ResponseMetadata"]["HTTPStatusCode"] == status, response


def keys_of(listing):
    """The keys of one page of a listing."""
    return [entry["Key"] for entry in listing.get("Contents", [])]
