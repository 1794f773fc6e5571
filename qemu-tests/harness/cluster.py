"""Several real nodes that form one cluster, each with its own process tree.

    with Cluster.of(3) as cluster:
        cluster[0].put("hello", b"bytes")
        cluster[1].kill_tree()
        assert cluster[2].get("hello") == b"bytes"
"""

import itertools
import threading

from home import Home, wait_until
from ports import free_port

MEMBERSHIP_TIMEOUT = 120
"""Seconds allowed for all nodes to discover each other."""
REPLICATION_TIMEOUT = 60
"""Seconds allowed for all replicas to be in place."""
SHARDS = 8
"""The number of metadata shards in every cluster."""


class Cluster:
    """Nodes `n0`, `n1`, …, each a `Home` in its own zone (`z0`, `z1`, …), with `copies` replicas of
    each block."""

    @classmethod
    def of(cls, nodes, copies=None, zones=None, **kwargs):
        cluster = cls(**kwargs)
        try:
            for number in range(nodes):
                cluster.add(zone=f"z{number % (zones or nodes)}")
            if nodes > 1:
                cluster.apply_layout(copies or min(3, nodes))
        except BaseException:
            cluster.end()
            raise
        return cluster

    def __init__(self):
        self.homes = []

    def add(self, zone, data=None, **options):
        """Starts one more node, invited by the first, and returns it when it is ready. `data` is an
        existing data directory to use. An option whose value is a list is passed once per
        element."""
        name = f"n{len(self.homes)}"
        home = self.new_home()
        home.data = data or home.data
        flags = {"name": name, "zone": zone, "mesh": self.mesh(), **options}
        if self.homes and "join" not in flags:
            flags["join"] = self.invitation()
        home.name = name
        for key, value in flags.items():
            values = value if isinstance(value, list) else [value]
            home.arguments += [arg for element in values for arg in (f"--{key}", str(element))]
        self.homes.append(home)
        home.run()
        self.set_client(home)
        return home

    def new_home(self):
        """Creates the next node without starting it."""
        return Home()

    def mesh(self):
        """The address at which the other nodes will reach the next node."""
        return f"127.0.0.1:{free_port()}"

    def set_client(self, home):
        """Gives the node a client with the first node's key, which all nodes share. It retries
        requests that are refused temporarily, as clients do by default."""
        home._s3 = home.client(self.homes[0].ready, retries={"total_max_attempts": 8, "mode": "standard"})

    def restart(self, number):
        """Restarts a node that was killed. Its arguments are the same, so it passes its used join
        token again, which has no effect."""
        home = self.homes[number]
        home.run()
        self.set_client(home)
        return home

    def invitation(self):
        """A join token from the first node."""
        return self.homes[0].invitation(MEMBERSHIP_TIMEOUT)

    def assign(self, home, within=MEMBERSHIP_TIMEOUT):
        """Gives a node a role in the next layout, as soon as the cluster knows the node."""
        wait_until(
            lambda: self.homes[0].trousseau("layout", "assign", home.name).returncode == 0,
            within,
            f"{home.name} gets a role",
        )

    def apply_layout(self, copies, within=MEMBERSHIP_TIMEOUT):
        """Applies a layout with `copies` replicas of each block on all nodes."""
        first = self.homes[0]
        for home in self.homes:
            wait_until(
                lambda: home.name in [item["name"] for item in first.run_json("members")],
                MEMBERSHIP_TIMEOUT,
                f"{home.name} is known",
            )
            self.assign(home)
        for args in (("layout", "copies", str(copies)), ("layout", "apply")):
            result = first.trousseau(*args)
            assert result.returncode == 0, result.stderr
        # Until the move is done, each block also needs a replica on the first node, and that node
        # is the only voter in each shard.
        wait_until(lambda: first.cluster_status()["done"], within, "blocks and voters are in place")

    def wait_until_replicated(self, within=REPLICATION_TIMEOUT):
        wait_until(lambda: not any(home.pending_copies() for home in self.homes), within, "no replica is missing")

    def wait_until_replicas_match(self, within=REPLICATION_TIMEOUT):
        """Waits until every node has every block and no replica is missing; returns the names of
        the blocks."""
        self.wait_until_replicated(within)
        wait_until(
            lambda: len({frozenset(home.blocks()) for home in self.homes}) == 1,
            within,
            lambda: f"all nodes have the same blocks\n{self.describe_differences()}",
        )
        return set(self.homes[0].blocks())

    def describe_differences(self):
        """One line for each block that only some nodes have."""
        stored = {home.name: {path.parent.name + name for name, path in home.blocks().items()} for home in self.homes}
        lines = []
        for block in sorted(set().union(*stored.values())):
            holders = [node for node, blocks in stored.items() if block in blocks]
            if missing := [node for node in stored if node not in holders]:
                lines.append(f"{block}: on {', '.join(holders)}; missing on {', '.join(missing)}")
        return "\n".join(lines)

    def __getitem__(self, number):
        return self.homes[number]

    def __len__(self):
        return len(self.homes)

    def __iter__(self):
        return iter(self.homes)

    def end(self):
        for home in self.homes:
            home.end()

    def __enter__(self):
        return self

    def __exit__(self, *failure):
        for home in self.homes:
            home.__exit__(*failure)


class Writers:
    """Several clients in the background. Each calls `write(number, iteration)` in a loop until the
    `with` block ends, with `pause` seconds between the calls.

    A client stops when a call fails, and then the `with` block fails on exit.
    """

    def __init__(self, count, write, pause=0):
        self.write, self.pause = write, pause
        self.stopped, self.failures = threading.Event(), []
        self.done = [0] * count  # Calls per client.
        self.threads = [threading.Thread(target=self.work, args=(number,)) for number in range(count)]

    def work(self, number):
        try:
            for iteration in itertools.count():
                if self.stopped.wait(self.pause if iteration else 0):
                    return
                self.write(number, iteration)
                self.done[number] += 1
        except BaseException as failure:  # A thread must not end silently.
            self.failures.append(failure)

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *failure):
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        if self.failures:
            # An exception from the `with` block takes precedence over this one.
            raise BaseExceptionGroup("writers failed", self.failures)


class Sites(Cluster):
    """A cluster whose nodes also serve web sites."""

    def new_home(self):
        return Home(web_domains=[])
