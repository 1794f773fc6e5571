"""Extracts the sentences of the node's messages from the Rust sources, in the form in which
`fr/node-messages.js` lists them."""

import json
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from console import SITE

TOKEN = re.compile(r"""//[^\n]*|'(?:\\.|[^'\\])'|"((?:\\.|[^"\\])*)\"""", re.DOTALL)
# The end of a sentence, as in `ui/node-messages.js`. An adjacent value is a sentence, too.
BOUNDARY = re.compile(r"(?<=[.?])(?: +|(?=\{\}))|\s*\n\s*|^\{\} (?=[A-Z][a-z])")
# What precedes the subject of an alert, a text that is searched for, or the example of a command.
IDENTIFIER = re.compile(
    r"(subject:|SUBJECT: &str =|[Ll]evel(::\w+)?,|mentions\(&\[[^\]]*|contains\(|add = \w+\()\s*(format!\()?\s*$"
)


def literals(file: Path) -> Iterable[str]:
    """The string literals, without those of tests and those that identify something."""
    source = file.read_text().split("\n#[cfg(test)]\nmod tests {")[0]
    for match in TOKEN.finditer(source):
        text, before = match[1], source[max(0, match.start() - 200) : match.start()]
        if text and (text.endswith(".") or not IDENTIFIER.search(before)):
            yield re.sub(r"\\\n\s*", "", text).replace("\\n", "\n").replace('\\"', '"')


def sentences(files: Iterable[Path]) -> set[str]:
    """The sentences and phrases that have words of their own, with `{}` for each value and without
    a final full stop."""
    texts = (re.sub(r"(\{[^{}]*\})+", "{}", text) for file in files for text in literals(file))
    parts = (part.strip().removesuffix(".") for text in texts for part in BOUNDARY.split(text))
    return {part for part in parts if re.search(r"[A-Za-z]{2}", re.sub(r"`[^`]*`", "", part))}


def evaluate(expression: str, argument: object = None) -> Any:
    """The value of a JavaScript expression. It can use the imports below, and `argument`."""
    script = f"""
        import * as catalogue from "{SITE}/fr/node-messages.js";
        import {{messageTranslator}} from "{SITE}/ui/node-messages.js";
        const argument = {json.dumps(argument)};
        console.log(JSON.stringify({expression}));"""
    command = ["node", "--input-type=module"]
    return json.loads(subprocess.run(command, input=script, text=True, stdout=subprocess.PIPE, check=True).stdout)


def catalogue() -> dict[str, dict[str, str]]:
    sections: dict[str, dict[str, str]] = evaluate("catalogue")
    return sections


def translate(texts: list[str]) -> list[str]:
    return list(evaluate("argument.map(messageTranslator(catalogue.default))", texts))
