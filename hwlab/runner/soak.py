"""Random faults for hours: each round is a drill drawn from a seed, played and judged as every other drill.

A round breaks one thing or two, lets that last for a while, and takes it away again: the power is back, the link is
healed, the process runs. The cluster must then serve, lose nothing and have every node ready again without help, within
READY_S. In some rounds an administrator's order is in force meanwhile (orders.py). The same seed draws the same rounds,
and each can be played without those before it. Some rounds end with a short run of the drill `programs`.
"""

import itertools
import json
import random
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from hwlab.checker.history import RunVerdict
from hwlab.cluster.faults import FAULTS, REPAIRS
from hwlab.cluster.local_disks import FALLIBLE, PLUGGABLE
from hwlab.errors import LabError
from hwlab.machines.protocols import Stage
from hwlab.paths import LogFunction
from hwlab.report import page, timeline
from hwlab.report.data import DrillSeries
from hwlab.report.ledger import commit
from hwlab.runner import orders
from hwlab.runner.drillfile import LIGHT, Drill, parse
from hwlab.runner.evidence import collect
from hwlab.runner.orders import Step
from hwlab.runner.programs import drill as programs
from hwlab.runner.programs.plan import Settings
from hwlab.runner.series import DrillExit, play_once

SERVED_S = 120.0
READY_S = 180.0
NODES = ("primary", "backup", "third")
TARGET = "target"
MOVE = "move"
"""Beside the faults: an administrator moves the volume."""
ALSO_ON_TARGET = ("kill", "cut-storage")
ONLY_ON_TARGET = ("hang-foreign-lun", "volatile")
SEVERAL_PATHS = ("cut-path", "renew-path")
"""Only where a node has more than one path."""
CLIENT_NETWORK = ("clients-down", "clients-unplug")
"""Only where the clients have a network of their own."""
ONLY_ON_PRIMARY = (
    *("stop-nfsd", "delete-link", "link-down", "remove-address", "remove-routes"),
    *("kill-recorder", "freeze-fs", "hang-files"),
)
NOT_DRAWN = ("saturate", "lag", "reinstall", "upgrade-hactl", "reboot-and-wait", "delay-rejoin")
"""The first two are faults of the client, and other kinds cover the rest."""
OF_DISK = ("fail-disk", "hang-disk", "slow-disk", "spoil-disk", "unplug-disk")
DISK_EVERY = 4
"""With fallible disks, a round whose number is one more than a multiple of this has a sick disk."""
ONLY_LOCAL = (
    *("shut-down", "cut-replication", "cut-partner", *OF_DISK, "squeeze-memory"),
    *("upgrade-open-iscsi", "upgrade-rtslib"),
)
"""These faults are drawn only for a mirror on local disks."""
NOT_LOCAL = (*ONLY_ON_TARGET, "hang-storage", "reboot")
"""Such a mirror has no target, and hactl sets the timeouts of its sessions. `shut-down` replaces `reboot`."""
SPARES_WITNESS = ("cut-replication", "cut-partner", *OF_DISK, "clock-fast", "clock-slow")
"""The node with the mirror witness has no leg, and the observer on it needs a true clock."""
RETRY_LEG = ("hactl", "volume", "retry-leg", "{volume}")
_CREATE = "hactl volume snapshot create {volume} --keep 4"
_ALONE = ("flock", "/run/soak-snapshots")
KEEP_SNAPSHOTTING = ("systemd-run", "--collect", *_ALONE, "sh", "-c", "; ".join([_CREATE] * 3))
"""Snapshots are taken and removed while the faults of a round begin."""
_MOUNTED = "findmnt -rno SOURCE,TARGET | grep ' /run/.*/snapshots/' | cut -d ' ' -f 1"
_OLDER = "hactl volume snapshot list {volume} | grep -o '^[0-9TZ]* ' | head -n -4"
_REMOVE = f"for name in $({_OLDER}); do hactl volume snapshot remove {{volume}} $name; done"
_HOLD = """
snapshot() ( verb=$1; shift; hactl volume snapshot $verb {volume} "$@" )
digest() ( snapshot mount $1 >&2; tar -C /srv/{volume}.snapshot --sort=name -c export | cksum; snapshot unmount >&2 )
if test -s /srv/{volume}/held; then
    read name sum </srv/{volume}/held
    found=$(digest $name)
    test "$found" = "$sum"
    snapshot release $name
fi
name=$(snapshot list | grep -o '^[0-9TZ]* ' | tail -n 1)
snapshot hold $name
sum=$(digest $name)
echo $name $sum >/srv/{volume}/held
sync /srv/{volume}/held /srv/{volume}
"""
"""Each round holds a snapshot, which must outlast the next round's faults and `--keep` with the same contents."""
CHECK_SNAPSHOTS = ("sh", "-ec", f"{_CREATE}{_HOLD}for device in $({_MOUNTED}); do e2fsck -fn $device; done; {_REMOVE}")
"""The check reads the snapshots, which keeps `--keep` from removing them."""
ALL_NODES = "nodes"
TOPOLOGY = "localbus"
"""Of a lab that the soak starts itself."""
UNKNOWN_MAX = 3
"""After so many unknown rounds in a row the lab itself is broken."""
ORDER_EVERY = 3
"""A round whose number is a multiple of this gives an order."""
PROGRAMS_EVERY = 5
"""A round whose number is a multiple of this ends with real programs, under faults of their own."""
MAY_LAPSE = ("lossy", "busy", "freeze-fs", "cut-storage", "hang-storage", "cut-replication", *CLIENT_NETWORK)
"""These faults, and those of the target, can keep the writer from renewing its NFS lease while the floating IP is open.
In every other round it must keep its lock, however long the outage lasts."""


def kinds(*, several_paths: bool, client_network: bool, local_disks: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """Everything that a round may do, and to whom. `local_disks` are the volume's legs, as in its topology."""
    devices = {disk.partition(":")[2] for disk in local_disks}
    impossible = () if PLUGGABLE in devices else ("unplug-disk",) if FALLIBLE in devices else OF_DISK
    excluded = (*NOT_LOCAL, *impossible) if local_disks else ONLY_LOCAL
    found: dict[str, tuple[str, ...]] = {MOVE: ("primary",)}
    for kind in (kind for kind in FAULTS if kind not in excluded):
        if local_disks and kind in SPARES_WITNESS:
            found[kind] = ("primary", "backup")
        elif kind in ONLY_ON_TARGET:
            found[kind] = (TARGET,)
        elif kind in ONLY_ON_PRIMARY:
            found[kind] = ("primary",)
        elif kind in CLIENT_NETWORK:
            # The primary is listed twice, because the fault affects clients only there.
            found |= {kind: ("primary", *NODES, ALL_NODES)} if client_network else {}
        elif kind not in (*REPAIRS, *NOT_DRAWN) and (several_paths or kind not in SEVERAL_PATHS):
            found[kind] = (*NODES, TARGET) if kind in ALSO_ON_TARGET and not local_disks else NODES
    return found


def choose(
    rng: random.Random, possible: dict[str, tuple[str, ...]], preferred: Sequence[str] = ()
) -> list[tuple[str, str]]:
    """What is done to whom, of what is possible: one thing, or two to different hosts. The first is one of the
    `preferred` kinds, if any of them is possible."""
    chosen: dict[str, str] = {}
    for _ in range(rng.choice((1, 2))):
        free = {kind: [role for role in roles if role not in chosen] for kind, roles in possible.items()}
        first_kinds = [kind for kind in preferred if kind in free and not chosen]
        kind = rng.choice(first_kinds or [kind for kind, roles in free.items() if roles])
        chosen[rng.choice(free[kind])] = kind
    if chosen.get(TARGET) == "volatile":
        # Alone: an old owner that thaws writes to a disk that forgot its fence (docs/manual/checks.md).
        return [("volatile", TARGET)]
    if ALL_NODES in chosen:
        return [(chosen[ALL_NODES], ALL_NODES)]
    # The move comes first: its command ends before the fault meets what it set in motion. So does a fault of the
    # service, which needs a primary that still serves.
    first = (MOVE, *ONLY_ON_PRIMARY)
    return sorted(((kind, role) for role, kind in chosen.items()), key=lambda one: one[0] not in first)


def draw(
    seed: int,
    number: int,
    *,
    several_paths: bool = False,
    client_network: bool = False,
    live_timing: bool = True,
    local_disks: Sequence[str] = (),
    snapshots: bool = False,
    stock_hosts: bool = False,
) -> Drill:
    """Round `number` of a seed."""
    rng = random.Random(f"{seed}/{number}")
    end: dict[str, Any] = {"server": "any", "recoveries_min": 0}
    if number % ORDER_EVERY:
        possible = kinds(several_paths=several_paths, client_network=client_network, local_disks=local_disks)
        if snapshots:  # The previous release cannot serve a volume with adaptive protection.
            possible = {kind: roles for kind, roles in possible.items() if not kind.endswith("-release")}
        chosen = choose(rng, possible, OF_DISK if number % DISK_EVERY == 1 else ())
        steps, titles = disturbance(rng, chosen), []
        steps[0]["start"] = True
    else:
        ordered = orders.order_of(seed, number // ORDER_EVERY - 1, live_timing=live_timing)
        order = orders.ORDERS[ordered]
        chosen = [rng.choice(order.faults)]
        steps, titles = orders.around(order, disturbance(rng, chosen)), [ordered]
        end["moves_max"] = order.moves_max
    if any(kind in MAY_LAPSE or role == TARGET for kind, role in chosen):
        end["lease_lapse_s"] = 10
    steps = [
        # The stamps would land on a leg, and only the mirror witness is observed.
        *([] if local_disks else [{"stamp": "primary"}]),
        *([{"command": [*KEEP_SNAPSHOTTING], "on": "third"}] if snapshots else []),
        *steps,
        {"expect": "writes", "count": 50, "deadline_s": SERVED_S},
        {"expect": "ready", "on": "nodes", "deadline_s": READY_S},
        *([{"expect": "mirrored", "deadline_s": READY_S}] if local_disks else []),
        # The leg has returned by itself. A few more rounds like this one would rightly keep it out.
        *({"command": [*RETRY_LEG, f"{{{role}}}"], "on": "third"} for kind, role in chosen if kind in OF_DISK),
        *([{"command": [*_ALONE, "true"], "on": "third", "deadline_s": READY_S}] if snapshots else []),
        *([{"command": [*CHECK_SNAPSHOTS], "on": "server", "deadline_s": READY_S}] if snapshots else []),
    ]
    name = f"soak-{seed}-{number}"
    foreign = any(kind == "hang-foreign-lun" for kind, _ in chosen)
    table = {
        "name": name,
        "title": " and ".join([*titles, *(f"{kind} {role}" for kind, role in chosen)]),
        "about": f"Round {number} of seed {seed}: {steps}",
        "prepare": [{"fault": "foreign-lun", "on": on} for on in (TARGET, "nodes")] if foreign else [],
        "load": (asdict(LIGHT) if stock_hosts else {}) | {"mixed": True},
        "step": steps,
        "end": end,
    }
    return parse(table, f"{name}.toml")


def disturbance(rng: random.Random, chosen: list[tuple[str, str]]) -> list[Step]:
    """Returns the steps that inject the faults, wait, and undo them."""
    steps: list[Step] = []
    repairs: list[list[Step]] = []
    for kind, role in chosen:
        done, undone = play(kind, role)
        steps += [*done, {"watch_s": rng.choice((0.0, 0.5, 2.0, 5.0))}]
        repairs.append(undone)
    steps.append({"watch_s": float(rng.randint(3, 25))})
    rng.shuffle(repairs)
    # A thaw writes to the disk, so it would wait for a target that is still away.
    repairs.sort(key=lambda undone: any(step["fault"] == "thaw-fs" for step in undone))
    return [*steps, *itertools.chain.from_iterable(repairs)]


def play(kind: str, role: str) -> tuple[list[Step], list[Step]]:
    """The steps that do it, and those that take it away again."""
    if kind == MOVE:
        return [{"command": ["hactl", "volume", "move", "{volume}", "{backup}"], "on": role}], []
    if kind == "volatile":
        done, undone = play("kill", role)
        return [{"fault": kind, "on": role}, *done], [*undone, {"fault": "persistent", "on": role}]
    undo = FAULTS[kind].undo
    return [{"fault": kind, "on": role}], [{"fault": undo, "on": role}] if undo else []


@dataclass(slots=True, kw_only=True)
class SoakResult:
    """What a soak found, also for `hwlab ledger`. `evidence`: of a failure, the folder with it."""

    soak: int
    """The seed."""
    commit: str = ""
    rounds: int = 0
    unknown: int = 0
    hours: float = 0.0
    faults: dict[str, int] = field(default_factory=dict)
    failed: bool = False
    evidence: str = ""
    exit: DrillExit = DrillExit.VALID


def soak(
    stage: Stage,
    seed: int,
    hours: float,
    out_dir: Path,
    log: LogFunction,
    *,
    first: int = 1,
    several_paths: bool = False,
    client_network: bool = False,
    live_timing: bool = True,
    local_disks: Sequence[str] = (),
    snapshots: bool = False,
    stock_hosts: bool = False,
    real_programs: bool = False,
) -> SoakResult:
    """Play rounds on a healthy lab until the time is over or one is invalid. After that the lab is left as it is."""
    result = SoakResult(soak=seed, commit=commit())
    began = time.time()
    unknown = 0
    possible = {"several_paths": several_paths, "client_network": client_network, "live_timing": live_timing}
    for number in itertools.count(first):
        drill = draw(seed, number, local_disks=local_disks, snapshots=snapshots, stock_hosts=stock_hosts, **possible)
        log(f"round {number} of seed {seed}: {drill.title}")
        # Without any help before it: a cluster that is not healthy now did not heal after the last round.
        played = play_once(drill, number, stage, log, heal=False)
        if played.history is None:
            # A starved node may have lost its volume while the observers started.
            log(f"cannot begin, trying once more: {played.judgement.reasons[0].what}")
            played = play_once(drill, number, stage, log, heal=False)
        verdict = played.judgement.verdict if played.history else RunVerdict.INVALID
        shown = timeline.of_run(played, number)
        if verdict is RunVerdict.VALID:
            shown = f"round {number}: valid: {drill.title}; longest stall {played.judgement.stall_ms or 0:.0f} ms"
        print(shown, flush=True)
        folder = out_dir / f"{seed}-{number}"
        if real_programs and verdict is RunVerdict.VALID and number % PROGRAMS_EVERY == 0:
            verdict, shown = play_programs(stage, seed, number, folder / programs.NAME, log)
            result.faults[programs.NAME] = result.faults.get(programs.NAME, 0) + 1
            print(shown, flush=True)
        unknown = unknown + 1 if verdict is RunVerdict.UNKNOWN else 0
        result.rounds += 1
        result.unknown += verdict is RunVerdict.UNKNOWN
        for what in drill.title.split(" and "):
            kind = what.partition(" ")[0]
            result.faults[kind] = result.faults.get(kind, 0) + 1
        result.hours = round((time.time() - began) / 3600, 3)
        if verdict is RunVerdict.INVALID or unknown == UNKNOWN_MAX:
            result.failed, result.exit, result.evidence = True, DrillExit[verdict.name], str(folder)
            # Everything that is needed to understand the round, in one folder.
            page.write(
                DrillSeries(drill=drill, stage=stage, began_s=began, runs=(played,), commit=result.commit), [folder]
            )
            (folder / "round.txt").write_text(f"{drill.about}\n{drill.title}\n{shown}\n")
            collect(stage, played.history, folder, log)
        out_dir.mkdir(parents=True, exist_ok=True)
        # After each round: an interrupted soak leaves its result.
        (out_dir / "latest.json").write_text(json.dumps(asdict(result)) + "\n")
        if result.failed:
            break
        if verdict is RunVerdict.UNKNOWN:
            stage.heal(log)
        if result.hours >= hours:
            break
    return result


def play_programs(stage: Stage, seed: int, number: int, out: Path, log: LogFunction) -> tuple[RunVerdict, str]:
    """Returns the verdict and its description."""
    settings = Settings(seed=random.Random(f"{seed}/{number}").getrandbits(32), moves=3, crashes=1)
    try:
        entry = programs.run_once(stage, log, out, settings)
    except LabError as error:
        return RunVerdict.UNKNOWN, f"round {number}: unknown: the programs could not start: {error}"
    headline = f"round {number}: {entry['verdict']}: programs with seed {settings.seed}; {entry['seen']}"
    return entry["verdict"], "\n".join([headline, *entry["reasons"]])


def as_text(result: SoakResult) -> str:
    """The last lines: what was done, and where to look if it failed."""
    faults = ", ".join(f"{kind} {number}" for kind, number in sorted(result.faults.items()))
    passed = "no round was invalid" if result.unknown else "nothing lost, every round healed automatically"
    end = f"FAILED, see {result.evidence}" if result.failed else passed
    rounds = f"{result.rounds} rounds in {result.hours:.2f} h, {result.unknown} unknown"
    return f"{faults}\nseed {result.soak}: {rounds}: {end}"
