"""Gives lookup.lua the directory and the keys of a mailbox.

The input is `login NAME PROTOCOL PASSWORD`, `find NAME` or `create NAME`, separated by NUL. LDAP
has accepted the password of a login. Each field of the output is `NAME=VALUE` and a NUL.
"""

import os
import sys

import mailboxes

REFUSED = 3
"""The exit status for a wrong password or an unknown user. Any other failure is temporary."""

Fields = dict[str, str]


def delivery_fields(mailbox: mailboxes.Mailbox) -> Fields:
    return {
        "home": str(mailboxes.HOMES / mailbox["home"]),
        "crypt_global_public_key_file": f"inline:{mailbox['public_key']}",
    }


def log_in(name: str, protocol: str, password: str) -> Fields:
    if protocol == "page":
        return {}
    mailbox = mailboxes.load(name)
    if not mailbox or not (keys := mailboxes.find_slot(mailbox, password)):
        if protocol != "imap":
            sys.exit(REFUSED)  # Postfix ignores `nologin`.
        return {"nologin": "y", "reason": f"First add this device at https://{os.environ['SITE']}"}
    named = {f"key{number}": key for number, key in enumerate(keys)}
    fields = delivery_fields(mailbox) | {
        "crypt_global_private_key": " ".join(named),
        "crypt_private_key_password": mailboxes.derive(mailbox, "key", password),
        **{f"crypt_global_private_key/{label}/crypt_private_key_file": f"inline:{key}" for label, key in named.items()},
    }
    return {f"userdb_{setting}": value for setting, value in fields.items()}


def look_up(action: str, name: str, *login: str) -> Fields:
    if not mailboxes.NAME.fullmatch(name):
        sys.exit(REFUSED)
    if action == "login":
        return log_in(name, *login)
    # The lock also keeps mail from being encrypted for a key that is not yet durable.
    with mailboxes.changing():
        mailbox = mailboxes.load_or_create(name) if action == "create" else mailboxes.load(name)
    if not mailbox:
        sys.exit(REFUSED)
    return delivery_fields(mailbox)


if __name__ == "__main__":
    found = look_up(*sys.stdin.buffer.read().decode(errors="replace").split("\0"))
    sys.stdout.write("".join(f"{name}={value}\0" for name, value in found.items()))
