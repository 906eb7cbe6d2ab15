"""Counts what one synchronous append of 4 KiB causes. These figures do not depend on the machine."""

from hwlab.machines.protocols import Host
from hwlab.machines.topology import SAN

WRITES, DELAYED_WRITES, DELAY_S = 500, 9, 0.04
"""The delay ends well within the deadline of a leg, which would otherwise be dropped as slow."""
_FIELDS = {"Write requests": (4, 1), "KiB": (6, 2), "Flushes": (15, 1)}
"""Their places in a disk's `stat` file, and their divisors. An empty flush counts as a write request too."""
PRIMARY, BACKUP, ROUND_TRIPS = "primary", "backup node", "Round trips to the backup node"

# Runs on the client, and prints the median duration of a write.
_APPEND = """
import os, statistics, sys, tempfile, time
fd, block = os.open(tempfile.mkstemp(dir=sys.argv[1])[1], os.O_WRONLY | os.O_DSYNC), os.urandom(4096)
def append():
    began_s = time.monotonic()
    os.write(fd, block)
    return time.monotonic() - began_s
print(statistics.median(append() for _ in range(int(sys.argv[2]))))
"""


def count(client: Host, directory: str, primary: Host, backup: Host, disk: str) -> dict[str, float]:
    """The round trips are the time by which a delay on the storage network lengthens a write, divided by that delay."""

    def append(writes: int) -> float:
        return float(client.command.run(["python3", "-c", _APPEND, directory, str(writes)], timeout_s=120).text)

    def counters() -> dict[str, float]:
        found = {PRIMARY: primary, BACKUP: backup}.items()
        words = {role: host.sh(f"cat /sys/block/{disk.removeprefix('/dev/')}/stat").split() for role, host in found}
        return {f"{name}, {role}": int(words[role][at]) / by for name, (at, by) in _FIELDS.items() for role in words}

    before, usual_s = counters(), append(WRITES)
    counts = {name: (value - before[name]) / WRITES for name, value in counters().items()}
    backup.sh(f"tc qdisc replace dev {SAN} root netem delay {DELAY_S}s")
    delayed_s = append(DELAYED_WRITES)
    backup.sh(f"tc qdisc del dev {SAN} root")
    return counts | {ROUND_TRIPS: (delayed_s - usual_s) / DELAY_S}
