"""Checks the answers, writes the settings of Postfix, and runs it. `--check` only checks."""

import os
import re
import subprocess
import sys
from pathlib import Path

SETTINGS, QUEUE = Path("/etc/postfix"), Path("/srv/queue")
QUEUES = "active bounce corrupt defer deferred flush hold incoming maildrop private public saved trace"
HOST = r"[a-z0-9-]+(\.[a-z0-9-]+)*"
NAME = r"[a-z0-9_][a-z0-9._+-]*"
TARGETS = rf"{NAME}(@{HOST})?(,{NAME}(@{HOST})?)*"
ROLES = ("postmaster", "abuse", "admin", "administrator", "hostmaster", "webmaster")
"""CAs accept most of these addresses as proof of owning the domain."""


def answer(name: str, pattern: str, expected: str) -> str:
    if not re.fullmatch(pattern, os.environ[name]):
        sys.exit(f"{name} must be {expected}")
    return os.environ[name]


def alias_table(domain: str) -> dict[str, str]:
    """Members appear without the domain, so the table also lists who may send as an alias."""
    own_domain = re.compile(rf"@{re.escape(domain)}(?=[,=]|$)")
    aliases: dict[str, str] = {}
    for entry in re.sub(r"\s*([,=])\s*", r"\1", os.environ["ALIASES"].lower().lstrip("\ufeff")).split():
        name, _, targets = own_domain.sub("", entry).partition("=")
        if not re.fullmatch(NAME, name) or not re.fullmatch(TARGETS, targets):
            sys.exit(f"ALIASES: expected an entry such as board=ana,ben, but found {entry!r}")
        if name in aliases:
            sys.exit(f"ALIASES: {name} is defined twice")
        aliases[name] = targets
    for name, targets in aliases.items():
        if nested := (aliases.keys() | ROLES) & set(targets.split(",")) - {name}:
            sys.exit(f"ALIASES: {name} contains the alias {min(nested)}; list its members instead")
    postmaster = answer("POSTMASTER", TARGETS, "a user name or an address, in lower case")
    return dict.fromkeys(ROLES, own_domain.sub("", postmaster)) | aliases


def delivery_settings() -> dict[str, str]:
    if not os.environ["SMTP_HOST"]:
        answer("SMTP_USER", "", "empty without SMTP_HOST")
        return {"smtp_tls_security_level": "may"}
    port = answer("SMTP_PORT", "[0-9]{1,5}", "a port number")
    relay = f"[{answer('SMTP_HOST', HOST, 'a host name in lower case')}]:{port}"
    settings = {
        "relayhost": relay,
        # The relay gets its password only after it has shown a valid certificate.
        "smtp_tls_security_level": "secure",
        "smtp_tls_CAfile": os.environ.get("SSL_CERT_FILE", "/etc/ssl/certs/ca-certificates.crt"),
        "smtp_tls_wrappermode": "yes" if port == "465" else "no",
    }
    if not (os.environ["SMTP_USER"] or os.environ["SMTP_PASSWORD"]):
        return settings
    answer("SMTP_USER", r"[^\s:]+", "a user name")
    answer("SMTP_PASSWORD", ".+", "one line of text")
    return settings | {
        "smtp_sasl_auth_enable": "yes",
        "smtp_sasl_security_options": "noanonymous",
        "smtp_sasl_password_maps": f"texthash:{SETTINGS}/relay",
    }


def assignments(settings: dict[str, str]) -> str:
    return "".join(f"{name} = {value}\n" for name, value in settings.items())


def main() -> None:
    domain = answer("DOMAIN", rf"[a-z0-9-]+\.{HOST}", "a domain in lower case, such as example.org")
    host = os.environ["SITE"].partition(":")[0]
    settings = {"mydomain": domain, "myhostname": host} | delivery_settings()
    aliases = alias_table(domain)
    if sys.argv[1:] == ["--check"]:
        return

    members = {"server_host": os.environ["LDAP_URL"], "search_base": os.environ["LDAP_USERS_DN"], "version": "3"}
    members |= {"bind": "no", "domain": domain, "query_filter": "(uid=%u)", "result_attribute": "uid"}
    shadowed = [name for name, targets in aliases.items() if name not in targets.split(",")]
    files = {
        "main.cf": Path("/recipe/main.cf").read_text() + assignments(settings),
        "master.cf": Path("/recipe/master.cf").read_text(),
        "dynamicmaps.cf": "ldap postfix-ldap.so dict_ldap_open\n",
        "members": assignments(members),
        "aliases": "".join(f"{name}@{domain} {targets}\n" for name, targets in aliases.items()),
        "shadowed": "".join(f"{name} REJECT {name}@{domain} is not owned by user {name}\n" for name in shadowed),
    }
    if user := os.environ["SMTP_USER"]:
        (SETTINGS / "relay").touch(0o600)
        files["relay"] = f"{settings['relayhost']} {user}:{os.environ['SMTP_PASSWORD']}\n"
    for directory in (SETTINGS, QUEUE):
        directory.chmod(0o755)
    for name, text in files.items():
        (SETTINGS / name).write_text(text)
        os.utime(SETTINGS / name, (0, 0))  # Postfix waits for a file that has just changed.

    # For STARTTLS on port 25, where senders do not verify the certificate.
    request = "openssl req -x509 -newkey rsa:2048 -noenc -days 3650 -keyout starttls.pem -out starttls.pem -subj"
    subprocess.run([*request.split(), f"/CN={host[:64]}"], cwd=SETTINGS, stderr=subprocess.DEVNULL, check=True)

    (QUEUE / "pid").mkdir(exist_ok=True)
    directories = [Path("/run/postfix"), *(QUEUE / name for name in QUEUES.split())]
    for directory in directories:
        directory.mkdir(0o700, exist_ok=True)
    # The user's ID can change with the image.
    subprocess.run(["chown", "-R", "postfix", *directories], check=True)
    # Queue files are named after their inodes, which a restore can change.
    subprocess.run(["postsuper"], check=True)
    os.execv("/usr/lib/postfix/sbin/master", ["master", "-s"])


if __name__ == "__main__":
    main()
