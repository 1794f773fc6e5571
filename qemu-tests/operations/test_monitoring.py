"""Metrics for a real Prometheus, the request log, and the audit log."""

import json
import re
import subprocess
import urllib.parse
import urllib.request
from contextlib import contextmanager, suppress

import pytest

from cluster import SHARDS, Cluster
from console import command, console_options, scrape
from home import REPOSITORY, TARGET, wait_until
from ports import free_port
from samples import MIB, bytes_of, refused
from ssh import Keys, SshHome

PROMETHEUS = TARGET / "qemu-tests/prometheus/usr/bin"
RULES, DASHBOARD = (REPOSITORY / "docs/operations" / name for name in ("alerts.yml", "grafana.json"))


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with SshHome.start(keys=Keys(tmp_path_factory.mktemp("keys")), web_domains=[], options=console_options()) as home:
        yield home


@contextmanager
def running(*args):
    with subprocess.Popen(args, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def test_prometheus_scrapes_a_cluster_and_answers_every_query(tmp_path):
    subprocess.run([PROMETHEUS / "promtool", "check", "rules", RULES], check=True)
    panels = json.loads(DASHBOARD.read_text().replace("$__rate_interval", "1m"))["panels"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    queries += re.findall(r"expr: (.*) [<>] ", RULES.read_text())  # without their thresholds
    address, targets = f"127.0.0.1:{free_port()}", [f"127.0.0.1:{free_port()}" for _ in range(3)]

    def values(query):
        url = f"http://{address}/api/v1/query?query={urllib.parse.quote(query)}"
        with suppress(OSError), urllib.request.urlopen(url) as response:
            return [float(item["value"][1]) for item in json.load(response)["data"]["result"]]

    with Cluster() as cluster:
        for number, target in enumerate(targets):
            cluster.add(f"z{number}", console=target)
        cluster.apply_layout(3)
        key = cluster[0].run_json("key", "create", "prometheus")
        cluster[0].run_json("key", "role", "prometheus", "inspect")
        for home in cluster:
            home.put(home.name, bytes_of(100_000))
        with refused("NotImplemented", 501):
            home.client().list_bucket_metrics_configurations(Bucket="home")
        subprocess.run([PROMETHEUS / "promtool", "check", "metrics"], input=scrape(home, key)[1].encode(), check=True)
        job = {"job_name": "trousseau", "static_configs": [{"targets": targets}]}
        job["basic_auth"] = {"username": key["access_key"], "password": key["secret_key"]}
        (tmp_path / "config").write_text(json.dumps({
            "global": {"scrape_interval": "5s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES)], "scrape_configs": [job],
        }))
        with running(
            PROMETHEUS / "prometheus", f"--config.file={tmp_path}/config", f"--storage.tsdb.path={tmp_path}/data",
            f"--web.listen-address={address}",
        ):
            for query, value in {
                'sum(trousseau_requests_total{operation="PutObject",status="200"})': 3,
                'sum(trousseau_received_bytes_total{operation="PutObject"})': 300_000,
                "sum(trousseau_shard_leader)": SHARDS,
            }.items():
                wait_until(lambda: values(query) == [value], 60, query)
            for query in queries:
                wait_until(lambda: values(query), 60, query)
            cluster[2].kill_tree()
            for alert in ("NodeDown", "Degraded"):
                wait_until(lambda: values(f'ALERTS{{alertname="Trousseau{alert}"}}'), 90, alert)


def test_requests_are_logged_unless_the_bucket_disables_it(home, bucket):
    name = 'a "b"\n\x1b[2J'
    request = home.put(name, b"12345", bucket)["ResponseMetadata"]["RequestId"]
    with refused("SignatureDoesNotMatch"):
        home.client(home.ready | {"secret_key": "wrong"}).get_object(Bucket=bucket, Key="k")
    home.run_json("bucket", "website", bucket, "--public")
    for state in ("off", "on"):
        home.run_json("bucket", "log", bucket, state)
        home.put(state, b"", bucket)
        home.visit(f"{bucket}.localhost", f"/{state}")
    # A request is logged after its response is sent.
    words = "logs", "--requests", "--bucket", bucket
    rows = wait_until(lambda: len(found := home.run_json(*words)) >= 5 and found, 30, "all requests are logged")
    assert [(row["caller"], row["operation"], row["object"], row["status"]) for row in rows] == [
        ("root", "CreateBucket", None, 200), ("root", "PutObject", name, 200), (None, "GetObject", "k", 403),
        ("root", "PutObject", "on", 200), (None, "Visit", "on", 200),
    ]
    line = home.trousseau("logs", "--request", request).stdout.splitlines()[-1]
    assert rf' "root" 127.0.0.1 PutObject "{bucket}" "a \"b\"\n\u{{1b}}[2J" 200 5 ' in line
    assert home.trousseau("logs", "--request", "0123456789ABCDEF").returncode == 1


@pytest.mark.timeout(120)
def test_log_follows_and_prints_each_request_once(home, bucket):
    with running(home.program, "--data", home.data, "logs", "--requests", "--follow", "--lines", "1") as follower:
        assert "CreateBucket" in follower.stdout.readline()
        for key in ("first", "second"):
            home.put(key, b"", bucket)
            assert f'"{key}"' in follower.stdout.readline()


def test_request_id_finds_log_lines_of_other_processes(home):
    before = home.blocks()
    home.put("lost", bytes_of(MIB))
    (block,) = (path for name, path in home.blocks().items() if name not in before)
    block.write_bytes(b"?" * block.stat().st_size)
    with pytest.raises(home.s3.exceptions.ClientError) as failure:
        home.get("lost")
    request = failure.value.response["ResponseMetadata"]["RequestId"]

    def writers():
        return {line.split()[1] for line in home.run_json("logs", "--request", request)["lines"]}

    wait_until(lambda: writers() >= {"s3-frontend:", "block-store:"}, 10, writers)


def test_download_raises_no_caps_alarm(home):
    home.put("large", bytes_of(30 * MIB))
    with home.s3.get_object(Bucket="home", Key="large")["Body"]:
        assert any("files/" in item["what"] for item in home.run_json("fds", "s3-frontend"))
        assert not home.alarms()


def test_audit_log_and_history_survive_a_node_crash(home):
    def requests():
        return sum(step["requests"] for step in home.run_json("metrics", "--history", "day"))

    home.put("counted")
    counted = wait_until(requests, 60, "the history has a request")
    home.run_json("bucket", "create", "first")
    home.run_json("key", "list")
    assert home.ssh("bucket", "create", "first").returncode == 1
    assert home.ssh("", "--by", "somebody", "bucket", "create", "second").returncode == 2
    command(home, home.ready, "bucket", "delete", "first")
    home.kill_tree()
    local, remote, signed = home.run().run_json("logs", "--audit", "--lines", 3)
    assert (local["by"], local["command"], local["result"]) == ("command line", "bucket create first", "done")
    assert home.keys.fingerprint("admin") in remote["by"] and remote["result"] == "failed"
    assert signed["by"] == f"key root ({home.ready['access_key']}) from 127.0.0.1"
    assert requests() >= counted
