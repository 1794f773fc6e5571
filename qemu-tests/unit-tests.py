#!/usr/bin/env python3
"""Like `cargo test --workspace`, plus lints and the ignored tests, which need root or extra
packages. Runs two test programs at a time, since they often wait."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

TEST_OPTIONS = ["--quiet", "--include-ignored", "--skip=cost_per_operation"]  # That one is a measurement.
TIME_LIMIT = "20m"


def passes(built):
    crate = Path(built["manifest_path"]).parent
    command = ["timeout", "--verbose", "--foreground", TIME_LIMIT, built["executable"], *TEST_OPTIONS]
    done = subprocess.run(command, cwd=crate, capture_output=True, errors="replace")
    output = done.stderr + done.stdout if done.returncode else done.stdout.strip().rpartition("\n")[2]
    print(f"{crate.name} {built['target']['name']}: {output}", flush=True)
    return done.returncode == 0


options = ["--quiet", "--no-run", "--workspace", "--all-targets", "--message-format=json-render-diagnostics"]
messages = subprocess.check_output([Path(__file__).with_name("linting-cargo"), "test", *options]).splitlines()
programs = [one for one in map(json.loads, messages) if one.get("executable") and one["profile"]["test"]]
with ThreadPoolExecutor(2) as pool:
    passed = sum(pool.map(passes, programs))
print(f"{passed} of {len(programs)} test programs have passed")
sys.exit(not 0 < passed == len(programs))
