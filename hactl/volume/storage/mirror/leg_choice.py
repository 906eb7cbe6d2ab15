"""Explains why a mirror cannot be served, and from which leg it can continue. Pure.

`found` has the label on each disk that can be read, by WWID.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from fencing.label import Label, age
from fencing.mirror import members
from fencing.mirror.members import BLANK, COMPLETE, COPYING

Labels = Mapping[str, Label]


def is_servable(found: Labels) -> bool:
    return not members.missing(*members.newest(found))


def readable_legs(found: Labels) -> list[str]:
    return sorted(wwid for wwid, own in found.items() if wwid in members.legs(own) and wwid not in own.joining)


def is_consistent(leg: str, found: Labels) -> bool:
    """Returns whether the leg has the data of one moment, as after a power loss."""
    return leg not in members.having(found[leg], COPYING, BLANK)


def newest_leg(found: Labels) -> str | None:
    """Returns None if the administrator must choose: a leg that cannot be read is known to be newer, the legs have
    different histories, or their times and labels disagree."""
    legs = [leg for leg in readable_legs(found) if is_consistent(leg, found)]
    if not legs:
        return None
    times = {leg: found[leg].annex.data_unix_s.get(leg, 0) for leg in legs}
    best = max(legs, key=lambda leg: (leg in members.having(found[leg], COMPLETE), age(found[leg]), times[leg]))
    rivals = [leg for leg in legs if leg in members.having(found[leg], COMPLETE)]
    if times[best] < max(times.values()) or any(members.lacks(found[best], found[leg]) for leg in rivals):
        return None
    unread = members.having(_last(found), COMPLETE) - found.keys()
    return None if unread and _is_outdated(best, found) else best


def findings(found: Labels, name_of: Callable[[str], str]) -> Iterator[str]:
    last = _last(found)
    if restored := sorted(found.keys() - members.newest(found)[1]):
        yield f"the disks are from different times: {' and '.join(map(name_of, restored))} went back in a restore"
    for wwid in sorted(last.wwids, key=name_of):
        if wwid not in members.legs(last):
            yield f"the mirror witness {name_of(wwid)} {'is readable' if wwid in found else 'cannot be read'}"
        else:
            has = "has" if wwid in found else "cannot be read, and had at least"
            yield f"the leg {name_of(wwid)} {has} {members.data_time(wwid, found.get(wwid, last))}"


def loss(leg: str, found: Labels) -> str:
    if not is_consistent(leg, found):
        return "this leg is an unfinished copy, so ANY FILE MAY BE LOST OR DAMAGED"
    data = f"the volume continues with {members.data_time(leg, found[leg])}"
    if _is_outdated(leg, found):
        return f"{data}. It was served after that, and THOSE WRITES ARE LOST"
    return f"{data}. If it was served after that, THOSE WRITES ARE LOST"


def _last(found: Labels) -> Label:
    return max(found.values(), key=age)


def _is_outdated(leg: str, found: Labels) -> bool:
    last = _last(found)
    return leg not in members.having(last, COMPLETE) or members.went_back(last, leg, found[leg])
