"""Reads the code, links and anchors of a Markdown file, as far as the tests of the manual need them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
INDENTED = re.compile(r"(?<=\n\n)(?: {4,}\S.*\n)+")
INLINE = re.compile(r"`((?:[^`\n]|\n(?!\n))+)`")
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^\]]+\]: +(\S+)", re.MULTILINE)


@dataclass(frozen=True)
class Code:
    text: str
    inline: bool


class Page:
    def __init__(self, text: str) -> None:
        self._text = text
        self._prose = FENCED.sub("", text)

    @classmethod
    def read(cls, path: Path) -> Page:
        return cls(path.read_text())

    def code(self) -> Iterator[Code]:
        """Yields each span of inline code, and each line of a block. In a block with prompts, the rest is output."""
        for block in [body for _, body in FENCED.findall(self._text)] + INDENTED.findall(self._prose):
            lines = [line.strip() for line in block.replace("\\\n", " ").splitlines()]
            prompted = [found[1] for line in lines if (found := re.fullmatch(r"(?:\w*\$|\w+#) (.*)", line))]
            yield from (Code(line, inline=False) for line in prompted or lines)
        for span in INLINE.findall(self._prose):
            yield Code(" ".join(span.replace("\\|", "|").split()), inline=True)

    def relative_links(self) -> list[str]:
        targets = [inline or defined for inline, defined in LINK.findall(INLINE.sub("code", self._prose))]
        return [target for target in targets if not re.match(r"[a-z]+:", target)]

    def anchors(self) -> set[str]:
        """As GitHub derives them from the headings."""
        headings = re.findall(r"^#+ +(.*)", re.sub(r"\]\([^)]*\)", "]", self._prose), re.MULTILINE)
        counts = Counter(re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings)
        return {f"{name}-{repeat}" if repeat else name for name, count in counts.items() for repeat in range(count)}

    def words(self) -> int:
        """Includes code and its output, but not the punctuation of tables and lists."""
        return sum(any(character.isalnum() for character in word) for word in self._text.split())
