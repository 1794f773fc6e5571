"""The rows of the table. Each kind of thing holds a text, which its users read from outside."""

import http.client
import re
import secrets
from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from console import result
from guests import EXAMPLES, get
from home import wait_until_passes
from logins import LoginRefused, log_in, new_user
from outside import DOMAIN
from ports import free_port

from .world import TIMEOUT

PAGE = "index.html"
QUOTA = 100_000
"""A quota in bytes that every thing fits in."""
DENIED = (403, 404)


def client(world, key):
    return world.home.client(key, retries={"total_max_attempts": 8, "mode": "standard"})


def read_object(world, key, bucket, name=PAGE):
    """The text of an object, or the status of the refusal."""
    try:
        return client(world, key).get_object(Bucket=bucket, Key=name)["Body"].read().decode(errors="replace")
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


def anonymous_status(world, bucket, name=PAGE):
    """The status of an S3 request without a signature."""
    with closing(http.client.HTTPConnection(*world.home.address, timeout=TIMEOUT)) as connection:
        connection.request("GET", f"/{bucket}/{name}")
        return connection.getresponse().status


def object_names(world, bucket):
    return [entry["Key"] for entry in world.home.s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def empty_bucket(world, bucket):
    for name in object_names(world, bucket):
        world.home.s3.delete_object(Bucket=bucket, Key=name)


def delete_bucket(world, bucket):
    empty_bucket(world, bucket)
    world.run("bucket", "delete", bucket)


class Member:
    """A user's login and access key."""

    def __init__(self, world, name=None):
        self.world, self.name, self.password = world, name or world.new_name("member"), secrets.token_hex()
        self.session = new_user(world.home, self.name, password=self.password)
        self.key = self.run("user", "key", "create", self.name, "laptop")

    def run(self, *words):
        return result(self.world.home, self.session, *words)

    def can_log_in(self):
        try:
            self.session = log_in(self.world.home, self.name, self.password)
        except LoginRefused:
            return False
        return True

    def read(self, bucket, name=PAGE):
        return read_object(self.world, self.key, bucket, name)

    @property
    def s3(self):
        return client(self.world, self.key)


class Thing:
    """A kind defines `create`, `write`, `read` and `delete`. `read` returns the text, or the status
    of a refusal. Every thing has a `bucket` that belongs to the member `owner`, except Service."""

    password = None

    def __init__(self, world, name=None):
        self.world, self.name = world, name or world.new_name(type(self).__name__.lower().removesuffix("app"))
        self.create()
        self.change()

    def create_bucket(self, name, owner=None):
        self.bucket, self.owner = name, owner or Member(self.world)
        self.owner.run("bucket", "create", name)

    def change(self):
        """Stores a new text, and reads it back. Returns the previous one."""
        previous, self.text = getattr(self, "text", None), secrets.token_hex(8)
        self.write(self.text)
        self.expect(self.text)
        return previous

    def expect(self, *results, within=30):
        """Waits until `read` gives one of these results."""

        def check():
            assert self.read() in results

        wait_until_passes(check, within)

    @property
    def site(self):
        """The value of `--site` for this thing."""
        return self.name

    @property
    def host(self):
        return f"{self.site}.{DOMAIN}"

    def visit(self, path="/", body=None):
        status, text = self.world.visit(self.host, path, body, self.password)
        return text if status == 200 else status

    def limit_owner(self):
        """Leaves the owner less than QUOTA bytes."""
        self.world.run("user", "quota", self.owner.name, QUOTA)

    def set_password(self, *options):
        self.password = secrets.token_hex()
        self.world.run("site", "password", "--site", self.site, *options, input=self.password)


class Bucket(Thing):
    """A member's private bucket."""

    def create(self):
        self.create_bucket(self.name)

    def write(self, text):
        self.owner.s3.put_object(Bucket=self.bucket, Key=PAGE, Body=text)

    def read(self):
        return self.owner.read(self.bucket)

    def delete(self):
        delete_bucket(self.world, self.bucket)


class Site(Thing):
    """A member's public site with deploys."""

    def create(self):
        self.create_bucket(self.name)
        self.owner.run("bucket", "website", self.bucket, "--public")

    def deploy_command(self, text):
        directory = self.world.directory / self.name
        directory.mkdir(exist_ok=True)
        (directory / PAGE).write_text(text)
        return "site", "deploy", directory, "--site", self.site

    def write(self, text):
        self.world.run(*self.deploy_command(text))

    def read(self):
        return self.visit()

    def delete(self):
        delete_bucket(self.world, self.bucket)


class Function(Thing):
    """A function in a member's private bucket. Its text is an environment variable."""

    def create(self):
        self.create_bucket(self.name)
        self.programs = f"functions-{self.name}"

    def write(self, text):
        options = ["--bucket", self.bucket, "--write", "--env", f"WORD={text}"]
        self.world.run("function", "deploy", "probe", self.world.probe, *options)

    def read(self):
        return self.visit("/probe")

    def limit_owner(self):
        self.world.run("user", "quota", self.owner.name, QUOTA + self.world.probe.stat().st_size)

    def put(self, size):
        """Makes the function write to its bucket. Returns the status that it gets."""
        request = f"PUT /written HTTP/1.1\r\ncontent-length: {size}\r\n\r\n{'x' * size}"
        return int(self.visit("/probe?s3", request).split()[1])

    def delete(self):
        self.world.run("function", "remove", "probe", "--bucket", self.bucket)


class Application(Thing):
    """A container with a site and a right on a member's bucket. Its text is a file in its
    volume."""

    def create(self):
        self.create_bucket(self.world.new_name("uploads"))
        self.world.cleanup.callback(self.world.attempt, "uninstall", self.name)
        self.install("--site", self.site, "--bucket", self.bucket)

    def install(self, *options):
        limits = ["--disk", self.disk_mib, "--memory", 64, "--wait", TIMEOUT]
        self.world.run("install", self.world.image, "--yes", "--name", self.name, self.storage, *limits, *options)

    def shell(self, script):
        """The output of a script in the container, or the status of a refusal."""
        response = self.visit("/cgi-bin/sh", script)
        return response if isinstance(response, int) else response.partition("\n")[2]

    def write(self, text):
        def store():
            assert self.shell(f"printf {text} | dd of=/srv/text conv=fsync 2>/dev/null") == ""

        wait_until_passes(store, TIMEOUT)

    def read(self):
        return self.shell("test ! -e /srv/text || cat /srv/text")

    def key(self):
        """The access key that the program has."""
        words = self.shell("echo $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY").split()
        return dict(zip(("access_key", "secret_key"), words, strict=True))

    def delete(self):
        self.world.run("uninstall", self.name)


class LocalApp(Application):
    storage, disk_mib = "--local", 16


class ReplicatedApp(Application):
    storage, disk_mib = "--replicated", 128

    @property
    def volume(self):
        return f"trousseau-app-{self.name}-volume"


class Service(Thing):
    """The custom service of the documentation, which counts its visitors in a file. It stores no
    text, so `read` returns the text if the count has continued."""

    def create(self):
        self.address, self.count = f"127.0.0.1:{free_port()}", 0
        text = (EXAMPLES / "counter.toml").read_text().replace("127.0.0.1:8500", self.address)
        self.manifest = self.world.counter.with_name(f"{self.name}.toml")
        self.manifest.write_text(re.sub(r'(name|root) = "counter"', rf'\1 = "{self.name}"', text))
        self.world.cleanup.callback(self.world.attempt, "stop", self.name)
        self.world.run("run", self.manifest)

    def write(self, text):
        self.count = int(get(self.address))

    def read(self):
        try:
            count = int(get(self.address))
        except OSError:
            return "closed"
        if count <= self.count:
            pytest.fail("the count has restarted")  # Unlike an assertion, `expect` does not retry it.
        self.count = count
        return self.text

    def delete(self):
        self.world.run("stop", self.name)


class User(Bucket):
    """A user, seen through what their key reads in their own bucket."""

    def create(self):
        self.create_bucket(self.world.new_name("files"), Member(self.world, self.name))

    def delete(self):
        self.world.run("bucket", "owner", self.bucket, "--none")
        self.world.run("user", "delete", self.name)


class Group(Bucket):
    """A group, seen through what its `member` reads and writes in another member's bucket."""

    def create(self):
        self.create_bucket(self.world.new_name("minutes"))
        self.member = Member(self.world)
        self.world.run("group", "create", self.name)
        self.world.run("group", "add", self.name, self.member.name)
        self.owner.run("bucket", "share", self.bucket, "--group", self.name, "--read", "--write")

    def write(self, text):
        self.member.s3.put_object(Bucket=self.bucket, Key=PAGE, Body=text)

    def read(self):
        return self.member.read(self.bucket)

    def delete(self):
        self.world.run("group", "delete", self.name)


class Domain(Bucket):
    """A member's verified domain, on a public site without deploys."""

    def create(self):
        self.create_bucket(self.world.new_name("pages"))
        self.owner.run("bucket", "website", self.bucket, "--public")
        proof = self.owner.run("domain", "add", self.host, "--site", self.bucket)["records"][0]
        self.world.texts[proof["name"]].append(proof["value"])
        self.world.outside.other_hosts.add(self.host)
        self.owner.run("domain", "verify", self.host)

    @property
    def host(self):
        return f"www.{self.name}.test"

    site = host

    def read(self):
        return self.visit()

    def delete(self):
        self.owner.run("domain", "remove", self.host)


APPLICATIONS = LocalApp, ReplicatedApp
KINDS = Bucket, Site, Function, *APPLICATIONS, Service, User, Group, Domain
