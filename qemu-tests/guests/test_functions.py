"""`trousseau function`, as docs/operations/functions.md describes it."""

import http.client
import io
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from PIL import Image

from browser import browse
from cluster import Sites, Writers
from guests import compiled, probe_in
from home import REPOSITORY, Home, program, wait_until
from ports import free_port
from samples import MIB


@pytest.fixture(scope="module")
def probe(tmp_path_factory):
    return probe_in(tmp_path_factory.mktemp("probe"))


@pytest.fixture(scope="module")
def home():
    https = free_port()
    with Home.start(web_domains=[], options=["--https", f"127.0.0.1:{https}"]) as home, home.without_restarts():
        home.https = https
        yield home


def deploy(home, name, file, *options):
    return home.run_json("function", "deploy", name, file, *options)


def call(home, name, query="", body=None, bucket=None, **headers):
    host, method = f"{bucket or name}.localhost", "POST" if body else "GET"
    status, _, response = home.visit(host, f"/{name}?{query}", method, body, **headers)
    return response.decode() if status == 200 else status


def logs(home, name):
    return "\n".join(home.run_json("function", "logs", name))


def wait_for_line(home, name, text, within=30):
    def has_line():
        found = home.s3.list_objects_v2(Bucket=bucket, Prefix="logs/").get("Contents", [])
        return any(text in home.get(item["Key"], bucket=bucket).decode() for item in found)

    bucket = f"functions-{name}"
    wait_until(has_line, within, lambda: logs(home, name))


def processes(home):
    return [item for item in home.run_json("caps") if item["name"] == "function"]


def test_example_responds_at_the_printed_address(own_home):
    [source] = re.findall(r"```c\n(.*?)```", (REPOSITORY / "docs/operations/functions.md").read_text(), re.DOTALL)
    (own_home.directory / "hello.c").write_text(source)
    deployed = own_home.trousseau(
        "function", "deploy", "hello", compiled(own_home.directory / "hello.c", own_home.directory)
    )
    assert deployed.returncode == 0, deployed.stderr
    for _ in range(2):
        assert subprocess.check_output(["curl", "-sS", "--noproxy", "*", deployed.stdout.split()[-1]]) == b"Hello!\n"
        assert own_home.stop() == 0
        own_home.run()


def test_function_coexists_with_pages_and_exits_when_idle(home, probe, tmp_path):
    home.put("about", b"a page", bucket="site")
    home.run_json("bucket", "website", "site", "--public")
    assert call(home, "site") == 404
    deploy(home, "site", probe, "--env", "WORD=é &=+")
    assert (call(home, "site"), call(home, "about", bucket="site")) == ("é &=+", "a page")
    seen = call(home, "site", "echo", b"x" * 500_000, X_Trousseau_Trigger="event", X_Forwarded_For="1.2.3.4")
    assert seen.startswith("POST /site?echo HTTP/1.1") and seen.endswith("\n" + "x" * 500_000)
    assert "trigger: web" in seen and "for: 127.0.0.1" in seen and "event" not in seen and "1.2.3.4" not in seen
    assert len(call(home, "site", "large")) == 64 * MIB
    call(home, "site", "log", b"red \x1b[31m")
    assert processes(home) and not home.alarms()
    wait_for_line(home, "site", "site: red \ufffd[31m")
    wait_until(lambda: len(processes(home)) == 1, 30, "only the empty sandbox for the next start is left")
    home.run_json("bucket", "website", "site", "--none")
    (tmp_path / "root").write_text(home.trousseau("certificate", "authority").stdout)
    assert b"proto: https" in browse(home.https, "site.web.localhost", tmp_path / "root", "/site/a?echo")[1]
    assert home.run_json("function", "list", "site") == ["site"]
    home.run_json("function", "remove", "site")
    assert call(home, "site") == 404 and home.s3.list_objects_v2(Bucket="functions-site")["KeyCount"] == 0


def test_new_version_loses_no_request(home, probe):
    deploy(home, "versions", probe, "--env", "WORD=0")
    seen = set()
    with Writers(3, lambda number, _: seen.add(call(home, "versions", "" if number else "sleep"))):
        for previous, version in ("0", "1"), ("1", "2"):
            wait_until(lambda: previous in seen, 30, f"the clients reach version {previous}")
            deploy(home, "versions", probe, "--env", f"WORD={version}")
            assert call(home, "versions") == version
    assert {"0", "1"} <= seen <= {"0", "1", "2"}
    with ThreadPoolExecutor(8) as pool:  # a program may exit after each request
        assert set(pool.map(lambda _: call(home, "versions", "exit"), range(60))) == {""}


def test_crash_fails_only_the_request_that_caused_it(home, probe):
    deploy(home, "crashes", probe)
    queries = ["crash", ""] * 10
    with ThreadPoolExecutor(8) as pool:
        assert list(pool.map(lambda query: call(home, "crashes", query), queries)) == [502, "hello"] * 10


def test_program_that_crashes_at_once_is_not_started_again(home, tmp_path):
    (tmp_path / "broken.c").write_text("int main(void) { return 3; }")
    deploy(home, "broken", compiled(tmp_path / "broken.c", tmp_path))
    assert call(home, "broken") == 502
    wait_for_line(home, "broken", "process ended: exit 3")
    assert logs(home, "broken").count("process ended") == 1


def test_limits_kill_a_function_and_the_next_request_is_served(own_home):
    home = own_home
    url = deploy(home, "greedy", probe_in(home.directory), "--seconds", 2, "--memory", 16)["url"]
    home.web_port = int(re.search(r":(\d+)", url)[1])
    assert call(home, "greedy", "escape") == "Function not implemented\n" * 6
    for query, status in [("loop", 504), ("eat", 502)]:
        assert call(home, "greedy", query) == status
        wait_until(lambda: call(home, "greedy") == "hello", 10, query)
    with pytest.raises(http.client.IncompleteRead):
        call(home, "greedy", "stall")
    wait_for_line(home, "greedy", "timed out after 2 s")
    assert re.search("process ended: (memory limit|crash SIGSEGV)", logs(home, "greedy"))
    assert home.run_json("caps", "--can", "function", "metadata")["reachable"] == ["functions:own-bucket"]
    assert not home.run_json("caps", "--can", "functions", "spawn")["can"]


def test_function_has_only_the_rights_granted_at_deployment(home, probe):
    def s3(method, path, header="a: b"):
        return call(home, "notes", "s3", f"{method} {path} HTTP/1.1\r\n{header}\r\ncontent-length: 0\r\n\r\n")

    home.put("note", b"mine", bucket="notes")
    deploy(home, "notes", probe)
    assert s3("GET", "/note") == ""
    deploy(home, "notes", probe, "--read")
    assert "--write" in s3("DELETE", "/note") and s3("GET", "/note").endswith("mine")
    assert "NoSuchKey" in s3("GET", "/../functions-notes/programs/notes") and "<Key>note<" in s3("GET", "/")
    deploy(home, "notes", probe, "--write")
    assert " 200 " in s3("PUT", "/new") and home.get("new", bucket="notes") == b""
    assert " 403 " in s3("PUT", "/copy", "x-amz-copy-source: functions-notes/programs/notes")
    assert " 403 " in s3("DELETE", "/") and " 403 " in s3("DELETE", "/?policy")


def test_owner_deploys_within_the_grant_using_only_a_key(home, probe, tmp_path):
    def owner(*args):
        keys = {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}
        command = [program(), "function", *args, "--bucket", "club", "--endpoint", home.url]
        result = subprocess.run(command, env=os.environ | keys, cwd=tmp_path, capture_output=True, text=True)
        return result.stdout + result.stderr

    key = home.run_json("key", "create", "club", "--create-buckets")
    s3 = home.client(key)
    for bucket in ("club", "functions-club"):
        s3.create_bucket(Bucket=bucket)
    assert "in use for something else" in home.trousseau("function", "allow", "club").stderr
    s3.delete_bucket(Bucket="functions-club")
    assert "`trousseau function allow club`" in owner("deploy", "api", probe)
    home.run_json("function", "allow", "club", "--seconds", 30)
    assert "--seconds 30 are allowed" in owner("deploy", "api", probe, "--seconds", "31")
    assert f":{home.web_port}/api" in owner("deploy", "api", probe)
    call(home, "api", "log", b"for the owner", bucket="club")
    wait_until(lambda: "for the owner" in owner("logs", "api"), 30, "the owner reads the log")
    # Deploys through plain S3: more functions than the bucket may run at a time, each with a
    # timeout above the bucket's limit.
    metadata = {"public": "true", "seconds": "600"}
    for number, content in enumerate([b"no program"] + [probe.read_bytes()] * 40):
        s3.put_object(Bucket="functions-club", Key=f"programs/f{number}", Body=content, Metadata=metadata)
        assert call(home, f"f{number}", bucket="club") == ("hello" if number else 502)
    home.run_json("function", "allow", "club", "--seconds", 2)
    assert call(home, "f1", "loop", bucket="club") == 504
    wait_until(lambda: "timed out after 2 s" in owner("logs", "f1"), 30, "the bucket's limit applies")
    home.run_json("function", "deny", "club")
    wait_until(lambda: call(home, "api", bucket="club") == 404, 10, "no function starts")
    assert not [
        item for item in home.run_json("key", "list") if item["name"].startswith(("command-", "functions-club"))
    ]


def test_uploads_trigger_thumbnails(home):
    deploy(home, "album", program("thumbnails"), "--write", "--on-upload", "")
    Image.new("RGB", (4000, 3000), "red").save(photo := io.BytesIO(), "JPEG")
    home.put("no photo", b"text", bucket="album")
    home.put("été/a+b.jpg", photo.getvalue(), bucket="album")
    wait_until(lambda: home.s3.list_objects_v2(Bucket="album")["KeyCount"] == 3, 60, lambda: logs(home, "album"))
    small = Image.open(io.BytesIO(home.get("small/été/a+b.jpg", bucket="album")))
    assert small.size == (256, 192) and small.getpixel((255, 191))[0] > 250
    assert call(home, "album") == 404, "it is not public"


def test_invalid_deployment_creates_nothing(home, probe):
    for args, error in [
        (["Wrong", probe], "a name must begin"),
        (["wrong", "/bin/sh"], "link it statically"),
        (["wrong", "/etc/passwd"], "not a Linux executable for x86-64 or aarch64"),
        (["wrong", probe, "--every", "often"], "such as 5m"),
        (["wrong", probe, "--memory", "1"], "8 MiB to 512 MiB"),
        (["wrong", probe, "--wirte"], "not an option"),
        (["wrong"], "usage"),
    ]:
        assert error in home.trousseau("function", "deploy", *args).stderr, args
    assert home.trousseau("bucket", "info", "wrong").returncode == 1


def test_any_node_serves_and_only_one_runs_events_and_timers(probe):
    with Sites.of(3) as cluster:
        home, options = cluster[0], ["--public", "--on-upload", "in/", "--every", "1m"]
        deploy(home, "jobs", probe, *options, "--env", "WORD=poison")
        assert [call(item, "jobs") for item in cluster] == ["poison"] * 3
        for key in ("in/poison", "other", "in/good"):
            cluster[1].put(key, bucket="jobs")
        wait_for_line(home, "jobs", "jobs/in/good", 90)
        assert "will be retried" in logs(home, "jobs")
        for item in cluster:
            item.kill("functions")
        deploy(home, "jobs", probe, *options)
        waiting = {"Bucket": "functions-jobs", "Prefix": "events/"}
        wait_until(lambda: not home.s3.list_objects_v2(**waiting)["KeyCount"], 150, "the failed event is retried")
        wait_for_line(home, "jobs", "called: clock", 90)
        # The line of the retry is stored later than its event is deleted.
        lines = wait_until(
            lambda: (text := logs(home, "jobs")).count("jobs/in/poison") >= 2 and text, 30, "the retry is logged"
        )
        minutes = re.findall(r"(T\d+:\d+).*called: clock", lines)
        assert len(minutes) == len(set(minutes)) and "jobs/other" not in lines
