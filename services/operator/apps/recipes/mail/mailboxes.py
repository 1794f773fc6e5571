"""The keys of each mailbox, in one file that is replaced atomically.

Delivery needs only the newest public key. A *slot* has all private keys, as PKCS #8 encrypted for
one secret: the recovery code or a device password. Both are random, so they need no slow hash.
"""

import fcntl
import hashlib
import hmac
import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypedDict

KEYS = Path("/srv/keys")
HOMES = Path("/srv/mail/homes")
NAME = re.compile(r"[a-z0-9_][a-z0-9._-]{0,63}")
DEVICES_MAX = 20
"""Twice the cluster's limit, because the removal of a device password is not reported here."""
KEYS_MAX = 10
"""Dovecot passes all keys of a login in one line of 8 KiB."""

Slots = dict[str, list[str]]


class Mailbox(TypedDict):
    home: str
    salt: str
    public_key: str
    initial_key: str
    """Until the member has a recovery code: unencrypted, or locked by an imported password."""
    recovery: Slots
    devices: Slots


class Refused(Exception):
    """Its argument is a key of texts.toml."""


def path_of(name: str) -> Path:
    if not NAME.fullmatch(name):
        raise Refused("unusable_name")
    return KEYS / f"{name}.json"


def load(name: str) -> Mailbox | None:
    try:
        mailbox: Mailbox = json.loads(path_of(name).read_bytes())
    except FileNotFoundError:
        return None
    return mailbox


@contextmanager
def changing() -> Iterator[None]:
    """Excludes other writers, and makes the changes to the directory durable."""
    directory = os.open(KEYS, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        yield
        os.fsync(directory)
    finally:
        os.close(directory)


def store(name: str, mailbox: Mailbox) -> None:
    """The caller is `changing`."""
    with (KEYS / "new").open("w") as file:
        json.dump(mailbox, file)
        file.flush()
        os.fsync(file)
    (KEYS / "new").rename(path_of(name))


def new_mailbox(home: str, public_key: str, key: str) -> Mailbox:
    salt = os.urandom(16).hex()
    return Mailbox(home=home, salt=salt, public_key=public_key, initial_key=key, recovery={}, devices={})


def load_or_create(name: str) -> Mailbox:
    """The caller is `changing`."""
    if not (mailbox := load(name)):
        # With a new directory, a delivery during a reset cannot mix up keys and mailboxes.
        mailbox = new_mailbox(f"{name}+{os.urandom(4).hex()}", *generate_key_pair())
        store(name, mailbox)
    return mailbox


def is_protected(mailbox: Mailbox) -> bool:
    return "BEGIN PRIVATE KEY" not in mailbox["initial_key"]


def add_device(name: str, secret: str, password: str) -> None:
    with changing():
        mailbox = load_or_create(name)
        if not mailbox["recovery"]:
            raise Refused("wrong_secret")
        devices = mailbox["devices"] | lock(mailbox, unlock(mailbox, secret), password)
        mailbox["devices"] = dict(list(devices.items())[-DEVICES_MAX:])
        store(name, mailbox)


def set_recovery_code(name: str, secret: str, code: str, password: str) -> None:
    """Removes all other slots. Snapshots still have them, so later mail gets a new key.
    Repeating it changes nothing."""
    with changing():
        mailbox = load_or_create(name)
        if find_slot(mailbox, code) and find_slot(mailbox, password):
            return
        keys = unlock(mailbox, secret)
        if len(keys) >= KEYS_MAX:
            raise Refused("too_many_codes")
        mailbox["public_key"], key = generate_key_pair()
        mailbox["initial_key"] = ""
        mailbox["recovery"] = lock(mailbox, [*keys, key], code)
        mailbox["devices"] = lock(mailbox, [*keys, key], password)
        store(name, mailbox)


def normalize(secret: str) -> str:
    """The cluster, too, ignores case, hyphens and spaces."""
    return re.sub(r"[\s-]", "", secret).lower()


def derive(mailbox: Mailbox, purpose: str, secret: str) -> str:
    """Must not follow from the plain SHA-256 of a device password, which the cluster stores."""
    return hmac.digest(f"{purpose} {mailbox['salt']}".encode(), normalize(secret).encode(), "sha256").hex()


def find_slot(mailbox: Mailbox, secret: str) -> list[str] | None:
    return (mailbox["recovery"] | mailbox["devices"]).get(derive(mailbox, "slot", secret))


def lock(mailbox: Mailbox, keys: list[str], secret: str) -> Slots:
    command, passphrase = "pkcs8 -topk8 -v2 aes256 -passout env:PASSPHRASE", derive(mailbox, "key", secret)
    return {derive(mailbox, "slot", secret): [openssl(command, key, passphrase) for key in keys]}


def unlock(mailbox: Mailbox, secret: str) -> list[str]:
    command = "pkey -passin env:PASSPHRASE"
    if keys := find_slot(mailbox, secret):
        return [openssl(command, key, derive(mailbox, "key", secret)) for key in keys]
    if not mailbox["initial_key"]:
        raise Refused("wrong_secret")
    try:
        return [openssl(command, mailbox["initial_key"], hashlib.sha256(secret.encode()).hexdigest())]
    except subprocess.CalledProcessError:
        raise Refused("wrong_secret") from None


def generate_key_pair() -> tuple[str, str]:
    key = openssl("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256")
    return openssl("pkey -pubout", key), key


def openssl(arguments: str, key: str = "", passphrase: str = "") -> str:
    command, variables = ["/usr/bin/openssl", *arguments.split()], {"PASSPHRASE": passphrase}
    return subprocess.run(command, input=key, env=variables, capture_output=True, text=True, check=True).stdout
