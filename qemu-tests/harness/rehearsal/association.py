"""The installed association with its clients, and what must hold after each event."""

import shutil
import time
from collections import Counter
from contextlib import contextmanager
from importlib import import_module

from outside import DOMAIN
from samples import MIB

from .content import Content
from .probes import Probe, S3Client, Visitor
from .volunteer import Volunteer
from .world import World

FAILOVER_S = 30
DNS_UPDATE_S = 60


class Association:
    def __init__(self, stack, directory, rng, log):
        self.stack, self.directory, self.rng, self.log = stack, directory, rng, log
        self.world = World(stack)
        self.volunteer = Volunteer(self.world, directory, log)
        self.probes, self.start_times = {}, Counter()
        self.events = []
        """The name, start and end of each."""
        self.faults = []
        """Broken promises that do not keep the later events from running."""

    def expect(self, condition, fault):
        if not condition:
            self.log(f"FAULT: {fault}")
            self.faults.append(fault)

    def install(self, recipes):
        self.volunteer.write_directory(recipes)
        self.volunteer.form_cluster()
        self.volunteer.apply()
        nodes = [one["node"] for one in self.volunteer.placement()]
        self.expect(len(set(nodes)) == len(recipes), f"the applications share nodes: {nodes}")
        self.wait_for_records()

    def move_in(self, size):
        self.content = Content(self.world, size)
        (members := self.directory / "members.ldif").write_text(self.content.ldif())
        self.volunteer.run("user", "import", members)
        self.content.create()
        self.add_probe("S3", S3Client(self.world), 1)
        self.add_probe("sites", Visitor(self.content), 1)

    def add_probe(self, name, client, interval):
        self.probes[name] = self.stack.enter_context(Probe(client, interval))
        self.wait_for_clients([name])

    def use_application(self, name):
        """A member logs in. The pause at a restart is the application's own start time."""
        client, member = import_module(f"recipes.{name}").Client(self.world), self.rng.choice(self.content.members)
        client.log_in(member, self.content.log_in(member))
        self.add_probe(name, client, 3)
        start = time.monotonic()
        self.volunteer.run("app", "restart", name)
        self.wait_for_clients([name])
        self.start_times[name] = self.probes[name].longest_pause(start, time.monotonic())
        self.log(f"{name} starts in {self.start_times[name]:.0f} s")

    def wait_for_clients(self, names=None):
        now = time.monotonic()
        for name in names or self.probes:
            try:
                self.volunteer.wait(lambda name=name: self.probes[name].has_succeeded_since(now), f"{name} responds")
            except AssertionError as failure:
                failure.add_note(f"the client's last errors: {self.probes[name].errors[-3:]}")
                raise

    def wait_for_records(self):
        routers = self.world.routers.values()

        def are_current():
            addresses = self.world.public_addresses()
            is_open = all(("tcp", 443) in one.mappings() for one in routers if one.public in addresses)
            return is_open and self.world.internet.records("console") == addresses

        self.volunteer.wait(are_current, f"*.{DOMAIN} points to exactly {self.world.public_addresses()}")
        self.world.lost_addresses.clear()

    def check_address_of(self, lost):
        """A lost computer keeps its router's ports until they expire, so DNS must omit its home."""
        router, start = self.world.routers.get(lost.zone), time.monotonic()
        if router and router.forwards_clients_to(lost):
            self.world.lost_addresses.add(address := router.public)
            others = self.world.surviving_addresses()
            self.volunteer.wait(lambda: self.world.internet.records("console") == others, f"{address} leaves DNS")
            seconds = time.monotonic() - start
            self.log(result := f"{address} has left DNS after {seconds:.0f} s")
            self.expect(seconds <= DNS_UPDATE_S, result)

    @contextmanager
    def event(self, name, may_stop=()):
        """Yields a function that waits for a new alert. `may_stop` lists services."""
        self.log(f"== {name}")
        start, alerts, sent = time.monotonic(), len(self.world.alerts), self.world.bytes_sent()
        yield lambda pattern: self.volunteer.wait_for_alert(pattern, alerts)
        self.wait_for_clients()
        self.volunteer.wait_until_all_clear()
        self.wait_for_records()
        self.events.append((name, start, end := time.monotonic()))

        pauses = {service: probe.longest_pause(start, end) for service, probe in self.probes.items()}
        self.log(
            f"{name}: {end - start:.0f} s, {(self.world.bytes_sent() - sent) / 1e6:.0f} MB sent; longest pauses: "
            + ", ".join(f"{service} {seconds:.0f} s" for service, seconds in pauses.items())
        )
        for service, seconds in pauses.items():
            limit = FAILOVER_S + self.start_times[service]
            is_allowed = service in may_stop or seconds <= limit
            self.expect(is_allowed, f"{name}: {service} has paused for {seconds:.0f} s, more than {limit:.0f} s")

    def check_data(self):
        for service, probe in self.probes.items():
            lost = probe.lost()
            self.expect(not lost, f"{service} has lost {len(lost)} acknowledged writes, first {lost[:5]}")
            self.log(f"{service}: {len(probe.acknowledged)} acknowledged requests, {len(lost)} lost")
        self.content.check(self.rng)

    def usage(self):
        """The totals of all nodes."""
        totals = Counter()
        for computer in self.world:
            for row in computer.run_json("metrics"):
                totals[row["metric"]] += row["value"] or 0
        return {
            "memory in MiB": totals["memory_proportional_bytes"] // MIB,
            "descriptors": totals["descriptors"],
            "disk space in MiB": sum(shutil.disk_usage(computer.disk.path).used for computer in self.world) // MIB,
        }
