"""The French catalogue of the node's messages matches the node's sources, and the commands that
messages suggest exist."""

import re

from console import SITE
from home import REPOSITORY
from node_messages import evaluate, messages, translate, uncoded_literals, uncoded_sentences

ONLY_IN_TERMINALS = {
    "If zone {} ({}) is lost:", "It has no replicas, so keep backups", "Nothing changed", "Nothing was changed",
    "It is sent within 10 seconds; `trousseau alerts show` on the sending node shows the result",
    "Objects have aged by {}", "Objects have not aged by the jump of {}", "Raised a test alert for {}", "Receivers: {}",
    "Replaced {}", "Set the time back by {}, to {}", "Stored: {}, {} (without replicas)", "The cluster is {}",
    "The clock shows the expected time, {}", "The time is {}",
    "Some checks have not finished, so this report may omit problems",
    "This node is not fully working; see `trousseau service list`",
    "This node is ready, and no problem was found", "With --yes, these steps run, and {} can never return:",
    "`trousseau status` shows when all copies are complete", "{} is replaced already", "not since the start", "not yet",
    "The state of the cluster is not known: {}", "Warning: {}", "{} ago", "{} fails for some or all visitors",
    "{} is not tested: that needs a member with public https in another zone",
    "{} is reachable: {} reached it from outside",
}
IDENTIFIERS = {
    "at risk", "catching up", "not known yet", "out of reach", "no answer", "kernel TLS", ", gateway", "{}, gateway",
    "backup of server {} on {}", "disk {}", "failover {}", "scheduled backup on {}", "unreadable blocks", "{} of {}",
    "node clock accept --downtime", "layout apply", "layout assign {}", "layout remove {}", "node revoke {}",
    "reallocated sectors", "unreadable sectors", "node {}", "this node", 'already issued for "',
}
NOT_SHOWN = ONLY_IN_TERMINALS | IDENTIFIERS
SOURCES = [
    file
    for folder in ("services", "protocol", "init")
    for file in (REPOSITORY / folder).rglob("*.rs")
    if not any("tests" in part for part in file.parts[-2:])
]


def commands(text):
    return re.findall("`[^`]*`", text)


def phrase(code, **parameters):
    return {"code": code, "parameters": parameters}


def test_every_code_has_french_with_the_same_parameters():
    french, declared, texts = evaluate("codes"), list(messages(SOURCES)), {}
    assert {code for code, _, _ in declared} == french.keys(), f"update {SITE}/fr/node-messages.js"
    for code, english, parameters in declared:
        assert texts.setdefault(code, english) == english, f"{code} has two texts"
        assert set(re.findall(r"\{(.*?)\}", french[code])) == parameters, code
        assert english is None or commands(french[code]) == commands(english), code


def test_every_finding_has_a_code():
    def has_findings(file):
        is_about_findings = file.parent.name == "safety" or file.stem in ("overview", "replacement", "exclusion")
        return "operator" in file.parts and (is_about_findings or "Kind::new(" in file.read_text())

    files = list(filter(has_findings, SOURCES))
    assert len(list(messages(files))) > 250
    uncoded = {text for text in uncoded_sentences(files) if " " in text}
    assert sorted(uncoded - NOT_SHOWN) == [], "use `message!`"


def test_messages_suggest_only_listed_commands_and_their_options():
    # A unit test compares this page with the definitions of the commands.
    reference, _, table = (REPOSITORY / "docs/reference/command-line.md").read_text().partition("\n## Aliases")
    listed = dict(re.findall(r"(?ms)^### `(.+?)`$(.*?)(?=^##|\Z)", reference))
    aliases = set(re.findall(r"(?<= \| )`(.+?)`", table))

    def is_listed(line):
        if line.endswith("--help") or line.startswith(("help", "user {kind}")):
            return True
        options = set(re.findall(r" (--[a-z-]+)", line)) - {"--json"}
        pages = [page for name, page in listed.items() if f"{line} ".startswith(f"{name} ")]
        is_group = any(name.startswith(f"{line} ") for name in listed)
        return is_group or any(options <= set(re.findall("--[a-z-]+", page)) for page in pages)

    catalogue = list(evaluate("codes").values())
    texts = catalogue + [text for file in SOURCES for text in uncoded_literals(file)]
    hints = {line for text in texts for line in re.findall(r"`(?:trousseau|ssh root@\S+) (?:--data \S+ )?(.+?)`", text)}
    assert len(hints) > 100 and {"members", "server install"} <= aliases
    assert sorted(line for line in hints if not is_listed(line)) == []
    bare = {line.strip("`") for text in catalogue for line in commands(text)}
    assert [line for line in bare for alias in aliases if f"{line} ".startswith(f"{alias} ")] == []


def test_composed_messages_are_translated_and_names_are_kept():
    last_seen = phrase("last-seen", age=phrase("days", count="3"))
    why = [phrase("about-node", node="2"), phrase("service-not-running")]
    symptom = phrase("drive-unreadable-sectors", count="2")
    cases = {
        "data, dans la zone is too hot, ne répond pas, vu pour la dernière fois il y a 3 j "
        "(nœud 2 : le service ne tourne pas).":
            phrase("node-offline", name="data", zone="is too hot", last_seen=last_seen, why=why),
        "La perte de la zone a ou b ferait perdre des données.":
            phrase("loss-loses-data", zones=["a", phrase("or"), "b"], noun=phrase("data")),
        "Le disque sda (Disk of Acme) de n1 a 2 secteurs illisibles.":
            phrase("drive-health", drive="sda (Disk of Acme)", node="n1", symptom=symptom),
        "le bucket $&{name} n\u2019existe pas ; consultez `trousseau bucket list`":
            phrase("no-such-bucket", name="$&{name}"),
        "Something new. Improve its cooling.\nLe disque est en bon état.":
            ["Something new. Improve its cooling.\n", phrase("disk-healthy")],
        None: [phrase("disk-healthy"), phrase("of-a-later-release")],
    }
    assert translate(list(cases.values())) == list(cases)
