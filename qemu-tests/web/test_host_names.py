"""A host name has one owner and one password, whatever serves it. Functions belong to their
bucket."""

import os
import subprocess

import pytest
from botocore.exceptions import ClientError

from guests import HTTPD, image, install, probe_in
from home import Home, program, wait_until
from mixed_cluster import MixedCluster
from samples import MIB, refused
from site_passwords import CREDENTIALS, protected, set_password
from stored import RELEASE_0_3, released_program


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    return image(tmp_path_factory.mktemp("image") / "app.tar", HTTPD, {"srv/index.html": b"application"})


@pytest.fixture(scope="module")
def home(application):
    with Home.start(web_domains=["example.org"], options=["--s3-domain", "files.example.org"]) as home:
        install(home, "editor", application, "--site", "pad")
        yield home


@pytest.fixture
def pages(tmp_path):
    (tmp_path / "index.html").write_text("files")
    return tmp_path


def member(home, name, quota="10MB"):
    home.run_json("user", "invite", name, "--quota", quota)
    return home.client(home.run_json("user", "key", "create", name, "laptop"))


def page(home, site, path="/", **headers):
    status, _, body = home.visit(f"{site}.example.org", path, **headers)
    return body.decode() if status == 200 else status


def refusal(home, *args):
    result = home.trousseau(*args)
    assert result.returncode == 1, result
    return result.stderr


def test_password_set_before_the_install_guards_it(home, application):
    set_password(home, "early", "--create")
    install(home, "early", application, "--site", "early")
    assert (page(home, "early"), page(home, "early", **CREDENTIALS)) == (401, "application")
    assert "holds its password" in refusal(home, "bucket", "delete", "early")
    assert page(home, "early") == 401


def test_application_cannot_take_a_name_in_use(home, application, pages):
    member(home, "ana").create_bucket(Bucket="wiki")
    home.run_json("site", "deploy", pages, "--site", "blog")
    home.run_json("bucket", "alias", "add", "blog", "news")
    for site, owner in [("wiki", "user ana"), ("blog", "bucket blog"), ("news", "bucket blog"), ("files", "S3")]:
        for new_or_updated in "other", "editor":
            assert owner in install(home, new_or_updated, application, "--site", site, fails=True)
    assert [page(home, site) for site in ("blog", "news", "pad")] == ["files", "files", "application"]


def test_password_over_s3_tells_an_application_from_the_host_of_s3(home, application):
    def set_password(site):
        words = [program(), "site", "password", "--site", site, "--create", "--endpoint", home.url]
        return subprocess.run(words, env=os.environ | home.aws_variables, input="x\n", capture_output=True, text=True)

    install(home, "remote", application, "--site", "afar")
    assert set_password("afar").returncode == 0 and page(home, "afar") == 401
    assert "host of S3" in set_password("files").stderr
    home.run_json("bucket", "delete", "files")


def test_bucket_cannot_take_the_site_of_an_application(home, pages):
    for client in member(home, "ben"), home.client(home.run_json("key", "create", "plain", "--create-buckets")):
        for name in "pad", "trousseau-images", "trousseau-servers", "trousseau-app-db-volume", "recovered-7":
            with refused("InvalidBucketName"):
                client.create_bucket(Bucket=name)
    home.run_json("bucket", "create", "spare")
    assert "application editor" in refusal(home, "bucket", "alias", "add", "spare", "pad")
    assert "host of S3" in refusal(home, "site", "deploy", pages, "--site", "files")
    remote = [program(), "site", "deploy", pages, "--site", "pad", "--endpoint", home.url]
    result = subprocess.run(remote, env=os.environ | home.aws_variables, capture_output=True, text=True)
    assert "application editor" in result.stderr

    home.run_json("bucket", "create", "pad")
    for args in [
        ["site", "deploy", pages, "--site", "pad"],
        ["bucket", "website", "pad", "--public"],
        ["bucket", "owner", "pad", "ben"],
        ["function", "allow", "pad"],
    ]:
        assert "application editor" in refusal(home, *args)
    assert not home.run_json("bucket", "info", "pad")["public"]


def test_password_command_names_the_exempt_functions(home, pages, tmp_path_factory):
    home.run_json("site", "deploy", pages, "--site", "shop")
    home.run_json("function", "deploy", "order", probe_in(tmp_path_factory.mktemp("probe")), "--bucket", "shop")
    assert "these functions: order." in set_password(home, "shop")
    assert (page(home, "shop"), page(home, "shop", "/order")) == (401, "hello")


def test_functions_count_against_the_quota_of_the_owner(home):
    cleo = member(home, "cleo", "3MB")
    cleo.create_bucket(Bucket="choir")
    home.run_json("function", "allow", "choir")
    cleo.put_object(Bucket="functions-choir", Key="first", Body=bytes(2 * MIB))
    for bucket in "choir", "functions-choir":
        with refused("QuotaExceeded"):
            cleo.put_object(Bucket=bucket, Key="second", Body=bytes(MIB))
    assert home.run_json("user", "info", "cleo")["used_bytes"] == 2 * MIB


@pytest.mark.parametrize("state", ["allow", "deny"])
def test_functions_follow_their_bucket(home, state):
    bucket, programs = f"club-{state}", f"functions-club-{state}"
    first, second = member(home, f"first-{state}"), member(home, f"second-{state}")
    key = home.run_json("key", "create", bucket)
    first.create_bucket(Bucket=bucket)
    home.run_json("key", "allow", bucket, "--bucket", bucket, "--owner")
    home.run_json("function", "allow", bucket)
    first.put_object(Bucket=programs, Key="programs/old")
    home.client(key).create_multipart_upload(Bucket=programs, Key="unfinished")
    home.run_json("function", state, bucket)

    home.run_json("bucket", "owner", bucket, f"second-{state}")
    home.run_json("key", "deny", bucket, "--bucket", bucket, "--owner")
    for former_owner in first, home.client(key):
        with refused("AccessDenied"):
            former_owner.put_object(Bucket=programs, Key="programs/new")

    second.put_object(Bucket=bucket, Key="file")
    with refused("BucketNotEmpty"):
        second.delete_bucket(Bucket=bucket)
    second.head_object(Bucket=programs, Key="programs/old")
    second.delete_object(Bucket=bucket, Key="file")
    second.delete_bucket(Bucket=bucket)
    assert programs not in str(home.run_json("bucket", "list") + home.run_json("key", "list"))

    first.create_bucket(Bucket=bucket)
    home.run_json("function", "allow", bucket)
    assert first.list_objects_v2(Bucket=programs)["KeyCount"] == 0


def test_ordinary_bucket_with_the_prefix_is_kept(home):
    for name in "maths", "functions-maths":
        home.run_json("bucket", "create", name)
    home.put("sine", b"wave", bucket="functions-maths")
    home.run_json("bucket", "delete", "maths")
    home.put("cosine", bucket="functions-maths")
    assert home.get("sine", bucket="functions-maths") == b"wave"


class Sites(MixedCluster):
    def new_home(self):
        return Home(built=self.builds[len(self.homes)], web_domains=["example.org"])


def is_refused(home, bucket):
    try:
        home.put("programs/probe", bucket=bucket)
    except ClientError:
        return True
    return False


def test_names_and_passwords_through_an_upgrade_and_an_outage(application, pages):
    with Sites.of(3, builds=[program(), program(), released_program(RELEASE_0_3)]) as cluster:
        first, second, old = cluster
        old.run_json("site", "deploy", pages, "--site", "wiki")
        install(old, "editor", application, "--site", "wiki", "--local")
        for args in ["bucket", "create"], ["function", "allow"], ["bucket", "delete"]:
            old.run_json(*args, "gone")
        assert "release 0.4" in set_password(first, "wiki", fails=True)

        old.stop()
        old.program = first.program
        cluster.restart(2)
        wait_until(lambda: first.run_json("bucket", "info", "wiki").get("application"), 60, first.log)
        cluster.wait_until_each_reports(state="alive", version=first.run_json("members")[0]["version"])
        old.wait_for_status("editor hides the site wiki")
        assert "application editor on n2" in install(first, "other", application, "--site", "wiki", fails=True)
        # Metadata learns of the upgrade up to a second after `status` shows it.
        wait_until(lambda: is_refused(first, "functions-gone"), 60, "the bucket's leader knows of the upgrade")
        with refused("QuotaExceeded"):
            first.put("programs/new", bucket="functions-gone")
        with protected(first, "wiki"):
            assert page(old, "wiki") == 401

        # No visitor shows the node this password before it loses the majority.
        assert page(old, "wiki") == "application"
        set_password(first, "wiki")
        with first.paused(), second.paused():
            wait_until(lambda: old.trousseau("bucket", "info", "wiki").returncode, 60, "its lease expires")
            assert (page(old, "wiki"), page(old, "wiki", **CREDENTIALS)) == (401, "application")
        old.stop()
        wait_until(lambda: "n2, which does not respond" in set_password(first, "wiki", fails=True), 60, first.log)
