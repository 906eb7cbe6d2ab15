"""Measured figures, the same way for every benchmark: medians with their spread, as a table and as JSON."""

import json
import statistics
import time
from collections.abc import Mapping, Sequence

from hwlab.machines.protocols import Host

Figures = Mapping[str, Mapping[str, Sequence[float]]]
"""What was measured -> unit or quantity -> all values."""

# Runs on a host: memory and CPU time of all processes of systemd units, and packets sent, over some seconds. Memory
# that processes share is divided between them (PSS), so that the figures can be added.
METER = """
import glob, json, os, subprocess, sys, time
interface, window_s, *units = sys.argv[1:]
def sent():
    return int(open(f"/sys/class/net/{interface}/statistics/tx_packets").read())
def processes(unit):
    argv = ["systemctl", "show", "--property=MainPID", "--value", unit]
    main = subprocess.run(argv, capture_output=True, text=True, check=True).stdout.strip()
    groups = glob.glob(f"/sys/fs/cgroup/*.slice/{unit.removesuffix('.service')}.service/cgroup.procs")
    return {main, *(pid for path in groups for pid in open(path).read().split())}
def read(path):
    try:
        return list(open(path))
    except OSError:  # The process has ended.
        return []
def lines(pids, name):
    return [line.split() for pid in pids for path in glob.glob(f"/proc/{pid}/{name}") for line in read(path)]
def cpu_s(pids):
    return sum(int(ticks) for words in lines(pids, "stat") for ticks in words[13:17]) / os.sysconf("SC_CLK_TCK")
def resident_mb(pids):
    return sum(int(words[1]) for words in lines(pids, "smaps_rollup") if words[0] == "Pss:") / 1000
pids = {unit: processes(unit) for unit in units}
before, packets, began_s = {unit: cpu_s(each) for unit, each in pids.items()}, sent(), time.monotonic()
time.sleep(float(window_s))
passed_s = time.monotonic() - began_s
print(json.dumps({unit: {"CPU, %": 100 * (cpu_s(each) - before[unit]) / passed_s, "resident, MB": resident_mb(each),
                         "packets/s": (sent() - packets) / passed_s} for unit, each in pids.items()}))
"""


def meter(interface: str, window_s: float, *units: str) -> list[str]:
    """The command that prints, for each unit, quantity -> value."""
    return ["python3", "-c", METER, interface, f"{window_s:g}", *units]


def whole_hosts(hosts: Sequence[Host], window_s: float) -> dict[str, list[float]]:
    """What each guest takes of a processor with all that runs in it, as this machine counts it; {} for real hosts.

    User-Mode Linux itself counts in ticks of 10 ms, and also while another guest has the processor: by `meter` two
    daemons take more than the whole guest does."""
    clocks = [host.cpu_s for host in hosts if host.cpu_s is not None]
    if not clocks:
        return {}
    before = [(clock(), time.monotonic()) for clock in clocks]
    time.sleep(window_s)
    pairs = zip(clocks, before, strict=True)
    return {"whole host, %": [100 * (clock() - cpu_s) / (time.monotonic() - at_s) for clock, (cpu_s, at_s) in pairs]}


def medians(figures: Figures) -> dict[str, dict[str, float]]:
    return {
        name: {quantity: round(statistics.median(values), 2) for quantity, values in row.items() if values}
        for name, row in figures.items()
    }


def as_json(figures: Figures) -> str:
    """The medians, and all values that they were taken of."""
    return json.dumps({"medians": medians(figures), "values": figures}, indent=1)


def as_text(figures: Figures) -> str:
    """A row for each thing measured, a column for each quantity: median (min to max)."""
    quantities = list(dict.fromkeys(quantity for row in figures.values() for quantity in row))
    lines = [["", *quantities]]
    lines += [[name, *(spread(row.get(quantity, ())) for quantity in quantities)] for name, row in figures.items()]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)) for line in lines)


def spread(values: Sequence[float]) -> str:
    if not values:
        return "-"
    median = statistics.median(values)
    digits = 0 if median >= 100 else 2
    return f"{median:.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def ratio(values: Sequence[float], reference: Sequence[float]) -> str:
    """Divides the medians."""
    divisor = statistics.median(reference) if reference else 0
    return f"{statistics.median(values) / divisor:.2f}" if values and divisor else "-"
