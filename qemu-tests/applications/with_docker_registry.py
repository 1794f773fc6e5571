"""A Docker registry keeps its images in a bucket: pushes and pulls one through its HTTP API."""

import hashlib
import http.client
import json
import os
import subprocess
import time
from contextlib import suppress
from pathlib import Path

port, bucket = int(os.environ["PORT"]), os.environ["BUCKET"]
Path("config.yml").write_text(
    f"""
version: 0.1
storage:
  s3:
    regionendpoint: {os.environ["AWS_ENDPOINT_URL"]}
    region: us-east-1
    bucket: {bucket}
    accesskey: {os.environ["AWS_ACCESS_KEY_ID"]}
    secretkey: {os.environ["AWS_SECRET_ACCESS_KEY"]}
    secure: false
  redirect:
    disable: true
http:
  addr: 127.0.0.1:{port}
"""
)


def ask(method, path, body=b"", **headers):
    """Sends one request to the registry."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    answer = connection.getresponse()
    return answer.status, answer.headers, answer.read()


def push(data):
    """Uploads a layer in two pieces, as Docker does; returns its digest."""
    digest = "sha256:" + hashlib.sha256(data).hexdigest()
    status, headers, _ = ask("POST", "/v2/app/blobs/uploads/")
    assert status == 202, status
    for piece in (data[: len(data) // 2], data[len(data) // 2:]):
        path = headers["Location"].split(str(port), 1)[1]
        status, headers, text = ask("PATCH", path, piece, Content_Type="application/octet-stream")
        assert status == 202, text
    path = headers["Location"].split(str(port), 1)[1]
    status, _, text = ask("PUT", f"{path}&digest={digest}")
    assert status == 201, text
    return {"digest": digest, "size": len(data), "mediaType": "application/vnd.oci.image.layer.v1.tar"}


registry = subprocess.Popen([os.environ["REGISTRY"], "serve", "config.yml"])
try:
    for _ in range(100):
        with suppress(OSError):
            if ask("GET", "/v2/")[0] == 200:
                break
        time.sleep(0.1)
    layer = os.urandom(13 << 20)
    kind = "application/vnd.oci.image.manifest.v1+json"
    image = {"schemaVersion": 2, "mediaType": kind, "config": push(b"{}"), "layers": [push(layer)]}
    status, _, text = ask("PUT", "/v2/app/manifests/latest", json.dumps(image).encode(), Content_Type=kind)
    assert status == 201, text
    pulled = json.loads(ask("GET", "/v2/app/manifests/latest", Accept=kind)[2])
    assert pulled == image
    assert ask("GET", f"/v2/app/blobs/{pulled['layers'][0]['digest']}")[2] == layer
finally:
    registry.terminate()
    registry.wait(30)
