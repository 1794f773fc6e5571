"""A container registry on loopback (Debian's `docker-registry`).

    with Registry(tmp_path / "registry", login=("user", "secret")) as registry:
        reference = registry.push(tmp_path / "app.tar", "team/app:1")
"""

import json
import re
import socket
import subprocess
from pathlib import Path
from typing import Self

import trustme

from clients import need
from home import TARGET, wait_until
from ports import free_port

REGISTRY = TARGET / "qemu-tests/docker-registry/usr/bin/docker-registry"


class Registry:
    def __init__(
        self, directory: Path, login: tuple[str, str] | None = None, certificate: trustme.LeafCert | None = None
    ) -> None:
        """`directory` holds the images and the log. `login` is the user and password that every
        request needs. With a `certificate`, it uses TLS."""
        self._directory = Path(directory).absolute()
        self._login, self._certificate = login, certificate
        self._port = free_port()
        self._log = self._directory / "registry.log"
        self.address = f"127.0.0.1:{self._port}"

    def __enter__(self) -> Self:
        self._directory.mkdir(parents=True, exist_ok=True)
        config = {
            "version": "0.1",
            "log": {"level": "error"},
            "storage": {"filesystem": {"rootdirectory": str(self._directory / "storage")}},
            "http": {"addr": self.address},
        }
        if self._certificate:
            self._certificate.private_key_and_cert_chain_pem.write_to_path(pem := str(self._directory / "tls.pem"))
            config["http"]["tls"] = {"certificate": pem, "key": pem}
        if self._login:
            user, password = self._login
            users = self._directory / "htpasswd"
            users.write_text(f"{user}:{_bcrypt(password)}\n")
            config["auth"] = {"htpasswd": {"realm": "tests", "path": str(users)}}
        path = self._directory / "registry.yml"
        path.write_text(json.dumps(config))
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [REGISTRY, "serve", path], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            wait_until(self._is_listening, 30, self._log.read_text)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def push(self, archive: Path, name: str) -> str:
        """Uploads an OCI layout in a tar archive as `name`, which is `PATH:TAG`. Returns the full
        reference."""
        need("skopeo")
        reference = f"{self.address}/{name}"
        login = ["--dest-creds", ":".join(self._login)] if self._login else ["--dest-no-creds"]
        copy = ["skopeo", "--insecure-policy", "copy", "--all", "--dest-tls-verify=false", *login]
        command = [*copy, f"oci-archive:{archive}", f"docker://{reference}"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=300)
        assert result.returncode == 0, result.stderr
        return reference

    def blob_requests(self) -> list[str]:
        """The digest of each configuration and layer that has been downloaded, once per request."""
        return re.findall(r'"GET /v2/\S+/blobs/(sha256:\w+) HTTP/[\d.]+" 20[06] ', self._log.read_text())

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0


def _bcrypt(password: str) -> str:
    """The registry accepts only bcrypt. Python has none, but every Debian system has Perl."""
    command = ["perl", "-e", "print crypt($ARGV[0], $ARGV[1])", "--", password, "$2b$04$" + "." * 22]
    return subprocess.check_output(command, text=True)
