"""A node as a cluster member: its identity, its invitations, and its usage errors."""

import re
import shutil
import stat
import subprocess

import pytest

from cluster import Cluster
from home import Home, wait_until, wait_until_passes
from ports import free_port


def new_node(**options):
    """A node that others can reach, with these options of `up`."""
    home = Home()
    flags = {"mesh": f"127.0.0.1:{free_port()}", **options}
    home.arguments += [arg for name, value in flags.items() for arg in (f"--{name}", str(value))]
    return home


def own_entry(home):
    """The node's entry for itself."""
    return wait_until(lambda: home.run_json("members"), 30, "membership responds")[0]


def test_node_keeps_its_key_when_its_options_change():
    with new_node(name="attic", zone="lille", capacity="1.5GB") as home:
        home.run()
        first = own_entry(home)
        assert (first["name"], first["zone"], first["capacity_bytes"], first["state"]) == (
            "attic",
            "lille",
            15 * 10**8,
            "alive",
        )
        assert first["mesh"] in home.arguments and first["version"] and "metadata" in first["services"].split()
        seed = home.data / "seed"
        assert stat.S_IMODE(seed.stat().st_mode) == 0o600
        assert home.stop() == 0
        old_seed = seed.read_bytes()
        home.arguments = ["--zone", "paris", "--name", "cellar"]
        home.run()
        second = own_entry(home)
        assert (second["name"], second["zone"], second["capacity_bytes"]) == ("attic", "paris", 15 * 10**8)
        assert second["key"] == first["key"] and seed.read_bytes() == old_seed
        assert 'this data directory belongs to node "attic"' in home.log()


def test_capacity_is_at_most_the_size_of_the_disk():
    with new_node(capacity="900TB") as home:
        home.run()
        assert own_entry(home)["capacity_bytes"] == shutil.disk_usage(home.data).total
        assert "warn: the capacity is" in home.log()


def test_startup_output_shows_the_secret_key_only_once():
    with Home() as home:
        def start_and_stop():
            args = [home.program, "up", "--data", home.data, "--s3", f"127.0.0.1:{home.port}"]
            with subprocess.Popen(args, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as launcher:
                lines = []
                while not lines or "Ctrl-C" not in lines[-1]:
                    lines.append(launcher.stdout.readline())
                    assert lines[-1], lines
                key = home.run_json("first-key")
                launcher.terminate()
            return "".join(lines), key

        (first, key), (second, same) = start_and_stop(), start_and_stop()
        assert key == same and key["access_key"] in first and key["access_key"] in second
        assert key["secret_key"] in first and key["secret_key"] not in second and "key first" in second


def test_node_without_options_is_a_single_node():
    with Home.start() as home:
        entry = own_entry(home)
        assert (entry["zone"], entry["state"], entry["mesh"]) == ("home", "alive", "")
        assert re.fullmatch(r"node-[0-9a-f]{6}", entry["name"]) and entry["capacity_bytes"] > 10**6

        def refusal():
            return next((line for line in home.trousseau("invite").stderr.splitlines() if "--mesh" in line), None)

        wait_until(refusal, 30, "the error names the missing option")


def test_invitation_shows_the_command_for_the_new_node():
    with new_node() as home:
        home.run()
        token = home.invitation()
        assert re.fullmatch(r"[A-Za-z0-9_-]{100,256}", token)
        result = home.trousseau("invite", "--for", "2h")
        [second] = result.stdout.splitlines()
        assert f"trousseau up --join {second} --zone" in result.stderr and "expires in 2 hours" in result.stderr
        assert home.run_json("invite")["token"] not in (token, second)
        for args, status in [(("--for", "31d"), 2), (("--for",), 2), (("now",), 2), (("--address", "home"), 2)]:
            assert home.trousseau("invite", *args).returncode == status


@pytest.mark.parametrize("args, message", [
    (("--mesh", "127.0.0.1:4100", "--join", "TOKEN-"), "--join: invalid token"),
    (("--mesh", "127.0.0.1:4100", "--join", "garbage"), "--join: invalid token"),
    (("--mesh", "224.0.0.1:4100"), "not an address that other nodes can reach"),
    (("--gossip", "127.0.0.1:4100"), "gossip needs the address of this node: set --mesh"),
    (("--capacity", "much"), "--capacity: \"much\" is not a size"),
    (("--zone", "The Attic"), "--zone: \"The Attic\" is not a valid name"),
    (("--name",), "--name needs a value"),
    (("--capcity=5GB",), "--capcity is not an option of `up`; did you mean `--capacity`?"),
    (("--zones", "2"), "--zones needs --nodes"),
    (("--nodes", "2", "--zones", "3"), "--zones: cannot exceed --nodes (2)"),
    (("--nodes", "2", "--copies", "3"), "--copies: 3 exceeds --nodes (2)"),
])
def test_usage_errors_are_refused_with_a_reason(args, message):
    with new_node() as home:
        if "TOKEN" in "".join(args):
            home.run()
            token = home.invitation()
            assert home.stop() == 0
            args = [word.replace("TOKEN-", token[:-1]).replace("TOKEN", token) for word in args]
        result = home.trousseau("up", *args)
        assert result.returncode == 2 and message in result.stderr.splitlines()[0], result.stderr
        assert len(result.stderr.splitlines()) == 2, "the error is not followed by the help text"


def test_founding_node_ignores_an_invitation():
    with new_node() as home:
        home.run()
        home.arguments += ["--join", home.invitation()]
        key = own_entry(home)["key"]
        assert home.stop() == 0
        home.run()
        assert own_entry(home)["key"] == key
        assert "the invitation is ignored" in home.log()


def test_last_node_and_unknown_nodes_cannot_be_removed():
    with new_node(name="attic") as home:
        home.run()
        home.invitation()
        result = home.trousseau("node", "revoke", "attic")
        assert result.returncode == 1 and "last node" in result.stderr
        result = home.trousseau("node", "leave", "nobody")
        assert result.returncode == 1 and "members: attic" in result.stderr
        assert home.trousseau("node", "forgive", "attic").returncode == 2
        assert own_entry(home)["state"] == "alive"


def test_revoke_names_the_members_that_have_not_heard():
    """They could still unlock the revoked node's disk."""
    with Cluster() as cluster:
        first, _, late = (cluster.add(zone=f"z{number}") for number in range(3))
        wait_until(lambda: len(first.run_json("members")) == 3, 60, "all have joined")
        late.kill_tree()
        result = first.trousseau("node", "revoke", "n1")
        assert "Not confirmed yet by n2." in result.stdout, result
        assert wait_until_passes(lambda: first.run_json("status")["revocation_unconfirmed_by"]) == ["n2"]
        cluster.restart(2)
        wait_until(lambda: "revocation_unconfirmed_by" not in first.run_json("status"), 60, "n2 confirms")


def test_membership_survives_a_kill_and_a_damaged_roster():
    with new_node() as home:
        home.run()
        home.invitation()
        key = own_entry(home)["key"]
        home.kill("membership")
        home.wait_until_serving(60)
        assert own_entry(home)["key"] == key
        assert home.stop() == 0
        roster = home.data / "roster"
        assert b"trroster" in roster.read_bytes()
        roster.write_bytes(b"\xff" * roster.stat().st_size)
        home.run()
        assert "the roster in the data directory is damaged" in home.log()
        # Metadata has the right roster, and sends it again.
        wait_until(
            lambda: key in str(home.run_json("members")) and b"trroster" in roster.read_bytes(),
            30,
            "the roster is restored",
        )
        assert home.invitation()


def test_members_with_a_damaged_roster_and_a_new_address_rejoin():
    with Cluster.of(3) as cluster:
        for number in (0, 2):
            home = cluster[number]
            assert home.stop() == 0
            roster = home.data / "roster"
            roster.write_bytes(b"\xff" * roster.stat().st_size)
            home.arguments[home.arguments.index("--mesh") + 1] = cluster.mesh()
            cluster.restart(number).put(home.name, b"written")
            assert cluster[1].get(home.name) == b"written"


def test_member_does_not_replace_its_missing_identity_or_master_keys():
    with Cluster.of(2) as cluster:
        first, member = cluster
        first.put("secret", b"text", ServerSideEncryption="AES256")
        assert member.stop() == 0
        keys = "metadata/encryption-keys"
        for name, message, content in [
            ("node", "founder=no", "name=n1\nzone=z1\nfounder=no\n"),
            (keys, "the other nodes have a copy", (first.data / keys).read_text()),
        ]:
            (member.data / name).unlink()
            member.run(await_ready=False)
            wait_until(lambda: message in member.log(), 60, member.log)
            member.kill_tree()
            assert not (member.data / name).exists()
            (member.data / name).write_text(content)
        assert cluster.restart(1).get("secret") == b"text"


def test_damaged_seed_is_not_replaced():
    with Home.start() as home:
        assert home.stop() == 0
        (home.data / "seed").write_text("nonsense")
        result = home.trousseau("up", "--s3", f"127.0.0.1:{home.port}")
        assert result.returncode == 1 and "seed" in result.stderr and "restore this file from a backup" in result.stderr
        assert (home.data / "seed").read_text() == "nonsense"


def test_output_starts_with_the_essential_information():
    with Home.start() as home:
        assert home.trousseau("status").stdout.startswith("This node is ready, and no problem was found.")
        refused = home.trousseau("bucket", "create", "ab").stderr
        assert refused == 'trousseau: bucket name "ab" must be 3 to 63 characters long\n'
        assert home.stop() == 0
        error = home.trousseau("status").stderr
        assert "trousseau up" in error and "os error" not in error


def test_help_for_one_command():
    with Home() as home:
        for args in (("help", "key", "create"), ("key", "create", "--help"), ("key", "create", "mine", "-h")):
            result = home.trousseau(*args)
            assert result.returncode == 0 and "key create NAME" in result.stdout and "key list" not in result.stdout
        assert "key list" in home.trousseau("key", "--help").stdout
        result = home.trousseau("stauts")
        assert result.returncode == 2 and "did you mean `status`?" in result.stderr
        assert home.trousseau("-V").stdout == home.trousseau("version").stdout


def test_hints_can_be_pasted_and_editor_encodings_are_accepted(tmp_path):
    with Home.start(data=tmp_path / "the owner's data") as home:
        home.run_json("key", "create", "laptop")
        hint = home.trousseau("key", "delete", "labtop").stderr.split("`")[1]
        pasted = subprocess.run(f"{home.program.parent}/{hint}", shell=True, capture_output=True, text=True)
        assert "laptop" in pasted.stdout, pasted
        policy = '{\n\t"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}\n}'
        for encoding in ("utf-8-sig", "utf-16"):
            (tmp_path / "policy").write_text(policy, encoding=encoding, newline="\r\n")
            home.run_json("key", "policy", "laptop", "--file", tmp_path / "policy")
            assert home.trousseau("key", "policy", "laptop").stdout == policy.expandtabs(4) + "\n"
        for command in ("status", "members", "services", "caps", "layout", "shards", "key list", "bucket list"):
            lines = home.trousseau(*command.split()).stdout.splitlines()
            assert [line for line in lines if line.isupper() and len(line) > 100] == [], command
