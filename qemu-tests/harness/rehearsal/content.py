"""The association's members, sites and archive."""

import base64
import hashlib
import io
import json
import subprocess
import tarfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import NamedTuple

from logins import PASSWORD
from outside import DOMAIN
from samples import KIB, bytes_of
from wire import Key, Request, receive

from .volunteer import ARCHIVIST

UPLOADERS = 16
SAMPLE = 100


class Size(NamedTuple):
    members: int
    sites: int
    objects: int


def archived(number):
    """The key and the body of an object. One in ten is too large to be stored with the metadata."""
    return f"old/{number:07}", bytes_of(128 if number % 10 else 9 * KIB, number)


def page_of(site):
    return f"<h1>{site}</h1>".encode()


class Content:
    def __init__(self, world, size):
        self.world, self.objects = world, size.objects
        self.members = ["webmaster", *(f"member{number}" for number in range(1, size.members))]
        self.sites = [f"site{number}" for number in range(size.sites)]

    def ldif(self):
        password = "{SHA}" + base64.b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode()
        people = "".join(
            f"dn: uid={name},dc=old\nobjectClass: inetOrgPerson\nuid: {name}\nmail: {name}@{DOMAIN}\n"
            f"userPassword: {password}\n\n"
            for name in self.members
        )
        members = "".join(f"member: uid={name},dc=old\n" for name in self.members)
        return f"{people}dn: cn=members,dc=old\nobjectClass: groupOfNames\ncn: members\n{members}"

    def log_in(self, name, node=0):
        body = json.dumps({"method": "password", "user": name, "password": PASSWORD})
        headers = {"Content-Type": "application/json", "Origin": self.world.issuer}
        response = self.world.request(f"{self.world.issuer}/login/session", body, headers, node=node)
        assert response.status == 200, response.body
        return json.loads(response.body)

    def deploy(self, site):
        archive, entry, computer = io.BytesIO(), tarfile.TarInfo("index.html"), self.world[0]
        entry.size = len(page_of(site))
        with tarfile.open(fileobj=archive, mode="w") as tar:
            tar.addfile(entry, io.BytesIO(page_of(site)))
        command = [*computer.inside, computer.program, "--data", computer.data, "site", "deploy", "-", "--site", site]
        done = subprocess.run(command, input=archive.getvalue(), capture_output=True)
        assert done.returncode == 0, done.stderr

    def upload(self, numbers):
        """Without boto3, which would need more CPU time than the cluster."""
        host = f"s3.{DOMAIN}"
        with closing(self.world.connect(host, 0)) as connection:
            connection.settimeout(120)
            for key, body in map(archived, numbers):
                request = Request("PUT", f"/archive/{key}", headers={"Host": host}, body=body)
                connection.sendall(request.sign(Key(**ARCHIVIST)).bytes())
                response = receive(connection)
                assert response.status == 200, response

    def create(self):
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(self.deploy, self.sites))
        with ThreadPoolExecutor(UPLOADERS) as pool:
            list(pool.map(self.upload, [range(first, self.objects, UPLOADERS) for first in range(UPLOADERS)]))

    def visit(self, site, node):
        response = self.world.request(self.world.url(site), node=node)
        assert (response.status, response.body) == (200, page_of(site)), (site, response.status, response.body[:200])

    def check(self, rng):
        """All sites, users and ETags, and a sample of the objects' bytes."""
        for number, site in enumerate(self.sites):
            self.visit(site, number)
        users = self.world[0].run_json("user", "list", "--limit=1000")["users"]
        assert {user["name"] for user in users} == set(self.members)
        s3 = self.world.s3(self.log_in(rng.choice(self.members)))
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket="archive", Prefix="old/")
        for entry, (key, body) in zip(pages.search("Contents"), map(archived, range(self.objects)), strict=True):
            assert (entry["Key"], entry["ETag"]) == (key, f'"{hashlib.md5(body).hexdigest()}"')
        for key, body in map(archived, rng.choices(range(0, self.objects, 5), k=SAMPLE)):
            assert s3.get_object(Bucket="archive", Key=key)["Body"].read() == body, key
