"""The load on names: every operation succeeds, and the directory shows its effect and nothing else. Pure.

One wrong answer cannot be helped, and is excused: "done already", from a server that replaced a lost one (see
docs/testing/drills.md, "Names"). A server that hands its volume over in order has the time to answer first, and so has
one of which hactld alone hangs: there nothing is excused.
"""

from collections.abc import Iterator
from itertools import pairwise

from hwlab.checker.address import named
from hwlab.checker.disk import by_device
from hwlab.checker.history import Mark, NameOperation, Reason, RunHistory, invalid, key_node, unknown
from hwlab.checker.judgement import Judgement

LOST_BY = (
    *("cut", "cut-in", "cut-out", "cut-from-nodes", "cut-storage", "hang-storage"),
    *("kill", "pause", "hang-daemon", "kill-nodewatch"),
    *("clients-down", "clients-unplug", "cut-replication", "cut-partner"),
)
"""Faults after which a server cannot end in order what its clients asked of it. `hang-daemon` stops node watch, too:
then nobody is left who could hold requests back before the kernel lets the address expire
(docs/manual/applications.md)."""
IN_ORDER = (
    *("stop-node", "stop-daemon", "reboot", "reboot-and-wait", "shut-down"),
    *("hang-controller", "starve-controller"),
)
_SILENCING = (
    *("cut", "cut-in", "cut-out", "cut-from-nodes", "kill", "pause", "hang-daemon", "kill-nodewatch"),
    *("stop-node", "reboot", "reboot-and-wait", "shut-down"),
)
"""Faults after which a node no longer renews the lease of another."""
_INSTALLING = ("this-release", "previous-release")
"""An installation restarts node watch, so it silences a node only while it runs."""
_OF_DISK = ("fail-disk", "hang-disk", "spoil-disk", "unplug-disk")
"""Faults that take a local disk away. A slow disk still works."""
REGRACE_MS = 1500
"""nfsd is restarted once its floating IP has been blocked for this long (REGRACE_MS in
nodewatch/config/timing.py)."""
DONE_ALREADY = {"EEXIST": ("mkdir", "create", "link", "symlink"), "ENOENT": ("rename", "unlink", "rmdir")}
"""What a server answers to an operation that was carried out before."""


def judge_names(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    if history.names is None:
        yield unknown("the log of the load on names is missing")
        return
    replaced = (*replacements(history), *restarts(history), *stopped_servers(history))
    failed = [each for each in history.names if each.error or each.shown != "done"]
    wrong = [each for each in failed if not excused(each, replaced)]
    judgement.name_operations = len(history.names)
    judgement.name_errors, judgement.name_errors_excused = len(wrong), len(failed) - len(wrong)
    if wrong:
        first = wrong[0]
        at = f"{first.submit_ms - history.fault_ms:+.0f} to {first.done_ms - history.fault_ms:+.0f} ms"
        what = f"{first.call}: {first.error or 'succeeded'}, the directory shows it {first.shown}"
        yield invalid(f"{len(wrong)} wrong answers to operations on names: {what} ({at})")
    if not any(each.submit_ms > history.fault_ms and not each.error for each in history.names):
        yield unknown("no operation on names succeeded after the fault")


def excused(operation: NameOperation, replaced: tuple[tuple[float, float], ...]) -> bool:
    """Was it carried out, and under way from before a server was lost until its replacement?"""
    call = operation.call.partition(" ")[0]
    if operation.shown != "done" or call not in DONE_ALREADY.get(operation.error, ()):
        return False
    return any(operation.submit_ms <= lost_ms and operation.done_ms >= taken_ms for lost_ms, taken_ms in replaced)


def replacements(history: RunHistory) -> Iterator[tuple[float, float]]:
    """Of each lost server: until when it may have carried out something, and when the next one had the disk."""
    error_ms = history.uncertainty_ms
    for states in by_device(history.reservations).values():
        held = [state for state in states if state.holder is not None]
        since_ms = float("-inf")
        for before, after in pairwise(held):
            if before.holder is None or before.holder == after.holder:
                continue
            server = history.nodes.get(key_node(before.holder), "")
            cause = cause_of(history, server, since_ms, after.at_ms)
            since_ms = after.at_ms
            if cause is not None:
                killed = cause.what == f"kill {server}"
                dead_ms = cause.until_ms if killed else None
                yield (dead_ms or after.at_ms) + error_ms, after.since_ms - error_ms


def restarts(history: RunHistory) -> Iterator[tuple[float, float]]:
    """The same of each server that had the address again after so long that it began anew."""
    if history.answers is None:
        return
    error_ms = history.uncertainty_ms
    replies = sorted(history.answers.answers, key=lambda answer: answer.at_ms)
    names = named(history, replies)
    for before, after in pairwise(replies):
        if before.mac != after.mac or after.at_ms - before.at_ms < REGRACE_MS:
            continue
        shut_ms = min(asked_ms for asked_ms in history.answers.asked_ms if asked_ms > before.at_ms)
        # The address came back between two questions, and a client may be served before the second one is answered.
        last_unanswered_ms = history.answers.asked_ms[after.ask - 2]
        cause = cause_of(history, names.get(after.mac, ""), float("-inf"), after.at_ms)
        if cause is not None:
            yield shut_ms + error_ms, last_unanswered_ms - error_ms


def stopped_servers(history: RunHistory) -> Iterator[tuple[float, float]]:
    """The same for each nfsd that the drill stopped: its reply cache and its unsent replies are lost with it."""
    for mark in history.marks:
        if mark.what.startswith("stop-nfsd "):
            yield (mark.until_ms or mark.at_ms) + history.uncertainty_ms, mark.at_ms - history.uncertainty_ms


def takes_the_disk(history: RunHistory, mark: Mark) -> bool:
    """Is it the target that is gone? Then a server cannot end what it began, and the disk may do it later."""
    gone = mark.what.partition(" ")[0] in ("kill", "cut-storage", "hang-storage")
    return gone and mark.node not in history.nodes.values()


def cause_of(history: RunHistory, server: str, since_ms: float, until_ms: float) -> Mark | None:
    """The fault that took the server from its clients; None if the last thing done before lets it end in order.

    No later command lets a killed server end in order, unless it has served again since.
    """
    done = [
        mark
        for mark in history.marks
        if since_ms < mark.at_ms <= until_ms
        and (
            mark.kind == "command"
            or (mark.node == server and mark.what.partition(" ")[0] in (*LOST_BY, *IN_ORDER))
            or takes_the_disk(history, mark)
        )
    ]
    last = max(done, key=lambda mark: mark.at_ms, default=None)
    if last is not None and (last.what.partition(" ")[0] in LOST_BY or _fences(last, server)):
        return last
    kills = (mark for mark in done if mark.what == f"kill {server}")
    killed = next((kill for kill in kills if not served_again(history, kill, until_ms)), None)
    return killed or _loss_of_quorum(history, server, since_ms, until_ms) or _loss_of_disks(history, since_ms, until_ms)


def _loss_of_disks(history: RunHistory, since_ms: float, until_ms: float) -> Mark | None:
    """Returns the fault that left only one of a mirror's three local disks. The server has lost its storage then."""
    last: dict[str, str] = {}
    for mark in sorted(history.marks, key=lambda mark: mark.at_ms):
        if mark.kind == "fault" and mark.at_ms <= until_ms and mark.node in history.nodes.values():
            last[mark.node] = mark.what.partition(" ")[0]
            lost = [fault for fault in last.values() if fault in (*_OF_DISK, "kill", "pause", "cut-storage")]
            if len(lost) > 1 and set(lost) & set(_OF_DISK) and mark.at_ms > since_ms:
                return mark
    return None


def _loss_of_quorum(history: RunHistory, server: str, since_ms: float, until_ms: float) -> Mark | None:
    """The fault that took the last of the other nodes away. The server is then cut off as by a fault of its own."""
    others, away = set(history.nodes.values()) - {server}, set[str]()
    for mark in sorted(history.marks, key=lambda mark: mark.at_ms) if len(others) > 1 else ():
        if mark.node in others and mark.kind == "fault" and mark.at_ms <= until_ms:
            fault = mark.what.partition(" ")[0]
            away = away | {mark.node} if fault in _SILENCING else away - {mark.node}
            restarting = {mark.node} if fault in _INSTALLING else set()
            if away | restarting == others and mark.at_ms > since_ms:
                return mark
    return None


def _fences(mark: Mark, server: str) -> bool:
    """Unlike the other commands, `hactl fence` blocks the floating IP at once, as a cut does."""
    return mark.kind == "command" and mark.what.split()[:3] == ["hactl", "fence", server]


def served_again(history: RunHistory, kill: Mark, until_ms: float) -> bool:
    """Did the killed node get its power back, and answer for the floating IP before `until_ms`?"""
    starts = (mark.at_ms for mark in history.marks if mark.what == f"power-on {kill.node}" and mark.at_ms > kill.at_ms)
    since_ms, replies = min(starts, default=until_ms), history.answers.answers if history.answers else ()
    names = named(history, replies)
    return any(names.get(reply.mac) == kill.node and since_ms < reply.at_ms < until_ms for reply in replies)
