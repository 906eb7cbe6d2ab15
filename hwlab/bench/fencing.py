"""How long it takes to fence: two nodes take a set of LUNs from each other in turn, each time with the shipped code.

The node that takes over measures the times; `fencing/testing/_race.py` says what each covers. The LUNs are files of
the lab's one target; nobody writes to them meanwhile, so PREEMPT AND ABORT has nothing to wait for.
"""

import statistics
from contextlib import ExitStack

from hwlab.bench.figures import Figures
from hwlab.bench.lun_race import Racer, farm, must
from hwlab.cluster import setup
from hwlab.machines.protocols import Lab
from hwlab.machines.topology import HostRole
from hwlab.paths import LogFunction

SIZE_MB = 8
SERIAL = "bea7"
PREEMPT_MS_MAX = 10.0
"""One LUN, from PREEMPT AND ABORT to the read that proves it, median."""
SET_MS_MAX = 1000.0
"""A hundred LUNs, from the first command that changes one to the proof of the last, median."""
QUANTITIES = ("preempt_ms", "fence_ms", "acquire_ms", "verify_ms")
LEGEND = f"""\
preempt: one LUN, PREEMPT AND ABORT to read back. fence: from the first command that changes a LUN to the last proof.
acquire: with surveys, durable epoch, labels, last look.
promised: preempt {PREEMPT_MS_MAX:.0f} ms; fence 100 LUNs {SET_MS_MAX:.0f} ms. fence_scsi takes 1500 to 2500 for one"""


def run(lab: Lab, log: LogFunction, *, rounds: int, sizes: tuple[int, ...]) -> Figures:
    """By number of LUNs: milliseconds of each takeover."""
    lab.up(log)
    nodes = lab.with_role(HostRole.NODE)[:2]
    setup.install(nodes, log)
    figures: dict[str, dict[str, list[float]]] = {}
    with farm(lab, max(sizes), SIZE_MB, SERIAL, log) as wwids:
        for count in sizes:
            name = f"{count} LUNs"
            log(f"{name}: {rounds} takeovers")
            row: dict[str, list[float]] = {quantity: [] for quantity in QUANTITIES}
            figures[name] = row
            with ExitStack() as stack:
                takers = [Racer(host, number, wwids[:count]) for number, host in enumerate(nodes, start=1)]
                for taker in takers:
                    stack.callback(taker.end)
                must(takers[0].ask(do="make"))
                # Not counted: it starts threads, opens descriptors, gets UNIT ATTENTIONs.
                must(takers[1].ask(do="acquire"))
                for number in range(rounds):
                    taker = takers[number % 2]
                    took = must(taker.ask(do="acquire"))
                    row["preempt_ms"] += took["preempt_ms"]
                    row["fence_ms"].append(took["fence_ms"])
                    row["acquire_ms"].append(took["acquire_ms"])
                    row["verify_ms"].append(must(taker.ask(do="verify"))["took_ms"])
    return figures


def kept(figures: Figures) -> bool:
    """Are the promised times kept, for the sizes that were measured?"""
    limits = (("1 LUNs", "preempt_ms", PREEMPT_MS_MAX), ("100 LUNs", "fence_ms", SET_MS_MAX))
    return all(statistics.median(figures[size][name]) <= limit for size, name, limit in limits if size in figures)
