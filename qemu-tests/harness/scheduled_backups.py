"""The section [backup] of node.toml, and its results."""

import json
import os
import subprocess

from home import wait_until

PASSPHRASE = "correct horse battery"


def backup_section(**keys):
    """The text of [backup]. The backups are encrypted with PASSPHRASE."""
    keys = {"passphrase": PASSPHRASE} | keys
    return "[backup]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


def bucket_keys(store, bucket, endpoint=None):
    """The keys of [backup] for a bucket of the node `store`."""
    return {
        "target": f"s3://{bucket}/attic", "endpoint": endpoint or f"http://127.0.0.1:{store.port}",
        "access_key": store.ready["access_key"], "secret_key": store.ready["secret_key"],
    }


def read_target(store, directory, *args, inside=(), node=None):
    """Runs a command that reads a target, on `node` or else on `store`. Returns its JSON output."""
    (directory / "passphrase").write_text(f"{PASSPHRASE}\n")
    data = (node or store).data
    command = [*inside, store.program, "--data", data, *args, "--passphrase-file", directory / "passphrase"]
    done = subprocess.run([*command, "--json"], env=os.environ | store.aws_variables, capture_output=True, timeout=60)
    assert done.returncode == 0, done
    return json.loads(done.stdout)


def wait_for_backup(home, field="backup_last_success_ms", within=60):
    """Waits until no backup runs and this field of `status` has a value. Returns the status."""
    def finished():
        status = home.run_json("status")
        return status.get(field) and not status["backup_running"] and status

    return wait_until(finished, within, lambda: f"{field} is set: {home.trousseau('status').stdout}")
