"""Turns the bytes of a TOML file into text and tables, as editors on any system save them. Pure."""

from __future__ import annotations

import codecs
import re
import tomllib
from typing import Any

BYTES_MAX = 1 << 20
DEPTH_MAX = 32
"""Of nested arrays and inline tables, and of the parts of a dotted key."""
STRUCTURE_MAX = 50_000
"""Of dots and opening brackets in the whole file. tomllib needs up to 1 KiB for each."""
_STRINGS_AND_COMMENTS = re.compile(
    "|".join(
        (
            r'"""[^"\\]*(?:(?:\\[\s\S]|"(?!""))[^"\\]*)*(?:"{3,5})?',
            r"'''[\s\S]*?(?:'{3,5}|\Z)",
            r'"[^"\\\n]*(?:\\.[^"\\\n]*)*"?',
            r"'[^'\n]*'?",
            r"#[^\n]*",
        )
    )
)
"""The end of each string is optional, so that no attempt fails and is repeated further on."""


class BadText(ValueError):
    """`line` counts from 1, and 0 stands for the whole file."""

    def __init__(self, line: int, problem: str, action: str) -> None:
        super().__init__(f"{f'line {line}: ' if line else ''}{problem}; {action}")
        self.line, self.problem, self.action = line, problem, action


def decoded(data: bytes) -> str:
    """Returns the text without a byte order mark and with Unix line ends. It is enough to read BYTES_MAX + 1 bytes."""
    if len(data) > BYTES_MAX:
        raise BadText(0, f"it is larger than {BYTES_MAX >> 20} MiB", "check that this is the right file")
    encoding = "UTF-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "UTF-8"
    data = data.removeprefix(codecs.BOM_UTF8)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        problem = f"the byte {data[error.start]:#04x} is not valid {encoding}"
        raise BadText(data.count(b"\n", 0, error.start) + 1, problem, "save the file as UTF-8") from None
    if "\0" in text:
        problem = "it contains a null character, as UTF-16 and binary files do"
        raise BadText(text.count("\n", 0, text.index("\0")) + 1, problem, "save the file as UTF-8")
    return re.sub(r"\r\n?", "\n", text)


def tables(text: str) -> dict[str, Any]:
    """Raises BadText."""
    _refuse_deep(text)
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:  # A number with thousands of digits raises a plain ValueError.
        found = re.search(r"at line (\d+)", str(error))
        raise BadText(int(found[1]) if found else 0, f"not valid TOML: {error}", "correct the syntax") from None


def _refuse_deep(text: str) -> None:
    """tomllib recurses for each bracket, and its time and memory grow with the square of a dotted key's length."""
    depth, structure = 0, _STRINGS_AND_COMMENTS.sub(lambda found: "\n" * found[0].count("\n"), text)
    for number, bare in enumerate(structure.split("\n"), start=1):
        deepest = max(key.count(".") for key in bare.split(","))
        for bracket in re.findall(r"[][{}]", bare):
            depth += 1 if bracket in "[{" else -1
            deepest = max(deepest, depth)
        if deepest > DEPTH_MAX:
            raise BadText(number, f"values are nested more than {DEPTH_MAX} deep", "remove the extra brackets or dots")
    if sum(map(structure.count, ".[{")) > STRUCTURE_MAX:
        raise BadText(0, f"it has more than {STRUCTURE_MAX} tables and arrays", "check that this is the right file")
