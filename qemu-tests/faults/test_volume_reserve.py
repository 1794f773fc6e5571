"""A cluster that fills up refuses uploads first, and never moves an application in vain."""

import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from cluster import Sites
from guests import install
from home import wait_until
from replicated import append_and_sync, output, owner, shell, shell_image
from samples import MIB
from small_disk import small_disk

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a volume")

WRITE = "dd if=/dev/urandom of=/srv/file bs=1M count=1 conv=fsync 2>/dev/null"


@pytest.fixture(scope="module")
def disk():
    with small_disk() as path:
        yield path


@pytest.fixture(scope="module")
def cluster(disk, tmp_path_factory):
    """Three nodes that share one disk. The first runs an application."""
    with Sites() as cluster:
        for number in range(3):
            cluster.add(zone=f"z{number}", data=disk / f"n{number}")
        cluster.apply_layout(3)
        image = shell_image(tmp_path_factory.mktemp("image") / "notes.tar")
        install(cluster[0], "notes", image, "--site", "notes", "--disk", 128)
        assert owner(cluster, "notes") == 0
        yield cluster


def fill(disk, spare_mib):
    """Leaves this much space beyond metadata's reserve. The volumes' reserve is about 73 MiB."""
    with open(disk / "filler", "wb") as filler:
        usage = shutil.disk_usage(disk)
        os.posix_fallocate(filler.fileno(), 0, usage.free - usage.total // 8 - spare_mib * MIB)


def run(home, script):
    return output(f"127.0.0.1:{home.web_port}", script, host="notes.localhost")


def is_refused(call, **arguments):
    try:
        call(Bucket="photos", Key="new", **arguments)
    except ClientError as error:
        assert error.response["Error"]["Code"] == "InsufficientStorage"
        return True
    return False


def test_uploads_are_refused_while_a_volume_is_written(cluster, disk):
    home, s3 = cluster[0], cluster[1].s3
    s3.create_bucket(Bucket="photos")
    s3.put_object(Bucket="photos", Key="old", Body=b"x" * 100_000)
    upload = s3.create_multipart_upload(Bucket="photos", Key="new")["UploadId"]
    fill(disk, 50)
    wait_until(lambda: is_refused(s3.put_object, Body=b"inline"), 60, "small uploads are refused")
    assert is_refused(s3.put_object, Body=os.urandom(20_000))
    assert is_refused(s3.put_object, Body=os.urandom(100_000))
    assert is_refused(s3.upload_part, UploadId=upload, PartNumber=1, Body=b"part")
    assert is_refused(s3.copy_object, CopySource="photos/old")
    assert is_refused(s3.create_multipart_upload)
    wait_until(lambda: "It refuses uploads" in " ".join(home.trousseau("status").stdout.split()), 30, home.log)
    run(home, WRITE)
    assert s3.get_object(Bucket="photos", Key="old")["Body"].read() == b"x" * 100_000
    s3.delete_object(Bucket="photos", Key="old")

    (disk / "filler").unlink()
    wait_until(lambda: not is_refused(s3.put_object, Body=os.urandom(100_000)), 60, "uploads work again")


@pytest.mark.long
def test_application_waits_on_its_node_when_the_reserve_is_used_up(cluster, disk):
    home = cluster[0]
    run(home, append_and_sync("before", "notes"))
    service = home.pid("volume-3000")
    fill(disk, -20)
    with ThreadPoolExecutor() as pool:
        write = pool.submit(shell, f"127.0.0.1:{home.web_port}", WRITE, "notes.localhost", 240)
        wait_until(lambda: "the cluster is full" in home.log(), 60, "the volume waits")
        # Longer than a volume retries any other failure.
        time.sleep(35)
        assert run(home, "cat /srv/notes") == "before"
        assert "the writes of applications wait" in " ".join(home.trousseau("status").stdout.split())
        assert not write.done()
        (disk / "filler").unlink()
        assert write.result() == (0, "")
    assert home.pid("volume-3000") == service
    home.run_json("move", "notes", "n1")
    assert run(home, "cat /srv/notes; wc -c < /srv/file") == f"before\n{MIB}"
