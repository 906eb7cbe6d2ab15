"""Reduces a schedule that breaks a promise to the faults that matter (delta debugging)."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace

from .schedule import Fault

Breaks = Callable[[list[Fault]], bool]


def shrink(schedule: Sequence[Fault], breaks: Breaks) -> list[Fault]:
    """`breaks` runs the seed with a schedule. No fault of the result can be left out, nor made half as long."""
    return _shorter(_fewer(list(schedule), breaks), breaks)


def _fewer(left: list[Fault], breaks: Breaks) -> list[Fault]:
    """Zeller's ddmin, complements only: leaves out ever smaller parts."""
    parts = 2
    while len(left) > 1:
        size = max(1, len(left) // parts)
        for start in range(0, len(left), size):
            without = left[:start] + left[start + size :]
            if breaks(without):
                left, parts = without, max(2, parts - 1)
                break
        else:
            if size == 1:
                break
            parts = min(len(left), parts * 2)
    return [] if len(left) == 1 and breaks([]) else left


def _shorter(left: list[Fault], breaks: Breaks) -> list[Fault]:
    for place, fault in enumerate(left):
        while 50 < fault.lasts < math.inf:
            halved = replace(fault, lasts=fault.lasts / 2)
            if not breaks([*left[:place], halved, *left[place + 1 :]]):
                break
            fault = halved
            left = [*left[:place], halved, *left[place + 1 :]]
    return left
