"""The web console of a cluster that loses a home, and then its quorum."""

import json
from functools import partial

from cluster import Cluster
from console import command, fetch, result, sign
from home import free_port, wait_until
from logins import new_user
from node_messages import translate


def check_french(overview):
    texts = [overview["summary"], *(text for zone in overview["homes"] for text in zone["if_lost"]["sentences"])]
    texts += [finding[field] for finding in overview["findings"] for field in ("what", "do") if finding[field]]
    for english, french in zip(texts, translate(texts), strict=True):
        assert not set(english.removesuffix(".").split(". ")) & set(french.removesuffix(".").split(". ")), french


def test_lost_home_is_replaced_and_a_lost_quorum_is_visible():
    with Cluster() as cluster:
        first = cluster.add("z0", console=f"127.0.0.1:{free_port()}")
        for zone in "z1", "z2":
            cluster.add(zone)
        cluster.apply_layout(3)
        first.put("kept", kept := b"x" * 100_000)
        run, ask = partial(result, first, first.ready), partial(command, first, first.ready)
        overview = wait_until(
            lambda: (found := run("overview"))["state"] == "safe" and found, 60, "the cluster is safe"
        )
        outcomes = {zone["zone"]: (zone["if_lost"]["data"], zone["if_lost"]["store"]) for zone in overview["homes"]}
        assert outcomes == dict.fromkeys(["z0", "z1", "z2"], ("safe", "works"))
        assert {link["to"]: link["round_trip_ms"] > 0 for link in overview["links"]} == {"n1": True, "n2": True}
        assert "n2 is online" in ask("node", "replace", "n2", "--yes")["failed"]
        operator, member = new_user(first, "ada", "--role", "admin"), new_user(first, "bob")

        def fix():
            findings = ask("overview").get("done", {}).get("findings", [])
            return next((finding["fix"] for finding in findings if finding["kind"] == "node-offline"), None)

        cluster[2].kill_tree()
        words = wait_until(fix, 60, "n2 is reported")["words"]
        plan = wait_until(lambda: ask(*words).get("done"), 60, "a leader is elected")
        assert not plan["possible"] and "needs a new node" in plan["why"]
        assert "needs a new node" in ask(*words, "--yes")["failed"]
        check_french(overview := run("overview"))
        assert [zone["if_lost"]["store"] for zone in overview["homes"] if zone["online"]] == ["stops", "stops"]

        cluster.add("z3", join=run("invite")["token"])
        plan = wait_until(lambda: (found := run(*words))["possible"] and found, 60, "n3 is a candidate")
        assert plan["steps"] == ["node revoke n2", "layout assign n3", "layout remove n2", "layout apply"]
        run("layout", "assign", "n1", "--capacity", "1TB")
        assert "Other changes" in ask(*words, "--yes")["failed"]
        run("layout", "revert")
        run("layout", "assign", "n3")  # as after an interrupted replacement
        assert run(*words, "--yes")["applied"] and run(*words, "--yes")["steps"] == []
        wait_until(
            lambda: (status := run("status")["cluster"])["safe"] and status["done"], 180, "the copies are complete"
        )
        assert set(first.blocks()) <= set(cluster[3].blocks()) and cluster[3].get("kept") == kept

        def quorum():
            body, signature = sign(first, first.ready, "whoami")
            status, text = fetch(first, "/command", body, x_signature=signature)
            return json.loads(text).get("done", {}).get("quorum") if status == 200 else None

        for number in 1, 3:
            cluster[number].kill_tree()
        wait_until(lambda: quorum() is False, 60, "the lease has expired")
        for key in first.ready, operator:
            assert result(first, key, "whoami")["role"] == "admin"
            overview = result(first, key, "overview")
            assert overview["state"] == "out of reach" and "no-quorum" in [one["kind"] for one in overview["findings"]]
        check_french(overview)
        assert "denied" in command(first, first.ready | {"secret_key": "wrong"}, "status")
        for key, words in (first.ready, ["first-key"]), (first.ready, ["bucket", "list"]), (member, ["whoami"]):
            assert "cannot reach a majority" in command(first, key, *words)["failed"]
        cluster.restart(1)
        wait_until(quorum, 60, "the quorum is back")
