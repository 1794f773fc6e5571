"""The operator: installs the association, then does only what `status` and the alerts advise."""

import json
import os
import re
import shlex
import shutil
import subprocess
import time
from importlib import import_module

from home import REPOSITORY, wait_until
from internet import KEY, SERVERS
from outside import DOMAIN
from scheduled_backups import PASSPHRASE

EXAMPLE = REPOSITORY / "docs/examples/association"
ARCHIVIST = {"access_key": "GKarchivist", "secret_key": "the-secret-of-the-archivist"}
PATIENCE = 900
"""Seconds that the operator waits for the cluster."""
POLL_INTERVAL = 5
TRANSFER_TIMEOUT = 4 * 3600
BACKUP_TIMEOUT = 3600


class Volunteer:
    def __init__(self, world, directory, log):
        self.world, self.log = world, log
        self.directory, self.secrets = directory / "association", directory / "secrets.toml"

    def run(self, *args, on=None):
        """Runs a command that must succeed, and returns its output."""
        computer = on or self.world[0]
        self.log(f"{computer.name}$ trousseau {shlex.join(map(str, args))}")
        done = subprocess.run(
            [*computer.inside, computer.program, "--data", computer.data, *args],
            env=os.environ | (self.world.backups.aws_variables if args[0] == "backup" else {}),
            stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TRANSFER_TIMEOUT,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    # The installation.

    def write_directory(self, recipes):
        """Copies the example, with the names of this internet, and archives as the images."""
        shutil.copytree(EXAMPLE, self.directory)
        text, backups = (EXAMPLE / "cluster.toml").read_text(), self.world.backups
        for old, new in {
            "example.org": DOMAIN, "ns1.example.net": SERVERS, "https://s3.example.net": backups.url,
            "[settings.https]": f'[settings.https]\nacme = "{self.world.authority.options[1]}"',
            "[app.postgresql]": '[app.postgresql]\nlisten = ["0.0.0.0:5432"]',
        }.items():
            text = text.replace(old, new)

        def with_images(table):
            if (name := table[1]) not in recipes:
                return ""
            (files := self.directory / "apps" / name).mkdir(parents=True)
            images = import_module(f"recipes.{name}").images()
            for image in images:
                (files / image.name).symlink_to(image)
            return f"{table[0]}sources = {json.dumps([image.name for image in images])}\n"

        (self.directory / "cluster.toml").write_text(re.sub(r"\[app\.(\w+)\]\n(?:.+\n)+", with_images, text))
        secrets = {
            "alerts-url": self.world.alerts_url, "dns-key": KEY, "archivist-key": ARCHIVIST["secret_key"],
            "backup-access-key": backups.ready["access_key"], "backup-secret-key": backups.ready["secret_key"],
            "backup-passphrase": PASSPHRASE,
        }
        self.secrets.write_text("".join(f'{name} = "{value}"\n' for name, value in secrets.items()))

    def form_cluster(self):
        for zone in self.world.ZONES:
            self.world.buy_computer(zone)
        self.world.founder = self.world[0]
        self.world.apply_layout(3, PATIENCE)

    def apply(self):
        self.run("apply", self.directory, "--secrets", self.secrets, "--yes")

    def back_up(self):
        """The node in the slow home may make the backup, and needs 14 minutes per GB."""
        start_ms = time.time() * 1000
        self.run("backup", "now")
        self.wait(
            lambda: (self.status().get("backup_last_success_ms") or 0) > start_ms, "the backup succeeds", BACKUP_TIMEOUT
        )

    def restore_backup(self):
        (passphrase := self.secrets.with_name("passphrase")).write_text(PASSPHRASE)
        self.run("backup", "restore", "s3://backups/association", "--passphrase-file", passphrase)

    # The cluster's advice.

    def status(self):
        return json.loads(self.world[0].trousseau("status", "--json").stdout or "{}")

    def placement(self):
        return self.world[0].run_json("placement")["applications"]

    def wait(self, condition, what, within=PATIENCE):
        return wait_until(
            condition, within, lambda: f"{what}\n{self.world[0].trousseau('status').stdout}", POLL_INTERVAL
        )

    def wait_for_alert(self, pattern, after):
        """The first matching finding among the alerts that follow the first `after` ones."""
        def received():
            findings = (finding for alert in self.world.alerts[after:] for finding in alert["new"])
            return next((finding for finding in findings if re.search(pattern, finding["what"])), None)

        finding = self.wait(received, f"an alert matches {pattern!r}")
        self.log(f"alert: {finding['what']} -> {finding['do']}")
        return finding

    def wait_for_finding(self, kind):
        def shown():
            findings = self.status().get("cluster", {}).get("findings", [])
            return next((finding for finding in findings if finding["kind"] == kind), None)

        return self.wait(shown, f"status reports {kind}")

    def follow(self, finding, choice, *more, on=None):
        """Runs the commands of the advice from `choice` to the next alternative or sentence."""
        _, found, rest = finding["do"].partition(choice)
        commands = re.findall("`trousseau (.*?)`", re.split(r"; or |\. [A-Z]", rest)[0])
        assert found and commands, f"no command follows {choice!r}: {finding}"
        return "".join(self.run(*shlex.split(command), *more, on=on) for command in commands)

    def open_alerts(self):
        """According to the last message."""
        for alert in self.world.alerts[-1:]:
            yield from (finding["what"] for finding in alert["new"])
            yield from re.findall("Still open: (.*)", alert["text"])

    def wait_until_all_clear(self):
        def is_clear():
            status = self.status()
            cluster = status.get("cluster", {})
            return cluster.get("state") == "safe" and cluster["done"] and not status.get("offline")

        self.wait(is_clear, "the cluster is safe")
        # The alert about a failover ends after five minutes; the quiet time checks that.
        self.wait(lambda: all("failed over" in what for what in self.open_alerts()), "the alerts are resolved")
