"""The shell examples of the README, the install page and the operations pages work as written.

The test types each page's `sh` and `console` blocks into a new `Terminal`, from top to bottom, and
every command must succeed. A new page or command runs by default. `PAGES` lists the steps and
values that a reader would supply for each page, and the commands that cannot run here. `pytest -s`
shows the whole session.
"""

import re
import subprocess
import textwrap
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import pytest

from guests import HTTPD, cached, image, minimal_packages, python, wheels
from home import REPOSITORY
from outside import Outside
from terminal import Terminal

SHELL_LANGUAGES = {"sh", "console"}
OTHER_LANGUAGES = {
    "apache", "c", "caddyfile", "hcl", "ini", "js", "nft", "nginx", "php", "python", "ruby", "sql", "text", "toml",
    "yaml",
}
REFUSED = 1
"""The exit status of a valid command that fails; a usage error exits with 2."""
RETRY_TIMEOUT = 60
OWN_COMMAND = re.compile(r"(?<![^ /])(trousseau|ssh) +[a-z-][^<#]*")
"""The part of a line that Trousseau parses."""
SYSTEM_PATH = re.compile(r"(?<= )/(?=(backup|etc|home|mnt|root|var)\b)")
"""Paths under these directories are redirected into the home directory."""
HOSTS = {"lille": 1, "nantes": 2, "brest": 3}
"""The names in prompts. Host N has the addresses 192.168.N.20 and 10.0.N.20."""
FIRST_HOST = "lille"
"""This host also runs the commands that have no prompt."""


@dataclass
class Page:
    """The steps and values that a reader would supply for a page's commands. A *fragment* is any
    part of a command."""

    before: dict[str, str] = field(default_factory=dict)
    """Fragment → a script with the steps that the text describes or assumes. It runs before the
    first command with this fragment."""
    replace: dict[str, str] = field(default_factory=dict)
    """Placeholder → its value."""
    copy: dict[str, tuple[str, str]] = field(default_factory=dict)
    """Placeholder → a fragment of the command that prints its value, and the value's pattern."""
    retry: tuple[str, ...] = ()
    """Fragments of commands that may be refused at first, because the test types faster than a
    person."""
    skip: dict[str, str] = field(default_factory=dict)
    """Fragment → why the command cannot run here. If it is one of Trousseau's commands, a node
    must still accept its syntax."""
    files: Callable = lambda home: None
    """Creates files in the home directory."""


ACCESS_KEY, SECRET_KEY = r"\bTR[A-Z0-9]{18}\b", r"(?<= )[\w-]{40}(?=\s)"
TOKEN = r"(?m)^\S{60,}$"
TOKENS = {"TOKEN1": ("TOKEN1", TOKEN), "TOKEN2": ("TOKEN2", TOKEN)}
BOTH_KEYS = {"AWS_ACCESS_KEY_ID=… AWS_SECRET_ACCESS_KEY=…": "AWS_ACCESS_KEY_ID=KEY AWS_SECRET_ACCESS_KEY=SECRET"}
PICTURES = "mkdir -p Pictures/holidays && echo cat >Pictures/cat.jpg && echo sea >Pictures/holidays/sea.jpg"
SOURCE = f"ln -s '{REPOSITORY}' trousseau"  # quoted, so that SYSTEM_PATH does not move it
FRESH_BUILD = f"""
    mkdir -p target/$(uname -m)-unknown-linux-gnu/release && mv .bin/trousseau $_
    cp '{REPOSITORY}/README.md' .
"""
AUTHORIZE_SSH_KEY = """
    ssh-keygen -q -t ed25519 -N "" -f .ssh/id_ed25519 && mkdir -p trousseau-data/ssh
    echo "admin $(cat .ssh/id_ed25519.pub)" >trousseau-data/ssh/authorized_keys
"""
SURVIVES_ANY_LOSS = r"""trousseau status --json | tr -d ' \n' | grep '"data":\[\],"service":\[\]' >/dev/null"""
IS_UPGRADED = """trousseau --data /var/lib/trousseau status --json | grep -v '"upgrade"' >/dev/null"""
INSTALLED_NODE = "trousseau up --data /var/lib/trousseau"
AS_PACKAGED = 'mount -t tmpfs none "/var/lib" && ln -s /var/lib/trousseau "/var/lib"'
"""Lets commands find that node without `--data`. SYSTEM_PATH does not move the quoted paths."""
EXPORT_KEY = "export AWS_ACCESS_KEY_ID=KEY AWS_SECRET_ACCESS_KEY=SECRET AWS_DEFAULT_REGION=us-east-1"

APT = "installs packages on the host"
SYSTEMD = "needs systemd; test_packages.py checks the units"
APPLIANCE = "needs an appliance; see the tests in machine/"
MOVING_IN = "test_moving_in.py runs this page with the real store"
PUBLIC_CA = "needs a router and a public CA; test_publish.py emulates them"


def keys_from(fragment):
    return {"KEY": (fragment, ACCESS_KEY), "SECRET": (fragment, SECRET_KEY)}


def until(condition):
    return f"until {condition}; do sleep 0.1; done"


def save_block(page, language, path):
    [block] = [block for block in blocks(page) if block.language == language]
    path.write_text(block.text)


def write_certificate(home):
    directory = home / "etc/letsencrypt/live/s3.example.org"
    directory.mkdir(parents=True)
    with Outside() as outside:
        outside.write_certificate("s3.example.org", directory / "fullchain.pem", directory / "privkey.pem")


def unpack_postgresql(directory):
    for package in minimal_packages("postgresql", "dash"):
        subprocess.run(["dpkg-deb", "-x", package, directory / "tree"], check=True)
        if package.name.startswith(("postgresql-client", "libpq")):
            subprocess.run(["dpkg-deb", "-x", package, directory / "client"], check=True)
    subprocess.run("tar cf postgresql.tar -C tree . && rm -r tree", shell=True, cwd=directory, check=True)


def provide_packages(home):
    """The downloads come from the tests' cache. The packages are uncompressed, which is faster."""
    postgresql = cached("postgresql-unpacked", unpack_postgresql)
    for archive in postgresql / "postgresql.tar", python():
        (home / archive.name).symlink_to(archive)
    (home / "copyparty.tar").symlink_to(wheels("copyparty"))
    image(home / "app.tar", HTTPD)
    [psql] = postgresql.glob("client/usr/lib/postgresql/*/bin/psql")
    [libpq] = postgresql.glob("client/usr/lib/*/libpq.so.5")
    (home / ".bin/psql").write_text(f'#!/bin/sh\nLD_PRELOAD={libpq} exec {psql} "$@"\n')
    (home / ".bin/psql").chmod(0o755)


def provide_images(home):
    """Small images with the names in the page. test_real_applications.py runs the real programs."""
    save_block("docs/operations/applications.md", "yaml", home / "compose.yaml")
    tools = {f"bin/{name}": Path("busybox") for name in ("sh", "ls")} | {"bin/healthcheck.sh": b"#!/bin/sh\n"}
    for name, port in {"wordpress:6": 80, "mariadb:11": 3306}.items():
        file = home / f"{name.partition(':')[0]}.tar"
        image(file, f"exec httpd -f -p {port}", tools, {"index.html": b""}, name=name, ExposedPorts={f"{port}/tcp": {}})


def provide_site(home):
    image(home / "site.tar", f"touch /srv/index.html; {HTTPD}")


def provide_applications(home):
    provide_images(home)
    provide_site(home)
    provide_packages(home)


def provide_functions(home):
    """test_scripts.py runs the real Node.js; here it is only installed."""
    save_block("docs/operations/functions.md", "c", home / "greet.c")
    save_block("docs/operations/functions.md", "python", home / "hello.py")
    (home / "python.tar").symlink_to(python())
    image(home / "node.tar", "", {"bin/node": Path("busybox")})


PAGES = {
    "README.md": Page(
        before={"cargo run": FRESH_BUILD},
        replace={"cargo run --release": "target/*/release/trousseau up"} | BOTH_KEYS,
        copy=keys_from("cargo run"),
        skip={"qemu-tests/all": "runs this test"},
    ),
    "docs/install.md": Page(
        before={"systemctl enable": f"{INSTALLED_NODE}\n{AS_PACKAGED}\nrm -r trousseau-data"},
        replace={"target/x86_64-unknown-linux-gnu/release/": ".bin/"},
        skip={
            "cargo build": "has built the program under test",
            "cargo install": "repeats the build; test_packages.py runs it with CARGO_INSTALL=1",
            "trousseau node setup": APPLIANCE,
            "mcopy": APPLIANCE,
            "apt install": APT,
            "trousseau-VERSION": "test_packages.py builds and installs the archive",
            "systemctl": SYSTEMD,
            "trousseau node image": "builds a kernel; see test_image.py",
            "dd if=": "overwrites a disk",
            "qemu-system": APPLIANCE,
        },
    ),
    "docs/operations/applications.md": Page(
        before={
            "volume replicate": """
                trousseau install site.tar --name wiki
                trousseau install site.tar --name cloud --replicated
                mkdir -p /var/lib/docker/volumes/cloud_db/_data
            """,
            "apt-get install": "mv postgresql.tar packages",
            "pip install": "rm packages/*.tar && mv python.tar packages && tar xf copyparty.tar",
        },
        replace={
            "sudo trousseau up": "trousseau up --name attic",
            "compose.yaml": "compose.yaml wordpress.tar mariadb.tar",
            "/var/lib/mysql": "'/var/lib/mysql'",  # It is in the container, so SYSTEM_PATH must not move it.
            "postgres:17": "site.tar --replicated",
            "2027-01-15T03:00": "$(date -u -d '1 minute' +%FT%R)",
            "*.deb": "*.tar",
        },
        skip={
            "files/alice": "guests/test_volume_files.py has such data",
            "apt-get install": "needs the network; see `provide_packages`",
            "pip install": "needs the network; see `provide_packages`",
        },
        files=provide_applications,
    ),
    "docs/operations/s3-clients.md": Page(
        before={
            "bucket create media": "trousseau up",
            "rclone sync": PICTURES,
            "restic": "trousseau bucket create backups && trousseau key allow KEY --bucket backups --read --write",
        },
        copy=keys_from("key create"),
        skip={"kopia": "Debian does not package Kopia"},
    ),
    "docs/operations/backup.md": Page(
        before={
            "backup create /mnt/usb": f"""
                {AS_PACKAGED}
                {INSTALLED_NODE}
                {EXPORT_KEY}
                {PICTURES} && mkdir -p /mnt/usb /root /home && echo secret | tee /root/passphrase /home/notes
                rclone sync Pictures :s3:photos --s3-provider Other --s3-env-auth --s3-endpoint http://127.0.0.1:3900
                trousseau --data /var/lib/trousseau bucket create backups
            """,
            "restore /mnt/usb": f"^C\nrm -r /var/lib/trousseau\n{INSTALLED_NODE}",
            "restic": "restic -r s3:http://127.0.0.1:3900/backups init",
        },
        replace={"https://s3.example.org": "http://127.0.0.1:3900"} | BOTH_KEYS,
        copy=keys_from("trousseau up")
        | {
            "2027-01-15T03-00-00.000Z": ("snapshot list", r"\d{4}-\d\d-\d\dT[\d.-]+Z"),
            "2027-01-15": ("backup list", r"\d{4}-\d\d-\d\d"),
        },
        skip={"systemctl": SYSTEMD, "rsync": "the tests do not install rsync"},
    ),
    "docs/operations/cluster.md": Page(
        before={"--name lille": "ip route add default dev lan"},
        copy=TOKENS,
        retry=("invite", "layout assign"),
    ),
    "docs/operations/configuration.md": Page(
        before={
            "s3.hosts": f"{AUTHORIZE_SSH_KEY}\ntrousseau up --ssh 127.0.0.1:2222",
            "colleague.pub": """
                mkdir laptop && cd laptop && ssh-keygen -q -t ed25519 -N "" -C colleague@laptop -f colleague
                trousseau context add home 127.0.0.1:2222 --accept-host-keys && export TROUSSEAU_CONTEXT=home
            """,
        },
        skip={"ssh root@": APPLIANCE, "nano": "needs a person"},
    ),
    "docs/operations/disks.md": Page(
        before={"disk add": "trousseau up\nmkdir -p mnt/disk1"},
        replace={"disk add": "disk add --force"},
        retry=("disk remove",),
        skip={"ssh root@": APPLIANCE},
    ),
    "docs/operations/disaster-recovery.md": Page(
        before={
            "cluster recover": f"""
                lille$  trousseau up --mesh 192.168.1.20:3901 --name lille --zone lille --copies 3
                lille$  trousseau invite  # TOKEN1
                lille$  trousseau invite  # TOKEN2
                nantes$ trousseau up --join TOKEN1 --mesh 192.168.2.20:3901 --name nantes --zone nantes
                brest$  trousseau up --join TOKEN2 --mesh 192.168.3.20:3901 --name brest --zone brest
                lille$  trousseau layout assign lille
                lille$  trousseau layout assign nantes
                lille$  trousseau layout assign brest
                lille$  trousseau layout apply
                lille$  {until(SURVIVES_ANY_LOSS)}
                nantes$ ^C
                brest$  ^C
                lille$  ^C
                lille$  cp -a trousseau-data before-recovery
                lille$  trousseau up --mesh 192.168.1.20:3901 &
            """,
            "cluster reconnect": """
                lille$  ^C
                lille$  mv trousseau-data recovered && mv before-recovery trousseau-data
                lille$  trousseau up --mesh 10.0.1.20:3901 &
                nantes$ trousseau up --mesh 10.0.2.20:3901 &
                brest$  trousseau up --mesh 10.0.3.20:3901 &
            """,
        },
        copy=TOKENS,
        retry=("invite", "layout assign", "cluster recover", "cluster reconnect"),
    ),
    "docs/operations/from-garage.md": Page(skip={"": MOVING_IN}),
    "docs/operations/from-minio.md": Page(skip={"": MOVING_IN}),
    "docs/operations/functions.md": Page(
        before={
            "cc -static": "trousseau up",
            "function allow": "trousseau bucket create club\n"
            "trousseau key create owner\n"
            f"trousseau key allow KEY --bucket club --read --write --owner && {EXPORT_KEY}",
        },
        replace={
            "https://s3.example.org": "http://127.0.0.1:3900",
            "python:3.12-slim": "python.tar",
            "node:26-slim": "node.tar",
        },
        copy=keys_from("key create"),
        files=provide_functions,
    ),
    "docs/operations/users.md": Page(
        before={"user invite ana": "trousseau up"},
        skip={"www.example.net": "needs a name server and a CA; test_domains.py emulates them"},
    ),
    "docs/operations/single-sign-on.md": Page(
        before={
            "config set": "trousseau up --https 127.0.0.1:8443",
            "group add": "trousseau user invite ana && trousseau user invite ben",
        },
        replace={"compose.yaml": "site.tar --name wiki"},
        files=provide_site,
    ),
    "docs/operations/directory.md": Page(before={"export home": "trousseau up"}),
    "docs/operations/recipes.md": Page(
        before={"recipe list": "trousseau up"},
        skip=dict.fromkeys(
            ["app install", "app show", "app set", "app update"], "pulls images; see recipes/test_own_recipes.py"
        ),
    ),
    "docs/operations/sites.md": Page(
        before={
            "site deploy": "trousseau up\nmkdir public && echo one >public/index.html",
            "--endpoint": "echo two >public/index.html && trousseau key create author\n"
            f"trousseau key allow KEY --bucket blog --read --write && {EXPORT_KEY}",
            "site login": "trousseau user group create board",
        },
        # The `fail` in the session's .curlrc conflicts with --fail-with-body.
        replace={"https://s3.example.org": "http://127.0.0.1:3900", "curl": "curl --disable"},
        copy=keys_from("key create"),
    ),
    "docs/operations/https.md": Page(
        retry=("certificate authority",), skip={"trousseau site publish": PUBLIC_CA}, files=write_certificate
    ),
    "docs/operations/import.md": Page(
        before={
            "--read-through": f"""
                trousseau up
                nantes$ trousseau up --s3 192.168.2.20:3900
                {EXPORT_KEY} AWS_ENDPOINT_URL=http://192.168.2.20:3900
                {PICTURES} && aws s3 mb s3://photos && aws s3 sync Pictures s3://photos
            """,
        },
        copy=keys_from("up --s3"),
    ),
    "docs/operations/monitoring.md": Page(before={"status --json": INSTALLED_NODE}),
    "docs/operations/node.md": Page(
        before={"aws s3 sync": PICTURES, "bucket create backups": "python example.py"},
        replace=BOTH_KEYS,
        copy={"KEY": ("trousseau", ACCESS_KEY), "SECRET": ("trousseau", SECRET_KEY)},
        skip={"docker run": "needs Docker and a registry"},
        files=lambda home: save_block("docs/operations/node.md", "python", home / "example.py"),
    ),
    "docs/operations/services.md": Page(
        before={"trousseau service create": f"{SOURCE}\ntrousseau up"},
        skip={
            "cargo build": "takes a minute; test_own_services.py builds and runs this project",
            "run hello/": "needs that build",
            "127.0.0.1:8143": "needs that build",
            "apt-get install": APT,
        },
    ),
    "docs/operations/disk-encryption.md": Page(skip={"ssh root@": APPLIANCE}),
    "docs/operations/secure-boot.md": Page(skip={"trousseau node image": "builds a kernel; see test_image.py"}),
    "docs/operations/ssh.md": Page(
        before={"trousseau up": AUTHORIZE_SSH_KEY, "interactive session": "echo help >.tmp/input"},
        replace={"a.example.org b.example.org:2222": "node:2222 --accept-host-keys"},
        copy={"attic": ("context add", r"(?<=Added )\S+")},
    ),
    "docs/operations/upgrade.md": Page(
        before={
            "apt install": f"""
                cp .bin/trousseau old && cp old new && echo >>new
                mv old .bin/trousseau
                {INSTALLED_NODE}
                mv new .bin/trousseau
            """,
            "trousseau status": until(IS_UPGRADED),
        },
        skip={"apt install": APT, "trousseau image": "builds a kernel; see test_image.py", "ssh root@": APPLIANCE},
    ),
}


class Block(NamedTuple):
    language: str
    text: str


class Command(NamedTuple):
    host: str
    text: str


def blocks(page):
    fences = re.findall(r"(?ms)^ *```(\w*)\n(.*?)^ *```$", (REPOSITORY / page).read_text())
    return [Block(language, textwrap.dedent(text)) for language, text in fences]


def parse(script, has_output=False):
    """One command per line; a backslash continues it. With `has_output`, only the lines with a
    prompt are commands."""
    for line in re.findall(r"(?:.*\\\n)*.+", script):
        prompt, host, text = re.fullmatch(r"(?s)\s*((\w*)\$ +)?(.*)", line).groups()
        if text and (prompt or not has_output):
            yield Command(host or FIRST_HOST, text)


def commands(page):
    shell = [block for block in blocks(page) if block.language in SHELL_LANGUAGES]
    return [command for block in shell for command in parse(block.text, block.language == "console")]


def pages():
    operations = sorted(REPOSITORY.glob("docs/operations/*.md"))
    return ["README.md", "docs/install.md", *(str(path.relative_to(REPOSITORY)) for path in operations)]


class Session(ExitStack):
    """A reader's terminals, one for each host, and the values of the placeholders."""

    def __init__(self, page, log):
        super().__init__()
        self.log = log
        self.page, self.values, self.terminals = page, {}, {}

    def terminal(self, host):
        if host not in self.terminals:
            terminal = self.terminals[host] = self.enter_context(Terminal())
            first, number = next(iter(self.terminals.values())), HOSTS[host]
            if terminal is first:
                first.ip("link add lan address 02:00:00:00:00:01 type bridge")
                self.page.files(first.home)
            else:
                first.ip(f"link add {host} type veth peer lan netns {terminal.pid}", f"link set {host} master lan up")
            addresses = [f"address add {network}.{number}.20/16 dev lan" for network in ("192.168", "10.0")]
            terminal.ip("link set lan up", *addresses)
        return self.terminals[host]

    def fill_in(self, text):
        for placeholder, value in self.page.replace.items():
            text = text.replace(placeholder, value)
        for placeholder, value in self.values.items():
            text = re.sub(rf"(?<![\w-]){re.escape(placeholder)}(?![\w-])", value, text)
        return SYSTEM_PATH.sub("~/", text)

    def type(self, command):
        text, begin = self.fill_in(command.text), time.monotonic()
        self.log(f"{command.host}$ {text}")
        result = self.terminal(command.host).type(text)
        self.log(f"{result.errors}{result.output}[exit status {result.status}, {time.monotonic() - begin:.1f} s]")
        for placeholder, (fragment, pattern) in self.page.copy.items():
            if fragment in command.text and (printed := re.search(pattern, result.output)):
                self.values[placeholder] = printed[0]
        return result

    def run(self, commands):
        for command in commands:
            deadline = time.monotonic() + (RETRY_TIMEOUT if matches(self.page.retry, command) else 0)
            while (result := self.type(command)).status == REFUSED and time.monotonic() < deadline:
                time.sleep(0.5)
            if result.status:
                pytest.fail(f"exit status {result.status}: {command.text}\n{result.errors}", pytrace=False)


def matches(fragments, command):
    return any(fragment in command.text for fragment in fragments)


def follow(name, log):
    page = PAGES.get(name, Page())
    before = dict(page.before)
    with Session(page, log) as session:
        for command in commands(name):
            for fragment in [fragment for fragment in before if fragment in command.text]:
                session.run(parse(before.pop(fragment)))
            if not matches(page.skip, command):
                session.run([command])


@pytest.fixture(scope="module")
def sessions(request):
    """Page → its result and its log. The selected pages run concurrently, because the clusters
    mostly wait."""
    selected = [item for item in request.session.items if item.function is test_every_command_succeeds]
    logs = {item.callspec.params["name"]: [] for item in selected}
    with ThreadPoolExecutor(3) as pool:
        yield {name: (pool.submit(follow, name, log.append), log) for name, log in logs.items()}


@pytest.mark.parametrize("name", [name for name in pages() if commands(name)])
def test_every_command_succeeds(name, sessions):
    future, log = sessions[name]
    try:
        future.result()
    finally:
        print(*log, sep="\n")


def test_skipped_commands_are_not_usage_errors():
    """The node parses some commands itself, so they are sent to one, which may refuse them."""
    skipped = [command for name, page in PAGES.items() for command in commands(name) if matches(page.skip, command)]
    own = [found[0] for command in skipped if (found := OWN_COMMAND.search(command.text))]
    assert own
    with Session(Page(), print) as session:
        session.run(parse(f"{AUTHORIZE_SSH_KEY}\necho Port 2222 >>.ssh/config\ntrousseau up --ssh 127.0.0.1:2222"))
        session.run(parse("export AWS_ACCESS_KEY_ID=admin"))  # as from-minio.md does
        for text in own:
            no_build = " --kernel missing" if re.match("trousseau (node )?image", text) else ""
            # With `command`, the terminal keeps this node running, and another `up` is refused.
            result = session.type(Command(FIRST_HOST, f"command {text}{no_build}"))
            assert result.status in (0, REFUSED), f"{text}\n{result.errors}"


@pytest.mark.parametrize("name", pages())
def test_every_block_has_a_known_language(name):
    """Otherwise a shell example could go unnoticed."""
    assert {block.language for block in blocks(name)} <= SHELL_LANGUAGES | OTHER_LANGUAGES


@pytest.mark.parametrize("name", PAGES)
def test_every_rule_matches_a_command(name):
    page, text = PAGES[name], "\n".join(command.text for command in commands(name))
    assert [fragment for fragment in [*page.before, *page.replace, *page.skip] if fragment not in text] == []
