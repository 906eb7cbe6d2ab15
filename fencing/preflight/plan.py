"""The preflight of one device: what is tried in which order, and what that proves of each promise. Pure.

A promise is about what *another* node can do, so whatever one node does is checked from all of them, through every
path. A refused write proves something only if the same write succeeds while nobody is registered, so that comes first.

Only the order distinguishes a write that lands late from one that landed in time: the old owner keeps writing to the
scratch area until it is refused; the new one overwrites the whole area as soon as its preempt-and-abort returned. What
does not carry the new owner's stamp once the old owner's last write has ended, landed late.
On a device that cannot abort, the old owner's writes must end within the time that a failover waits for them.

A stage whose preparation fails proves nothing, and its promise is "not tested". Each stage begins with a device that
nobody has registered with.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from fencing.acquisition.in_flight import SETTLE_S
from fencing.preflight.device_check import ABSENT_NODE
from fencing.preflight.facts import NodeFacts, compare_devices, compare_names
from fencing.preflight.node_acts import NEVER_REFUSED
from fencing.preflight.promises import Finding, StoragePromise, promise_of
from fencing.preflight.scratch_area import BLANK
from fencing.preflight.shared_device import ActResult, PathOfNode, SharedDevice, Unprepared, answered

FLOOD_WRITES_MIN = 32
"""Acknowledged writes of the old owner before it is fenced: with so many there are always some in flight."""
FLOOD_POLLS = 40
POLL_S = 0.1
FLOOD_END_S = 20
RESTART_POLL_S = 1.0
RESTART_STEADY = 3
"""Polls in a row that all paths must answer: one that just came back may fail once more (seen on iSCSI)."""
FREE_IT = "repair or free the device, or test another LUN of the same storage instead"
ASK_ALL = "start hactld on every node, and run the preflight again"
SHOW_IT = "make the LUN visible to the other nodes, and run the preflight again"
RESTART = "run it with --restart-target at a time when the target may be restarted"
READ_ONLY = "read-only mode was requested"


@dataclass(frozen=True, slots=True, kw_only=True)
class PreflightOptions:
    """`rounds` of the trial of late writes for each node; `read_mib` for each path; `restart_s`: how long to wait for a
    restart of the target, 0 = none is asked for; `read_only`: change nothing."""

    rounds: int = 3
    read_mib: int = 64
    restart_s: int = 0
    read_only: bool = False


Stage = Callable[[SharedDevice, PreflightOptions], None]


def run_preflight(
    device: SharedDevice, facts: Mapping[str, NodeFacts], silent: Mapping[str, str], options: PreflightOptions
) -> tuple[Finding, ...]:
    """`silent`: nodes that did not send their facts, and why."""
    evidence = device.evidence
    compare_devices(device.wwid, facts, evidence)
    compare_names(facts, evidence)
    for node, why in silent.items():
        for promise in StoragePromise:
            evidence.skipped(promise, f"{node} was not asked: {why}", ASK_ALL)
    if not device.paths:
        return evidence.findings()
    hindrance = READ_ONLY if options.read_only else _claim(device)
    if hindrance:
        _run(StoragePromise.CAPABILITIES, [_capabilities], device, options)
        _run(StoragePromise.PATHS, [_long_reads], device, options)
    else:
        # an interrupted preflight may have left keys, and the probe needs a device without any
        _run(StoragePromise.CAPABILITIES, [lambda device, options: device.clear(), _capabilities], device, options)
        _run(StoragePromise.PATHS, [_long_reads, _free_writes], device, options)
    skipped = "run it without --read-only" if options.read_only else FREE_IT
    if hindrance:
        evidence.skipped(StoragePromise.ABORT, hindrance, skipped)
    for promise, stage, nodes_min in (
        (StoragePromise.OPERATIONS, _operations, 1),
        (StoragePromise.ROOM, _room, 1),
        (StoragePromise.CONFLICT, _conflict, 2),
        (StoragePromise.FENCE, _fence, 2),
        (StoragePromise.LATE_WRITES, _late_writes, 2),
        (StoragePromise.PERSISTENCE, _persistence, 1),
    ):
        if hindrance:
            evidence.skipped(promise, hindrance, skipped)
        elif len(device.nodes) < nodes_min:
            evidence.skipped(promise, "this test needs two nodes that see the device", SHOW_IT)
        elif promise is StoragePromise.PERSISTENCE and not options.restart_s:
            evidence.skipped(promise, "no restart of the target was requested", RESTART)
        else:
            _run(promise, [stage], device, options)
    if not hindrance:
        _clean_up(device)
    return evidence.findings()


def _run(promise: StoragePromise, stages: list[Stage], device: SharedDevice, options: PreflightOptions) -> None:
    device.cluster.say(f"{device.wwid}: trying {promise.value}")
    for stage in stages:
        try:
            stage(device, options)
        except Unprepared as why:
            device.evidence.skipped(promise, str(why))
        except (KeyError, TypeError, ValueError, IndexError) as error:
            device.evidence.skipped(promise, f"a node sent an invalid answer ({error!r})")


# -- without changing anything ----------------------------------------------------------------------------------


def _claim(device: SharedDevice) -> str:
    """Why nothing may be changed; "" if every node finds the device unused."""
    errors, reasons = [], []
    first = [paths[0] for paths in device.paths_of.values()]
    for path, done in zip(first, device.do_all(first, "claim"), strict=True):
        if done.error:
            errors.append(f"{path.node}: {done.error}")
        elif done.result.get("why") != "":
            reasons.append(f"{path.node}: {done.result.get('why', 'an answer that is not understood')}")
    if errors:
        return f"cannot tell whether the device is unused ({'; '.join(errors + reasons)})"
    return f"the device is not free for testing ({'; '.join(reasons)})" if reasons else ""


def _capabilities(device: SharedDevice, options: PreflightOptions) -> None:
    promise, evidence = StoragePromise.CAPABILITIES, device.evidence
    for path in device.paths:
        done = device.do(path, "capabilities")
        if done.error:
            evidence.bad(promise, f"{path}: {done.error}")
            continue
        fit, persists = done.result["fit"], done.result["persists"]
        knows = "knows" if fit else "does not support"
        evidence.note(promise, fit, f"{path}: {knows} the type Write Exclusive - Registrants Only")
        keeps = "keeps" if persists else "does not keep"
        what = f"{path}: reports that it {keeps} registrations through a power loss (PTPL)"
        evidence.note(StoragePromise.PERSISTENCE, persists, what)
        probe = device.do(path, "probe")
        ok = not probe.error and probe.result["ok"]
        what = probe.error or ("it refuses a wrong key, as it should" if ok else probe.result["detail"])
        evidence.note(promise, ok, f"{path}: a reservation command reaches the device: {what}")


def _long_reads(device: SharedDevice, options: PreflightOptions) -> None:
    """One path of each node at a time."""
    for index in range(max(map(len, device.paths_of.values()))):
        batch = [paths[index] for paths in device.paths_of.values() if index < len(paths)]
        for path in device.standby.intersection(batch):
            batch.remove(path)
            device.evidence.good(StoragePromise.PATHS, f"{path}: ALUA standby, so it gets only reservation commands")
        for path, done in zip(batch, device.do_all(batch, "read", mib=str(options.read_mib)), strict=True):
            error = answered(done).error or done.result["error"]
            if error:
                device.evidence.bad(StoragePromise.PATHS, f"{path}: {error}")
                continue
            count = done.result["bytes"]
            device.speeds[str(path)] = speed = count / max(done.result["seconds"], 1e-6)
            device.evidence.good(StoragePromise.PATHS, f"{path}: {count >> 20} MiB, {speed / 1e6:.1f} MB/s")


# -- trials -----------------------------------------------------------------------------------------------------


def _free_writes(device: SharedDevice, options: PreflightOptions) -> None:
    """Without this a refused write would prove nothing later."""
    device.clear()
    for path in (path for path in device.paths if path not in device.standby):
        error = device.write(path)
        what = f"{path}: a write while no node is registered: {error or 'done'}"
        device.evidence.note(StoragePromise.PATHS, not error, what)


def _operations(device: SharedDevice, options: PreflightOptions) -> None:
    for path in device.paths:
        device.clear()
        done = device.do(path, "check")
        if done.error:
            device.evidence.bad(StoragePromise.OPERATIONS, f"{path}: {done.error}")
            continue
        for name, ok, detail in done.result["checks"]:
            if not ok or promise_of(name) is StoragePromise.ABORT:
                device.evidence.note(promise_of(name), ok, f"{path}: {name}: {detail}")
    device.aborts = not device.evidence.broken(StoragePromise.ABORT)
    for node in device.nodes:
        _operations_seen_by_all(device, node)


def _operations_seen_by_all(device: SharedDevice, node: str) -> None:
    """Each command by one node, its effect read through every path of all."""
    path, mine = device.paths_of[node][0], device.key(node)
    other = device.key_of(ABSENT_NODE if device.numbers[node] != ABSENT_NODE else ABSENT_NODE - 1)
    acts: tuple[tuple[str, dict[str, str], list[str], str], ...] = (
        ("register", {}, [mine], ""),
        ("reserve", {}, [mine], mine),
        ("rekey", {"old": mine, "new": other}, [other], other),
        ("rekey", {"old": other, "new": mine}, [mine], mine),
        ("release", {}, [mine], ""),
        ("reserve", {}, [mine], mine),
        ("clear", {}, [], ""),
        ("register", {}, [mine], ""),
        ("unregister", {}, [], ""),
    )
    device.clear()
    for act, args, keys, holder in acts:
        done = device.do(path, act, **args)
        if done.error:
            device.evidence.bad(StoragePromise.OPERATIONS, f"{path}: {act}: {done.error}")
            return
        if not device.expect_keys(StoragePromise.OPERATIONS, f"{act} by {path}", keys, holder):
            return
    what = f"{path}: register, reserve, change of key, release, clear: all nodes read the same state"
    device.evidence.good(StoragePromise.OPERATIONS, what)


def _room(device: SharedDevice, options: PreflightOptions) -> None:
    device.clear()
    for path in device.paths:
        _distinguishes(device, path)
        done = device.do(path, "register")
        if done.error:
            device.evidence.bad(
                StoragePromise.ROOM, f"{path} could not be registered together with the others: {done.error}"
            )
            return
    for path in device.paths:
        key = device.key(path.node)
        if error := device.do(path, "rekey", old=key, new=key).error:
            device.evidence.bad(StoragePromise.ROOM, f"{path} did not stay registered: {error}")
    if device.expect_keys(StoragePromise.ROOM, "registering all", [device.key(node) for node in device.nodes]):
        what = f"{len(device.paths)} registrants of {len(device.nodes)} nodes at the same time"
        device.evidence.good(StoragePromise.ROOM, what)


def _distinguishes(device: SharedDevice, path: PathOfNode) -> None:
    """A REGISTER from another node's key to the same key succeeds only where that key is registered: if it does here,
    the storage takes both nodes for one (`acquisition/ownership.py`)."""
    for other in device.nodes[: device.nodes.index(path.node)]:
        same = device.do(path, "rekey", old=device.key(other), new=device.key(other))
        if not same.error and not device.evidence.broken(StoragePromise.CAPABILITIES):
            what = f"the storage sees {path.node} and {other} as one initiator"
            device.evidence.bad(StoragePromise.NAMES, f"{path}: {what}")
            raise Unprepared(what)


def _conflict(device: SharedDevice, options: PreflightOptions) -> None:
    for owner in device.nodes:
        device.own(owner)
        for path in device.paths:
            device.expect_write(StoragePromise.CONFLICT, path, owner=owner)


def _fence(device: SharedDevice, options: PreflightOptions) -> None:
    """Each node is preempted by the next one, with and without abort, while all are registered."""
    for turn in range(max(2, len(device.nodes))):
        owner, taker = _pair(device, turn)
        abort = device.aborts and turn % 2 == 0
        device.own(owner)
        for node in device.nodes:
            if node != owner:
                device.register(node)
        how = f"{taker} preempts {owner}{' and aborts' if abort else ''}"
        victims = [owner, *[node for node in device.nodes if node not in (owner, taker)]]
        if not _preempt(device, taker, victims, abort, how):
            return
        for path in device.paths:
            device.expect_write(StoragePromise.FENCE, path, owner=taker)
        # an acquisition also removes keys beside its own; nvmet of Linux 6.18 reports success and does nothing
        device.register(owner)
        how = f"{taker}, which holds the device, preempts {owner}, which is also registered"
        if not _preempt(device, taker, [owner], abort, how):
            return
        for path in device.paths_of[owner]:
            device.expect_write(StoragePromise.FENCE, path, owner=taker)


def _preempt(device: SharedDevice, taker: str, victims: list[str], abort: bool, how: str) -> bool:
    """Afterwards only the taker is registered, and holds the reservation."""
    path, key = device.paths_of[taker][0], device.key(taker)
    for victim in victims:
        done = device.do(path, "preempt", victim=device.key(victim), abort="yes" if abort else "no")
        if done.error:
            return device.evidence.note(StoragePromise.FENCE, False, f"{how}: {done.error}")
    if abort:
        device.evidence.good(StoragePromise.ABORT, how)
    return device.expect_keys(StoragePromise.FENCE, how, [key], key)


def _late_writes(device: SharedDevice, options: PreflightOptions) -> None:
    takeovers, writes, late = len(device.nodes) * options.rounds, 0, 0
    for turn in range(takeovers):
        owner, taker = _pair(device, turn)
        device.own(owner)
        device.register(taker)
        writes += _flood(device, owner)
        number, path = device.next_round(), device.paths_of[taker][0]
        done, ended = (_overrun if device.aborts else _wait_and_overrun)(device, owner, taker, number)
        after = device.do(path, "stamps")
        if done.error or done.result["error"]:
            error = done.error or done.result["error"]
            raise Unprepared(f"{taker} could not take over from {owner} while {owner} was writing: {error}")
        if ended.error or after.error:
            raise Unprepared(f"the result of the writes of {owner} is unknown: {ended.error or after.error}")
        if NEVER_REFUSED in ended.result["ended"]:
            what = f"{owner} kept writing for {FLOOD_END_S if device.aborts else SETTLE_S} s after {taker} fenced it"
            device.evidence.bad(StoragePromise.FENCE, what)
        mine = [device.numbers[taker], number]
        sectors = sum(count for node, round, count in after.result["stamps"] if [node, round] != mine)
        if sectors:
            what = (
                f"{sectors} sectors written by {owner} reached the disk after {taker} had fenced it and overwritten "
                "them"
            )
            device.evidence.bad(StoragePromise.LATE_WRITES, what)
        late += sectors
    if not late:
        what = (
            f"{takeovers} takeovers from a node that was writing ({writes} writes before them): no write arrived late"
        )
        device.evidence.good(StoragePromise.LATE_WRITES, what)


def _overrun(device: SharedDevice, owner: str, taker: str, number: int) -> tuple[ActResult, ActResult]:
    """Returns the result of the taker's write, and how the owner's writers ended."""
    done = device.do(device.paths_of[taker][0], "overrun", victim=device.key(owner), round=str(number))
    return done, device.do(device.paths_of[owner][0], "flood-end", wait_s=str(FLOOD_END_S))


def _wait_and_overrun(device: SharedDevice, owner: str, taker: str, number: int) -> tuple[ActResult, ActResult]:
    path = device.paths_of[taker][0]
    preempted = device.do(path, "preempt", victim=device.key(owner), abort="no")
    began_s = device.cluster.now_s()
    ended = device.do(device.paths_of[owner][0], "flood-end", wait_s=str(SETTLE_S))
    if not preempted.error and (took_s := device.cluster.now_s() - began_s) >= SETTLE_S:
        what = f"the writes of {owner} were still in flight {took_s:.0f} s after {taker} had fenced it"
        device.evidence.bad(StoragePromise.LATE_WRITES, what)
    return preempted if preempted.error else device.do(path, "overrun", abort="no", round=str(number)), ended


def _flood(device: SharedDevice, owner: str) -> int:
    """Let the owner write without a pause; returns how many writes were acknowledged when there were enough."""
    path = device.paths_of[owner][0]
    begun = device.do(path, "flood", round=str(device.next_round()))
    if begun.error:
        raise Unprepared(f"{owner} could not write: {begun.error}")
    count = 0
    for _ in range(FLOOD_POLLS):
        count = int(device.do(path, "flooded").result["count"])
        if count >= FLOOD_WRITES_MIN:
            return count
        device.cluster.sleep(POLL_S)
    device.do(path, "flood-end", wait_s="0")
    raise Unprepared(f"only {count} writes of {owner} were acknowledged in {FLOOD_POLLS * POLL_S:.0f} s")


def _persistence(device: SharedDevice, options: PreflightOptions) -> None:
    owner, cluster = device.nodes[0], device.cluster
    device.own(owner)
    [before] = device.read(device.paths_of[owner][:1])
    generation = before.result["state"]["generation"]
    cluster.say(f"{device.wwid}: restart the target now; waiting up to {options.restart_s} s for it to return")
    restarted, steady, began_s = False, 0, cluster.now_s()
    while True:
        states = device.do_all(device.paths, "state")
        away = any(state.error for state in states)
        restarted = restarted or away or any(state.result["state"]["generation"] < generation for state in states)
        steady = steady + 1 if restarted and not away else 0
        if steady == RESTART_STEADY:
            break
        cluster.sleep(RESTART_POLL_S)
        if cluster.now_s() - began_s >= options.restart_s:
            why = "did not come back on all paths" if restarted else "was not seen to restart"
            raise Unprepared(f"the target {why} within {options.restart_s} s")
    cluster.say(f"{device.wwid}: the target is back")
    key = device.key(owner)
    if device.expect_keys(StoragePromise.PERSISTENCE, "after the restart", [key], key, states):
        for path in device.paths:
            device.expect_write(StoragePromise.PERSISTENCE, path, owner=owner)


def _pair(device: SharedDevice, turn: int) -> tuple[str, str]:
    """The owner and the taker of a turn: each node is the owner once, and then again."""
    return device.nodes[turn % len(device.nodes)], device.nodes[(turn + 1) % len(device.nodes)]


def _clean_up(device: SharedDevice) -> None:
    """Nobody registered, the scratch area zeros again, and each node removes what is left."""
    first, left = [paths[0] for paths in device.paths_of.values()], device.left
    # a flood that still runs would go on as soon as nobody is registered
    left += [done.error for done in device.do_all(first, "flood-end", wait_s="0") if done.error]
    try:
        device.clear()
        blank, after = device.do(first[0], "blank"), device.do(first[0], "stamps")
        if blank.error or after.error or any((node, n) != BLANK for node, n, _ in after.result["stamps"]):
            left.append(f"stamps in the scratch area ({blank.error or after.error or blank.result})")
    except (Unprepared, KeyError, TypeError, ValueError) as why:
        left.append(str(why))
    for path in first:
        [done] = device.do_all([path], "leave")
        left += [done.error] if done.error else list(done.result.get("left", []))
