"""The kernel's `\\ooo` escapes, as in mountinfo, the channels of nfsd's caches and exports(5) (pure)."""

from __future__ import annotations

import re


def quote(word: str) -> str:
    """One word as the kernel reads it. Words that start with `\\x` are hexadecimal and stay as they are."""
    if word.startswith("\\x"):
        return word
    raw = word.encode("utf-8", "surrogateescape")
    return "".join(chr(byte) if 0x20 < byte < 0x7F and byte != 0x5C else f"\\{byte:03o}" for byte in raw)


def unquote(word: str | bytes) -> str:
    raw = word.encode("utf-8", "surrogateescape") if isinstance(word, str) else word
    replaced = re.sub(rb"\\([0-3][0-7]{2})", lambda found: bytes([int(found[1], 8)]), raw)
    return replaced.decode("utf-8", "surrogateescape")


def split(line: bytes) -> list[str]:
    """The unquoted words of a line."""
    return [unquote(word) for word in line.rstrip(b"\n").split(b" ") if word]
