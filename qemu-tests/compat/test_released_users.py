"""The users and groups of release 0.3 keep their identity in an upgrade, and in its backups."""

from home import program
from mixed_cluster import MixedCluster
from samples import refused
from stored import RELEASE_0_3, released_program


def run(home, *lines):
    return [home.run_json(*line.split()) for line in lines][-1]


def test_users_of_0_3_differ_from_their_namesakes(tmp_path):
    with MixedCluster.of(2, builds=[released_program(RELEASE_0_3), program()]) as cluster:
        old, new = cluster
        restore = f"restore {tmp_path}/old --with-keys"

        def read(key, bucket):
            new.client(key).get_object(Bucket=bucket, Key="a")

        ana = run(old, "user invite ana", "user key create ana laptop")
        old.s3.create_bucket(Bucket="by-acl", ObjectOwnership="ObjectWriter")
        old.put("a", bucket="by-acl", GrantRead="id=user/ana")
        old.put("a", bucket="by-group")
        run(old, "group create board", "group add board ana", "bucket share by-group --group board --read")
        run(old, "group create choir", f"backup {tmp_path}/old")
        ana_id = run(new, "user delete ana")["id"]
        run(new, "group delete choir", restore, f"backup {tmp_path}/new")
        assert run(old, f"restore {tmp_path}/new --with-keys")["changes"] == []
        for bucket in "by-acl", "by-group":
            read(ana, bucket)

        assert old.stop() == 0
        old.program = program()
        cluster.restart(0).wait_until_serving()
        cluster.wait_until_each_reports(state="alive")
        new.wait_until_serving()
        read(ana, "by-acl")
        assert run(old, "user delete ana")["id"] == ana_id
        namesake = run(new, "user invite ana", "user key create ana laptop")
        run(new, "group delete board", "group create board", "group add board ana", restore)
        for bucket in "by-acl", "by-group":
            with refused("AccessDenied"):
                read(namesake, bucket)
