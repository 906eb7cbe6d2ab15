"""Reads disk identifiers, durations and sizes in the forms that people and other tools write. Pure."""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterable
from fractions import Fraction

_WRAPPERS = re.compile(r"(/dev/disk/by-id/)?(dm-uuid-)?(mpath-|wwn-|scsi-|nvme-)?")
_IDENTIFIER = re.compile(r"(?:(naa|eui|uuid)\.|0x)?([0-9a-f]{2}(?:[:\- ]?[0-9a-f]){14,})")
_SCSI_ID_KINDS = {"2": "eui", "3": "naa"}
"""scsi_id and multipath put the type of the designator before it."""
_NUMBER = r"(\d{1,12}(?:\.\d{1,6})?) ?"
_UNITS_S = {
    word: unit
    for words, unit in {
        "ms msec": Fraction(1, 1000),
        "s sec secs second seconds": Fraction(1),
        "m min mins minute minutes": Fraction(60),
        "h hr hour hours": Fraction(3600),
        "d day days": Fraction(86_400),
        "w week weeks": Fraction(604_800),
    }.items()
    for word in words.split()
}


def _identifier(text: str) -> tuple[str | None, str] | None:
    """Returns the type of the identifier, if the text states one, and its hexadecimal digits."""
    found = _IDENTIFIER.fullmatch(_WRAPPERS.sub("", text.strip().lower(), count=1))
    if found is None:
        return None
    kind, digits = found[1], re.sub(r"[:\- ]", "", found[2])
    if kind is None and len(digits) in (17, 25, 33) and digits[0] in _SCSI_ID_KINDS:
        return _SCSI_ID_KINDS[digits[0]], digits[1:]
    return kind, digits


def as_wwid(text: str) -> str | None:
    """Returns the WWID as sysfs writes it, or None if the text alone does not determine that."""
    if (found := _identifier(text)) is None:
        return None
    kind, digits = found
    if kind == "uuid":
        return f"uuid.{uuid.UUID(digits)}" if len(digits) == 32 else None
    if kind is None and (digits[0], len(digits)) in (("6", 32), ("5", 16)):
        kind = "naa"
    return f"{kind}.{digits}" if kind and len(digits) in (16, 24, 32) else None


def matching_wwids(text: str, wwids: Iterable[str]) -> list[str]:
    """Returns those that the text names. Some array consoles show only the end of a WWID, as a serial number."""
    known = sorted(set(wwids))
    if text.strip() in known:
        return [text.strip()]
    if (wanted := _identifier(text)) is None:
        return []
    digits = {wwid: found[1] for wwid in known if (found := _identifier(wwid))}
    whole = [wwid for wwid, own in digits.items() if own == wanted[1]]
    return whole or [wwid for wwid, own in digits.items() if wanted[0] is None and own.endswith(wanted[1])]


def duration_s(text: str) -> Fraction:
    """Reads forms such as 90s, 1h30m, 1.5h and "2 min". Raises ValueError."""
    part, words = rf"{_NUMBER}([a-z]+) ?", text.strip().lower()
    parts = re.findall(part, words, re.ASCII)
    if not re.fullmatch(f"(?:{part})+", words, re.ASCII) or any(unit not in _UNITS_S for _, unit in parts):
        raise ValueError(f"{text[:40]!r} is not a duration such as 500ms, 90s, 5m, 1h30m or 7d")
    return sum((Fraction(number) * _UNITS_S[unit] for number, unit in parts), Fraction())


def size_bytes(text: str, base: int = 1024) -> Fraction:
    """Reads forms such as 64MiB, 1.5GB and 200M, where M stands for `base` squared. Raises ValueError."""
    found = re.fullmatch(rf"{_NUMBER}([kmgt])(ib?|b)?(?:/s)?", text.strip().lower(), re.ASCII)
    if found is None:
        raise ValueError(f"{text[:40]!r} is not a size such as 512KiB, 64M or 2GB")
    step: int = (base if not found[3] else 1000 if found[3] == "b" else 1024) ** ("kmgt".index(found[2]) + 1)
    return Fraction(found[1]) * step


def size_text(amount: float) -> str:
    """Returns bytes in binary units, such as "1.5 GiB"."""
    power = min(max(int(amount).bit_length() - 1, 0) // 10, 5)
    scaled = amount / 1024**power
    return f"{scaled:.{1 if power and scaled < 100 else 0}f} {('B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB')[power]}"
