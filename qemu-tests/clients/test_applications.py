"""Applications that store their data in S3, unmodified and with their default settings. Each
program in applications/ runs one of them. If an application cannot be installed here, the program
sends the same requests with the same library."""

import os
import subprocess

import pytest

from clients import JAVASCRIPT
from home import REPOSITORY, TARGET
from ports import free_port
from registry import REGISTRY

PROGRAMS = sorted((REPOSITORY / "qemu-tests/applications").glob("*_*"))
APPLICATIONS = TARGET / "qemu-tests/applications"


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.stem.partition("_")[2])
def test_application_uses_the_store(home, bucket, program, tmp_path):
    if program.stem in ("as_mastodon", "as_peertube"):
        home.run_json("bucket", "website", bucket, "--public")
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "NODE_PATH": str(JAVASCRIPT / "node_modules"),
        "BUCKET": bucket,
        "PORT": str(free_port()),
        "REGISTRY": str(REGISTRY),
        "AWS_ENDPOINT_URL": home.url,
        "AWS_ACCESS_KEY_ID": home.ready["access_key"],
        "AWS_SECRET_ACCESS_KEY": home.ready["secret_key"],
        "AWS_REGION": home.ready["region"],
        "AWS_DEFAULT_REGION": home.ready["region"],
    }
    command = [{".js": "node", ".py": APPLICATIONS / "bin/python", ".rb": "ruby"}[program.suffix], program]
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300)
    assert result.returncode == 0, result.stderr[-3000:]
