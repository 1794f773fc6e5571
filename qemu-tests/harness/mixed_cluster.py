"""A cluster whose nodes run different releases."""

from contextlib import contextmanager

from cluster import Cluster
from home import Home, wait_until

RECOVERY_TIMEOUT = 180


class MixedCluster(Cluster):
    """A cluster whose nodes run the programs `builds`, in this order."""

    def __init__(self, builds):
        super().__init__()
        self.builds = builds
        self.restarting = set()

    def new_home(self):
        return Home(built=self.builds[len(self.homes)])

    @contextmanager
    def without(self, home):
        """During the `with` block, clients avoid this node, which is about to restart."""
        self.restarting.add(home)
        try:
            yield
        finally:
            self.restarting.discard(home)

    def wait_until_each_reports(self, **expected):
        """Waits until the `status` of every node shows the values `expected` for all nodes."""
        def reported(home):
            return [{name: node[name] for name in expected} for node in home.cluster_status()["nodes"]]

        for home in self:
            wait_until(
                lambda: reported(home) == [expected] * len(self),
                RECOVERY_TIMEOUT,
                lambda: f"{home.name} reports {expected} for all nodes, instead of {reported(home)}",
            )

    def wait_until_caught_up(self):
        """Waits until all nodes are alive, and the replicas that are missing now have been made.

        The `behind` counter cannot show this while clients delete. Release 0.1 collects garbage at
        different times than its peers, and counts the difference as missing blocks.
        """
        self.wait_until_each_reports(state="alive")
        for home in self:
            missing = home.pending_copies()
            wait_until(lambda: not missing & home.pending_copies(), RECOVERY_TIMEOUT, f"{home.name} has caught up")
