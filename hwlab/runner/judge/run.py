"""Sets up a lab, plays the rounds of a seed, and keeps the evidence."""

import itertools
import json
import time
from collections import Counter
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TextIO

from hwlab.checker.gather import kernel_failure
from hwlab.cluster import setup
from hwlab.errors import LabError
from hwlab.image.package import RELEASES
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from hwlab.paths import LogFunction
from hwlab.runner.judge import blocks, plan
from hwlab.runner.judge.admin import Admin
from hwlab.runner.judge.disks import create_devices, find_disks
from hwlab.runner.judge.load import Load
from hwlab.runner.judge.rounds import RoundPlayer
from hwlab.runner.judge.rules import Rule, Violation
from hwlab.runner.judge.scene import Scene
from hwlab.runner.judge.watch import Watch
from hwlab.runner.series import DrillExit

FILL_S = 300.0
MINUTES_PER_COPY = 2
"""A run that has fewer copies when its time is over continues until it has them, so a slow machine tests as much."""
_COLD_UNIT = "hwlab-cold.service"
_COLD_SERVICE = b"""[Unit]
Description=Lab node: drop the page cache, so that the reads of clients reach the disks

[Service]
ExecStart=python3 -ISc 'import os, time; drop = os.open("/proc/sys/vm/drop_caches", os.O_WRONLY); \\
    os.write(drop, b"4"); [(os.pwrite(drop, b"1", 0), time.sleep(5)) for _ in iter(int, 1)]'

[Install]
WantedBy=multi-user.target
"""


@dataclass(slots=True, kw_only=True)
class JudgeResult:
    seed: int
    topology: str
    release: str
    favoured: tuple[str, ...] = ()
    kernel: str = ""
    minutes: float = 0
    rounds: int = 0
    """The rounds that passed."""
    met: int = 0
    """The rounds in which the first fault began while the activity ran."""
    copies: int = 0
    """The copies that ended with a complete leg."""
    activities: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    writes: int = 0
    reads: int = 0
    excused: int = 0
    scans: int = 0
    verdict: str = ""
    exit: DrillExit = DrillExit.VALID
    evidence: str = ""

    def as_dict(self) -> dict[str, object]:
        return {name: getattr(self, name) for name in self.__slots__}

    def as_text(self) -> str:
        def listed(counts: Counter[str]) -> str:
            return ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none"

        return (
            f"seed {self.seed} on {self.topology}, Linux {self.kernel}, release {self.release}: {self.rounds} rounds "
            f"in {self.minutes:.1f} minutes, {self.copies} copies; faults met a running activity in {self.met} rounds\n"
            f"favoured: {', '.join(self.favoured) or 'nothing'}\n"
            f"activities: {listed(self.activities)}\nfaults: {listed(self.faults)}\n"
            f"{self.writes} acknowledged writes, {self.reads} reads, {self.excused} excused errors, "
            f"{self.scans} checks of a disk\n{self.exit.name.lower()}: {self.verdict}\nlogs: {self.evidence}"
        )


def judge(
    lab: Lab,
    *,
    seed: int,
    minutes: float,
    first: int = 1,
    release: str = "this",
    favoured: tuple[str, ...] = (),
    out: Path,
    say: LogFunction,
) -> JudgeResult:
    """Starts rounds in a new lab until the time is over or a rule is violated. The caller removes the lab."""
    directory = out / f"{lab.topology.name}-{seed}-{time.strftime('%Y%m%dT%H%M%S')}"
    directory.mkdir(parents=True)
    result = JudgeResult(seed=seed, topology=lab.topology.name, release=release, favoured=favoured)
    result.evidence = str(directory)
    with (directory / "events.txt").open("w", buffering=1) as events, (directory / "client.txt").open("w") as journal:

        def log(line: str) -> None:
            with suppress(ValueError):  # A command may end after the run.
                events.write(f"{time.strftime('%H:%M:%S')} {time.time():.2f} {line}\n")

        scene = _set_up(lab, release, journal, say, log)
        result.kernel = scene.primary.sh("uname -r")
        try:
            _play(scene, result, first, minutes, say)
            result.verdict = "no rule was violated"
        except (Violation, LabError) as error:
            result.exit = DrillExit.INVALID if isinstance(error, Violation) else DrillExit.UNKNOWN
            result.verdict = f"round {first + result.rounds}: {error}"
            log(result.verdict)
            _keep_evidence(scene, directory)
        finally:
            lab.with_role(HostRole.CLIENT)[0].power.off()
            scene.load.close()
            for host in lab.hosts.values():
                (directory / f"{host.name}-console.txt").write_text(host.console())
    result.writes, result.reads = scene.load.writes, scene.load.reads
    result.copies, result.excused, result.scans = scene.watch.copies, scene.watch.excused, scene.watch.scans
    (directory / "verdict.json").write_text(json.dumps(result.as_dict(), indent=2) + "\n")
    return result


def _set_up(lab: Lab, release: str, journal: TextIO, say: LogFunction, log: LogFunction) -> Scene:
    disks, volume, nodes = find_disks(lab), lab.topology.volume, lab.with_role(HostRole.NODE)
    assert volume is not None
    lab.up(say)
    create_devices(lab, disks)
    if lab.topology.luns:  # The nodes have seen the sizes of the bare disks.
        in_parallel(lambda node: node.power.off(), nodes)
        lab.up(say)
    # mke2fs would give such a small file system blocks of 1 KiB.
    in_parallel(lambda node: node.sh("sed -i '/blocksize = 1024/d' /etc/mke2fs.conf"), nodes)
    setup.serve(lab, say, RELEASES[release])
    in_parallel(_keep_cache_cold, [node for node in nodes if node.name != volume.witness_node])
    load = Load(lab.with_role(HostRole.CLIENT)[0], f"{volume.mount_point}/blocks", journal)
    load.order("write", blocks.BLOCKS)
    setup.wait_until(load.is_idle, "the client to write its blocks", FILL_S)
    watch, admin = Watch(disks, load, log), Admin(nodes, volume.name, log)
    return Scene(lab=lab, disks=disks, load=load, watch=watch, admin=admin, log=log)


def _keep_cache_cold(node: Host) -> None:
    node.command.put({f"/etc/systemd/system/{_COLD_UNIT}": _COLD_SERVICE})
    node.sh(f"systemctl --quiet --no-reload enable {_COLD_UNIT} && sync && systemctl start {_COLD_UNIT}")


def _play(scene: Scene, result: JudgeResult, first: int, minutes: float, say: LogFunction) -> None:
    volume, began_s = scene.lab.topology.volume, time.monotonic()
    for number in itertools.count(first):
        drawn = plan.draw(result.seed, number, snapshots=bool(volume and volume.snapshots), favoured=result.favoured)
        with Path(result.evidence, "plan.jsonl").open("a") as file:
            file.write(json.dumps(asdict(drawn), default=str) + "\n")
        for tell in (say, scene.log):
            tell(f"round {number}: {drawn}")
        try:
            result.met += RoundPlayer(scene, drawn, result.faults).play()
        finally:
            result.minutes = round((time.monotonic() - began_s) / 60, 2)
        for host in scene.lab.hosts.values():
            if failure := kernel_failure(host.console()):
                raise Violation(Rule.KERNEL, f"{host.name}: {failure}")
        result.rounds += 1
        result.activities[drawn.activity] += 1
        if result.minutes >= minutes and scene.watch.copies >= minutes // MINUTES_PER_COPY:
            return


def _keep_evidence(scene: Scene, directory: Path) -> None:
    for disk in scene.disks:
        if scene.watch.state(disk):
            (directory / f"{disk.name}.img").write_bytes(disk.read())

    def keep_state(node: Host) -> None:
        with suppress(LabError):
            state = node.sh("timeout 30 hactl status; cat /proc/mdstat; dmsetup table", timeout_s=45, check=False)
            (directory / f"{node.name}-state.txt").write_text(state + "\n")

    in_parallel(keep_state, scene.lab.with_role(HostRole.NODE))
