"""A bucket as a directory: s3fs and rclone mount it, if FUSE is available."""

import os
import shutil
import subprocess

import pytest

from clients import assert_same, environment, need
from home import wait_until

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or not os.access("/dev/fuse", os.W_OK),
    reason="FUSE is unavailable: /dev/fuse cannot be opened",
)


@pytest.fixture(params=["s3fs", "rclone"])
def mounted(request, home, bucket, tmp_path):
    """The bucket, mounted by one of the two programs."""
    need(request.param)
    need("fusermount3")
    mount_point = tmp_path / "mounted"
    mount_point.mkdir()
    s3fs = [
        "s3fs",
        bucket,
        mount_point,
        "-f",
        "-o",
        f"url={home.url},use_path_request_style,endpoint={home.ready['region']},retries=1",
    ]
    remote = [
        "--s3-provider=Other",
        "--s3-env-auth",
        f"--s3-endpoint={home.url}",
        f"--s3-region={home.ready['region']}",
        "--config=",
    ]
    rclone = [
        "rclone",
        "mount",
        *remote,
        "--vfs-cache-mode=writes",
        "--vfs-write-back=0s",
        "--dir-cache-time=0s",
        f":s3:{bucket}",
        mount_point,
    ]
    with (tmp_path / "mount.log").open("wb") as log:
        process = subprocess.Popen(
            {"s3fs": s3fs, "rclone": rclone}[request.param], env=environment(home, tmp_path),
            stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )
    try:
        wait_until(lambda: os.path.ismount(mount_point) or process.poll() is not None, 60, f"{request.param} mounts")
        assert os.path.ismount(mount_point), (tmp_path / "mount.log").read_text(errors="replace")[-4000:]
        yield mount_point
    finally:
        subprocess.run(["fusermount3", "-u", "-z", mount_point], check=False, capture_output=True)
        process.terminate()
        process.wait(60)


def test_files_are_written_read_renamed_and_removed(mounted, s3, bucket, tree, big):
    def read_object(key):
        """The object's bytes, or None: a mount may write in the background."""
        try:
            return s3.get_object(Bucket=bucket, Key=key)["Body"].read()
        except s3.exceptions.NoSuchKey:
            return None

    shutil.copytree(tree, mounted / "tree")
    assert_same(tree, mounted / "tree")
    shutil.copy(big, mounted / "big")
    wait_until(lambda: read_object("big") == big.read_bytes(), 60, "the large file is uploaded")
    wait_until(
        lambda: read_object("tree/names/a b") == (tree / "names/a b").read_bytes(), 60, "the small file is uploaded"
    )
    s3.put_object(Bucket=bucket, Key="from outside", Body=b"seen")
    wait_until(lambda: "from outside" in os.listdir(mounted), 60, "the object appears as a file")
    assert (mounted / "from outside").read_bytes() == b"seen"
    (mounted / "from outside").rename(mounted / "renamed")
    wait_until(lambda: read_object("renamed") == b"seen" and read_object("from outside") is None, 60, "it was renamed")
    with (mounted / "renamed").open("ab") as file:
        file.write(b" and extended")
    wait_until(lambda: read_object("renamed") == b"seen and extended", 60, "it was extended")
    (mounted / "renamed").unlink()
    wait_until(lambda: read_object("renamed") is None, 60, "it was removed")
    # rclone has no empty directories: this one may disappear before rmtree reaches it.
    shutil.rmtree(mounted / "tree", ignore_errors=True)
    wait_until(
        lambda: "Contents" not in s3.list_objects_v2(Bucket=bucket, Prefix="tree/"), 60, "the directory was removed"
    )
