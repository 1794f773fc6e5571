"""Reads the node's messages from the Rust sources, and runs the web console's translator."""

import json
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from console import SITE

STRING = r'"((?:\\.|[^"\\])*)"'
TOKEN = re.compile(rf"//[^\n]*|'(?:\\.|[^'\\])'|{STRING}", re.DOTALL)
MESSAGE = re.compile(rf'\bmessage!\(\s*"([^"]+)"(?:,\s*{STRING}| => [^,)]+([^)]*))', re.DOTALL)
# The end of a sentence. An adjacent value is a sentence, too.
BOUNDARY = re.compile(r"(?<=[.?])(?: +|(?=\{\}))|\s*\n\s*|^\{\} (?=[A-Z][a-z])")
# What precedes the subject of an alert, a text that is searched for, or the example of a command.
IDENTIFIER = re.compile(
    r"(subject:|SUBJECT: &str =|[Ll]evel(::\w+)?,|mentions\(&\[[^\]]*|contains\(|add = \w+\()\s*(format!\()?\s*$"
)


def product_code(file: Path) -> str:
    """The source without its tests and comment lines."""
    return re.sub(r"(?m)^ *//.*", "", file.read_text().split("\n#[cfg(test)]\nmod tests {")[0])


def unescape(literal: str) -> str:
    return re.sub(r"\\\n\s*", "", literal).replace("\\n", "\n").replace('\\"', '"')


def messages(files: Iterable[Path]) -> Iterable[tuple[str, str | None, set[str]]]:
    """The code, the English text (if it is a literal) and the parameters of each `message!`."""
    for file in files:
        for code, text, names in MESSAGE.findall(product_code(file)):
            yield code, unescape(text) or None, {*re.findall(r"\{(\w+)\}", text), *re.findall(r"\w+", names)}


def uncoded_literals(file: Path) -> Iterable[str]:
    """The string literals outside `message!`, without those that identify something."""
    source = MESSAGE.sub("message", product_code(file))
    for match in TOKEN.finditer(source):
        text, before = match[1], source[max(0, match.start() - 200) : match.start()]
        if text and (text.endswith(".") or not IDENTIFIER.search(before)):
            yield unescape(text)


def uncoded_sentences(files: Iterable[Path]) -> set[str]:
    """The sentences and phrases that have words of their own, with `{}` for each value and without
    a final full stop."""
    texts = (re.sub(r"(\{[^{}]*\})+", "{}", text) for file in files for text in uncoded_literals(file))
    parts = (part.strip().removesuffix(".") for text in texts for part in BOUNDARY.split(text))
    return {part for part in parts if re.search(r"[A-Za-z]{2}", re.sub(r"`[^`]*`", "", part))}


def evaluate(expression: str, argument: object = None) -> Any:
    """The value of a JavaScript expression. It can use the imports below, and `argument`."""
    script = f"""
        import codes from "{SITE}/fr/node-messages.js";
        import {{toFrench}} from "{SITE}/ui/node-messages.js";
        const argument = {json.dumps(argument)};
        console.log(JSON.stringify({expression}));"""
    command = ["node", "--input-type=module"]
    return json.loads(subprocess.run(command, input=script, text=True, stdout=subprocess.PIPE, check=True).stdout)


def translate(coded: list[Any]) -> list[str | None]:
    return list(evaluate("argument.map(toFrench)", coded))
