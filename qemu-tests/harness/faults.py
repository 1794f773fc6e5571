"""Temporary node faults, chosen at random from a seed. Processes, nodes and zones are killed or
stopped, and return in any order; links between nodes are cut, slow or lossy. None of these faults
damages a disk, so they can all be combined. For disk damage, see disk_faults.py."""

import os
import signal
import subprocess
import time
from contextlib import suppress

PROCESSES = ["init", "membership", "bus", "orchestrator", "block-store", "metadata", "s3-frontend", "console", "relay"]


KINDS = ["kill", "stop", "wires"]
PAUSE_MAX_S = 60
"""The longest time for which a process is stopped."""


class Faults:
    """Injects faults of these `kinds` into `homes`, and repairs all of them at the end.
    `print_line` is called with a log line for each fault."""

    def __init__(self, homes, rng, print_line, kinds=KINDS):
        self.homes, self.rng, self.print_line, self.kinds = homes, rng, print_line, kinds
        self.stopped = {}  # pid → when it resumes.
        self.since = {}  # Node number → time at which it was cut off.
        self.begin = time.monotonic()
        self.down = set()
        self.zones = {}
        for number, home in enumerate(homes):
            zone = home.arguments[home.arguments.index("--zone") + 1]
            self.zones.setdefault(zone, []).append(number)

    def run(self, seconds):
        """Injects faults for `seconds`. The last of them are still active afterwards."""
        deadline = time.monotonic() + seconds
        by_kind = {
            "kill": [(self.kill_process, 8), (self.kill_node, 4), (self.kill_zone, 2), (self.kill_all, 1)],
            "stop": [(self.stop_process, 6)],
            "wires": [(self.cut_off, 4), (self.cut_one_way, 4), (self.slow, 3), (self.lossy, 3), (self.heal, 6)],
        }
        faults = [(self.restart_some, 10)] + [fault for kind in KINDS if kind in self.kinds for fault in by_kind[kind]]
        while (remaining := deadline - time.monotonic()) > 0:
            (fault,) = self.rng.choices([fault for fault, _ in faults], [weight for _, weight in faults])
            fault()
            self.resume_processes()
            self.record_unreachable()
            time.sleep(min(remaining, self.rng.uniform(0.2, 2)))

    def log(self, message):
        self.print_line(f"{time.monotonic() - self.begin:6.2f} s: {message}")

    def running_nodes(self):
        """The numbers of the running nodes. Fails if a node has exited unexpectedly."""
        for number, home in enumerate(self.homes):
            assert number in self.down or home.launcher.poll() is None, (
                f"n{number} exited unexpectedly:\n{home.log()[-3000:]}"
            )
        return [number for number in range(len(self.homes)) if number not in self.down]

    def record_unreachable(self):
        """Records when each node became unreachable, for tests that check `status`."""
        for number, _ in enumerate(self.homes):
            if number in self.down or self.homes.is_cut_off(number):
                self.since.setdefault(number, time.monotonic())
            else:
                self.since.pop(number, None)

    # Processes and nodes.

    def kill_process(self):
        if not self.running_nodes():
            return
        number, name = self.rng.choice(self.running_nodes()), self.rng.choice(PROCESSES)
        home = self.homes[number]
        # The node may refuse the request or time out now; in that case nothing is killed.
        with suppress(subprocess.TimeoutExpired, ProcessLookupError):
            pid = home.processes(within=3).get(name)
            if pid:
                os.kill(pid, signal.SIGKILL)
                self.log(f"n{number}: {name} is killed")
                if name == "init":
                    # The node exits when its init does.
                    home.kill_tree()
                    self.down.add(number)

    def stop_process(self):
        """Sends SIGSTOP, as if the machine were overloaded: the process is alive, and later
        completes what it was about to do."""
        if not self.running_nodes():
            return
        number, name = self.rng.choice(self.running_nodes()), self.rng.choice(PROCESSES)
        seconds = min(self.rng.choice([0.5, 3, 10, PAUSE_MAX_S]), PAUSE_MAX_S)
        with suppress(subprocess.TimeoutExpired, ProcessLookupError):
            pid = self.homes[number].processes(within=3).get(name)
            if pid:
                os.kill(pid, signal.SIGSTOP)
                self.stopped[pid] = time.monotonic() + seconds
                self.log(f"n{number}: {name} is stopped for {seconds} s")

    def resume_processes(self, force=False):
        """Resumes the processes whose pause has elapsed."""
        for pid, until in list(self.stopped.items()):
            if force or until <= time.monotonic():
                del self.stopped[pid]
                with suppress(ProcessLookupError):  # Its supervisor has killed it after a timeout.
                    os.kill(pid, signal.SIGCONT)

    def kill(self, numbers):
        for number in numbers:
            self.homes[number].launcher.kill()
        for number in numbers:
            self.homes[number].kill_tree()
        self.down |= set(numbers)

    def kill_node(self):
        if self.running_nodes():
            number = self.rng.choice(self.running_nodes())
            self.log(f"n{number} is killed")
            self.kill([number])

    def kill_zone(self):
        zone = self.rng.choice(sorted(self.zones))
        numbers = [number for number in self.zones[zone] if number not in self.down]
        self.log(f"zone {zone} is killed: {numbers}")
        self.kill(numbers)

    def kill_all(self):
        self.log("all are killed")
        self.kill(self.running_nodes())

    def restart_some(self):
        """Usually restarts all nodes: a cluster without a majority makes no progress, so it reveals
        no bugs."""
        numbers = sorted(self.down)
        self.rng.shuffle(numbers)
        if numbers and self.rng.random() < 0.3:
            numbers = numbers[:1]
        self.restart(numbers)

    def restart(self, numbers):
        for number in numbers:
            self.homes[number].run(await_ready=False)
            self.down.discard(number)
        if numbers:
            self.log(f"started: {', '.join(f'n{number}' for number in numbers)}")

    # Links between nodes.

    def random_node(self):
        return self.rng.randrange(len(self.homes))

    def cut_off(self):
        number = self.random_node()
        self.log(f"n{number} is cut off")
        self.homes.cut_off([number])

    def cut_one_way(self):
        source, target = self.rng.sample(range(len(self.homes)), 2)
        self.log(f"n{target} receives nothing from n{source}")
        self.homes.fault(source, target, cut=True)

    def slow(self):
        delay = self.rng.choice([0.005, 0.05, 0.3])
        self.log(f"all packets are delayed by {delay} s or slightly more")
        self.homes.fault_everywhere(delay=delay, jitter=delay / 2)

    def lossy(self):
        source, target = self.rng.sample(range(len(self.homes)), 2)
        loss, duplicates = self.rng.uniform(0, 0.2), self.rng.uniform(0, 0.2)
        self.log(f"from n{source} to n{target} {loss:.0%} are lost and {duplicates:.0%} are duplicated")
        self.homes.fault(source, target, loss=loss, twice=duplicates, delay=0.002)

    def heal(self):
        self.log("all links work")
        self.homes.heal()

    def end(self):
        """Repairs all links, resumes all processes and restarts all nodes, in random order."""
        self.heal()
        self.resume_processes(force=True)
        self.running_nodes()
        self.restart_some()
        self.restart(sorted(self.down))
        self.record_unreachable()
