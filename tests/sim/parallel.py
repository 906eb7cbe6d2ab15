"""Runs seeds on all cores."""

from __future__ import annotations

import gc
import multiprocessing
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TypeVar

from .fast import shortcuts

T = TypeVar("T")
CORES = len(os.sched_getaffinity(0))


def run_each(run_seed: Callable[[int], T], seeds: Iterable[int], processes: int = CORES) -> Iterator[T]:
    """Yields the results in the order in which the seeds end. `seeds` may be infinite."""
    if processes <= 1:
        yield from map(run_seed, seeds)
        return
    gc.freeze()  # The workers need not search the imported modules for the garbage of each seed.
    with multiprocessing.get_context("fork").Pool(processes) as pool:
        yield from pool.imap_unordered(run_seed, seeds)


def _counted(run_seed, seed):
    try:
        return run_seed(seed)
    except AssertionError as broken:
        print(f"FAILED: {broken}", flush=True)
        return Counter(failed=1)


def print_counts(title: str, run_seed: Callable[[int], Counter[str]]) -> None:
    """Runs as many seeds as the command line says, and prints what happened in them. Exits with 1 if one has failed."""
    count = int(sys.argv[1])
    with shortcuts():
        total = sum(run_each(partial(_counted, run_seed), range(count)), Counter[str]())
    failed = total.pop("failed", 0)
    print(f"{title}: {count} seeds, {failed} failed;", ", ".join(f"{kind} {n}" for kind, n in total.most_common()))
    sys.exit(bool(failed))
