"""Debian's WordPress, PHP and MariaDB at the paths of the official images, and an editor."""

import base64
import json
import posixpath
import re
import subprocess
import tarfile
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from guests import packages
from images import add, build, debian, fingerprint, layer
from recipes import RecipeClient
from single_sign_on import ScriptedBrowser

ANSWERS = {"GROUP": "members", "ADMINS": "webmaster", "TITLE": "Kitchen notes"}

PACKAGES = ("wordpress", "wordpress-theme-twentytwentythree", "apache2", "libapache2-mod-php", "php-curl")
ALSO_NEEDED = re.compile(r"(lib(aom|rav1e|svtav1enc|x265).*|php[\d.]+-cli)_")
"""The command line of PHP and the codecs of GD, which `debian` omits."""

EXTENSIONS = ("mysqlnd", "mysqli", "ctype", "curl", "exif", "fileinfo", "gd", "iconv")
DEBIANS_ROOT, ROOT = "usr/share/wordpress", "usr/src/wordpress"
WWW_DATA = 33
PAGE_SIZE = 100


def copy_with_upstream_paths(tar, source):
    for entry in source:
        content = source.extractfile(entry) if entry.isreg() else None
        if entry.name.startswith(DEBIANS_ROOT):
            if entry.issym():
                entry.linkname = posixpath.normpath(Path("/", entry.name).parent / entry.linkname)
            entry.name, entry.linkname = (path.replace(DEBIANS_ROOT, ROOT) for path in (entry.name, entry.linkname))
            entry.uid = entry.gid = WWW_DATA
        if entry.name not in (f"{ROOT}/wp-config.php", f"{ROOT}/.htaccess"):
            tar.addfile(entry, content)


def program_layer():
    original = debian(*PACKAGES)

    def fill(tar):
        with tarfile.open(original) as source:
            copy_with_upstream_paths(tar, source)
        with TemporaryDirectory() as tree:
            for package in packages(*PACKAGES):
                if ALSO_NEEDED.match(package.name):
                    subprocess.run(["dpkg-deb", "-x", package, tree], check=True)
            tar.add(f"{tree}/usr/lib", "usr/lib")
            [php] = Path(tree).glob("usr/bin/php*")
            tar.add(php, "usr/local/bin/php")
        add(tar, "usr/lib/apache2/modules/libphp.so", Path(f"lib{php.name}.so"))
        settings = "zend_extension=opcache\n" + "".join(f"extension={name}\n" for name in EXTENSIONS)
        add(tar, "usr/local/etc/php/conf.d/extensions.ini", settings.encode(), 0o644)

    return layer(f"wordpress-recipe-{fingerprint(original.name, ALSO_NEEDED, EXTENSIONS)}", fill)


def images():
    wordpress = build(
        "wordpress:7.2.0-php8.3-apache",
        program_layer(),
        command=["apache2-foreground"],
        ports=["80/tcp"],
        volumes={"/var/www/html": "www-data"},
        environment=["PHP_INI_SCAN_DIR=/usr/local/etc/php/conf.d"],
        WorkingDir="/var/www/html",
        StopSignal="SIGWINCH",
    )
    mariadb = build(
        "mariadb:10.11.20",
        debian("mariadb-server-core", "mariadb-client-core"),
        command=["mariadbd"],
        ports=["3306/tcp"],
        volumes={"/var/lib/mysql": "mysql"},
        users={"mysql": (999, "/var/lib/mysql")},
    )
    return [wordpress, mariadb]


class Client(RecipeClient):
    """Stores each word in the media library, which needs both the database and the bucket."""

    @property
    def url(self):
        return self.cluster.url("wordpress")

    def log_in(self, name, session):
        self.browser = ScriptedBrowser(self.cluster, session, self.node)
        page = self.browser.open(f"{self.url}/wp-login.php?redirect_to=/wp-admin/admin-ajax.php?action=rest-nonce")
        assert page.status == 200, page.body
        headers = {"X-WP-Nonce": page.body.decode(), "Content-Type": "application/json"}
        api = f"{self.url}/wp-json/wp/v2/users/me"
        self.account = json.loads(self.browser.request(f"{api}?context=edit", headers=headers).body)
        device = json.dumps({"name": page.body.decode()})
        created = self.browser.request(f"{api}/application-passwords", device, headers)
        assert created.status == 201, created.body
        credentials = f"{self.account['username']}:{json.loads(created.body)['password']}"
        self.authorization = f"Basic {base64.b64encode(credentials.encode()).decode()}"

    def call(self, path, body=None, headers=(), method=None):
        """The result of a successful request to the REST API."""
        headers = {"Authorization": self.authorization, "Content-Type": "application/json"} | dict(headers)
        body = json.dumps(body) if isinstance(body, dict) else body
        response = self.cluster.request(f"{self.url}/wp-json/wp/v2/{path}", body, headers, method, self.node)
        assert response.status in (200, 201), (response.status, response.body[:500])
        return json.loads(response.body)

    def upload(self, name, content, kind="text/plain"):
        disposition = f'attachment; filename="{name}"'.encode()
        return self.call("media", content, {"Content-Type": kind, "Content-Disposition": disposition})

    def write(self, text):
        self.upload(f"word-{text}.txt", f"{text}\n".encode())

    def read(self):
        words = set()
        for offset in count(0, PAGE_SIZE):
            query = f"search=word-&orderby=id&order=asc&per_page={PAGE_SIZE}&offset={offset}&_fields=source_url"
            page = self.call(f"media?{query}")
            # A crash can leave the entry of an unacknowledged upload without its file name.
            for url in (item["source_url"] for item in page if item["source_url"]):
                response = self.cluster.request(url, node=self.node)
                assert response.status in (200, 404), (url, response.status)
                if response.status == 200:
                    words.add(response.body.decode().strip())
            if len(page) < PAGE_SIZE:
                return words
