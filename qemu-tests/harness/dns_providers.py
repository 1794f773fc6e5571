"""Mocks of the APIs of DNS providers, based on their documentation. Each has a single zone,
DOMAIN."""

import hashlib
import json
import re
import time
from itertools import count
from urllib.parse import parse_qsl, unquote, urlsplit

from outside import DOMAIN

SECRET = "open-sesame"


class Provider:
    PATH = ""
    CREDENTIALS = f'token = "{SECRET}"'

    def __init__(self):
        self.secret = SECRET
        self.records = {}
        """The full name, type and value of each record, by ID."""
        self._ids = count(1)

    def add(self, name, kind, value):
        assert name.endswith(f".{DOMAIN}") and (name, kind, value) not in self.records.values()
        self.records[next(self._ids)] = (name, kind, value)

    def find(self, name, kind):
        return {id: record[2] for id, record in list(self.records.items()) if record[:2] == (name, kind)}

    def remove(self, name, kind):
        return [self.records.pop(id) for id in self.find(name, kind)]

    def resolve(self, name, kind):
        """The values that the name servers return."""
        return sorted(value.strip('"') for value in self.find(name, kind).values())

    def respond(self, request, body):
        """Handles a request; this is the callback for `WebServer`."""
        url = urlsplit(request.path)
        assert url.path.startswith(self.PATH) and (not body or request.headers["Content-Type"] == "application/json")
        path = unquote(url.path.removeprefix(self.PATH))
        status, reply = self.handle(request, path, dict(parse_qsl(url.query)), body)
        return status, {}, reply if isinstance(reply, bytes) else json.dumps(reply).encode()


class Cloudflare(Provider):
    """https://developers.cloudflare.com/api/resources/dns/subresources/records/"""

    PATH, ZONE = "/client/v4", "023e105f4ecef8ad9ca31a8372d0c353"

    def handle(self, request, path, query, body):
        if request.headers["Authorization"] != f"Bearer {self.secret}":
            return 403, {"success": False, "errors": [{"code": 9109, "message": "Invalid access token"}]}
        if (request.command, path) == ("GET", "/zones"):
            result = [{"id": self.ZONE, "name": DOMAIN}] * (query["name"] == DOMAIN)
        elif (request.command, path) == ("GET", f"/zones/{self.ZONE}/dns_records"):
            found = self.find(query["name"], query["type"])
            result = [{"id": f"{id:032}", "content": value, "proxied": False} for id, value in found.items()]
        else:
            assert (request.command, path) == ("POST", f"/zones/{self.ZONE}/dns_records/batch")
            result = json.loads(body)
            for record in result["deletes"]:
                del self.records[int(record["id"])]
            for record in result["posts"]:
                assert 60 <= record["ttl"] <= 86_400 and record["content"].startswith('"') == (record["type"] == "TXT")
                self.add(record["name"], record["type"], record["content"])
        return 200, {"success": True, "errors": [], "messages": [], "result": result}


class Gandi(Provider):
    """https://api.gandi.net/docs/livedns/"""

    PATH = "/v5/livedns"

    def handle(self, request, path, _, body):
        if request.headers["Authorization"] != f"Bearer {self.secret}":
            return 403, {"cause": "Forbidden", "code": 403, "message": "Access was denied", "object": "HTTPForbidden"}
        label, kind = path.removeprefix(f"/domains/{DOMAIN}/records/").split("/")
        removed = self.remove(f"{label}.{DOMAIN}", kind)
        if request.command == "DELETE":
            return (204, b"") if removed else (404, {"code": 404, "message": "Can't find the DNS record"})
        records = json.loads(body)
        assert request.command == "PUT" and records["rrset_values"] and 300 <= records["rrset_ttl"] <= 2_592_000
        for value in records["rrset_values"]:
            self.add(f"{label}.{DOMAIN}", kind, value)
        return 201, {"message": "DNS Record Created"}


class Ovh(Provider):
    """https://eu.api.ovh.com/console/, /domain/zone. Its clock is an hour ahead of the node's."""

    PATH = "/1.0"
    CREDENTIALS = f'application_key = "app"\napplication_secret = "{SECRET}"\nconsumer_key = "consumer"'

    def __init__(self):
        super().__init__()
        self._published = Provider()

    def resolve(self, name, kind):
        return self._published.resolve(name, kind)

    def handle(self, request, path, query, body):
        now, headers = int(time.time()) + 3600, request.headers
        if path == "/auth/time":
            return 200, now
        url, stamp = f"https://{headers['Host']}{request.path}", headers["X-Ovh-Timestamp"]
        signed = "+".join([self.secret, "consumer", request.command, url, body.decode(), stamp])
        assert (headers["X-Ovh-Application"], headers["X-Ovh-Consumer"]) == ("app", "consumer")
        signature = f"$1${hashlib.sha1(signed.encode()).hexdigest()}"
        if headers["X-Ovh-Signature"] != signature or abs(int(stamp) - now) > 180:
            return 403, {"message": "Invalid signature"}
        match request.command, path.removeprefix(f"/domain/zone/{DOMAIN}/").split("/"):
            case "GET", ["record"]:
                pattern = re.escape(f"{query['subDomain']}.{DOMAIN}").replace("_", ".")
                records = list(self.records.items())
                return 200, [
                    id for id, item in records if re.fullmatch(pattern, item[0]) and item[1] == query["fieldType"]
                ]
            case "GET", ["record", id]:
                name, kind, value = self.records[int(id)]
                return 200, {"subDomain": name.removesuffix(f".{DOMAIN}"), "fieldType": kind, "target": value}
            case "POST", ["record"]:
                record = json.loads(body)
                self.add(f"{record['subDomain']}.{DOMAIN}", record["fieldType"], record["target"])
                return 200, record
            case "DELETE", ["record", id]:
                del self.records[int(id)]
            case call:
                assert call == ("POST", ["refresh"])
                self._published.records = dict(self.records)
        return 200, None


class DuckDns(Provider):
    """https://www.duckdns.org/spec.jsp"""

    PATH = "/update"

    def resolve(self, name, kind):
        return super().resolve(".".join(name.split(".")[-3:]), kind)

    def handle(self, _request, _path, query, _body):
        if query["token"] != self.secret or "." in query["domains"]:
            return 200, b"KO"
        name = f"{query['domains']}.{DOMAIN}"
        values = {"TXT": query["txt"]} if "txt" in query else {"A": query.get("ip"), "AAAA": query.get("ipv6")}
        for kind, value in values.items():
            if value or query.get("clear") == "true":
                self.remove(name, kind)
            if value and query.get("clear") != "true":
                self.add(name, kind, value)
        return 200, b"OK"
