"""What happens to the association. Each function takes an `Association`."""

import re
import shutil
import time

from home import REPOSITORY
from outside import DOMAIN
from samples import KIB, MIB, bytes_of, refused
from small_disk import fill_until_free

from .volunteer import ARCHIVIST

VOTER_REPLACEMENT_S = 300
FAILOVER_ALERT_S = 300
DAMAGING_START = """[ ! -e "$PGDATA/damaged" ] || exit 1
(sleep 45; touch "$PGDATA/damaged"; kill -QUIT $$) &
"""


def power_cut(club, zone, seconds=0):
    with club.event(f"{'long absence of' if seconds else 'power cut in'} {zone}") as alert:
        computers, until = club.world.in_zone(zone), time.monotonic() + seconds
        club.world.cut_power(computers)
        finding = alert(f"in zone {zone} does not answer")
        club.wait_for_clients()
        club.wait_for_records()
        time.sleep(max(0, until - time.monotonic()))
        assert finding["do"].startswith("Start it again")
        club.world.restore_power(computers)


def power_cuts(club):
    for zone in club.rng.sample(sorted(club.world.sites), len(club.world.sites)):
        power_cut(club, zone)


def blackout(club):
    """No node is left to send an alert."""
    with club.event("power cut everywhere", may_stop=club.probes):
        computers = club.rng.sample(club.world.homes, len(club.world))
        club.world.cut_power(computers)
        time.sleep(10)
        club.world.restore_power(computers)


def long_absence(club):
    power_cut(club, club.rng.choice(sorted(club.world.sites)), VOTER_REPLACEMENT_S + 60)


def replace(club, lost, finding):
    """Gives up a computer, and puts a new one into its home."""
    club.volunteer.follow(finding, "If it never comes back")
    lost.end()
    club.world.buy_computer(lost.zone)
    club.volunteer.follow(club.volunteer.wait_for_finding("node-unused"), "To use it")


def dead_disk(club):
    """The computer stays on, and its processes get I/O errors."""
    with club.event("dead disk") as alert:
        computer = club.rng.choice([computer for computer in club.world if computer is not club.world.founder])
        club.world.homes = [other for other in club.world if other is not computer]
        computer.disk.die()
        club.check_address_of(computer)
        replace(club, computer, alert(f"{computer.name} in zone .* does not answer"))


def full_disk(club):
    """Another program takes all free space."""
    with club.event("full disk") as alert:
        computer = club.rng.choice(club.world.homes)
        filler = computer.disk.path / "films"
        fill_until_free(filler, 64 * KIB)
        finding = alert(f"The disk of {computer.name} has")
        club.wait_for_clients()
        with computer.network.entered():
            computer.client(ARCHIVIST).put_object(Bucket="archive", Key="film", Body=bytes_of(MIB))
        club.expect("other files" in finding["do"], f"the advice omits what has filled the disk: {finding['do']}")
        filler.unlink()


def theft(club):
    with club.event("first node stolen") as alert:
        stolen = club.world.founder
        club.world.cut_power([stolen])
        club.check_address_of(stolen)
        finding = alert(f"{stolen.name} in zone .* does not answer")
        club.expect("stolen" in finding["do"], f"the advice omits the secrets on the disk: {finding['do']}")
        replace(club, stolen, finding)
        club.volunteer.run("key", "create", "next-root", "--root")
        club.volunteer.run("key", "delete", "root")
        club.wait_for_records()
        with refused("InvalidAccessKeyId"):
            club.world.s3(stolen.ready).list_buckets()


def bad_update(club):
    """The new version passes its trial, then damages its data, and never starts again."""
    with club.event("bad update", may_stop=["postgresql"]) as alert:
        recipe = shutil.copytree(REPOSITORY / "services/operator/apps/recipes/postgresql", club.directory / "update")
        (recipe / "start.sh").write_text(DAMAGING_START + (recipe / "start.sh").read_text())
        updated = time.monotonic()
        club.volunteer.run("app", "install", "--recipe", recipe, "--name=postgresql", "--yes")
        finding = alert("postgresql is in a crash loop")
        [computer] = [computer for computer in club.world if re.search(rf"\b{computer.name}\b", finding["what"])]
        output = club.volunteer.follow(finding, "all later changes of its data", "--yes", on=computer)
        club.log(output)
        club.probes["postgresql"].accept_loss(updated, time.monotonic())


def mistaken_deletion(club):
    """The member needs no operator. These are the requests of the console's trash."""
    with club.event("mistaken deletion"):
        s3 = club.world.s3(club.content.log_in(club.rng.choice(club.content.members)))
        s3.create_bucket(Bucket="minutes")
        s3.put_bucket_versioning(Bucket="minutes", VersioningConfiguration={"Status": "Enabled"})
        files = {f"meetings/{number}": bytes_of(70 * KIB, number) for number in range(20)}
        for key, body in files.items():
            s3.put_object(Bucket="minutes", Key=key, Body=body)
        s3.delete_objects(Bucket="minutes", Delete={"Objects": [{"Key": key} for key in files]})
        assert s3.list_objects_v2(Bucket="minutes")["KeyCount"] == 0
        for marker in s3.list_object_versions(Bucket="minutes")["DeleteMarkers"]:
            s3.delete_object(Bucket="minutes", Key=marker["Key"], VersionId=marker["VersionId"])
        assert {key: s3.get_object(Bucket="minutes", Key=key)["Body"].read() for key in files} == files


def expiring_certificate(club):
    """The certificate authority refuses a renewal, which a command starts early."""
    with club.event("expiring certificate") as alert:
        world, old = club.world, club.world.certificate_serial(0)
        world.authority.refuse = lambda _order: (500, "serverInternal", {})
        world[0].trousseau("certificate", "renew", f"*.{DOMAIN}", within=300)
        finding = alert("The certificate of .* expires")
        world.authority.refuse = lambda _order: None
        club.volunteer.follow(finding, "The next attempt")
        homes = range(len(world.routers))
        club.volunteer.wait(lambda: old not in map(world.certificate_serial, homes), "all have the new certificate")


def changing_addresses(club):
    with club.event("changing addresses"):
        club.world.sites[club.world.BEHIND_CARRIER].change_address("9.9.0.105")
        for router in club.rng.sample(list(club.world.routers.values()), len(club.world.routers)):
            router.restart(f"9.9.0.{100 + router.number}")
            club.wait_for_records()
            club.wait_for_clients()


def rolling_upgrade(club):
    """To a new file of the same release, because earlier ones cannot run the recipes."""
    with club.event("rolling upgrade"):
        old = {computer: computer.pid("init") for computer in club.world}
        for computer in club.world:
            computer.install_program()
        club.volunteer.run("cluster", "upgrade")

        def has_finished():
            status = club.volunteer.status()
            return status and not status.keys() & {"upgrade", "rolling_restart"}

        club.volunteer.wait(has_finished, "the upgrade has finished")
        assert [computer.name for computer, pid in old.items() if computer.pid("init") == pid] == []


def quiet_time(club, seconds):
    """Begins after the alerts of earlier events. That about a failover can be two minutes late."""
    failovers = [one["last_failover"] for one in club.volunteer.placement() if one["last_failover"]]
    time.sleep(max([0, *(at_ms / 1000 + FAILOVER_ALERT_S - time.time() for _node, at_ms in failovers)]))
    club.volunteer.wait(lambda: club.world.alerts[-1]["safe"], 'the last message is "All clear"')
    with club.event("quiet time"):
        before = len(club.world.alerts)
        time.sleep(seconds)
        raised = [finding["what"] for alert in club.world.alerts[before:] for finding in alert["new"]]
        club.expect(not raised, f"alerts without an event: {raised}")


def loss_of_everything(club):
    """`backup now` stands for the last night's backup."""
    volunteer, saved = club.volunteer, time.monotonic()
    volunteer.back_up()
    with club.event("loss of everything", may_stop=club.probes):
        computers = club.world.homes
        club.world.cut_power(computers)
        for computer in computers:
            computer.end()
        club.world.restart_routers(computers)
        for probe in club.probes.values():
            probe.accept_loss(saved, time.monotonic())
        volunteer.form_cluster()
        volunteer.restore_backup()
        volunteer.apply()
        plan = volunteer.run("plan", volunteer.directory, "--secrets", volunteer.secrets)
        club.expect("Changes:" not in plan, f"the new cluster differs from its directory: {plan}")
