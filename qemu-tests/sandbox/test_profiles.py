"""Every rule of every sandbox profile is needed, and no process makes a call without a rule.

In a debug build of the program, the supervisors allow every call and report the rule that covers it
(the feature `learn` of sandbox-profiles). The test exercises every feature of the program. It fails
for a rule that was not used, unless the rule is marked `elsewhere`, and for a call without a rule.
This covers every profile in sandbox-profiles/: a new process needs a workload here.
"""

import json
import os
import re
import signal
import ssl
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

import logins
import systems
from authority import Authority
from browser import browse
from cable import CLIENT, DhcpCable
from console import console_options, fetch, scrape
from crash_load import Load
from drive_workload import exercise_drives
from guests import counter_in, install, probe_in
from home import REPOSITORY, TARGET, TRIPLE, Home, wait_until
from identity_provider import IdentityProvider
from idle_services import connect_to_backup
from installer_jobs import exercise_installer_jobs
from ldap_directory import exercise_login_services
from machine import Image, Machine, node_toml, public, ssh_key
from multiplexed import Http2, Http3
from outside import DOMAIN, Outside
from ports import free_port
from public_homes import home_behind_carrier_nat, public_homes
from replicated import output, shell_image
from samples import KIB, MIB, PART_MIN, bytes_of
from scheduled_backups import backup_section, bucket_keys, wait_for_backup
from self_service import exercise_self_service
from ssh import Keys, SshHome
from time_server import TimeServer
from unconfigured import SETUP, Laptop, generic_stick, switched_on
from variants import long
from webhook import Receiver, notification_to

LOADS = [pytest.param(1, 0.5, id="light-load"), long(5, 0, id="full-load")]
"""Seconds of mixed load between two kills, and each client's pause between requests, in seconds."""
PRIORITY = ["nice", "-n", "-3"]
"""These nodes are so slow that they lose their quorum if other tests take the CPUs."""
SERVICES = [
    "s3-frontend", "web", "notifier", "block-store", "metadata", "console", "relay", "backup", "resolver",
    "certificates", "https", "http3", "pages",
]
SITE_SERVICES = ["web", "block-store", "metadata", "certificates", "https"]
"""The services that take part in a request for a page."""
ADD_DESCRIPTOR = "0x40182103"
"""The ioctl SECCOMP_IOCTL_NOTIF_ADDFD, as strace prints it."""
DAEMONS = ["membership", "debug-ssh", "bus", "orchestrator"]


@pytest.fixture(scope="module")
def learner():
    """The directory of the debug build, or the one in the variable LEARNER."""
    if "LEARNER" in os.environ:
        return Path(os.environ["LEARNER"])
    done = subprocess.run([REPOSITORY / "qemu-tests/scripts/build-learner"], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return TARGET / TRIPLE / "debug"


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("load_s, pause", LOADS)
def test_every_rule_is_needed_and_every_call_has_a_rule(load_s, pause, learner, rng, tmp_path):
    ports = {"https": free_port(), "http": free_port()}
    addresses = [word for name, port in ports.items() for word in (f"--{name}", f"127.0.0.1:{port}")]
    addresses += ["--http3", "--service", str(counter_in(tmp_path)[0])]
    with (
        Outside() as outside,
        Authority(outside, **ports) as authority,
        Receiver(tls=outside.tls(), host="hook.example.test") as hook,
        SshHome.start(
            keys=Keys(tmp_path),
            built=learner / "trousseau",
            inside=PRIORITY,
            web_domains=[],
            webhooks=[f"hook={hook.url}"],
            options=[*outside.options, *addresses, "--domain", DOMAIN, *authority.options, *console_options()],
            mesh=True,
        ) as home,
    ):
        home.wait_until_serving(120)
        exercise_orchestrator(home)
        exercise_events(home, hook)
        exercise_objects(home)
        exercise_pages(home)
        exercise_https(ports["https"], authority)
        exercise_commands(home)
        exercise_import(home)
        home.run_json("function", "deploy", "probe", probe_in(tmp_path), "--read", "--seconds", 60)
        assert b" 404 " in home.visit("probe.localhost", "/probe?s3", "POST", "GET /none HTTP/1.1\r\n\r\n")[2]
        load = Load(home, rng.randrange(2**32), threads=3, pause=pause).start()
        for name in SERVICES:
            time.sleep(load_s)
            kill_service(home, name)
            home.wait_until_serving(120)
            if name in SITE_SERVICES or name == SERVICES[-1]:
                exercise_pages(home)
                exercise_https(ports["https"], authority)
        for name in DAEMONS:
            if name == "orchestrator":
                kill_while_it_starts_a_service(home)
            else:
                home.kill(name)
            home.wait_until_serving(120)
            wait_until(lambda: home.ssh("status").returncode == 0, 60, "ssh responds again")
            time.sleep(load_s)
        load.stop()
        load.check()
        # A start with existing data, and a normal stop.
        assert home.stop(60) == 0
        home.leave_unfinished_keyspace()
        home.run()
        home.wait_until_serving(120)
        delete_everything(home)
        reports = exercise_second_node(home, learner)
        wait_until(
            lambda: re.search("profile=block-store .* syscall=fadvise64", home.log()),
            120,
            "the scrub has begun, a minute after the block-store's start",
        )
        assert home.stop(60) == 0
        reports += home.log() + exercise_public_homes(learner) + exercise_machine_daemons(learner, tmp_path)
        reports += exercise_installer_jobs(learner, tmp_path / "installer")
        reports += exercise_volume(learner, tmp_path) + exercise_scheduled_backups(learner, tmp_path)
        reports += exercise_setup(learner, tmp_path / "setup") + exercise_logins(learner, tmp_path)
        reports += exercise_self_service(learner, PRIORITY) + exercise_login_services(learner, PRIORITY, tmp_path)
        reports += exercise_system_services(learner, tmp_path / "system")
        reports += exercise_drives(learner, tmp_path / "drives")
        others = ["function", "script", "guest", "server", "container", "app-spawner"]  # For third-party programs.
        others.append("installer")  # Its filter has no listener, so test_apps.py checks it with strace.
        command = [learner / "examples/learn", *others, f"orchestrator={home.directory / 'calls'}"]
        done = subprocess.run(command, input=reports, capture_output=True, text=True, timeout=60)
    print(done.stdout)
    assert done.returncode == 0, done.stdout + done.stderr


def kill_service(home, name):
    """Kills a service. One that stops when it is idle gets a client first."""
    if name == "pages":
        assert fetch(home, "/")[0] == 200
    with connect_to_backup(home) if name == "backup" else nullcontext():
        home.kill(name)


def exercise_orchestrator(home):
    """Records the orchestrator's calls with strace. Its supervisor cannot report them, because the
    orchestrator's children have their own supervisors. Tracing slows down every call of every
    service, so this runs while the node is idle."""
    calls = home.directory / "calls"
    with traced(home.pid("orchestrator"), calls):
        # Make a client of the orchestrator hang up. Kill two, as metadata may not be connected yet.
        for name in "console", "metadata":
            home.kill(name)
            home.wait_until_serving(120)
        (home.data / "counter/large").write_bytes(bytes_of(64 * MIB))
        wait_until(lambda: "more than 1 MiB" in home.log(), 60, "the orchestrator counts the data of a service")
        (home.data / "counter/large").unlink()
        home.restart_service("s3-frontend")
        home.wait_until_serving(120)
        hanging = home.pid("notifier")
        os.kill(hanging, signal.SIGSTOP)
        home.run_json("restart", "notifier")
        wait_until(lambda: home.pid("notifier") != hanging, 60, "the orchestrator kills a process that does not exit")
        # The block-store makes so many calls at startup that it may time out under strace.
        home.kill("block-store")
        wait_until(lambda: ADD_DESCRIPTOR in calls.read_text(), 120, "the orchestrator gives the block-store its ring")
    home.wait_until_serving(120)


def kill_while_it_starts_a_service(home):
    """Kills the orchestrator before its new child has asked for the parent-death signal. init
    starts no new orchestrator until that child has exited."""
    pid = home.pid("orchestrator")
    children = Path(f"/proc/{pid}/task/{pid}/children")
    before, deadline = set(children.read_text().split()), time.monotonic() + 60
    home.kill("console")
    while set(children.read_text().split()) <= before:
        assert time.monotonic() < deadline, "the orchestrator does not start the console"
    os.kill(pid, signal.SIGKILL)


def exercise_second_node(home, learner):
    """Exercises traffic between nodes: a second node joins, then stores and returns copies. Each of
    its processes that communicates with the first node is killed. Returns the second node's log."""
    with Home(built=learner / "trousseau", inside=PRIORITY) as other:
        other.arguments += [
            "--name",
            "other",
            "--zone",
            "other",
            "--mesh",
            f"127.0.0.1:{free_port()}",
            "--join",
            home.invitation(),
        ]
        other.run()
        first = home.run_json("status")["node"]
        for args in (("assign", first), ("assign", "other"), ("copies", "2"), ("apply",)):
            wait_until(lambda: home.trousseau("layout", *args).returncode == 0, 120, f"layout {args}")
        wait_until(lambda: has_moved(home), 240, "the move has finished")
        other._s3 = other.client(home.ready)
        for name in ("relay", "bus", "block-store", "metadata", "membership"):
            for number, size in enumerate((100, 40_000, MIB, 9 * MIB)):
                key, body = f"other/{name}/{number}", bytes_of(size)
                wait_until(lambda: try_put(home, key, body), 120, f"{key} is stored")
                wait_until(lambda: try_put(other, f"{key}/there", body), 120, f"{key} is stored there")
                wait_until(
                    lambda: can_read(other, key, body) and can_read(home, f"{key}/there", body), 120, f"{key} is read"
                )
            other.kill(name)
        assert home.run_json("status")["cluster"]
        home.trousseau("layout", "preview")
        home.s3.delete_objects(Bucket="home", Delete={"Objects": [{"Key": "other/relay/3"}, {"Key": "other/relay/2"}]})
        home.run_json("sweep")
        assert other.stop(60) == 0
        return other.log()


def has_moved(home):
    done = home.trousseau("layout", "--json")  # It fails during an election.
    return done.returncode == 0 and "moving" not in json.loads(done.stdout)


def try_put(home, key, body):
    try:
        home.put(key, body)
        return True
    except (ClientError, BotoCoreError):
        return False  # A process of the other node is still starting.


def can_read(home, key, body):
    try:
        return home.get(key) == body
    except (ClientError, BotoCoreError):
        return False


def exercise_public_homes(learner):
    """Port forwarding, DNS records, external reachability tests, and a forwarded visitor. Returns
    the logs."""
    with public_homes(learner / "trousseau") as homes:
        home, url = home_behind_carrier_nat(homes, listen="[::]")
        wait_until(
            lambda: homes.fetch(url) and re.search("profile=https .* syscall=socketpair", home.log()),
            120,
            "the other home forwards a visitor",
        )
        home.router.upnp = False
        home.router.restart()
        homes.internet.set_records("long", *(f"10.0.0.{last}" for last in range(60)))
        home.run_json("reach", f"long.{DOMAIN}")
        assert [one.stop(60) for one in homes] == [0, 0]
        return "".join(one.log() for one in homes)


def exercise_volume(learner, directory):
    """A replicated volume is created, written, unmounted, grown and read. Returns the log."""
    address = f"127.0.0.1:{free_port()}"
    with Home.start(built=learner / "trousseau", inside=PRIORITY) as home:
        options = [shell_image(directory / "shell.tar"), "--listen", address, "--replicated", "--disk"]
        install(home, "shell", *options, 128)
        written = output(address, "head -c 3m /dev/urandom | tee /srv/file | md5sum")
        home.run_json("volume", "grow", "shell", "--disk", 256)
        install(home, "shell", *options, 384, "--watch", 0)
        assert output(address, "md5sum < /srv/file") == written
        home.run_json("volume", "files", "shell")
        assert home.stop(60) == 0
        return home.log()


def exercise_scheduled_backups(learner, directory):
    """Backups to a directory, to a bucket, and to a store that is down. Returns the log."""
    config, target = directory / "backup.toml", directory / "backups"
    target.mkdir()
    config.write_text(backup_section(target=str(target), keep=1))
    with (
        Home.start() as store,
        Home.start(built=learner / "trousseau", inside=PRIORITY, options=["--config", str(config)]) as home,
    ):
        wait_for_backup(home, "backup_problem")
        for size in (MIB, 40_000):
            home.put("replaced", bytes_of(size))
            home.run_json("backup", "now", "--new")
            assert not wait_for_backup(home, within=120)["backup_problem"]
        assert home.stop(60) == 0
        store.s3.create_bucket(Bucket="backups")
        config.write_text(backup_section(**bucket_keys(store, "backups")))
        home.run()
        wait_for_backup(home, within=120)
        assert store.stop() == 0
        home.trousseau("backup", "now")
        assert "refused" in wait_for_backup(home, "backup_problem")["backup_problem"]
        assert home.stop(60) == 0
        return home.log()


def exercise_logins(learner, directory):
    """Logins with a password, and a request to the provider. Returns the log."""
    config = directory / "oidc.toml"
    with IdentityProvider() as provider:
        config.write_text(provider.section())
        options = ["--config", str(config), *console_options()]
        with Home.start(built=learner / "trousseau", inside=PRIORITY, options=options) as home:
            assert logins.post_signed(home, logins.new_user(home, "ana"), "methods")["password"]
            assert logins.post(home, "provider")["url"].startswith(provider.issuer)
            assert home.stop(60) == 0
            return home.log()


def exercise_machine_daemons(learner, directory):
    """These services are active only on an appliance. Returns its serial console output."""
    cable, server = DhcpCable(directory), TimeServer(ahead_s=60)
    settings = node_toml(clock=[server.address], admin=[public(ssh_key())])
    small_system = systems.without_sections(systems.make_system(), b".linux", b".initrd")
    image = Image(settings, directory=directory, built=learner / "trousseau")
    with Machine.start(image.path, devices=cable.devices, memory_mb=1024, is_debug_build=True) as machine:
        wait_until(lambda: "stepped the clock by" in machine.console(), 240, "the clock is set")
        wait_until(lambda: cable.renewals, 240, "a lease is renewed")
        for _ in range(2):  # The second one replaces the first.
            installed = systems.install(machine, small_system)
            assert installed.returncode == 0, installed
        machine.command("config", "set", "s3.other_regions=moon")
        machine.press_power_button()
        machine.wait_until_off()
        return machine.console()


def exercise_system_services(learner, directory):
    """Replaces a host's configuration, and adds a custom service. Returns the reports."""
    directory.mkdir()
    with Home.start(built=learner / "trousseau", inside=PRIORITY) as home:
        for setting in "s3.other_regions=moon", "console.allow+=applications":
            home.run_json("config", "set", setting)
        home.run_json("run", counter_in(directory)[0])
        home.run_json("server", "apps")
        assert home.stop(60) == 0
        return home.log()


def exercise_setup(learner, directory):
    """Finds an unconfigured machine, and lists its disks. Returns its serial console output."""
    directory.mkdir()
    stick = generic_stick(directory, built=learner / "trousseau")
    with Laptop(directory) as laptop, switched_on(stick, laptop.devices, bus="virtio", is_debug_build=True) as machine:
        _, code, host = machine.wait_until_console(SETUP).groups()
        laptop.wait_for_machine()
        assert [disk["name"] for disk in laptop.setup(host, "--code", code)["disks"]] == ["vda"]
        assert f"location: https://{CLIENT}/" in laptop.run("curl", "-si", "--noproxy", "*", f"http://{CLIENT}").stdout
        machine.press_power_button()
        machine.wait_until_off()
        return machine.console()


@contextmanager
def traced(pid, file):
    """Writes all system calls of a process to a file, and those of its children until their
    exec."""
    command = ["strace", "-q", "-f", "-b", "execve", "-e", "raw=all", "-o", file, "-p", str(pid)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
        try:
            wait_until(lambda: file.exists() and file.stat().st_size, 30, "strace sees the process")
            yield
            assert strace.poll() is None, strace.stderr.read()
        finally:
            strace.terminate()


def exercise_objects(home):
    """Stores objects of every size class, from several clients at once: whole, in ranges, copied,
    in parts, conditional."""
    sizes = [0, 100, 8 * KIB + 1, 40_000, 300_000, MIB, 9 * MIB]
    with ThreadPoolExecutor(8) as threads:
        for number in range(3):
            list(threads.map(lambda size: home.put(f"o/{size}/{number}", bytes_of(size)), sizes))
        assert all(threads.map(lambda size: home.get(f"o/{size}/0") == bytes_of(size), sizes * 3))
    for size in sizes[1:]:
        middle = bytes_of(size)[size // 2:]
        assert home.get(f"o/{size}/0", Range=f"bytes={size // 2}-") == middle
        home.s3.copy_object(Bucket="home", Key=f"copy/{size}", CopySource=f"home/o/{size}/0")
        home.s3.head_object(Bucket="home", Key=f"copy/{size}")
    upload = {
        "Bucket": "home",
        "Key": "parts",
        "UploadId": home.s3.create_multipart_upload(Bucket="home", Key="parts")["UploadId"],
    }
    parts = []
    for number, size in enumerate((PART_MIN, PART_MIN, 100_000), 1):
        etag = home.s3.upload_part(**upload, PartNumber=number, Body=bytes_of(size))["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    home.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert home.get("parts") == bytes_of(PART_MIN) * 2 + bytes_of(100_000)
    # A part from the middle of an object is copied through the frontend; a part that is a whole
    # object is only referenced.
    copy = {
        "Bucket": "home",
        "Key": "copied",
        "UploadId": home.s3.create_multipart_upload(Bucket="home", Key="copied")["UploadId"],
    }
    source = f"home/o/{9 * MIB}/0"
    etag = home.s3.upload_part_copy(**copy, PartNumber=1, CopySource=source, CopySourceRange=f"bytes=5-{8 * MIB}")[
        "CopyPartResult"
    ]["ETag"]
    home.s3.complete_multipart_upload(**copy, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert home.get("copied") == bytes_of(9 * MIB)[5:8 * MIB + 1]
    # A request body that is larger than its first buffer.
    home.s3.delete_objects(
        Bucket="home", Delete={"Objects": [{"Key": f"{number:04}" + "k" * 1000} for number in range(1000)]}
    )
    # A listing of several pages.
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: home.put(f"many/{number:04}", b"x" * 9_000), range(300)))
    pages = home.s3.get_paginator("list_objects_v2").paginate(
        Bucket="home", Prefix="many/", PaginationConfig={"PageSize": 100}
    )
    assert sum(len(page["Contents"]) for page in pages) == 300


def exercise_pages(home):
    """Requests pages of every size class, from several browsers at once: whole, in ranges, missing,
    and cross-origin."""
    home.run_json("bucket", "website", "home", "--public", "--error", "o/100/0")
    sizes = [0, 100, 8 * KIB + 1, 40_000, 300_000, MIB, 9 * MIB]
    with ThreadPoolExecutor(8) as threads:
        seen = threads.map(lambda size: home.visit("home.localhost", f"/o/{size}/0")[2] == bytes_of(size), sizes * 3)
        assert all(seen)
    assert (
        home.visit("home.localhost", f"/o/{9 * MIB}/0", Range="bytes=5-9", Origin="https://x.org")[2]
        == bytes_of(9 * MIB)[5:10]
    )
    home.put("o/encrypted", bytes_of(MIB), ServerSideEncryption="AES256")
    assert home.get("o/encrypted") == home.visit("home.localhost", "/o/encrypted")[2] == bytes_of(MIB)
    assert home.visit("home.localhost", "/none")[0] == 404
    assert home.visit("none.localhost")[0] == 404


def exercise_https(port, authority):
    """Requests pages with each version of HTTP, with certificates from a CA."""
    def is_served(size):
        with suppress(ssl.SSLError, ConnectionError):
            return browse(port, f"home.{DOMAIN}", authority.root, f"/o/{size}/0")[1] == bytes_of(size)

    def are_multiplexed(version):
        with suppress(ConnectionError), version(port, f"home.{DOMAIN}", authority.root) as browser:
            browser.fetch("/", bytes_of(40_000), method="POST")
            return all(browser.fetch(f"/o/{size}/0").body == bytes_of(size) for size in (100, 40_000, 300_000))

    for size in (100, 40_000, 9 * MIB):
        wait_until(lambda: is_served(size), 60, "a page is served with TLS")
    for version in (Http2, Http3):
        wait_until(lambda: are_multiplexed(version), 60, f"pages are served with {version.__name__}")


def exercise_events(home, hook):
    """Sends events to a webhook while it is up, while it is down, and after it comes back. From
    then on it gets the events of all other steps."""
    home.s3.put_bucket_notification_configuration(
        Bucket="home", NotificationConfiguration=notification_to("hook", "s3:ObjectCreated:*")
    )
    home.put("delivered")
    wait_until(lambda: hook.events("home"), 120, "an event is delivered")
    hook.stop()
    home.put("kept")
    wait_until(lambda: "webhook hook: no connection" in home.log(), 120, "the log reports that nothing listens")
    hook.start()
    wait_until(lambda: hook.events("home")[-1].key == "kept", 120, "the event is delivered when the webhook listens")


def exercise_import(home):
    """Lists, streams and copies an object of a read-through import from another store."""
    with Home.start() as old:
        body = bytes_of(9 * MIB)
        old.put("large", body, bucket="imported")
        command = [home.program, "--data", home.data, "import", "s3://imported"]
        subprocess.run([*command, "--read-through"], env=old.aws_variables, check=True, timeout=120)
        assert home.get("large", "imported") == body
        assert home.s3.list_object_versions(Bucket="imported")["Versions"][0]["Size"] == len(body)
        subprocess.run([*command, "--finish"], env=old.aws_variables, check=True, timeout=120)


def exercise_commands(home):
    """Runs the operator's commands."""
    key = home.run_json("key", "create", "learner")
    home.run_json("bucket", "create", "second")
    home.run_json("key", "allow", key["access_key"], "--bucket", "second", "--read")
    for args in (
        "status", "members", "services", "caps", "fds", "layout", "shards", "logs", "key list",
        "bucket list", "config show", "config set s3.other_regions=moon --dry-run",
    ):
        home.run_json(*args.split())
        assert home.ssh(*args.split()).returncode == 0
    assert home.ssh("status", key="unknown").returncode == 255, "an unknown key is refused"
    assert fetch(home, "/")[0] == scrape(home, home.ready)[0] == 200
    home.run_json("bucket", "delete", "second")
    home.run_json("key", "delete", key["access_key"])
    home.run_json("backup", home.directory / "backup")


def delete_everything(home):
    """Deletes blocks and records, so that packs become empty; the sweep checks the rest."""
    for bucket in ("crash", "home"):
        pages = home.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        for page in pages:
            keys = [{"Key": entry["Key"]} for entry in page.get("Contents", [])]
            if keys:
                home.s3.delete_objects(Bucket=bucket, Delete={"Objects": keys})
    for _ in range(3):
        home.run_json("sweep")
        time.sleep(2)
    home.put("afterwards", bytes_of(40_000))
