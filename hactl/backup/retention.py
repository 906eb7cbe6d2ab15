"""Reads the policy of `--forget`, which consists of options of `restic forget`. Pure.

restic would find a mistake only after the first backup, and some of its options delete backups that the policy does not
concern. Only the options in these tables are therefore accepted.
"""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple

_PERIODS = ("hourly", "daily", "weekly", "monthly", "yearly")
_SHORT = {f"-{letter}": f"--keep-{name}" for letter, name in zip("lHdwmy", ("last", *_PERIODS), strict=True)}
_SHORT |= {"-g": "--group-by", "-c": "--compact", "-q": "--quiet", "-v": "--verbose"}
_COUNT = r"[0-9]{1,9}|unlimited|-1", "a number"
_DURATION = r"([0-9]{1,6}[ymdh])+", "a duration such as 30d or 1y6m"
_RULES = {f"--keep-{name}": _COUNT for name in ("last", *_PERIODS)}
_RULES |= dict.fromkeys(("--keep-within", *(f"--keep-within-{period}" for period in _PERIODS)), _DURATION)
_SELECTING = _RULES | {"--keep-tag": (r"[^-].*", "a tag")}
_PRUNING = {
    "--max-unused": (r"[0-9]{1,2}(\.[0-9]+)?%|[0-9]+[bBkKmMgGtT]?|unlimited", "a size or a percentage"),
    "--max-repack-size": (r"[0-9]+[bBkKmMgGtT]?", "a size"),
    "--limit-upload": (r"[0-9]+", "a number"),
    "--limit-download": (r"[0-9]+", "a number"),
}
_VALUES = _SELECTING | _PRUNING | {"--group-by": (r"((hosts?|paths?)(,|$))*", "host or paths")}
_PRUNING_FLAGS = ("--repack-cacheable-only", "--repack-small", "--repack-uncompressed", "--cleanup-cache")
_NEEDLESS_FLAGS = ("--prune", "--compact", "--quiet", "--verbose")
"""A run always prunes. --group-by is needless too, because the backups of a volume form one group."""
_UNLIMITED = "999999"
"""restic 0.14 refuses `unlimited`, and takes -1 for 0."""


class Retention(NamedTuple):
    forget: tuple[str, ...] = ()
    """The options that select backups. Without any, all backups are kept."""
    prune: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> Retention:
        """Raises ValueError."""
        words, keeps_any = iter(shlex.split(" ".join(text.split()))), False  # A pasted text may have no-break spaces.
        forget, prune = list[str](), list[str]()
        for word in words:
            name, value = _name_and_value(word)
            if name in _VALUES:
                value = _checked(name, next(words, None) if value is None else value)
                keeps_any = keeps_any or (name in _RULES and bool(re.search("[1-9]", value)))
                if name != "--group-by":
                    (forget if name in _SELECTING else prune).extend((name, value))
            elif name in _PRUNING_FLAGS and value is None:
                prune.append(name)
            elif name not in _NEEDLESS_FLAGS:
                from difflib import get_close_matches  # `backup show` starts faster without it.

                hint = "".join(f"; did you mean {near}?" for near in get_close_matches(name, _VALUES, 1, 0.75))
                raise ValueError(f"{word!r:.80} is not one of the options of `restic forget` that hactl accepts{hint}")
        if text.strip() and not keeps_any:
            raise ValueError("it needs a rule that keeps backups, such as --keep-daily 14")
        return cls(tuple(forget), tuple(prune))


def _name_and_value(word: str) -> tuple[str, str | None]:
    if word[:2] in _SHORT:
        return _SHORT[word[:2]], word[2:].removeprefix("=") or None
    name, equals, value = word.partition("=")
    return name, value if equals else None


def _checked(name: str, value: str | None) -> str:
    pattern, meaning = _VALUES[name]
    if value is None or not re.fullmatch(pattern, value):
        raise ValueError(f"{name} needs {meaning}")
    if _VALUES[name] is not _COUNT:
        return value
    return str(int(value)) if value.isdigit() else _UNLIMITED  # restic would read 010 as an octal number.
