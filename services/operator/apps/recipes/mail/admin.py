"""Lists, resets and deletes mailboxes."""

import argparse
import json
import os
import shutil
import subprocess
import sys
from base64 import b64decode
from pathlib import Path

import mailboxes
from mailboxes import HOMES, KEYS


def list_mailboxes() -> None:
    for file in sorted(KEYS.glob("*.json")):
        if mailbox := mailboxes.load(file.stem):
            state = "imported" if mailboxes.is_protected(mailbox) else "unprotected"
            print(file.stem, "protected" if mailbox["recovery"] else state)


def reset(name: str, confirmed: bool) -> None:
    if not (mailbox := mailboxes.load(name)):
        sys.exit(f"{name} has no mailbox")
    if not confirmed:
        sys.exit(f"This gives {name} an empty mailbox, and sets the current one aside. Confirm with --yes.")
    current = mailboxes.path_of(name)
    retired = current.rename(KEYS / f"{name}+{mailbox['salt'][:8]}.retired")
    print(f"To return to the previous mailbox, reset the new one, and run: mv -n {retired} {current}")


def delete(name: str, confirmed: bool) -> None:
    files = [*KEYS.glob(mailboxes.path_of(name).name), *KEYS.glob(f"{name}+*.retired")]
    if not files:
        sys.exit(f"{name} has no mailbox")
    if not confirmed:
        sys.exit(f"This deletes all mail and keys of {name}. Confirm with --yes.")
    subprocess.run(["doveadm", "-c", "/recipe/dovecot.conf", "kick", name], capture_output=True)
    for file in files:
        if (home := HOMES / json.loads(file.read_bytes())["home"]).exists():
            shutil.rmtree(home)
        file.unlink()


def import_accounts(directory: Path) -> None:
    """Converts the accounts of `mail-user`. Their keys stay locked by their passwords."""

    def read_keys(file: str) -> dict[str, str]:
        lines = (directory / file).read_text().splitlines()
        return {line.partition("@")[0]: b64decode(line.partition("_key=")[2]).decode() for line in lines}

    private_keys = read_keys("logins")
    for name, public_key in read_keys("public-keys").items():
        if not mailboxes.load(name):
            mailboxes.store(name, mailboxes.new_mailbox(name, public_key, private_keys[name]))
    os.sync()
    (directory / "logins").unlink()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("list", help="show whether each mailbox is protected")
    commands.add_parser("import", help="run by the container's start").add_argument("directory", type=Path)
    for name, text in {"reset": "give a member an empty mailbox", "delete": "delete a member's mail"}.items():
        command = commands.add_parser(name, help=text)
        command.add_argument("name")
        command.add_argument("--yes", action="store_true")
    arguments = parser.parse_args()
    if "name" in arguments and not mailboxes.NAME.fullmatch(arguments.name):
        parser.error("expected a user name, without the domain")
    with mailboxes.changing():
        match arguments.command:
            case "list":
                list_mailboxes()
            case "import":
                import_accounts(arguments.directory)
            case "reset":
                reset(arguments.name, arguments.yes)
            case "delete":
                delete(arguments.name, arguments.yes)


if __name__ == "__main__":
    main()
