"""Stores Synapse's media in a bucket. The official image has no S3 client."""

import hashlib
import hmac
import os
import shutil
import subprocess
import tempfile
import time
from http.client import HTTPResponse
from typing import IO, Any
from urllib.error import HTTPError
from urllib.parse import quote, urlsplit
from urllib.request import Request, urlopen

from synapse.media.media_storage import FileResponder  # type: ignore[import-not-found]
from synapse.media.storage_provider import StorageProvider  # type: ignore[import-not-found]

# The option --bucket sets these.
ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
ACCESS_KEY = os.environ["AWS_ACCESS_KEY_ID"]
SECRET_KEY = os.environ["AWS_SECRET_ACCESS_KEY"]


def send(method: str, path: str, body: bytes | None = None) -> HTTPResponse:
    """Sends a request with AWS Signature Version 4."""
    path, now = quote(path), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    digest = hashlib.sha256(body or b"").hexdigest()
    headers = {"host": urlsplit(ENDPOINT).netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
    lines = [method, path, "", *map(":".join, headers.items()), "", names, digest]
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256("\n".join(lines).encode()).hexdigest()])
    signature = f"AWS4{SECRET_KEY}".encode()
    for part in [*scope.split("/"), text]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    )
    headers["content-type"] = "application/octet-stream"
    response: HTTPResponse = urlopen(Request(ENDPOINT + path, body, headers, method=method), timeout=60)
    return response


class Provider(StorageProvider):  # type: ignore[misc]
    def __init__(self, hs: Any, config: dict[str, str]) -> None:
        self.hs, self.bucket, self.cache = hs, config["bucket"], hs.config.media.media_store_path
        try:
            send("HEAD", f"/{self.bucket}").close()
        except HTTPError as error:
            raise RuntimeError(f"bucket {self.bucket}: {error}; MEDIA_BUCKET must match --bucket") from None

    async def store_file(self, path: str, file_info: object) -> None:
        await self.hs.get_module_api().defer_to_thread(self.upload, path)

    async def fetch(self, path: str, file_info: object) -> FileResponder | None:
        file = await self.hs.get_module_api().defer_to_thread(self.download, path)
        return file and FileResponder(self.hs, file)

    def upload(self, path: str) -> None:
        with open(os.path.join(self.cache, path), "rb") as file:
            send("PUT", f"/{self.bucket}/{path}", file.read()).close()
        # Synapse needs the local file only while it creates the thumbnails.
        subprocess.run(["find", self.cache, "-type", "f", "-mmin", "+10", "-delete"])

    def download(self, path: str) -> IO[bytes] | None:
        try:
            response = send("GET", f"/{self.bucket}/{path}")
        except HTTPError as error:
            if error.code == 404:
                return None
            raise
        file = tempfile.TemporaryFile(dir=self.cache)  # noqa: SIM115 (FileResponder closes it)
        with response:
            shutil.copyfileobj(response, file)
            if response.length:
                raise OSError(f"incomplete download of {path}")
        file.seek(0)
        return file
