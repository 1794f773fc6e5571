"""Gives Dovecot the directory and the keys of a mailbox, through its checkpassword interface.

Usage: checkpassword.py login|find|create REPLY-PROGRAM. LDAP has accepted the password of a login.
"""

import os
import sys
from base64 import b64encode

import mailboxes

WRONG_PASSWORD, UNKNOWN_USER, TEMPORARY_FAILURE = 1, 3, 111
CRYPT = "userdb_mail_crypt_global"


def delivery_fields(mailbox: mailboxes.Mailbox) -> dict[str, str]:
    return {
        "userdb_home": str(mailboxes.HOMES / mailbox["home"]),
        f"{CRYPT}_public_key": b64encode(mailbox["public_key"].encode()).decode(),
    }


def log_in(name: str, password: str) -> dict[str, str]:
    service = os.environ["SERVICE"]
    if service == "page":
        return {}
    mailbox = mailboxes.load(name)
    if not mailbox or not (keys := mailboxes.find_slot(mailbox, password)):
        if service != "imap":
            sys.exit(WRONG_PASSWORD)  # Postfix ignores `nologin`.
        return {"nologin": "y", "reason": f"First add this device at https://{os.environ['SITE']}"}
    fields = delivery_fields(mailbox)
    for number, key in enumerate(keys, 1):
        setting = f"{CRYPT}_private_key{number if number > 1 else ''}"
        fields[setting] = b64encode(key.encode()).decode()
        fields[f"{setting}_password"] = mailboxes.derive(mailbox, "key", password)
    return fields


def main(action: str, reply_program: str) -> None:
    with open(3, encoding="utf-8", errors="replace") as request:
        name, password, *_ = request.read().split("\0")
    if not mailboxes.NAME.fullmatch(name):
        sys.exit(WRONG_PASSWORD if action == "login" else UNKNOWN_USER)
    if action == "login":
        fields, variables = log_in(name, password), {}
    else:
        # The lock also keeps mail from being encrypted for a key that is not yet durable.
        with mailboxes.changing():
            mailbox = mailboxes.load_or_create(name) if action == "create" else mailboxes.load(name)
        if not mailbox:
            sys.exit(UNKNOWN_USER)
        fields, variables = delivery_fields(mailbox), {"AUTHORIZED": "2"}
    fields |= {"userdb_uid": "5000", "userdb_gid": "5000"}
    os.execve(reply_program, [reply_program], os.environ | variables | fields | {"EXTRA": " ".join(fields)})


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Exception as error:  # Python's own exit status would mean a wrong password.
        print(f"checkpassword: {error}", file=sys.stderr)
        sys.exit(TEMPORARY_FAILURE)
