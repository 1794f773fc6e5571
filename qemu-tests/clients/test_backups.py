"""restic keeps backups in the store: it locks, packs, lists and deletes, and detects every missing
object."""

import pytest

from clients import assert_same, need


@pytest.fixture
def restic(run, home, bucket, tmp_path):
    need("restic")

    def restic(*args, **kwargs):
        return run(
            "restic",
            "--no-cache",
            *args,
            RESTIC_REPOSITORY=f"s3:{home.url}/{bucket}/backups",
            RESTIC_PASSWORD="for a test",
            **kwargs,
        )
    return restic


def test_restic_backs_up_checks_restores_and_prunes(restic, s3, bucket, tree, tmp_path):
    restic("init")
    restic("init", fails=True)  # the repository exists
    restic("backup", tree)
    (tree / "names/new").write_bytes(b"of the second backup")
    restic("backup", tree)
    restic("check", "--read-data")
    restic("restore", "latest", "--target", tmp_path / "restored")
    assert_same(tree, tmp_path / "restored" / tree.relative_to("/"))
    restic("forget", "--keep-last=1", "--prune")
    restic("check", "--read-data")
    assert len(restic("snapshots", "--compact").decode().split("latest")) == 1
    assert restic("list", "snapshots").decode().count("\n") == 1
    restic("restore", "latest", "--target", tmp_path / "again")
    assert_same(tree, tmp_path / "again" / tree.relative_to("/"))
    # The check reads the stored data, so it detects a missing object.
    packs = s3.list_objects_v2(Bucket=bucket, Prefix="backups/data/")["Contents"]
    s3.delete_object(Bucket=bucket, Key=packs[0]["Key"])
    restic("check", fails=True)
