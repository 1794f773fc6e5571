"""Users and groups inherit nothing from their namesakes, and get back what was theirs."""

import json

import pytest
from botocore.exceptions import ClientError

from home import Home, wait_until, wait_until_passes
from samples import refused
from scheduled_backups import wait_for_backup

GRANTED = {"by-principal", "by-condition", "by-acl", "uploaded", "listing"}


@pytest.fixture(scope="module")
def home():
    with Home.start() as home:
        yield home


def run(home, *lines):
    return [home.run_json(*line.split()) for line in lines][-1]


def member(home, name):
    """The key of a new user."""
    return run(home, f"user invite {name}", f"user key create {name} laptop")


def succeeds(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (403, 404)
        return False
    return True


def can_read(home, key, bucket):
    return succeeds(home.client(key).head_object, Bucket=bucket, Key="a")


def delete_bucket(home, bucket):
    home.s3.delete_object(Bucket=bucket, Key="a")
    wait_until(lambda: home.trousseau("bucket", "delete", bucket).returncode == 0, 60, home.log)


def grant(home, bucket, name, key):
    """Gives a user everything in GRANTED."""
    s3, grantee = home.s3, f"id=user/{name}"
    callers = {
        "by-principal": {"Principal": {"AWS": f"arn:aws:iam:::user/{name}"}},
        "by-condition": {"Principal": "*", "Condition": {"StringEquals": {"aws:username": name}}},
    }
    statements = [
        {"Effect": "Allow", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/{path}"} | caller
        for path, caller in callers.items()
    ]
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))
    s3.put_bucket_acl(Bucket=bucket, GrantRead=grantee, GrantWrite=grantee)
    for path in *callers, "by-acl":
        s3.put_object(Bucket=bucket, Key=path)
    s3.put_object_acl(Bucket=bucket, Key="by-acl", GrantRead=grantee)
    home.client(key).put_object(Bucket=bucket, Key="uploaded")


def access(home, bucket, key):
    s3 = home.client(key)
    found = {path for path in GRANTED if succeeds(s3.head_object, Bucket=bucket, Key=path)}
    return found | ({"listing"} if succeeds(s3.list_objects_v2, Bucket=bucket) else set())


def test_policies_and_acls_follow_the_person(home, tmp_path):
    for bucket in "of-first", "of-second":
        home.s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    first = member(home, "ana")
    grant(home, "of-first", "ana", first)
    assert access(home, "of-first", first) == GRANTED
    deleted = run(home, f"backup {tmp_path}/first", "user delete ana")

    second = member(home, "ana")
    assert access(home, "of-first", second) == set()
    assert "user ana" not in [row["who"] for row in run(home, "explain of-first/by-acl")]
    acl = home.s3.get_bucket_acl(Bucket="of-first")
    with refused("InvalidArgument"):
        home.s3.put_bucket_acl(Bucket="of-first", AccessControlPolicy={"Grants": acl["Grants"]})
    home.s3.put_object_acl(Bucket="of-first", Key="uploaded", ACL="private")
    assert access(home, "of-first", second) == set()
    grant(home, "of-second", "ana", second)
    assert access(home, "of-second", second) == GRANTED
    second_id = run(home, "user info ana")["id"]
    kms_keys = run(home, "kms create payroll", "kms rotate payroll", f"backup {tmp_path}/second", "kms list")

    run(home, "user delete ana", f"restore {tmp_path}/first --with-keys")
    assert run(home, "user info ana")["id"] == deleted["id"] != second_id
    assert (access(home, "of-first", first), access(home, "of-second", first)) == (GRANTED, set())
    run(home, f"restore {tmp_path}/first --bucket of-first --as renamed --with-keys")
    assert access(home, "renamed", first) == GRANTED

    with Home.start() as new:
        namesake = member(new, "ana")
        run(new, f"restore {tmp_path}/first --bucket of-first --with-keys")
        assert access(new, "of-first", namesake) == set()
        run(new, "user delete ana", f"restore {tmp_path}/second --with-keys")
        assert (run(new, "user info ana")["id"], run(new, "kms list")) == (second_id, kms_keys)
        assert (access(new, "of-first", second), access(new, "of-second", second)) == (set(), GRANTED)


def test_restore_gives_nothing_to_a_namesake(home, tmp_path):
    home.client(member(home, "ben")).create_bucket(Bucket="diary")
    home.put("a", bucket="diary")
    run(home, f"backup {tmp_path}/b")
    delete_bucket(home, "diary")
    run(home, "user delete ben")
    namesake = member(home, "ben")
    for bucket in "diary", "notes":
        home.client(namesake).create_bucket(Bucket=bucket)
    for options in [], ["--with-keys"], ["--as", "notes"]:
        result = home.trousseau("restore", tmp_path / "b", "--bucket", "diary", *options)
        assert not can_read(home, namesake, "diary") and not can_read(home, namesake, "notes")
        assert result.returncode == 1
    delete_bucket(home, "diary")
    run(home, f"restore {tmp_path}/b --bucket diary --with-keys")
    assert can_read(home, home.ready, "diary") and not can_read(home, namesake, "diary")


def test_restore_keeps_groups_of_one_name_apart(home, tmp_path):
    old, new, restore = member(home, "cleo"), member(home, "dora"), f"restore {tmp_path}/b --with-keys"
    for bucket in "old-minutes", "new-minutes":
        home.put("a", bucket=bucket)
    run(home, "group create board", "group add board cleo", "bucket share old-minutes --group board --read")
    run(home, f"backup {tmp_path}/b", "group delete board", "user delete cleo")
    run(home, "group create board", "group add board dora", "bucket share new-minutes --group board --read", restore)
    assert not can_read(home, new, "old-minutes") and not can_read(home, old, "new-minutes")
    # The second restore must recognise the group that the first has created.
    run(home, "group delete board", restore, "user delete cleo", restore)
    assert can_read(home, old, "old-minutes")


def test_namesake_does_not_receive_an_access_log(home):
    def log_to_own_bucket(source):
        s3 = home.client(member(home, "eli"))
        for bucket in source, "eli-logs":
            s3.create_bucket(Bucket=bucket)
        logging = {"LoggingEnabled": {"TargetBucket": "eli-logs", "TargetPrefix": f"{source}/"}}
        s3.put_bucket_logging(Bucket=source, BucketLoggingStatus=logging)

    log_to_own_bucket("earlier")
    run(home, "user invite heir", "bucket owner earlier heir", "bucket delete eli-logs", "user delete eli")
    log_to_own_bucket("later")
    for bucket in "earlier", "later":
        home.put("a", bucket=bucket)
    home.restart_service("s3-frontend")  # It delivers the access logs when it stops.
    logs = wait_until(lambda: home.s3.list_objects_v2(Bucket="eli-logs").get("Contents"), 30, "the log")
    assert {log["Key"].split("/")[0] for log in logs} == {"later"}


def test_console_restores_a_deleted_bucket_completely(home):
    def restore(*options):
        def start():
            return "try again" not in home.trousseau("backups", "restore", "docs", *options).stderr

        wait_until(start, 60, "its turn")
        return str(wait_until(lambda: run(home, "backups result").get("output"), 120, "the restore ends"))

    owner, friend, singer, _ = (member(home, name) for name in ("finn", "gus", "hana", "ida"))
    home.client(owner).create_bucket(Bucket="docs")
    home.put("a", bucket="docs")
    application = run(home, "bucket key add docs application")
    run(home, "group create choir", "group add choir hana", "bucket alias add docs docs.example.net")
    for grantee in "--user gus", "--group choir", "--user ida":
        run(home, f"bucket share docs {grantee} --read")
    home.s3.put_bucket_tagging(Bucket="docs", Tagging={"TagSet": (tags := [{"Key": "a", "Value": "b"}])})
    run(home, "function allow docs")
    home.put("a", bucket="functions-docs")
    (functions_key,) = (key["access_key"] for key in run(home, "key list") if key["name"].startswith("functions-"))
    (target := home.directory / "backups").mkdir()
    run(home, f"config set backup.target={target}")
    wait_until_passes(lambda: wait_for_backup(home, "backup_problem"))  # The node restarts.
    run(home, "backup now --new")
    wait_for_backup(home)
    run(home, "function deny docs")
    for bucket in "functions-docs", "docs":
        delete_bucket(home, bucket)
    run(home, "user delete ida")

    output = restore()
    assert all(can_read(home, key, "docs.example.net") for key in (owner, friend, singer, application))
    assert home.s3.get_bucket_tagging(Bucket="docs")["TagSet"] == tags
    assert can_read(home, owner, "functions-docs")
    assert functions_key in str(run(home, "bucket key list functions-docs"))
    assert "user ida" in output and "--with-keys" not in output
    assert home.trousseau("user", "info", "ida").returncode == 1

    run(home, "bucket unshare docs --user gus")
    restore()
    restore("--as", "docs-copy")
    assert run(home, "user info finn")["buckets"] == ["docs", "docs-copy"]
    assert not can_read(home, friend, "docs") and not can_read(home, friend, "docs-copy")
