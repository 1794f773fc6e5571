"""Functions and unmodified servers on an appliance, over S3 and SSH, and after power cuts."""

import json
import os
import re
import struct
import subprocess
from functools import partial

import pytest
import trustme

from browser import browse
from guests import HTTPD, get, image, packages, probe_in
from home import program, wait_until
from idle_services import permanent_pids
from machine import ACCESS_KEY, SECRET_KEY, Image, Machine, copy_disk, node_toml, public, ssh_key
from power_cut import CutDisk, WriteLog
from registry import Registry
from replicated import append_and_sync, output, shell, shell_image
from ssh import server_command
from test_power_cut import DATA_AT

HOST_AS_SEEN_BY_GUESTS = "10.0.2.2"
"""QEMU's address for forwarded connections. A server must see it, and not 127.0.0.1."""
REGISTRY_CA = trustme.CA()


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("guests")
    more = f'authorities = """{REGISTRY_CA.cert_pem.bytes().decode()}"""\n'
    more += '[web]\nlisten = "0.0.0.0:80"\n[https]\nlisten = "0.0.0.0:443"'
    text = node_toml(admin=[public(ssh_key())], more=more)
    disk = Image(text, size="2G", directory=directory).path
    copy_disk(disk, directory / "before")
    with Machine.start(disk, write_log=directory / "log") as machine:
        yield machine


def server(machine, command, file=None):
    return server_command(partial(machine.ssh, ssh_key(), timeout=600), command, file)


def test_function_is_deployed_over_s3_and_limited(machine, tmp_path):
    machine.s3.create_bucket(Bucket="hello")
    assert machine.ssh(ssh_key(), "function allow hello --memory 16 --seconds 60").returncode == 0
    keys = os.environ | {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    endpoint = ["--endpoint", f"http://127.0.0.1:{machine.port}"]
    subprocess.run([program(), "function", "deploy", "hello", probe_in(tmp_path), *endpoint], env=keys, check=True)
    url = f"http://hello.localhost:{machine.guest_ports[80]}/hello"
    responses = subprocess.check_output(["curl", "-sS", "--noproxy", "*", url, f"{url}?eat"])
    assert responses.startswith(b"helloThe application")
    logs = [program(), "function", "logs", "hello", *endpoint]
    wait_until(lambda: b"memory limit" in subprocess.check_output(logs, env=keys), 60, "the kernel has killed it")


def test_power_cut_during_an_update_leaves_a_complete_version(machine, tmp_path, rng, report):
    address, file, log = f"127.0.0.1:{machine.guest_ports[8080]}", tmp_path / "image.tar", WriteLog(machine.write_log)
    # Disk usage scans do not see deleted files that are still open.
    hide = "(for n in 3 4 5; do eval exec $n\\>/data/x; rm /data/x; head -c 3500000 /dev/zero >&$n; done) 2>/tmp/quota"
    image(file, f"{hide}; cp /tmp/quota /srv; echo -n 1 >/srv/note; {HTTPD}", {"version": b"1"})
    options = "--name box --listen 0.0.0.0:8080 --wait 120 --watch 0 --yes"
    assert "box is running" in server(machine, f"install {options} --single-user --disk 4 --disk-rate 50", file)
    assert re.search("quota exceeded|I/O error", get(address, "quota"))
    assert not json.loads(machine.ssh(ssh_key(), "status --json").stdout)["limits_missing"]
    begin = log.position()
    image(file, f"echo -n 2 >>/srv/note; {HTTPD}", {"version": b"2"})
    assert "box is running" in server(machine, f"install {options}", file)
    assert get(address, "note") == "12"

    def read(path):
        return subprocess.run(["/sbin/debugfs", "-R", f"cat {path}", data], capture_output=True, text=True).stdout

    disk, versions = CutDisk(machine.disk.with_name("before"), log), []
    data = f"{tmp_path / 'cut'}?offset={DATA_AT}"
    for cut in [flush for flush in disk.flushes() if disk.position(flush) > begin]:
        disk.after(cut, rng, tmp_path / "cut")
        subprocess.run(["/sbin/e2fsck", "-p", "-E", "journal_only", data], capture_output=True)
        versions.append(version := json.loads(read("servers.d/box.json"))["version"])
        assert read(f"servers.d/box.{version}/version") == str(version)
        assert read(f"server:box:{version}/srv/note") == "12"[:version]
    assert (versions[0], versions[-1]) == (1, 2)
    report(f"{len(versions)} power cuts, one before each flush")
    assert "of box in bucket" in server(machine, "backup --server box")


def test_compose_file_is_pulled_and_served_without_node_restarts(machine, tmp_path):
    def processes():
        services = json.loads(machine.ssh(ssh_key(), "services --json").stdout)
        return permanent_pids(item for item in services if item["name"] != "root")

    facts = "id -u; cat /sys/fs/cgroup/memory.max; ls /dev/pts; touch /new; chown 7 /new; stat -c %u /new"
    may_chown = {"SCHILY.xattr.security.capability": struct.pack("<5I", 0x0200_0001, 1, 0, 0, 0).decode()}
    files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", *packages("busybox-static")])
    busybox = subprocess.check_output(["tar", "-xO", "--wildcards", "*/bin/busybox"], input=files)
    layer = {"opt/cat": (busybox, may_chown)}
    file, before = image(tmp_path / "image.tar", f"({facts}) >/srv/facts; {HTTPD}", layer), processes()
    with Registry(tmp_path / "registry", certificate=REGISTRY_CA.issue_cert(HOST_AS_SEEN_BY_GUESTS)) as registry:
        reference = registry.push(file, "team/web:1").replace("127.0.0.1", HOST_AS_SEEN_BY_GUESTS)
        services = {"web": {"image": reference, "depends_on": ["peer"]}, "peer": {"image": reference}}
        (compose := tmp_path / "compose.yaml").write_text(json.dumps({"services": services}))
        server(machine, "install --site root --separate-networks --memory 32 --yes", compose)
    (root := tmp_path / "root.pem").write_text(machine.ssh(ssh_key(), "certificate authority").stdout)
    assert browse(machine.https_port, "root.localhost", root, "/facts")[1].split() == [b"0", b"33554432", b"ptmx", b"7"]
    assert "uid=0" in server(machine, "exec root --service web -- busybox id")
    as_user = "exec root --service web --user 7 -- /opt/cat /proc/self/status /proc/cgroups"
    assert re.search(r"CapEff:\s0+1\s.*\nmemory\s.*\ncpuacct\s.*\ncpuset\s", server(machine, as_user), re.S)
    assert "ptmx" in server(machine, "exec root --service peer -- busybox wget -qO- http://web:8080/facts")
    assert "ready" in machine.ssh(ssh_key(), "server apps").stdout
    server(machine, "uninstall root")
    assert before.items() <= processes().items()


@pytest.mark.long
def test_postgresql_keeps_its_rows_after_a_power_cut(machine, tmp_path):
    def sql(statement):
        args = ["-h", "127.0.0.1", "-p", str(machine.guest_ports[5432]), "-U", "postgres", "-qAtc", statement]
        return subprocess.run(["chroot", tree, f"{programs}/psql", *args], capture_output=True, text=True).stdout

    # The emulated machine is slow, so PostgreSQL is unpacked and initialised on the host, without
    # LLVM and Perl.
    tree = tmp_path / "tree"
    for package in packages("postgresql", "dash"):
        if not re.search("llvm|libz3|perl|locales|l10n|tzdata", package.name):
            subprocess.run(["dpkg-deb", "-x", package, tree], check=True)
    programs = f"/{next(tree.glob('usr/lib/postgresql/*/bin')).relative_to(tree)}"
    prepare = f"""mkdir -m 777 db dev dev/shm; touch dev/null; chmod 666 dev/null; echo db:x:1:1::/: >etc/passwd
chroot --userspec 1 . {programs}/initdb -NU postgres --no-locale --wal-segsize 1 /db/main
echo "host all all {HOST_AS_SEEN_BY_GUESTS}/32 trust" >db/main/pg_hba.conf
tar c $(printf " --exclude %s" bitcode gconv usr/share/[dlm]* usr/bin bin/pg* base/[14]) . | gzip -1 >../db.tar"""
    subprocess.run(["sh", "-fec", prepare], cwd=tree, check=True)
    start = f"{programs}/postgres -D /db/main -k /tmp -c shared_buffers=8MB"
    options = "--name db --port 5432 --listen 0.0.0.0:5432 --keep /db --wait 300 --yes"
    assert "db is running" in server(machine, f"install {options} -- {start}", tmp_path / "db.tar")
    wait_until(lambda: sql("select 1"), 60, machine.console)
    assert sql("create table notes as select generate_series(1, 1000); select 1") == "1\n"
    machine.cut_power()
    machine.write_log = None
    machine.switch_on()
    machine.wait_until_ready()
    assert wait_until(lambda: sql("select count(*) from notes"), 200, machine.console) == "1000\n"


def test_first_release_disk_without_quotas_still_works(machine):
    machine.s3.create_bucket(Bucket="before")
    machine.s3.put_object(Bucket="before", Key="note", Body=b"kept")
    machine.press_power_button()
    machine.wait_until_off()
    data = f"{machine.disk}?offset={DATA_AT}"
    for command in ("feature -quota", "ssv usr_quota_inum 0"):
        subprocess.run(["/sbin/debugfs", "-wR", command, data], check=True)
    features = subprocess.check_output(["/sbin/debugfs", "-R", "feature", data], text=True).split()
    assert "extent" in features and not {"quota", "needs_recovery"} & set(features)
    machine.write_log = None
    machine.switch_on()
    machine.wait_until_ready()
    assert machine.s3.get_object(Bucket="before", Key="note")["Body"].read() == b"kept"


def test_replicated_volume_grows_while_in_use_and_survives_an_update(machine, tmp_path):
    address, file = f"127.0.0.1:{machine.guest_ports[80]}", shell_image(tmp_path / "shell.tar")
    options = "--name notes --site notes --replicated --wait 240 --yes"
    assert "notes is running" in server(machine, f"install {options} --disk 128", file)
    output(address, append_and_sync("kept", "file"), host="notes.localhost")

    # A restart would empty /tmp.
    output(address, "touch /tmp/running", host="notes.localhost")
    assert "is now 1.25 GiB" in server(machine, "volume grow notes --disk 1280")
    output(address, "cat /tmp/running && fallocate -l 1100M /srv/large", host="notes.localhost")

    assert "notes is running" in server(machine, f"install {options} --disk 1536 --watch 0", file)
    output(address, "fallocate -l 1350M /srv/large", host="notes.localhost")
    assert output(address, "cat /srv/file", host="notes.localhost") == "kept"


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_volume_is_written_while_the_machine_has_no_free_memory(machine, tmp_path):
    """The application's memory limit is above the machine's memory, so its dirty pages compete with
    the store."""
    address, host = f"127.0.0.1:{machine.guest_ports[80]}", "large.localhost"
    options = "--name large --site large --replicated --memory 1024 --disk 1024 --wait 240 --yes"
    server(machine, f"install {options}", shell_image(tmp_path / "shell.tar"))
    write = "(yes | dd of=/srv/large bs=1M count=600 iflag=fullblock conv=fsync; touch /tmp/done) >/dev/null 2>&1 &"
    output(address, write, host=host)
    # A restart would empty /tmp, and kill the writer.
    wait_until(lambda: shell(address, "test -e /tmp/done", host) == (0, ""), 1200, machine.console, interval_max=10)
    assert output(address, "stat -c %s /srv/large", host=host) == str(600 << 20)
    server(machine, "uninstall large")
