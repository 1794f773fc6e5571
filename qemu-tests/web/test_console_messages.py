"""The French catalogue of the node's messages matches the node's sources."""

import re

from console import SITE
from home import REPOSITORY
from node_messages import catalogue, sentences, translate

COMMANDS = REPOSITORY / "services/operator/store-commands/src"
ONLY_IN_TERMINALS = {
    "If zone {} ({}) is lost:", "It has no replicas, so keep backups", "Nothing changed", "Nothing was changed",
    "It is sent within 10 seconds; `trousseau alerts show` on the sending node shows the result",
    "Objects have aged by {}", "Objects have not aged by the jump of {}", "Raised a test alert for {}", "Receivers: {}",
    "Replaced {}", "Set the time back by {}, to {}", "Stored: {}, {} (without replicas)", "The cluster is {}",
    "The clock shows the expected time, {}", "The time is {}",
    "This node is not fully working; see `trousseau services`",
    "This node is ready, and no problem was found", "With --yes, these steps run, and {} can never return:",
    "`trousseau status` shows when all copies are complete", "{} is replaced already", "not since the start", "not yet",
}
IDENTIFIERS = {
    "at risk", "catching up", "not known yet", "out of reach", "no answer", "kernel TLS", ", gateway", "{}, gateway",
    "backup of server {} on {}", "disk {}", "failover {}", "scheduled backup on {}", "unreadable blocks", "{} of {}",
    "clock accept --downtime", "layout apply", "layout assign {}", "layout remove {}", "node revoke {}",
    "reallocated sectors", "unreadable sectors", "node {}", "this node",
}
PIECES_OF_COMPOSED = {
    ", about {}", "; then {}", "ahead of", "damaged block", "has {}", "reallocated sector", "unreadable sector",
}
NOT_SHOWN = ONLY_IN_TERMINALS | IDENTIFIERS | PIECES_OF_COMPOSED


def sources(*folders):
    return [
        file
        for folder in folders
        for file in folder.rglob("*.rs")
        if not any("tests" in part for part in file.parts[-2:])
    ]


def test_every_finding_has_a_translation():
    def has_findings(file):
        is_about_findings = file.parent.name in ("safety", "overview") or file.stem in ("overview", "replacement")
        return is_about_findings or "Kind::new(" in file.read_text()

    files = [*filter(has_findings, sources(COMMANDS)), REPOSITORY / "services/operator/console/src/exclusion.rs"]
    shown = {text for text in sentences(files) if " " in text}
    assert len(shown) > 250
    assert sorted(shown - NOT_SHOWN - catalogue()["default"].keys()) == [], f"add them to {SITE}/fr/node-messages.js"


def test_every_translation_has_a_source_and_all_values():
    entries, existing = (
        catalogue(),
        sentences(sources(*(REPOSITORY / name for name in ("services", "protocol", "init")))),
    )
    assert sorted((entries["FINDINGS"] | entries["ERRORS"]).keys() - existing) == []
    for english, french in entries["default"].items():
        assert len(re.findall(r"\{(?:|\*|list|noun)\}", french)) == french.count("{") == english.count("{}"), english
        assert re.findall("`[^`]*`", french) == re.findall("`[^`]*`", english), english


def test_composed_messages_are_translated_and_names_are_kept():
    cases = {
        "data in zone objects does not answer, last seen 3 d ago (the service is not running).":
            "data, dans la zone objects, ne répond pas, vu pour la dernière fois il y a 3 j "
            "(le service ne tourne pas).",
        "1.5 MiB written in the last 3 s are in zone a only. The other copies are being made.":
            "1,5 Mio écrits depuis 3 s sont dans la zone a seulement. Les autres copies sont en cours.",
        "Losing zone a would lose data: 3 of 4 partitions are complete nowhere else.":
            "La perte de la zone a ferait perdre des données : "
            "3 partitions sur 4 ne sont complètes nulle part ailleurs.",
        "key a was used 3 s ago": "key a was used 3 s ago",
        "Losing zone a or b would lose data.":
            "La perte de la zone a ou b ferait perdre des données.",
        "n2 is missing 3 blocks, about 2.0 KiB; the other nodes are copying them, about 5 min left.":
            "Il manque à n2 3 blocs, environ 2,0 Kio ; les autres nœuds les copient, encore environ 5 min.",
        "The drive sda (Disk of Acme) of n1 has 2 unreadable sectors.":
            "Le disque sda (Disk of Acme) de n1 a 2 secteurs illisibles.",
        "no bucket $&{*}; see `trousseau bucket list`":
            "le bucket $&{*} n\u2019existe pas ; consultez `trousseau bucket list`",
        "Something new. Set up a backup.\nThe disk is healthy.":
            "Something new. Mettez en place une sauvegarde.\nLe disque est en bon état.",
    }
    assert translate(list(cases)) == list(cases.values())


def test_no_pattern_hides_another():
    entries = {
        english: french for english, french in catalogue()["default"].items() if len(english.replace("{}", "")) >= 10
    }
    expected = [re.sub(r"\{(|\*|list)\}", "7", french).replace("{noun}", "objets") for french in entries.values()]
    assert translate([english.replace("{}", "7") for english in entries]) == expected
