"""Users and groups: what their sessions and keys may do in S3 and in signed commands."""

import json
import time
import urllib.error
import urllib.request

import pytest

from cluster import Cluster
from console import command, console_options
from home import Home, wait_until
from logins import LoginRefused, invite, log_in, new_user
from ports import free_port
from samples import refused


@pytest.fixture(scope="module")
def home():
    with Home.start(options=console_options(), web_domains=[]) as home:
        yield home


@pytest.fixture(scope="module")
def outsider(home):
    """The session of a user who owns nothing."""
    return new_user(home, "outsider")


def done(home, key, *words):
    answer = command(home, key, *words)
    assert "done" in answer, answer
    return answer["done"]


def fails(home, *words):
    result = home.trousseau(*words)
    assert result.returncode != 0, result.stdout
    return result.stderr


def user_with_bucket(home, name):
    """The session of a new user, who owns the bucket NAME-files with the object `a`."""
    session = new_user(home, name)
    done(home, session, "bucket", "create", f"{name}-files")
    home.client(session).put_object(Bucket=f"{name}-files", Key="a", Body=b"hello")
    return session


def read(home, key, bucket):
    return home.client(key).get_object(Bucket=bucket, Key="a")["Body"].read()


def buckets_of(home, key):
    return [bucket["Name"] for bucket in home.client(key).list_buckets()["Buckets"]]


def status_of(url):
    try:
        with urllib.request.urlopen(url, timeout=60) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def put_policy(home, bucket, effect, user):
    principal = {"AWS": f"arn:aws:iam::123456789012:user/{user}"}
    statement = {"Effect": effect, "Principal": principal, "Action": "s3:GetObject"}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": f"arn:aws:s3:::{bucket}/*"}]}
    home.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def test_invitation_names_the_console_and_its_limits(home):
    text = home.trousseau("user", "invite", "invited", "--quota", "1MiB").stdout
    assert f"{home.ready['console']}/#view=invitation&user=invited&token=" in text
    assert "only on this computer" in text
    again = home.run_json("user", "invite", "invited", "--role", "inspect")
    assert (again["created"], again["quota_bytes"], again["role"]) == (False, 1 << 20, "inspect")
    assert home.run_json("user", "info", "invited")["state"] == "invited"
    assert "earlier link is cancelled" in home.trousseau("user", "invite", "invited").stdout
    assert "add a unit" in fails(home, "user", "quota", "invited", "50")
    assert "not a valid name" in fails(home, "user", "invite", "Ana Silva")
    assert "an access key has the name root" in fails(home, "user", "invite", "root")
    assert "already exists" in fails(home, "key", "create", "invited")


def test_bucket_outlives_the_session_that_created_it(home, outsider):
    first = new_user(home, "ana", "--quota", "1MB")
    s3 = home.client(first)
    for bucket in "ana-files", "ana-logs":
        s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket="ana-files", Key="a", Body=b"hello")
    logging = {"LoggingEnabled": {"TargetBucket": "ana-logs", "TargetPrefix": ""}}
    s3.put_bucket_logging(Bucket="ana-files", BucketLoggingStatus=logging)
    me = done(home, first, "whoami")
    assert (me["name"], me["role"], me["session"]) == ("ana", None, True)
    assert (me["user"]["quota_bytes"], me["user"]["used_bytes"]) == (1_000_000, 5)
    assert me["expires_ms"] > time.time() * 1000

    second = log_in(home, "ana")
    assert done(home, second, "user", "session", "end", "ana", "--others")["ended"] == 1
    with refused("InvalidAccessKeyId"):
        read(home, first, "ana-files")
    assert read(home, second, "ana-files") == b"hello"
    assert buckets_of(home, second) == ["ana-files", "ana-logs"]
    assert [(row["name"], row["user"]) for row in done(home, second, "bucket", "list")] == [
        ("ana-files", "ana"),
        ("ana-logs", "ana"),
    ]
    assert (buckets_of(home, outsider), done(home, outsider, "bucket", "list")) == ([], [])
    assert [key["name"] for key in home.run_json("key", "list")] == ["root"]

    home.restart_service("s3-frontend")  # It delivers the access log when it stops.
    [log, *_] = wait_until(lambda: home.s3.list_objects_v2(Bucket="ana-logs").get("Contents"), 30, "the log")
    assert b":user/ana " in home.get(log["Key"], bucket="ana-logs")


def test_explain_hides_strangers_from_a_user(home, outsider):
    owner = user_with_bucket(home, "nosy")
    statement = {
        "Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::nosy-files/*",
        "Condition": {"StringLike": {"aws:username": "out*"}},
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    home.client(owner).put_bucket_policy(Bucket="nosy-files", Policy=policy)
    assert "user outsider" in [row["who"] for row in home.run_json("explain", "nosy-files/a")]
    rows = done(home, owner, "explain", "nosy-files/a")
    assert [row["who"] for row in rows] == ["everybody", "root", "user nosy", "others"]
    assert not any(row["access_key"] for row in rows)


def test_rights_follow_shares_and_groups(home):
    owner, member = user_with_bucket(home, "ben"), new_user(home, "cleo")
    key = done(home, member, "user", "key", "create", "cleo", "laptop")
    for group in "board", "choir":
        home.run_json("group", "create", group)
    assert "no user nobody" in fails(home, "group", "add", "board", "cleo", "nobody")
    done(home, owner, "bucket", "share", "ben-files", "--group", "board", "--read")
    with refused("AccessDenied"):
        read(home, key, "ben-files")

    home.run_json("group", "add", "board", "cleo")
    assert (read(home, key, "ben-files"), buckets_of(home, key)) == (b"hello", ["ben-files"])
    assert [group["name"] for group in done(home, member, "group", "list")] == ["board"]
    reasons = {row["who"]: row["because"] for row in done(home, owner, "explain", "ben-files/a")}
    assert reasons == {
        "everybody": "no rule allows it",
        "root": "it is a root key",
        "user ben": "the user owns the bucket",
        "user cleo": "the bucket is shared with the group board",
    }
    with refused("AccessDenied"):
        home.client(key).put_object(Bucket="ben-files", Key="b")
    assert "denied" in command(home, member, "bucket", "share", "ben-files", "--user", "cleo", "--write")
    done(home, owner, "bucket", "share", "ben-files", "--user", "cleo", "--write")
    home.client(key).copy_object(Bucket="ben-files", Key="b", CopySource="ben-files/a")

    home.run_json("group", "delete", "board")
    home.run_json("group", "create", "board")
    home.run_json("group", "add", "board", "cleo")
    with refused("AccessDenied"):
        read(home, key, "ben-files")
    done(home, owner, "bucket", "unshare", "ben-files", "--user", "cleo")
    assert buckets_of(home, key) == []
    assert "always has all rights" in command(home, owner, "bucket", "unshare", "ben-files", "--user", "ben")["failed"]


def test_no_key_has_more_rights_than_it_was_given(home):
    session = user_with_bucket(home, "dora")
    home.run_json("user", "role", "dora", "admin")
    home.put("a", b"hello", bucket="trusts-dora")
    put_policy(home, "trusts-dora", "Allow", "dora")
    full = done(home, session, "user", "key", "create", "dora", "laptop")
    limited = done(home, session, "bucket", "key", "add", "dora-files", "frame")
    assert read(home, limited, "dora-files") == read(home, full, "trusts-dora")
    s3 = home.client(limited)
    for forbidden in (
        lambda: read(home, limited, "trusts-dora"),
        lambda: s3.put_object(Bucket="dora-files", Key="b"),
        lambda: s3.delete_bucket_policy(Bucket="dora-files"),
        lambda: s3.create_bucket(Bucket="dora-more"),
    ):
        with refused("AccessDenied"):
            forbidden()
    assert done(home, limited, "whoami")["rights"] == [["dora-files", {"read": True, "write": False, "owner": False}]]
    assert "is a key of user dora" in fails(home, "key", "allow", limited["access_key"], "--bucket", "x", "--write")
    assert done(home, session, "status")["node"]
    for words in "status", "user key create dora wider", "bucket key add dora-files wider", "user session list dora":
        assert "denied" in command(home, full, *words.split()), words

    assert [key["name"] for key in done(home, session, "user", "key", "list", "dora")] == ["laptop", "frame"]
    put_policy(home, "dora-files", "Deny", "dora")
    with refused("AccessDenied"):
        read(home, limited, "dora-files")
    done(home, session, "bucket", "key", "remove", "dora-files", "frame")
    with refused("InvalidAccessKeyId"):
        read(home, limited, "dora-files")


@pytest.mark.long
def test_key_expires_although_it_is_cached(home):
    session = user_with_bucket(home, "hana")
    key = done(home, session, "user", "key", "create", "hana", "brief", "--for", "1m")
    s3 = home.client(key)
    while time.time() < key["expires_ms"] / 1000 - 10:
        s3.head_object(Bucket="hana-files", Key="a")  # It keeps the connection, and so the thread's cache.
        time.sleep(2)
    time.sleep(max(0, key["expires_ms"] / 1000 - time.time()))
    with refused("InvalidAccessKeyId"):
        s3.get_object(Bucket="hana-files", Key="a")
    assert "denied" in command(home, key, "whoami")
    assert done(home, session, "user", "key", "list", "hana") == []


def test_users_run_commands_only_on_what_is_theirs(home, outsider):
    session = user_with_bucket(home, "eli")
    own = [
        "user info eli",
        "user session list eli",
        "user key create eli phone",
        "bucket info eli-files",
        "bucket website eli-files --public",
        "bucket shares eli-files",
        "snapshot create eli-files --name monday",
        "snapshot delete eli-files monday",
    ]
    for words in own:
        assert "denied" in command(home, outsider, *words.split()), words
        done(home, session, *words.split())
    for words in (
        "user quota eli none",
        "user role eli admin",
        "user invite eli",
        "key create x",
        "bucket quota eli-files",
    ):
        assert "denied" in command(home, session, *words.split()), words
    foreign = command(home, outsider, "user", "key", "create", "outsider", "x", "--bucket", "eli-files")
    assert "no bucket eli-files" in foreign["failed"]
    done(home, session, "user", "key", "create", "eli", "x", "--bucket", "eli-files")
    assert "reserved" in command(home, session, "snapshot", "delete", "eli-files", "backup-1")["failed"]

    def audited(user):
        entries = home.run_json("logs", "--audit", "--lines", "200")
        return [(one["command"], one["result"]) for one in entries if one["by"].startswith(f"user {user} (session ")]

    assert {("user role eli admin", "denied"), ("user key create eli phone", "done")} <= set(audited("eli"))
    for _ in range(25):
        command(home, outsider, "sweep")
    assert audited("outsider").count(("sweep", "denied")) <= 20, "10 in each of at most two minutes"


def test_only_owners_of_a_bucket_deploy_its_functions(home, outsider):
    session = user_with_bucket(home, "finn")
    programs = home.run_json("function", "allow", "finn-files")["programs"]
    home.client(session).put_object(Bucket=programs, Key="x")
    done(home, session, "bucket", "share", "finn-files", "--user", "outsider", "--owner")
    home.client(outsider).put_object(Bucket=programs, Key="x")
    done(home, session, "bucket", "unshare", "finn-files", "--user", "outsider")
    with refused("AccessDenied"):
        home.client(outsider).put_object(Bucket=programs, Key="x")
    assert "cannot belong to a user" in fails(home, "bucket", "owner", programs, "finn")
    for reserved in "functions-ben-files", "trousseau-app-db-volume":
        assert "are reserved" in command(home, session, "bucket", "create", reserved)["failed"]


def test_deleted_user_leaves_nothing_to_a_namesake(home):
    session = user_with_bucket(home, "gus")
    key = home.run_json("user", "key", "create", "gus", "laptop")
    assert "owns 1 bucket: gus-files" in fails(home, "user", "delete", "gus")
    invite(home, "heir")
    assert home.run_json("bucket", "owner", "gus-files", "heir")["previous"] == "gus"
    with refused("AccessDenied"):
        read(home, session, "gus-files")
    assert home.run_json("user", "info", "heir")["used_bytes"] == 5
    home.run_json("bucket", "share", "gus-files", "--user", "gus", "--read")
    assert "1 session, 1 key" in home.trousseau("user", "delete", "gus").stdout

    assert buckets_of(home, new_user(home, "gus")) == []
    for old in session, key:
        with refused("InvalidAccessKeyId"):
            buckets_of(home, old)


def test_list_is_searched_and_paged(home):
    for number in range(3):
        invite(home, f"page-{number}")
    first = home.run_json("user", "list", "--search", "AGE-", "--limit", "2")
    second = home.run_json("user", "list", "--search", "age-", "--after", first["next"])
    assert [user["name"] for user in first["users"] + second["users"]] == ["page-0", "page-1", "page-2"]
    assert second["next"] is None


def test_restore_brings_back_users_but_no_session(tmp_path):
    backup = tmp_path / "backup"
    with Home.start(options=console_options()) as old:
        session = user_with_bucket(old, "ida")
        limited = done(old, session, "bucket", "key", "add", "ida-files", "frame")
        invite(old, "joe", "--quota", "2MB", "--role", "inspect")
        key = old.run_json("user", "key", "create", "joe", "laptop")
        for words in "group create board", "group add board joe", "bucket share ida-files --group board --read":
            old.run_json(*words.split())
        old.run_json("backup", backup)
        old.run_json("user", "delete", "joe")
        assert old.run_json("restore", backup)["withheld"] == [
            "create the user joe (role: inspect) with login and keys"
        ]
        assert "no user joe" in fails(old, "user", "info", "joe")
    with Home.start(options=console_options()) as new:
        new.run_json("restore", backup)
        assert new.run_json("restore", backup, "--with-keys")["changes"] == []
        for restored in key, limited, log_in(new, "ida"):
            assert read(new, restored, "ida-files") == b"hello"
        with refused("InvalidAccessKeyId"):
            read(new, session, "ida-files")
        ida, joe = new.run_json("user", "list")["users"]
        assert (ida["buckets"], joe["quota_bytes"], joe["groups"]) == (["ida-files"], 2_000_000, ["board"])


def test_restore_gives_no_objects_to_a_user_who_has_reused_the_name(home, tmp_path):
    session, backup = user_with_bucket(home, "kim"), tmp_path / "backup"
    home.run_json("backup", backup)
    home.client(session).delete_object(Bucket="kim-files", Key="a")
    wait_until(lambda: "done" in command(home, session, "bucket", "delete", "kim-files"), 60, home.log)
    other = home.client(new_user(home, "lou"))
    other.create_bucket(Bucket="kim-files")
    result = home.trousseau("restore", backup, "--bucket", "kim-files")
    assert result.returncode != 0 and "use --as" in result.stdout + result.stderr
    assert other.list_objects_v2(Bucket="kim-files")["KeyCount"] == 0
    home.run_json("restore", backup, "--bucket", "kim-files", "--as", "kim-again", "--with-keys")
    assert read(home, session, "kim-again") == b"hello"


def test_suspension_ends_all_access_on_all_nodes():
    with Cluster() as cluster:
        first = cluster.add("z0", console=f"127.0.0.1:{free_port()}")
        second = cluster.add("z1")
        cluster.apply_layout(2)
        assert "This node has no web console" in second.trousseau("user", "invite", "kim").stdout
        session = user_with_bucket(first, "kim")
        key = done(first, session, "user", "key", "create", "kim", "laptop")
        parameters = {"Bucket": "kim-files", "Key": "a"}
        links = [
            node.client(signer).generate_presigned_url("get_object", parameters)
            for signer in (session, key)
            for node in cluster
        ]
        assert [status_of(link) for link in links] == [200] * 4

        assert "ended 1 session and disabled 1 key" in second.trousseau("user", "suspend", "kim").stdout
        assert [status_of(link) for link in links] == [403] * 4
        assert "denied" in command(first, session, "whoami")
        with pytest.raises(LoginRefused):
            log_in(first, "kim")
        assert "is suspended" in fails(first, "user", "invite", "kim")
        assert "already suspended" in second.trousseau("user", "suspend", "kim").stdout
        assert "keys are disabled" in second.trousseau("user", "key", "list", "kim").stdout

        first.run_json("user", "resume", "kim")
        assert [status_of(link) for link in links] == [403, 403, 200, 200]
