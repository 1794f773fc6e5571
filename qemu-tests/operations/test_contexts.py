"""Commands from a computer that is no node: docs/operations/ssh.md#contexts."""

import json
import os
import shutil
import signal
import subprocess

import pytest

from cluster import Cluster
from guests import HTTPD, counter_in, get, image, probe_in
from home import wait_until
from laptop import Laptop
from ssh import Keys, SshHome

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


class SshCluster(Cluster):
    def __init__(self, keys):
        super().__init__()
        self.keys = keys

    def new_home(self):
        return SshHome(keys=self.keys, web_domains=["localhost"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with SshCluster.of(3, keys=Keys(tmp_path_factory.mktemp("keys"))) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def other(cluster):
    """A node of another cluster."""
    with SshHome.start(keys=cluster.keys) as home:
        yield home


@pytest.fixture
def laptop(cluster, tmp_path):
    laptop = Laptop(tmp_path, cluster.keys.path("admin"))
    laptop.add("home", *map(address, cluster))
    return laptop


def address(home):
    return f"127.0.0.1:{home.ssh_port}"


def refusal(laptop, *args, status=1, **options):
    result = laptop.run(*args, **options)
    assert result.returncode == status, result
    return result.stderr


def callers(home, part):
    return [row["by"] for row in home.run_json("logs", "--audit") if part in row["command"]]


def test_output_and_status_are_those_of_the_host(cluster, laptop):
    name = """it's "mine" $HOME"""
    assert laptop.json("key", "create", name)["name"] == name
    assert cluster.keys.fingerprint("admin") in callers(cluster[0], "key create")[0]
    manifest, _ = counter_in(laptop.home)
    for words in [
        ["key", "list"], ["key", "list", "--json"], ["bucket", "show", "absent"], ["app", "list"],
        ["app", "logs", "absent"], ["app", "uninstall", "absent"], ["caps", "--can", "web", "metadata:keys"],
        ["app", "show", "absent"], ["node", "show", "absent"],
        ["caps", "--can", "counter", "metadata", "--service", manifest], ["app", "install", "/absent.yaml"],
    ]:
        here, there = laptop.run("--context", "home", *words), cluster[0].trousseau(*words)
        texts = [text.replace(f"--data {cluster[0].data}", "--context home") for text in (there.stdout, there.stderr)]
        assert [here.returncode, here.stdout, here.stderr] == [there.returncode, *texts]
    assert "appliance" in refusal(laptop, "node", "install", laptop.home / "counter")
    laptop.json("key", "import", "GK0123456789abcdef", "--name", "imported", input="s" * 40 + "\n")
    assert "GK0123456789abcdef" in cluster[0].trousseau("key", "list").stdout


def test_data_directory_is_never_replaced_by_a_context(cluster, laptop):
    variable = {"TROUSSEAU_CONTEXT": "home/n1"}
    assert laptop.json("status", env=variable)["node"] == "n1"
    assert laptop.json("--context=home/n2", "status", env=variable)["node"] == "n2"
    assert "no node is running" in refusal(laptop, "--data", "absent", "status", env=variable)
    assert "either" in refusal(laptop, "--data", "absent", "--context", "home", "status", status=2)
    assert "only this computer" in refusal(laptop, "--context", "home", "doctor", status=2)
    (laptop.home / "trousseau-data").mkdir()
    assert "no node is running" in refusal(laptop, "status")
    assert "choose with" in refusal(laptop, "status", env=variable, status=2)
    laptop.json("context", "remove", "home/n1")
    assert "it has n0, n2" in refusal(laptop, "--context", "home/n1", "status")
    laptop.json("context", "remove", "home")
    assert laptop.json("context", "list") == []

    packaged = 'mount -t tmpfs none /var/lib && ln -s "$1" /var/lib/trousseau && cd /var/lib && "$0" status --json'
    command = ["unshare", "--mount", "sh", "-c", packaged, cluster[2].program.resolve(), cluster[2].data]
    assert json.loads(subprocess.check_output(command, env=laptop.environment))["node"] == "n2"


def test_host_keys_and_the_cluster_are_verified(cluster, other, laptop):
    assert "Host key verification failed" in refusal(laptop, "context", "add", "home", address(other))
    assert "same cluster" in refusal(laptop, "context", "add", "home", address(other), "--accept-host-keys")
    [file] = laptop.home.glob(f".config/trousseau/contexts/home/*-{cluster[0].ssh_port}.known_hosts")
    file.write_text(f"[127.0.0.1]:{cluster[0].ssh_port} {cluster.keys.public('unknown')}\n")
    assert "HAS CHANGED" in refusal(laptop, "--context", "home/n0", "status")


def test_passphrase_is_requested_once_per_command(cluster, laptop):
    key, askpass = shutil.copy(laptop.key, laptop.home / "protected"), laptop.home / "askpass"
    subprocess.run(["ssh-keygen", "-qp", "-N", "open sesame", "-f", key], check=True)
    askpass.write_text("#!/bin/sh\necho >>asked\necho open sesame\n")
    askpass.chmod(0o755)
    laptop.environment |= {"SSH_ASKPASS": str(askpass), "SSH_ASKPASS_REQUIRE": "force"}
    laptop.json("context", "add", "home", address(cluster[0]), "--identity", "protected")
    laptop.json("backup", "create", "./backups")
    assert (laptop.home / "asked").read_text() == "\n\n"


def test_inspect_gains_nothing(cluster, tmp_path):
    laptop = Laptop(tmp_path, cluster.keys.path("inspect"))
    laptop.add("home", address(cluster[0]))
    assert laptop.json("status")["node"] == "n0"
    for line in ["key first", "bucket create abc", "app list", "app exec a -- id", "backup create ./backups"]:
        assert "requires the admin role" in refusal(laptop, *line.split())


def test_quick_command_overtakes_a_slow_one_in_a_session(other):
    def frame(number, *words):
        command = {"words": words, "json": False, "input": None, "role": "Admin"}
        content = json.dumps({"Command": [number, command]}).encode() + b"\n"
        return len(content).to_bytes(4, "little") + content

    def receive():
        return json.loads(session.stdout.read(int.from_bytes(session.stdout.read(4), "little")))

    def next_finished():
        while (outcome := receive()["Outcome"])[1]["more"]:
            pass
        return outcome[0], outcome[1]["status"]

    command, metadata = [*other.ssh_command(), "root@127.0.0.1", "context-session-1"], other.pid("metadata")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as session:
        assert "Ready" in receive()
        os.kill(metadata, signal.SIGSTOP)
        try:
            os.write(session.stdin.fileno(), frame(0, "bucket", "list") + frame(1, "help"))
            assert next_finished() == (1, 0)
        finally:
            os.kill(metadata, signal.SIGCONT)
        assert next_finished() == (0, 0)


def test_sites_functions_and_services_use_local_files(cluster, laptop):
    (laptop.home / "site").mkdir()
    files = {f"{number}.bin": os.urandom(3**number) for number in range(15)} | {"index.html": b"hello"}
    for name, content in files.items():
        (laptop.home / "site" / name).write_bytes(content)
    laptop.json("site", "deploy", "site", "--site", "blog")
    assert {name: cluster[0].visit("blog.localhost", f"/{name}")[2] for name in files} == files
    laptop.json("function", "deploy", "probe", probe_in(laptop.home).name)
    assert "probe" in cluster[1].trousseau("function", "list", "probe").stdout

    manifest, port = counter_in(laptop.home)
    laptop.json("service", "run", manifest.name)
    assert "1" in get(f"127.0.0.1:{port}")
    laptop.json("service", "stop", "counter")
    manifest.write_text(manifest.read_text().replace('"guest"', '"bus"'))
    for action in ["run", "install"]:
        assert "guest" in refusal(laptop, "service", action, manifest.name)


def test_backup_on_the_laptop_restores_another_cluster(cluster, other, laptop):
    objects = {str(size): os.urandom(size) for size in [0, 1, 60_000, 70_000, 1 << 20, 21 << 20]}
    laptop.json("bucket", "create", "photos")
    for key, body in objects.items():
        cluster[0].s3.put_object(Bucket="photos", Key=key, Body=body)
    created = laptop.run("backup", "create", "./backups")
    assert created.returncode == 0 and "own file system" not in created.stdout, created
    laptop.add("new", address(other))
    laptop.json("backup", "restore", "./backups", "--bucket", "photos")
    assert {key: other.s3.get_object(Bucket="photos", Key=key)["Body"].read() for key in objects} == objects
    assert cluster.keys.fingerprint("admin") in callers(other, "open store")[0]


def test_import_reads_through_and_copies(cluster, other, laptop):
    body = os.urandom(1 << 20)
    other.s3.create_bucket(Bucket="old")
    other.s3.put_object(Bucket="old", Key="a", Body=body)
    for mode in ["--read-through", "--finish"]:
        laptop.json("bucket", "import", "s3://old", mode, env=other.aws_variables, isolated=False)
        assert cluster[0].s3.get_object(Bucket="old", Key="a")["Body"].read() == body


def test_application_from_local_files(cluster, laptop):
    project, shell = laptop.home / "shop", ["app", "exec", "shop", "--", "busybox", "sh", "-c"]
    (project / "pages").mkdir(parents=True)
    web = {"image": "$IMAGE", "env_file": "web.env", "volumes": ["data:/srv", "./pages:/pages:ro"]}
    compose = json.dumps({"services": {"web": web | {"stop_signal": "SIGKILL"}}})
    for name, text in {"compose.yaml": compose, ".env": "IMAGE=a:1", "web.env": "WORD=old", "pages/a": "page"}.items():
        (project / name).write_text(text)
    image(project / "a.tar", f"echo says $WORD; {HTTPD}", name="a:1")
    install = ["app", "install", "shop/compose.yaml", "shop/a.tar", "--disk", 128]
    assert "[y/N]" in refusal(laptop, *install, input="n\n")
    assert "only a command on the host" in refusal(laptop, *install, "--local", "--folder", project, "--yes")
    assert laptop.json(*install, input="y\n")["name"] == "shop"
    assert {by.split()[2] for by in callers(cluster[0], "shop")} == {cluster.keys.fingerprint("admin")}

    data = os.urandom(5 << 20)
    result = laptop.run(*shell, "tee /srv/data; cat /pages/a >&2; exit 7", input=data)
    assert (result.returncode, result.stderr, result.stdout == data) == (7, b"page", True)
    script = "stty size; read word; echo got $word; while sleep 1; do stty size; done"
    dialogue = [(b"31 97", b"it\r"), (b"got it", (40, 120)), (b"40 120", b"\x03")]
    for node in ["home/n0", "home/n1"]:
        assert laptop.converse("--context", node, *shell, script, dialogue=dialogue) == 130

    log = laptop.home / "log"
    with log.open("w") as file, laptop.start("app", "logs", "shop", "--follow", stdout=file):
        wait_until(lambda: "says old" in log.read_text(), 60, log.read_text)
        assert [row for row in laptop.json("caps") if row["alarm"]] == []
        (project / "web.env").write_text("WORD=new")
        laptop.json("app", "update", "shop", "--watch", 0)
        wait_until(lambda: "says new" in log.read_text(), 60, log.read_text)

    laptop.json("app", "volume", "export", "shop", "copy", "--path", "data")
    assert (laptop.home / "copy/data").read_bytes() == data
    (laptop.home / "copy/data").write_text("changed")
    os.chown(laptop.home / "copy/data", 70, 70)
    laptop.json("app", "volume", "import", "shop", "copy", "--path", "data", "--yes")
    assert laptop.run(*shell, "stat -c %u /srv/data").stdout == "70\n"
    with laptop.start(*shell, "cat /srv/data; exec sleep 600", stdout=subprocess.PIPE) as command:
        assert command.stdout.read(7) == b"changed"
        os.killpg(command.pid, signal.SIGINT)
    wait_until(lambda: "sleep 600" not in laptop.run(*shell, "ps").stdout, 60, "Ctrl-C ends the command")
    wait_until(lambda: "installer" not in [row["name"] for row in laptop.json("caps")], 60, "all jobs exit")
    assert list((cluster[0].data / "server.copies").iterdir()) == []
    assert [row["name"] for row in laptop.json("service", "list") if row["denied"]] == []


def test_node_gets_no_ssh_key_from_a_project(laptop):
    (laptop.home / ".ssh").mkdir()
    (laptop.home / ".ssh/key").write_text("A=1")
    (laptop.home / "compose.yaml").write_text("services: {web: {image: 'a:1', env_file: .ssh/key}}")
    assert "holds secrets" in refusal(laptop, "app", "install", "compose.yaml", "--name", "web", "--dry-run")


def test_key_of_the_context_signs_for_the_cluster(other, laptop):
    laptop.add("new", address(other))
    (laptop.home / "new.pub").write_text(other.keys.public("unknown"))
    laptop.json("config", "set", "--cluster", "ssh.inspect+=@new.pub")
    wait_until(lambda: other.ssh("status", key="unknown").returncode == 0, 60, "the new key logs in", interval_max=4)


def test_next_node_takes_over_except_for_changes_of_one_node(cluster, laptop):
    log = laptop.home / "log"
    with log.open("w") as file, laptop.start("logs", "debug-ssh", "--follow", "--lines", 1, stdout=file):
        wait_until(log.read_text, 60, "the first line")
        with laptop.start("service", "trace", "bus", "--seconds", 60, stderr=subprocess.PIPE) as command:
            wait_until(lambda: "logged in" in log.read_text().partition("\n")[2], 60, log.read_text)
            laptop.json("status")
            cluster[0].kill("debug-ssh")
            assert command.wait(60) == 1 and b"not repeated" in command.stderr.read()
        wait_until(lambda: "host key" in log.read_text(), 60, "it follows the log again")
    with cluster[0].paused():
        result = laptop.run("status", "--json")
        assert json.loads(result.stdout)["node"] == "n1" and "Using n1 instead" in result.stderr
    cluster[0].stop()
    wait_until(lambda: laptop.run("bucket", "create", "later").returncode == 0, 60, "another node creates it")
    for line in ["restart web", "config set s3.region=x", "app uninstall local", "node note hello"]:
        assert "--context home/NODE" in refusal(laptop, *line.split())
    laptop.json("--context", "home/n2", "node", "note", "hello")
    assert [len(callers(cluster[number], "hello")) for number in (1, 2)] == [0, 1]
