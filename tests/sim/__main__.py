"""`python -m tests.sim`: simulates many seeds, or replays one. See docs/testing/simulation.md."""

from __future__ import annotations

import argparse
import itertools
import json
import sys
import time
from collections import Counter
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

from hwlab.report.ledger import commit

from .fast import shortcuts
from .parallel import CORES, run_each
from .run import Outcome, draw_schedule, draw_setup, run_seed
from .schedule import KINDS, PLOTS
from .shrink import shrink

SHOW_EVERY_S = 20.0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description="Simulation of the shipped code.")
    parser.add_argument("--seeds", type=int, default=1000, help="how many (default 1000)")
    parser.add_argument("--first", type=int, default=0, help="the first one (default 0)")
    parser.add_argument("--seed", type=int, help="replay this one")
    parser.add_argument("--trace", action="store_true", help="with --seed: print all that was logged")
    parser.add_argument("--shrink", action="store_true", help="with --seed: find the faults that break the promise")
    parser.add_argument("--soak", type=float, metavar="HOURS", help="new seeds for so long, whatever fails")
    parser.add_argument("--storms", type=int, help="storms of faults in each seed (default 3, in a soak 8)")
    kinds = sorted([*KINDS, *PLOTS])
    parser.add_argument("--often", choices=kinds, default="", metavar="KIND", help="every second fault, or an opening")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the summary there, too")
    parser.add_argument("--jobs", type=int, default=CORES)
    options = parser.parse_args()
    storms = options.storms or (8 if options.soak else 3)
    if options.seed is not None:
        return replay(options.seed, storms, options.often, trace=options.trace, smaller=options.shrink)
    seeds: Iterable[int] = range(options.first, options.first + options.seeds)
    deadline = None
    if options.soak:
        seeds, deadline = itertools.count(options.first or int(time.time())), time.monotonic() + options.soak * 3600
    began = time.monotonic()
    summary = campaign(seeds, storms, options.often, options.jobs, deadline)
    wall_s = time.monotonic() - began
    print(summary.text(wall_s))
    if options.json is not None:
        options.json.write_text(json.dumps(summary.as_json(wall_s), indent=2) + "\n")
    return 1 if summary.failed else 0


def replay(seed: int, storms: int, often: str, *, trace: bool, smaller: bool) -> int:
    if smaller:
        return print_smallest(seed, storms, often)
    outcome = run_seed(seed, storms=storms, often=often, trace=trace)
    print("\n".join(outcome.story))
    print(f"seed {seed}: {outcome.violation or 'every promise kept'}")
    print(f"{outcome.virtual_ms / 1000:.1f} s virtual, {outcome.real_s:.2f} s of CPU, {outcome.events} events")
    return 1 if outcome.violation else 0


def print_smallest(seed: int, storms: int, often: str) -> int:
    whole = run_seed(seed, storms=storms, often=often)
    if not whole.violation:
        print(f"seed {seed} keeps every promise")
        return 0
    print(f"seed {seed}: {whole.violation}")
    schedule, _ = draw_schedule(seed, draw_setup(seed), storms, often)
    smallest = shrink(schedule, lambda part: bool(run_seed(seed, storms=storms, schedule=part).violation))
    print(f"{len(smallest)} of {len(schedule)} faults are enough:")
    for fault in smallest:
        print(f"  {fault}\n    {fault!r}")
    last = run_seed(seed, storms=storms, schedule=smallest)
    print(f"with them: {last.violation}")
    print("\n".join(last.story[-40:]))
    return 1


class Summary:
    def __init__(self) -> None:
        self.runs = 0
        self.total: Counter[str] = Counter()
        self.faults: Counter[str] = Counter()
        self.recoveries: list[float] = []
        self.failed: list[Outcome] = []

    def add(self, outcome: Outcome) -> None:
        self.runs += 1
        for name in ("virtual_ms", "real_s", "takeovers", "acks", "reads", "in_transit"):
            self.total[name] += getattr(outcome, name)
        self.faults += outcome.faults
        if outcome.violation:
            self.failed.append(outcome)
        else:
            self.recoveries.append(outcome.recovery_ms)

    def text(self, wall_s: float) -> str:
        total, ordered = self.total, sorted(self.recoveries) or [0.0]
        virtual_s, cpu_s = total["virtual_ms"] / 1000, total["real_s"]
        return (
            f"simulation: {self.runs} seeds, {len(self.failed)} failed; {total['takeovers']} acquisitions, "
            f"{total['acks']} acknowledged writes, {total['reads']} reads; "
            f"recovery median {ordered[len(ordered) // 2]:.0f} ms, worst {ordered[-1]:.0f} ms\n"
            f"{self.faults.total()} faults, {total['in_transit']} of them in the middle of a takeover or move: "
            f"{', '.join(f'{kind} {count}' for kind, count in self.faults.most_common())}\n"
            f"{virtual_s:.0f} s virtual in {cpu_s:.0f} s of CPU: {virtual_s / max(cpu_s, 0.001):.0f} : 1 on one core; "
            f"{wall_s:.0f} s on the clock"
        )

    def as_json(self, wall_s: float) -> dict[str, Any]:
        return {
            "commit": commit(),
            "seeds": self.runs,
            "failed": [{"seed": outcome.seed, "violation": outcome.violation} for outcome in self.failed],
            "faults": dict(sorted(self.faults.items())),
            "in_transit": self.total["in_transit"],
            "acquisitions": self.total["takeovers"],
            "writes": self.total["acks"],
            "reads": self.total["reads"],
            "virtual_s": round(self.total["virtual_ms"] / 1000),
            "cpu_s": round(self.total["real_s"]),
            "wall_s": round(wall_s),
        }


def campaign(seeds: Iterable[int], storms: int, often: str, jobs: int, deadline: float | None) -> Summary:
    summary, began = Summary(), time.monotonic()
    shown = began
    for outcome in run_each(partial(run_seed, storms=storms, often=often), seeds, jobs):
        summary.add(outcome)
        if outcome.violation:
            print(failure_text(outcome, storms, often), flush=True)
        if isinstance(seeds, range) and time.monotonic() - shown > SHOW_EVERY_S:
            shown = time.monotonic()
            left_s = (shown - began) * (len(seeds) / summary.runs - 1)
            far = f"{summary.runs} of {len(seeds)} seeds, {len(summary.failed)} failed"
            print(f"simulation: {far}, about {left_s / 60:.1f} min left", flush=True)
        if deadline is not None and summary.runs % 500 == 0:
            print(summary.text(time.monotonic() - began), flush=True)
        if deadline is not None and time.monotonic() >= deadline:
            break
    return summary


def failure_text(outcome: Outcome, storms: int, often: str) -> str:
    again = f"python -m tests.sim --seed {outcome.seed} --storms {storms}{f' --often {often}' if often else ''}"
    return f"FAILED seed {outcome.seed} at {commit()}: {outcome.violation}\n  again: {again} --trace   or   --shrink"


if __name__ == "__main__":
    with shortcuts():
        sys.exit(main())
