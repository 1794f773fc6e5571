"""Matrix Synapse's S3 storage provider moves media to a bucket, using a cheaper storage class."""

import os
import sqlite3
import subprocess
import sys
from pathlib import Path

import boto3

bucket, program = os.environ["BUCKET"], Path(sys.executable).with_name("s3_media_upload")
media = Path("media/local_content/ab/cd/efgh")
media.parent.mkdir(parents=True)
media.write_bytes(b"a picture")


def upload():
    command = [sys.executable, program, "--no-progress", "upload", "media", bucket, "--storage-class", "STANDARD_IA"]
    endpoint = ["--endpoint-url", os.environ["AWS_ENDPOINT_URL"]]
    return subprocess.run([*command, "--delete", *endpoint], check=True, capture_output=True, text=True).stdout


upload()  # Creates the database, which has nothing to upload yet.
with sqlite3.connect("cache.db") as database:
    database.execute("INSERT INTO media VALUES ('', 'm', 'abcdefgh', 'local', FALSE)")
assert "Uploaded 1 files" in upload()
assert not media.exists()
stored = boto3.client("s3").get_object(Bucket=bucket, Key="local_content/ab/cd/efgh")
assert (stored["Body"].read(), stored["StorageClass"]) == (b"a picture", "STANDARD_IA")
