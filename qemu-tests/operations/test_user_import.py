"""`user import`: docs/operations/user-import.md."""

import hashlib
import json
import os
import subprocess
from base64 import b64encode

import pytest
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from console import console_options
from home import wait_until
from laptop import Laptop
from logins import LoginRefused, log_in, new_user
from ssh import Keys, SshHome
from variants import long

OLD = "été"
SALT = bytes(range(192, 256))


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with SshHome.start(keys=Keys(tmp_path_factory.mktemp("keys")), options=console_options()) as home:
        yield home


def base64(data):
    return b64encode(data).decode()


def sha(name, salt=SALT[:4]):
    return base64(hashlib.new(name, OLD.encode() + salt).digest() + salt)


def pbkdf2(name):
    key = hashlib.pbkdf2_hmac(name, OLD.encode(), SALT[-16:], 1000)
    return f"1000${base64(SALT[-16:])}${base64(key)}".replace("+", ".").replace("=", "")


def crypt(setting):
    return "{CRYPT}" + subprocess.check_output(["perl", "-e", "print crypt shift, shift", OLD, setting], text=True)


def person(name, *lines, password=None):
    password = password or "{SSHA}" + sha("sha1")
    head = [f"dn: uid={name},ou=people,dc=example", "objectClass: inetOrgPerson", f"uid: {name}"]
    return "\n".join([*head, f"userPassword:: {base64(password.encode())}", *lines, "", ""])


def group(name, kind, *lines):
    return "\n".join([f"dn: cn={name},dc=example", f"objectClass: {kind}", f"cn: {name}", *lines, "", ""])


def write(tmp_path, *entries):
    """With a byte order mark, CRLF and folded lines."""
    lines = "".join(["# extended LDIF\nversion: 1\n", *entries, "search: 2\nresult: 0 Success"]).split("\n")
    folded = ("\n ".join(line[at : at + 40] for at in range(0, len(line), 40)) for line in lines)
    (tmp_path / "users.ldif").write_text("\n".join(folded), "utf-8-sig", newline="\r\n")
    return tmp_path / "users.ldif"


def test_each_hash_logs_in_and_is_replaced(home, tmp_path):
    argon2 = Argon2id(salt=SALT[:16], length=32, iterations=1, lanes=2, memory_cost=65536)
    binary = (1000).to_bytes(4) + SALT + hashlib.pbkdf2_hmac("sha256", OLD.encode(), SALT, 1000, 256)
    hashes = [
        "{SHA}" + sha("sha1", b""), "{ssha}" + sha("sha1"), "{SSHA256}" + sha("sha256"), "{SSHA512}" + sha("sha512"),
        crypt("$5$pepper"), crypt("$6$rounds=1000$pep./per"), crypt("$2y$04$" + "e" * 22),
        "{PBKDF2}" + pbkdf2("sha1"), "{PBKDF2-SHA256}" + pbkdf2("sha256"), "{PBKDF2-SHA512}" + pbkdf2("sha512"),
        "{PBKDF2_SHA256}" + base64(binary), "{ARGON2}" + argon2.derive_phc_encoded(OLD.encode()),
    ]
    file = write(tmp_path, *(person(f"hash{at}", password=one) for at, one in enumerate(hashes)))
    assert home.run_json("user", "import", file)["skipped"] == []
    for at in range(len(hashes)):
        with pytest.raises(LoginRefused, match="wrong"):
            log_in(home, f"hash{at}", "ete")
        log_in(home, f"hash{at}", OLD)
    log_in(home, "hash0", "e\u0301te\u0301")  # Only the new hash is of the normalized text.


def test_import_reports_what_it_skips_and_changes_no_existing_user(home, tmp_path):
    new_user(home, "local", "--email", "local@example.test")
    home.run_json("key", "create", "robot")
    file = write(
        tmp_path,
        group("The Board", "groupOfNames", "member: UID=ana, ou=People,dc=example", "member: cn=gone"),
        group("choir", "groupOfUniqueNames",
              *(f"uniqueMember: uid={n},ou=people,dc=example" for n in ("ana", "local"))),
        group("staff", "posixGroup", "gidNumber: 100", "memberUid: ben"),
        person("Ana", f"cn:: {base64('Ana García'.encode())}", "mail: Ana@example.test", "gidNumber: 100",
               f"jpegPhoto:: {base64(bytes(30_000))}"),
        person("ben", "mail: ana@example.test", "pwdAccountLockedTime: 000001010000Z"),
        person("cleo", "mail: local@example.test", password="plain secret"),
        person("dan", password=crypt("$6$salt").replace("}", "}!")),
        person("local"), person("robot"), person("no good"),
    )
    planned = home.run_json("user", "import", file, "--dry-run")
    assert home.trousseau("user", "show", "ana").returncode == 1
    done = home.run_json("user", "import", file, "--quota", "5MB")
    assert planned == done | {"dry_run": True} and "secret" not in str(done)
    assert (done["created"], done["existing"]) == (["ana", "ben", "cleo", "dan"], ["local"])
    assert done["suspended"] == ["ben", "dan"]
    assert [line.split(":")[0] for line in done["skipped"]] == [
        'address "ana@example.test" of user ben', "password of user cleo", 'entry "uid=no good,ou=people,dc=example"',
        "1 member of group the-board", "address of user cleo", "user robot",
    ]
    ana = home.run_json("user", "show", "ana")
    assert (ana["display_name"], ana["email"], ana["quota_bytes"]) == ("Ana García", "ana@example.test", 5_000_000)
    assert ana["groups"] == ["choir", "staff", "the-board"] and home.run_json("user", "show", "local")["groups"] == []
    for name, password in ("local", OLD), ("dan", OLD), ("cleo", "plain secret"), ("cleo", ""):
        with pytest.raises(LoginRefused, match="403"):
            log_in(home, name, password)
    home.run_json("user", "resume", "dan")
    log_in(home, "dan", OLD)
    home.run_json("user", "delete", "ana")
    again = home.trousseau("user", "import", file).stdout
    assert "Created 0 users and 0 groups." in again and "user ana: a user of this name was deleted" in again


def test_malformed_file_changes_nothing(home, tmp_path):
    result = home.trousseau("user", "import", write(tmp_path, person("early"), "nonsense\n"))
    assert result.returncode == 1 and "users.ldif: line 9" in result.stderr
    assert home.trousseau("user", "show", "early").returncode == 1


@pytest.mark.parametrize("size", [200, long(5_000)])
def test_interrupted_import_continues_over_ssh(home, tmp_path, size):
    names = [f"of{size}-{number}" for number in range(size)]
    members = group(f"all{size}", "posixGroup", *(f"memberUid: {name}" for name in names))
    file = write(tmp_path, *(person(name, f"mail: {name}@example.test") for name in names), members)
    with subprocess.Popen([home.program, "--data", home.data, "user", "import", file]) as first:
        wait_until(lambda: home.trousseau("user", "show", names[0]).returncode == 0, 60, "the import has begun")
        first.kill()
    home.restart_service("metadata")
    assert "admin role" in home.ssh("user", "import", "-", key="inspect", input=file.read_text()).stderr
    result = home.ssh("user", "import", "-", "--json", input=file.read_text())
    assert result.returncode == 0, result.stderr
    done = json.loads(result.stdout)
    assert sorted(done["created"] + done["existing"]) == sorted(names) and not done["skipped"]
    users = home.run_json("user", "list", "--group", f"all{size}", "--limit", "1000")["users"]
    assert [user["email"] for user in users] == [f"{name}@example.test" for name in sorted(names)[:1000]]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_import_through_a_context(home, tmp_path):
    laptop = Laptop(tmp_path, home.keys.path("admin"))
    laptop.add("home", f"127.0.0.1:{home.ssh_port}")
    assert laptop.json("user", "import", write(tmp_path, person("remote")))["created"] == ["remote"]
    log_in(home, "remote", OLD)


def test_hash_with_an_asterisk_is_a_locked_account(home, tmp_path):
    file = write(tmp_path, person("retired", password=crypt("$6$salt").replace("}", "}*LK*")))
    assert home.run_json("user", "import", file)["suspended"] == ["retired"]
