"""Each string of the web console has a French translation, in the file that its module loads."""

import re

from console import SITE
from home import REPOSITORY

TRANSLATOR = re.compile(r'^const t = await translator\("(.+)"', re.MULTILINE)


def strings_of(name):
    return dict(re.findall(r'"([^"\n]+)":\s+"([^"\n]+)"', (SITE / "fr" / f"{name}.js").read_text()))


def test_every_string_has_a_french_translation():
    missing, count = [], 0
    for file in SITE.rglob("*.js"):
        source = file.read_text()
        names = TRANSLATOR.findall(source)
        french = {text: value for name in ["common", *names] for text, value in strings_of(name).items()}
        for text in re.findall(r'\bt\("([^"]+)"', source):
            count += 1
            if text not in french or french[text].count("{}") != text.count("{}"):
                missing.append(f"{file.relative_to(SITE)}: {text}")
    assert missing == [] and count > 100


def test_every_right_of_an_application_has_a_text():
    source = (REPOSITORY / "services/applications/servers/src/permissions.rs").read_text()
    codes = [re.sub(r"\B([A-Z])", r"-\1", name).lower() for name in re.findall(r"Self::(\w+) \{", source)]
    shown = re.findall(r'"([a-z-]+)": \[.*=>\s+(?:\(\w+ \? )?t\(', (SITE / "views/applications/model.js").read_text())
    assert shown == codes and "internet" in codes
