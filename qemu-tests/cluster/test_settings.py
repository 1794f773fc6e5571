"""`trousseau config --cluster`. The tests share one cluster, in which only n2 has no HTTPS listener
of its own, because the nodes share the loopback interface."""

import json
import os
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import Cluster
from console import command, console_options
from home import Home, program, wait_until
from identity_provider import CLIENT_ID, CLIENT_SECRET, IdentityProvider
from laptop import Laptop
from logins import post
from mixed_cluster import MixedCluster
from ports import free_port
from ssh import Keys, SshHome
from stored import RELEASE_0_3, released_program
from webhook import Receiver, notification_to

SECRET = "hunter2-hunter2"


class Nodes(Cluster):
    """The first three accept the key `admin`. Later ones have no key."""

    def __init__(self, keys):
        super().__init__()
        self.keys = keys

    def new_home(self):
        authorized = f"admin {self.keys.public('admin')}" if len(self) < 3 else ""
        port = free_port()
        https = ["--https", f"127.0.0.1:{port}"] if len(self) != 2 else []
        home = SshHome(keys=self.keys, authorized=authorized, options=[*https, *console_options()])
        home.https_port = port
        return home


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Nodes.of(3, keys=Keys(tmp_path_factory.mktemp("keys"))) as cluster:
        yield cluster


def config(home, *words, fails=False):
    result = home.trousseau("config", *words, "--cluster", within=400)
    assert bool(result.returncode) == fails, result
    print(result.stderr + result.stdout)
    return result.stderr + result.stdout


def inherited(home):
    result = home.trousseau("config", "show", "--json")
    return json.loads(result.stdout)["cluster"] if result.returncode == 0 else {}


def wait_for(homes, key, value):
    for home in homes:
        wait_until(lambda: inherited(home).get(key) == value, 90, home.log)


def wait_until_applied(home):
    def states():
        shown = home.trousseau("config", "show", "--cluster", "--json").stdout
        return {row["state"] for row in json.loads(shown)["nodes"]} if shown else None

    wait_until(lambda: states() == {"applied"}, 90, lambda: config(home, "show"))


def logs_in(home, key):
    return home.ssh("node list", key=key).returncode == 0


def test_change_reaches_all_nodes_and_node_toml_overrides(cluster):
    first, second, third = cluster
    assert "Dry run" in config(first, "set", "s3.hosts=a.test", "--dry-run")
    assert second.run_json("config", "show", "--cluster")["serial"] == 0
    with Receiver(user=f"me:{SECRET}") as hook:
        output = config(first, "set", "s3.hosts=a.test", f"webhooks.hook={hook.url}")
        assert [inherited(home) for home in cluster] == [{"s3.hosts": ["a.test"], "webhooks.hook": "<hidden>"}] * 3
        third.s3.create_bucket(Bucket="events")
        rules = notification_to("hook", "s3:ObjectCreated:*")
        third.s3.put_bucket_notification_configuration(Bucket="events", NotificationConfiguration=rules)
        third.put("a", bucket="events")
        wait_until(lambda: hook.events("events"), 60, "the event is delivered")
    shown = second.ssh("config show --cluster").stdout
    assert "No setting has changed" in second.ssh("config apply --cluster -", input=shown).stdout
    assert SECRET not in output + shown + first.trousseau("logs", "--audit").stdout + first.log() + third.log()

    assert "add --cluster" in third.trousseau("config", "set", "s3.hosts+=b.test").stderr
    assert "overrides the cluster's s3.hosts" in third.trousseau("config", "set", "s3.hosts=b.test").stdout
    assert "overridden on this node: s3.hosts" in third.trousseau("config", "show").stdout
    wait_until(lambda: "n2: applied; it overrides s3.hosts" in config(first, "show"), 30, "n2 reports")
    third.run_json("config", "unset", "s3.hosts")


def test_login_provider_works_on_every_node(cluster):
    origins = [home.ready["console"] for home in cluster]
    with IdentityProvider(origins) as provider:
        keys = {"issuer": provider.issuer, "client_id": CLIENT_ID, "client_secret": CLIENT_SECRET}
        config(cluster[0], "set", "oidc.create_users=true", *(f"oidc.{key}={value}" for key, value in keys.items()))
        for home in cluster:
            flow = post(home, "provider")
            proof = {"method": "provider", "ticket": flow["ticket"], **provider.authorize(flow["url"], "1:eve")}
            assert post(home, "session", proof)["user"] == "eve"
        config(cluster[1], "unset", "oidc")


def test_local_and_locked_keys_are_refused(cluster):
    home = cluster[0]
    for setting in "console.allow=host", "backup.target=/tmp/backups", "https.certificates=/a", "zone=a":
        assert "belongs to one node" in config(home, "set", setting, fails=True)
    assert "the new file:3: " in home.ssh("config apply --cluster -", input="\r\n[s3]\r\nregoin = 1").stderr
    assert "too large" in home.ssh("config apply --cluster -", input=f"# {os.urandom(15_000).hex()}").stderr
    for words in ("set", "nameservers=127.0.0.1"), ("set", "console.url=https://c.a.test"), ("apply",):
        assert "is locked in the web console" in str(command(home, home.ready, "config", *words, "--cluster"))
    assert "saved" in str(command(home, home.ready, "config", "set", "s3.hosts=web.test", "--cluster"))


def test_nodes_restart_in_turn_and_survive_a_taken_port(cluster):
    first, second, third = cluster
    address = ("127.0.0.1", third.https_port)
    with socket.create_server(address):
        assert "is in use" in config(first, "set", f"https.listen=127.0.0.1:{third.https_port}", fails=True)
        second.wait_for_status("n2 has not applied all")
    # n2 retries automatically, and that restart must not fall between the next ones.
    wait_until_applied(second)
    config(first, "set", "https.http3=true")
    wait_until_applied(second)
    assert "has not applied" not in second.trousseau("status").stdout
    context = ssl.create_default_context(cadata=third.certificate_authority())
    context.wrap_socket(socket.create_connection(address), server_hostname="localhost").close()
    # Each log line begins with its time.
    events = sorted(
        (line.split()[0], home.name)
        for home in cluster
        for line in home.log().splitlines()
        if "cluster settings: https.http3" in line or "the cluster's new settings work" in line
    )
    order = [name for _, name in events][-6:]
    assert order[::2] == order[1::2] and sorted(order[:4:2]) + order[4:5] == ["n1", "n2", "n0"], events


def test_ssh_keys_need_an_operator_and_reach_a_node_that_was_down(cluster):
    (first, second, third), keys = cluster, cluster.keys
    add = f"ssh.admin+={keys.public('rsa')}"
    assert "need an operator's signature" in first.ssh(f"config set --cluster '{add}'").stderr
    assert "is not an administrator" in config(first, "set", add, "--sign-with", keys.path("rsa"), fails=True)
    third.stop()
    assert "n2: offline" in config(first, "set", add, "--sign-with", keys.path("admin"))
    config(second, "set", f"ssh.admin+=@{keys.path('ecdsa')}.pub", "--sign-with", keys.path("rsa"))
    config(first, "set", "ssh.admin-=rsa", "--sign-with", keys.path("ecdsa"))
    cluster.restart(2)
    wait_until_applied(first)
    for home in cluster:
        assert [logs_in(home, key) for key in ("admin", "ecdsa", "rsa")] == [True, True, False]

    # The owner of one host gains nothing on the others.
    third.authorize(f"admin {keys.public('admin')}\nadmin {keys.public('unknown')}")
    own = "set", f"ssh.admin={keys.public('unknown')}", "--sign-with", keys.path("unknown")
    assert "no administrator of the node has signed" in config(third, *own, "--confirm-within", "1h", fails=True)
    assert [logs_in(home, "unknown") for home in cluster] == [False, False, True]
    assert first.run_json("config", "show", "--cluster")["settings"]["ssh.admin"] == [keys.public("ecdsa")]
    config(first, "rollback")
    assert logs_in(third, "ecdsa")


def test_rollback_and_start_need_no_quorum(cluster):
    first, second, third = cluster
    config(first, "set", "s3.hosts=kept.test", "--confirm-within", "1h")
    third.wait_for_status("config confirm --cluster")
    assert "not confirmed yet" in config(second, "unset", "s3", fails=True)
    config(second, "confirm")
    config(first, "set", "s3.hosts=lost.test", "--confirm-within", "40s")
    assert inherited(first)["s3.hosts"] == ["lost.test"]
    for home in cluster:
        home.kill_tree()
    first.run(await_ready=False)
    wait_for([first], "s3.hosts", ["kept.test"])
    (third.data / "cluster.settings").write_text("damaged")
    for number in 1, 2:
        cluster.restart(number)
    wait_for(cluster, "s3.hosts", ["kept.test"])
    assert "rolled back already" in config(second, "confirm", fails=True)


def test_node_joins_after_the_signer_was_revoked(cluster):
    (first, second, _), keys = cluster, cluster.keys
    wait_until_applied(first)
    hook = f"webhooks.hook=http://127.0.0.1:{free_port()}/"
    settings = "s3.hosts=new.test", hook, f"ssh.admin={keys.public('ecdsa')}"
    config(second, "set", *settings, "--sign-with", keys.path("admin"))
    second.kill_tree()
    wait_until(lambda: first.trousseau("node", "revoke", "n1").returncode == 0, 60, "n1 is revoked")
    new = cluster.add("z3")
    wait_for([new], "s3.hosts", ["new.test"])
    assert "webhooks.hook" not in inherited(new) and logs_in(new, "ecdsa")
    assert "once it is trusted" in config(new, "unset", "s3", fails=True)
    cluster.assign(new)
    wait_for([new], "webhooks.hook", "<hidden>")
    config(new, "unset", "webhooks")


def test_change_waits_for_trust_in_its_signer():
    with Cluster.of(1) as cluster, ThreadPoolExecutor() as pool:
        first, new = cluster[0], cluster.add("z1")
        refusal = "signed by n1, which is not trusted yet"
        assert refusal in config(new, "set", "s3.hosts=early.test", fails=True)
        first.wait_for_status(refusal)
        change = pool.submit(config, new, "set", "s3.hosts=late.test")
        wait_until(lambda: "n1: not applied yet" in first.trousseau("config", "show", "--cluster").stdout, 60, "stored")
        time.sleep(5)  # longer than the interval at which n0 polls the settings
        assert inherited(first) == {}
        first.run_json("node", "trust", "n1")
        assert "n0: applied" in change.result()
        assert inherited(first) == {"s3.hosts": ["late.test"]}


def test_context_signs_with_its_key_and_waits_for_a_restart(tmp_path):
    laptop, keys = Laptop(tmp_path), Keys(tmp_path)
    with SshHome.start(keys=keys, authorized=f"admin {laptop.public_key}") as home:
        laptop.add("home", f"127.0.0.1:{home.ssh_port}")

        def state(*words):
            return laptop.json("--context", "home", "config", *words, "--cluster")["state"]

        assert state("set", f"web.listen=127.0.0.1:{free_port()}") == "saved" and "web" in home.services()
        assert state("set", f"ssh.admin+=@{keys.path('rsa')}.pub") == "saved" and logs_in(home, "rsa")
        assert state("set", "ssh.admin-=rsa") == "unconfirmed"
        assert state("confirm") == "saved" and not logs_in(home, "rsa")


@pytest.mark.long
def test_node_that_does_not_start_returns_to_its_last_settings():
    port = free_port()
    with Home.start() as home:
        with socket.socket(type=socket.SOCK_DGRAM) as taken:
            taken.bind(("127.0.0.1", port))
            config(home, "set", f"https.listen=127.0.0.1:{port}", "https.http3=true", fails=True)
            home.wait_for_status("did not start with", 90)
        assert "The node is back" in config(home, "apply")
        # node.toml is now valid only with the cluster's listener.
        home.run_json("config", "set", "https.acme=none", "https.domains=a.localhost")
        home.stop()
        assert inherited(home.run())["https.http3"]
        home.run_json("config", "set", "console.allow=host")
        assert "only the node itself" in config(home, "set", "console.url=https://c.a.localhost", fails=True)


@pytest.mark.long
def test_upgrade_from_0_3_takes_the_settings_and_promotes_none():
    old = released_program(RELEASE_0_3)
    with MixedCluster.of(3, builds=[old, program(), program()]) as cluster:
        cluster[0].run_json("config", "set", "s3.other_regions=moon")
        assert "n0: its release ignores" in config(cluster[1], "set", "s3.hosts=a.test")
        cluster.wait_until_each_reports(state="alive")
        assert "cannot install" not in cluster[0].log()
        cluster[0].switch_program(program())
        wait_until_applied(cluster[1])
        assert [inherited(home) for home in cluster] == [{"s3.hosts": ["a.test"]}] * 3


@pytest.mark.long
def test_rollback_restarts_a_node_without_a_quorum():
    with Cluster.of(3) as cluster:
        target = "target=s3://backups", f"endpoint=http://127.0.0.1:{free_port()}", "access_key=a", "secret_key=b"
        config(cluster[0], "set", *(f"backup.{one}" for one in target), "--confirm-within", "90s")
        wait_until_applied(cluster[1])
        assert inherited(cluster[0])["backup.target"] == "s3://backups"
        for number in 1, 2:
            cluster[number].kill_tree()
        wait_until(lambda: cluster[0].log().count("new settings work") == 2, 180, cluster[0].log)
        assert cluster[0].run_json("config", "show")["cluster"] == {}
