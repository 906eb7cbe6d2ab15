"""The conditions that a drill can expect: each in words, and how it is checked."""

from collections.abc import Callable

from hwlab.checker.history import ClusterStatus
from hwlab.runner.drillfile import ExpectStep
from hwlab.runner.observers import Observers

NEW_HOLDER = "another epoch holds the disk"
SILENT_MS = 2000.0
"""No host has the floating IP if none has answered for this long. Replies are reported twice a second."""
StatusTest = Callable[[ClusterStatus], bool]


def in_status(step: ExpectStep, hosts: tuple[str, ...]) -> tuple[str, StatusTest] | None:
    """Returns the condition if `hactl status` decides it. `hosts` play the role in `step.on`."""
    who, named = " and ".join(hosts), set(hosts)

    def excluded(status: ClusterStatus) -> bool:
        return named.isdisjoint((*status.ready, status.server))

    conditions: dict[str, tuple[str, StatusTest]] = {
        "ready": (f"{who} ready", lambda status: named <= {*status.ready, status.server}),
        "settled": ("all daemons run and have a leader", lambda status: bool(status.leader) and not status.absent),
        "drained": (f"{who} drained", lambda status: named <= set(status.drained) and excluded(status)),
        "fenced": (f"{who} fenced", lambda status: named <= set(status.revoked) and excluded(status)),
        "maintenance": ("maintenance mode is on", lambda status: status.maintenance),
        "stopped": ("the volume is stopped", lambda status: status.stopped),
        "serving": ("the volume is serving", lambda status: bool(status.server)),
        "degraded": ("the volume is degraded", lambda status: status.degraded),
        "copying": ("a leg is being resynchronized", lambda status: status.copying),
        "sick": (f"the status names the disk of {who}", lambda status: named == set(status.sick)),
        "up": (f"the daemons of {who} run", lambda status: named <= set(status.present)),
        "mirrored": ("the volume is mirrored", lambda status: bool(status.server) and not status.degraded),
    }
    return conditions.get(step.expect)


def observed(
    step: ExpectStep, hosts: tuple[str, ...], watch: Observers, epoch: int, acted_ms: float, began_ms: float
) -> tuple[str, Callable[[], bool]]:
    """Returns a condition that the observers decide. The test of `no-new-holder` must stay false.

    The last action was at `acted_ms`, when the disk had `epoch`. The step itself began at `began_ms`.
    """
    who = " and ".join(hosts)
    conditions: dict[str, tuple[str, Callable[[], bool]]] = {
        "new-holder": (NEW_HOLDER, lambda: watch.holder_epoch() > epoch),
        "no-new-holder": ("nobody takes the disk", lambda: watch.holder_epoch() > epoch),
        "writes": (f"{step.count} more records acknowledged", lambda: watch.acks_since(acted_ms) >= step.count),
        "no-answer": ("nobody answers for the served address", lambda: watch.silent_ms() > SILENT_MS),
        "held-in-target": (f"writes of {who} wait in its block layer and in the target", watch.held_in_target),
        "held-in-socket": (f"writes of {who} wait in its block layer and in its socket", watch.held_in_socket),
        "reads": ("the reader is answered again", lambda: watch.reads_since(acted_ms)),
        "lock-refused": ("the other client is refused the lock again", lambda: watch.refused_since(began_ms)),
    }
    return conditions[step.expect]
