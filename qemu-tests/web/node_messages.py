"""Extracts the sentences of the node's messages from the Rust sources, in the form in which
`fr/node-messages.js` lists them."""

import re
from collections.abc import Iterable
from pathlib import Path

TOKEN = re.compile(r"""//[^\n]*|'(?:\\.|[^'\\])'|"((?:\\.|[^"\\])*)\"""", re.DOTALL)
# The end of a sentence, as in `ui/node-messages.js`. A placeholder there holds further sentences.
BOUNDARY = re.compile(r"(?<=[.?])(?: +|(?=\{\}))|\s*\n\s*")
# Literals that identify something, or that the web console never shows.
IDENTIFIER = re.compile(r"(subject(:| =)[^;]{0,80}?|SUBJECT: &str = |(admin|inspect|warn!|info!|error!)\(\s*)$", re.DOTALL)


def literals(file: Path) -> Iterable[tuple[str, str]]:
    """Each string literal outside the tests, with the source text before it."""
    source = file.read_text().split("\n#[cfg(test)]\nmod tests {")[0]
    for match in TOKEN.finditer(source):
        if match[1] is not None:
            text = re.sub(r"\\\n\s*", "", match[1]).replace("\\n", "\n").replace('\\"', '"')
            yield text, source[max(0, match.start() - 200) : match.start()]


def sentences(text: str) -> list[str]:
    """The sentences that have words of their own, with `{}` for each value and without a final
    full stop."""
    parts = BOUNDARY.split(re.sub(r"\{[^{}]*\}", "{}", text))
    parts = [part.strip().removesuffix(".") for part in parts]
    return [part for part in parts if re.search(r"[A-Za-z]{2}", re.sub(r"`[^`]*`", "", part))]


def all_sentences(files: Iterable[Path]) -> set[str]:
    return {sentence for file in files for text, _ in literals(file) for sentence in sentences(text)}


def prose(files: Iterable[Path]) -> set[str]:
    """The sentences and phrases of several words."""
    texts = (text for file in files for text, before in literals(file) if " " in text.strip())
    return {sentence for text in texts for sentence in sentences(text) if " " in sentence}
