"""Scripts, node.toml and manifests that were written for a released program work with this one.

Both programs run the same commands, and each response must have every field that the released
program returns.
"""

import hashlib
import json
import re
import subprocess
import time
from pathlib import Path

import pytest

from console import console_options
from guests import cached
from home import REPOSITORY, Home, program, wait_until
from ports import free_port
from replicated import shell_image
from stored import RELEASE_0_1, RELEASE_0_2, RELEASE_0_3, RELEASED, RELEASES, commit_of, released_program

POLICY = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}
SCRIPT = """\
status
members
services
caps
caps --can web block-store
caps --can web network
fds metadata
logs --service init --lines 2
metrics
trace metadata --seconds 1
shards
sweep
lifecycle
invite --for 1h
bucket create photos
bucket alias add photos pictures
bucket quota photos --max-size 1GB --max-objects 10
bucket website photos --index index.html --error 404.html --public
bucket info photos
bucket list
bucket alias remove photos pictures
bucket quota photos --none
bucket website photos --none
key create app --create-buckets
key allow KEY --bucket photos --read --write --owner
key deny KEY --bucket photos --owner
key policy KEY --file POLICY
key policy KEY
key list
key policy KEY --none
key delete KEY
bucket delete photos
layout revert
layout copies 2
layout assign cellar --zone valley --capacity 1GB
layout assign attic --zone hill --capacity 1GB
layout preview
layout
layout apply --version VERSION
layout show
layout remove cellar
node drain cellar
node undrain cellar
node revoke cellar
restart web
"""
ADDED_BY_0_2 = """\
bucket create album
bucket public album on
bucket public album off
bucket log album on
bucket key add album phone --write
bucket key list album
bucket key remove album phone
key create operator
key role operator inspect
explain album/absent
kms create first
kms rotate first
kms list
snapshot create album --name then --for 1d
snapshot list album
snapshot restore album then --prefix holidays/
snapshot delete album then
function allow album --memory 32 --seconds 5
function list album
function deny album
certificate list
note text
logs --audit --lines 2
logs --requests --lines 2
metrics --history hour
first-key
backup TARGET
backup TARGET --bucket album --keep 2
backup list TARGET
backup check TARGET
restore TARGET --bucket album --as copy
"""
"""These run first, because SCRIPT ends with a cluster that has lost a node."""
ADDED_BY_0_3 = """\
overview
alerts show
config show
disk list
user invite writer --quota 50MB
user invite reader
user quota writer 2GB
user role writer inspect
user key create writer laptop
user key list writer
user session list writer
user session end writer --all
user suspend writer
user resume writer
group create board
group add board reader
group list
bucket create minutes
bucket owner minutes writer
bucket share minutes --group board --read --write
bucket share minutes --user reader --read
bucket shares minutes
bucket list --details --search min
user info writer
user list --search wri --limit 50
key list --search root --limit 50
site deploy FILES --site blog
site deploy FILES --site blog --preview 7d
site deploy OTHER_FILES --site blog
site list --site blog
site rollback --site blog
site prune --site blog --keep 1
site password --site blog --none
domain list --site blog
install IMAGE --name wiki --site wiki --dry-run
install IMAGE --name wiki --site wiki --replicated --disk 128 --yes
apps
backup --server wiki
restore wiki --at now --yes
update wiki --yes
volume grow wiki --disk 256
backup TARGET --keep 5
restore TARGET --dry-run
restore TARGET --bucket minutes --with-keys
uninstall wiki
volume delete wiki --yes
bucket unshare minutes --user reader
group remove board reader
group delete board
user key delete writer laptop
user delete reader
"""
SCRIPTS = {RELEASE_0_1: SCRIPT, RELEASE_0_2: ADDED_BY_0_2 + SCRIPT, RELEASE_0_3: ADDED_BY_0_3 + ADDED_BY_0_2 + SCRIPT}
PLACEHOLDERS = {"key create app --create-buckets": ("KEY", "access_key"), "layout": ("VERSION", "version")}
"""Command → a placeholder in later commands, and the response field that replaces it."""
REFUSED = ["bucket info absent", "node leave absent --force", "bucket quota", "frobnicate"]


def differences(released, current, path):
    """The paths at which `current` is missing a field of `released`, or has a different type. Each
    element of a list is compared with the most similar element of the other list."""
    if released is None or current is None:
        return []
    if type(released) is not type(current) and {type(released), type(current)} != {int, float}:
        return [f"{path}: {current!r} instead of a value like {released!r}"]
    if isinstance(released, dict):
        absent = [f"{path}.{key}: absent" for key in released if key not in current]
        common = [key for key in released if key in current]
        return absent + [item for key in common for item in differences(released[key], current[key], f"{path}.{key}")]
    if isinstance(released, list) and current:
        nearest = [min((differences(old, new, f"{path}[]") for new in current), key=len) for old in released]
        return sorted({item for found in nearest for item in found})
    return []


def files_in(directory):
    """Placeholder → a file or directory that the scripts use."""
    paths = {word: directory / word.lower() for word in ("POLICY", "TARGET", "FILES", "OTHER_FILES")}
    for word in "FILES", "OTHER_FILES":
        paths[word].mkdir(parents=True)
        (paths[word] / "index.html").write_text(word)
    paths["POLICY"].write_text(json.dumps(POLICY))
    return paths | {"IMAGE": shell_image(directory / "image.tar")}


def complete_report(home, command):
    """The output of `status` or `overview`, unless a check has timed out."""
    report = home.run_json(command)
    is_unknown = isinstance(report.get("cluster"), dict) and "unknown" in report["cluster"]
    return not report.get("incomplete") and not is_unknown and report


def run_script(script, built, directory):
    """Command → exit status and output, on a node that was started with every released flag."""
    values = files_in(directory)
    options = ["--name", "attic", "--zone", "home", "--capacity", "2GB", "--copies", "1"]
    options += ["--ssh", f"127.0.0.1:{free_port()}", "--gossip", f"127.0.0.1:{free_port()}"]
    options += ["--webhook", f"orders=http://user:password@127.0.0.1:{free_port()}/events"]
    options += console_options() if "user invite" in script else []  # Release 0.1 has no console.
    with (
        Home.start(built=built, web_domains=["web.example.org"], mesh=True, options=options) as home,
        Home.start(built=built, mesh=True, options=["--name", "cellar", "--join", home.invitation()]),
    ):
        wait_until(lambda: "cellar" in home.trousseau("layout", "assign", "cellar").stdout, 60, "it has joined")
        outputs = {"up": (0, home.ready)}
        for line in script.splitlines() + REFUSED:
            if line in ("status", "overview"):
                outputs[line] = 0, wait_until(lambda: complete_report(home, line), 60, f"`{line}` is complete")
                continue
            result = home.trousseau(*(values.get(word, word) for word in line.split()), "--json", within=300)
            assert result.stdout or line in REFUSED, f"{built} {line}: {result.stderr}"
            outputs[line] = result.returncode, json.loads(result.stdout or "null")
            if line in PLACEHOLDERS:
                word, field = PLACEHOLDERS[line]
                values[word] = outputs[line][1][field]
        return outputs


def released_outputs(script, built, directory):
    """The result of `run_script` for a released program. Its unoptimised build is slow, so it runs
    again only after a change of this file."""
    def record(cache):
        outputs = run_script(script, built, directory)
        # A cached timeout would fail every later run.
        assert [line for line, (status, _) in outputs.items() if status] == REFUSED
        (cache / "outputs.json").write_text(json.dumps(outputs))

    version = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:16]
    return json.loads((cached(f"outputs-{commit_of(built)}-{version}", record) / "outputs.json").read_text())


def test_comparison_finds_missing_fields_and_changed_types():
    released = {"nodes": [{"name": "a", "bytes": 1}], "safe": True}
    assert differences(released, {"nodes": [{"name": "b", "bytes": 0.5, "new": 1}], "safe": False}, "") == []
    assert differences(released, {"nodes": [{"name": "b"}], "safe": "yes"}, "") == [
        ".nodes[].bytes: absent", ".safe: 'yes' instead of a value like True",
    ]


def test_commands_keep_their_status_and_json_form(old_program, tmp_path):
    script = SCRIPTS[commit_of(old_program)]
    released = released_outputs(script, old_program, tmp_path / "released")
    current = run_script(script, program(), tmp_path / "current")
    statuses = [{line: status for line, (status, _) in outputs.items()} for outputs in (released, current)]
    assert statuses[0] == statuses[1]
    assert [item for line in released for item in differences(released[line][1], current[line][1], line)] == []


def flags_in_help(built, *command):
    return set(re.findall(r"(?<![\w-])--?[a-z][a-z-]*", subprocess.check_output([built, *command], text=True)))


def flags_by_command(built):
    overview = subprocess.check_output([built, "--help"], text=True)
    commands = re.findall(r"^  ([a-z][a-z-]*(?: [a-z][a-z-]*(?= |$))*)", overview.partition("Commands:")[2], re.M)
    return {name: flags_in_help(built, "help", *name.split()) for name in commands}


def current_flags(*names):
    flags = set().union(*(flags_in_help(program(), "help", *name.split()) for name in names))
    if "backup" in names:  # Its help lists the group. A usage error shows the form without a verb.
        usage = subprocess.run([program(), "backup", "--keep"], capture_output=True, text=True).stderr
        flags |= set(re.findall(r"--[a-z-]+", usage))
    return flags


def test_new_spellings_work_with_a_released_node():
    with Home.start(built=released_program(RELEASE_0_3)) as home:
        def run(line):
            return json.loads(subprocess.check_output([program(), "--data", home.data, "--json", *line.split()]))

        run("bucket create photos")
        run("bucket snapshot create photos")
        for line, released in {
            "node list": "members", "key first": "first-key", "bucket snapshot list photos": "snapshot list photos",
        }.items():
            # A new node still adds services to its row.
            wait_until(lambda: run(line) == home.run_json(*released.split()), 30, f"`{line}` matches `{released}`")


def test_every_released_flag_is_still_in_the_help(old_program):
    if commit_of(old_program) in (RELEASE_0_1, RELEASE_0_2):  # They have one page of help.
        listed = re.findall(r"(?m)^### `(.+)`", (REPOSITORY / "docs/reference/command-line.md").read_text())
        released, current = {"": flags_in_help(old_program, "--help")}, {"": current_flags("backup", *listed)}
    else:
        released = flags_by_command(old_program)
        current = {name: current_flags(name) for name in released}
    assert {"--join", "--max-size", "-o"} <= set().union(*released.values())
    assert {name: lost for name, flags in released.items() if (lost := flags - current[name])} == {}


@pytest.mark.parametrize("commit", RELEASES)
def test_released_node_toml_is_valid(commit):
    command = [program(), "image", "--node", RELEASED / f"{commit}-node.toml", "--check"]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def check_manifest_runs(commit, built, directory):
    manifest = directory / "manifest.toml"
    text = (RELEASED / f"{commit}-manifest.toml").read_text().replace("PROGRAM", str(program("hostile")))
    # Only as a server does the test program keep to the system calls of this manifest's profile.
    manifest.write_text(text.replace('attempts = ""', 'part = "greeter"'))
    with Home.start(built=built, services=[manifest]) as home:
        wait_until(lambda: home.services()["mine"]["state"] == "ready", 30, "it serves")
        time.sleep(4)  # Longer than the interval of its heartbeats.
        service = home.services()["mine"]
        assert (service["state"], service["restarts"]) == ("ready", 0), service


@pytest.mark.parametrize("commit", RELEASES)
def test_released_manifest_runs(commit, tmp_path):
    check_manifest_runs(commit, program(), tmp_path)


def test_released_manifest_runs_on_its_own_release(old_program, tmp_path):
    check_manifest_runs(commit_of(old_program), old_program, tmp_path)
