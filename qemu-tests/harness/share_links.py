"""Opens share links as their page does."""

import json
import urllib.error
import urllib.request

from temporary import client


def open_link(home, link):
    """The target and the credentials of a link or a token; None if the node refuses it."""
    try:
        with urllib.request.urlopen(f"{home.url}/_link", link.rpartition("/")[2].encode(), timeout=60) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            assert error.status == 403, error.read()
        return None


def visitor(home, link, at=None):
    """An S3 client of the node `at`, with the credentials that `home` issues for a link."""
    opened = open_link(home, link)
    names = {"AccessKeyId": "access_key", "SecretAccessKey": "secret_key", "SessionToken": "session_token"}
    return client(at or home, "s3", {name: opened[field] for name, field in names.items()})
