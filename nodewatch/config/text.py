"""Turns the bytes of a TOML file into text and tables, as editors on any system save them. Pure."""

from __future__ import annotations

import codecs
import re
import tomllib
from typing import Any

BYTES_MAX = 1 << 20
DEPTH_MAX = 32
"""Of the tables and arrays around a value."""
_MARKS_PER_LINE_MAX, _MARKS_MAX = 1000, 20_000
"""Of dots and opening brackets, also in strings and comments. tomllib needs up to 1 KiB for each, and its time and
memory grow with the square of a dotted key's length. The largest cluster has fewer than 1000 in its list of nodes."""
_TOO_DEEP = f"values are nested more than {DEPTH_MAX} deep", "remove the extra brackets or dots"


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
    marks = [sum(map(line.count, ".[{")) for line in text.split("\n")]
    if max(marks) > _MARKS_PER_LINE_MAX:
        problem = f"it has more than {_MARKS_PER_LINE_MAX} dots and brackets"
        raise BadText(marks.index(max(marks)) + 1, problem, "split the line, or remove the extra ones")
    if sum(marks) > _MARKS_MAX:
        raise BadText(0, f"it has more than {_MARKS_MAX} dots and brackets", "check that this is the right file")
    try:
        document = tomllib.loads(text)
    except RecursionError:
        raise BadText(0, *_TOO_DEEP) from None
    except ValueError as error:  # A number with thousands of digits raises no TOMLDecodeError.
        found = re.search(r"at line (\d+)", str(error))
        raise BadText(int(found[1]) if found else 0, f"not valid TOML: {error}", "correct the syntax") from None
    if _is_deeper(document, DEPTH_MAX + 1):
        raise BadText(0, *_TOO_DEEP)
    return document


def _is_deeper(value: object, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    parts = value.values() if isinstance(value, dict) else value
    return not levels or any(_is_deeper(part, levels - 1) for part in parts)
