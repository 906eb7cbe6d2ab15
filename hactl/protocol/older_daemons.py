"""Derives from the text of an older hactld what a current one sends as a field or a code. Pure.

This is the only place where a decision rests on the wording of a message. The texts are those of releases up to
0.4.1, so they never change here. The commands of those releases search for them in turn, so hactld still sends them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from hactl.errors import RefusalCode

Json = Mapping[str, Any]

_REFUSALS = {
    "the configuration cannot be changed now": RefusalCode.BUSY,
    "does not have the last change yet": RefusalCode.BUSY,
    "another command has changed the exports meanwhile": RefusalCode.EXPORTS_CHANGED,
    " is already on ": RefusalCode.ALREADY_THERE,
}
_ON_STANDBY, _UNREACHABLE, _MAY_BE_SERVED = "on standby", "unreachable", "it may be served"
_RISK = "its storage fails requirements ("
_NO_BACKUP = "no other node could take it now"


def refusal_code(text: str) -> RefusalCode:
    """Returns the code of a refusal that arrived without one."""
    return next((code for words, code in _REFUSALS.items() if words in text), RefusalCode.OTHER)


def node_status(plain: Json) -> Json:
    """Adds `standby` and `reachable`."""
    reasons = plain.get("reasons", ())
    return {"standby": _ON_STANDBY in reasons, "reachable": _UNREACHABLE not in reasons, **plain}


def volume_status(plain: Json) -> Json:
    """Drops the problems that a current hactld does not list: an accepted risk, and the lack of a backup node for a
    volume that is down. Adds `awaits_reports`."""
    if "problems" not in plain or "awaits_reports" in plain:
        return plain
    dropped = (_RISK, _NO_BACKUP) if plain.get("state") == "down" else (_RISK,)
    problems = [text for text in plain["problems"] if not text.startswith(dropped)]
    return {**plain, "problems": problems, "awaits_reports": any(text.startswith(_MAY_BE_SERVED) for text in problems)}
