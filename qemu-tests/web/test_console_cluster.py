"""The web console of a cluster that loses a home, and then its quorum."""

import json
from functools import partial

from cluster import Cluster
from console import command, fetch, result, sign
from home import wait_until, wait_until_passes
from logins import new_user
from node_messages import translate
from ports import free_port


def check_french(overview):
    fields = [(overview, "summary")]
    fields += [(finding, name) for finding in overview["findings"] for name in ("what", "do") if finding[name]]
    texts, coded = ([owner[name + suffix] for owner, name in fields] for suffix in ("", "_coded"))
    for english, french in zip(texts, translate(coded), strict=True):
        assert not set(english.removesuffix(".").split(". ")) & set(french.removesuffix(".").split(". ")), french
        assert "(node " not in french, "the reason why a node is offline has a code"


def test_lost_home_is_replaced_and_a_lost_quorum_is_visible():
    with Cluster() as cluster:
        first = cluster.add("z0", console=f"127.0.0.1:{free_port()}")
        for zone in "z1", "z2":
            cluster.add(zone)
        cluster.apply_layout(3)
        first.put("kept", kept := b"x" * 100_000)
        run, ask = partial(result, first, first.ready), partial(command, first, first.ready)

        # A node that misses the deadline of a health query counts as offline in that one answer.
        def is_refused(why, *words):
            assert why in ask(*words)["failed"]

        def is_safe():
            overview = run("overview")
            assert overview["state"] == "safe"
            outcomes = {one["zone"]: (one["if_lost"]["data"], one["if_lost"]["store"]) for one in overview["homes"]}
            assert outcomes == dict.fromkeys(["z0", "z1", "z2"], ("safe", "works"))
            assert {link["to"]: bool(link["round_trip_ms"]) for link in overview["links"]} == {"n1": True, "n2": True}

        wait_until_passes(is_safe)
        wait_until_passes(partial(is_refused, "n2 is online", "node", "replace", "n2", "--yes"))
        operator, member = new_user(first, "ada", "--role", "admin"), new_user(first, "bob")

        def has_lost_n2():
            """Until each shard has a leader again, the effect of another loss is unknown."""
            overview = run("overview")
            assert [zone["if_lost"]["store"] for zone in overview["homes"] if zone["online"]] == ["stops", "stops"]
            fixes = [finding["fix"] for finding in overview["findings"] if finding["kind"] == "node-offline"]
            assert len(fixes) == 1 and fixes[0] and "n2" in fixes[0]["words"]
            return overview, fixes[0]["words"]

        cluster[2].kill_tree()
        overview, words = wait_until_passes(has_lost_n2, 120)
        check_french(overview)
        plan = wait_until_passes(partial(run, *words))
        assert not plan["possible"] and "needs a new node" in plan["why"]
        wait_until_passes(partial(is_refused, "needs a new node", *words, "--yes"))

        cluster.add("z3", join=run("invite")["token"])
        plan = wait_until(lambda: (found := ask(*words).get("done", {})).get("possible") and found, 60, "n3 is spare")
        assert plan["steps"] == ["node revoke n2", "layout assign n3", "layout remove n2", "layout apply"]
        run("layout", "assign", "n1", "--capacity", "1TB")
        wait_until_passes(partial(is_refused, "Other changes", *words, "--yes"))
        run("layout", "revert")
        run("layout", "assign", "n3")  # as after an interrupted replacement
        assert wait_until_passes(partial(run, *words, "--yes"))["applied"]
        assert wait_until_passes(partial(run, *words, "--yes"))["steps"] == []

        def has_all_copies():
            status = run("status")["cluster"]
            assert status["safe"] and status["done"], status

        wait_until_passes(has_all_copies, 180)
        assert set(first.blocks()) <= set(cluster[3].blocks()) and cluster[3].get("kept") == kept

        def quorum():
            body, signature = sign(first, first.ready, "whoami")
            status, text = fetch(first, "/command", body, x_signature=signature)
            return json.loads(text).get("done", {}).get("quorum") if status == 200 else None

        for number in 1, 3:
            cluster[number].kill_tree()
        wait_until(lambda: quorum() is False, 60, "the lease has expired")

        def sees_lost_quorum(key):
            assert result(first, key, "whoami")["role"] == "admin"
            overview = result(first, key, "overview")
            assert overview["state"] == "out of reach" and "no-quorum" in [one["kind"] for one in overview["findings"]]
            return overview

        for key in first.ready, operator:
            overview = wait_until_passes(partial(sees_lost_quorum, key))
        check_french(overview)
        assert "denied" in command(first, first.ready | {"secret_key": "wrong"}, "status")
        for key, words in (first.ready, ["first-key"]), (first.ready, ["bucket", "list"]), (member, ["whoami"]):
            assert "cannot reach a majority" in command(first, key, *words)["failed"]
        cluster.restart(1)
        wait_until(quorum, 60, "the quorum is back")
