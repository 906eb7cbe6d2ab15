"""What the judge demands of a mirror. Pure. Times are those of the machine that runs the lab."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from hwlab.runner.judge.blocks import Found

SERVED_S = 120.0
MIRRORED_S = 180.0
SLACK_S = 10.0
"""An error may reach the client this long before the label or after the end of the fault that explains it."""
NEIGHBOURS = 512
"""The server's page cache reads up to 2 MiB as one unit, so a bad sector can fail this many blocks on either side."""


class Rule(StrEnum):
    COMPLETE = "a complete leg has every acknowledged write"
    DELIVERED = "no client gets an error or old data"
    SERVED = "the volume is served again"
    MIRRORED = "the volume is mirrored again"
    EQUAL = "a comparison finds no difference"
    KERNEL = "no kernel fails"


class Violation(Exception):
    def __init__(self, rule: Rule, evidence: str) -> None:
        self.rule = rule
        super().__init__(f'"{rule}" is violated: {evidence}')


@dataclass(slots=True, kw_only=True)
class Damage:
    """A time in which a disk could not deliver some blocks, or in which the administrator had given them up."""

    disk: str
    blocks: range
    began_s: float
    ended_s: float = float("inf")

    def covers(self, blocks: range, began_s: float, ended_s: float) -> bool:
        overlaps = blocks.start < self.blocks.stop and self.blocks.start < blocks.stop
        return overlaps and self.began_s <= ended_s and began_s <= self.ended_s


@dataclass(frozen=True, slots=True, kw_only=True)
class Complaint:
    """A request of the client that failed, or that returned wrong data."""

    blocks: range
    began_s: float
    ended_s: float
    what: str
    is_error: bool


def around(number: int) -> range:
    return range(number - NEIGHBOURS, number + NEIGHBOURS + 1)


def missing_writes(acknowledged: Sequence[int], on_disk: Mapping[int, Found], given_up: Collection[int]) -> set[int]:
    """Returns the blocks whose acknowledged generation is newer than any on the disk."""
    absent = Found(0, 0)
    behind = {number for number, wanted in enumerate(acknowledged) if on_disk.get(number, absent).generation < wanted}
    return behind.difference(given_up)


def is_excused(
    complaint: Complaint,
    complete: Sequence[tuple[float, frozenset[str]]],
    unreadable: Sequence[Damage],
    given_up: Sequence[Damage],
) -> bool:
    """`complete` lists the complete legs after each change of the label, with the time of that change.

    Only a failed disk or a bad sector excuses an error. While a complete leg is merely slow or out of reach, the client
    must wait. Wrong data is excused only as the zeros that the administrator has ordered.
    """
    if not complaint.is_error:
        ordered = any(each.covers(complaint.blocks, complaint.began_s, complaint.ended_s) for each in given_up)
        return ordered and complaint.what == "zeros"
    began_s, ended_s = complaint.began_s - SLACK_S, complaint.ended_s + SLACK_S
    damaged = {each.disk for each in unreadable if each.covers(complaint.blocks, began_s, complaint.ended_s)}
    ends_s = [*(changed_s for changed_s, _ in complete[1:]), float("inf")]
    periods = zip(complete, ends_s, strict=True)
    return any(legs <= damaged for (from_s, legs), until_s in periods if from_s <= ended_s and began_s <= until_s)


def must_be_served(members: int, complete: Collection[str], healthy: Collection[str], *, witness_is_up: bool) -> bool:
    """Returns whether healthy complete legs, together with the mirror witness, are a majority of the members."""
    legs = len(set(complete).intersection(healthy))
    return legs > 0 and 2 * (legs + witness_is_up) > members
