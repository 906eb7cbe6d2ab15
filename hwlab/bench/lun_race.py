"""The drill `multi-lun-race`: nodes take one set of LUNs at the same instant; it must never be split.

`checker/races.py` judges the target's tables after each race, and all their changes that were seen meanwhile.
"""

import json
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from subprocess import PIPE
from typing import Any

from hwlab.checker import clocks, gather
from hwlab.checker.history import Reason, Reservation, RunVerdict, worst
from hwlab.checker.races import RaceResult, judge_race, judge_series
from hwlab.cluster import setup
from hwlab.errors import LabError
from hwlab.image.package import MODULES_DIR
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from hwlab.paths import LogFunction
from hwlab.report.data import as_json
from hwlab.runner.feed import SCRIPTS, Feed, read_clock, run_script, wait
from hwlab.runner.series import DrillExit
from hwlab.scripts import target_watch

NAME = "multi-lun-race"
LUNS = 8
SIZE_MB = 16
SERIAL = "bace"
RACES = 100
JITTER_MS = 12.0
COMMANDS_MAX = 60
"""About what one acquisition of eight LUNs sends: where a racer is stopped."""
PAUSE_MS = 250.0
ANSWER_S = 60.0
KINDS = ("plain", "plain", "plain", "paused", "paused", "ended", "frozen")


class Racer:
    """The process on one node that takes the LUNs on command."""

    def __init__(self, host: Host, number: int, wwids: Sequence[str]) -> None:
        self.host, self.name = host, f"n{number}"
        epochs = f"/var/lib/hwlab/trial-epoch-{number}"
        race = ["python3", "-u", "-m", "fencing.testing._race", str(number), epochs, *wwids]
        self._argv = ["env", f"PYTHONPATH={MODULES_DIR}", *race]
        setup.install_test_tools([host])
        self.begin()

    def begin(self) -> None:
        """Start the process, or another one in its place. LabError if it does not see the LUNs."""
        self._feed = Feed(self.host.command.start(self._argv, stdin=PIPE, stdout=PIPE, stderr=PIPE))
        self._answered = 0
        if not self.answer().get("ready"):
            raise LabError(f"{self.host.name} cannot open the LUNs: {self._feed.complaint}: look at `lsblk` there")

    def send(self, **command: Any) -> None:
        self._feed.send(json.dumps(command))

    def answer(self) -> dict[str, Any]:
        """The next one; {"ended": True} when there is none any more."""
        events, number = self._feed.events, self._answered
        if not wait(lambda: len(events) > number or self._feed.ended, ANSWER_S):
            raise LabError(f"{self.host.name} gave no answer within {ANSWER_S:g} s")
        self._answered += 1
        return events[number] if len(events) > number else {"ended": True}

    def ask(self, **command: Any) -> dict[str, Any]:
        self.send(**command)
        return self.answer()

    def end(self) -> None:
        self._feed.close()


@dataclass(slots=True, kw_only=True)
class RaceSeries:
    """All races of one run."""

    races: list[RaceResult] = field(default_factory=list)
    changes: int = 0
    reasons: list[Reason] = field(default_factory=list)

    @property
    def verdict(self) -> RunVerdict:
        return worst(reason.verdict for reason in self.reasons)


@contextmanager
def farm(lab: Lab, count: int, size_mb: int, serial: str, log: LogFunction) -> Iterator[list[str]]:
    """WWIDs of so many more LUNs on the lab's target, seen by every node. They are removed at the end."""
    [target], nodes = lab.with_role(HostRole.TARGET), lab.with_role(HostRole.NODE)
    target.command.put({"/run/lun_farm.py": Path(__file__).with_name("lun_farm.py").read_bytes()})
    target.sh("modprobe target_core_file; python3 /run/lun_farm.py remove", timeout_s=120)
    log(f"making {count} LUNs of {size_mb} MiB on {target.name}")
    made = target.sh(f"python3 /run/lun_farm.py add {count} {size_mb} {serial}", timeout_s=300)
    wwids: list[str] = json.loads(made)["wwids"]
    try:
        # Until each node has a disk for each of them.
        in_parallel(lambda host: host.sh(SEE, wwids[0][:-3], str(count), timeout_s=180), nodes)
        yield wwids
    finally:
        target.sh("python3 /run/lun_farm.py remove", timeout_s=300, check=False)
        for host in nodes:
            host.sh(FORGET, f"naa.6001405{serial}", timeout_s=120, check=False)


UDEV = "systemd-udevd.service systemd-udevd-kernel.socket systemd-udevd-control.socket"
"""Stopped meanwhile: for each new disk it would run a dozen programs, which takes an emulated host minutes for a
hundred. The kernel itself makes the device nodes, and nothing here goes by links."""
FORGET = f"""
for d in /sys/class/block/sd*; do case $(cat $d/device/wwid) in "$1"*) echo 1 > $d/device/delete;; esac; done
systemctl start {UDEV}
"""
SEE = f"""
systemctl stop {UDEV} 2>/dev/null
iscsiadm --mode session --rescan >/dev/null
for try in $(seq 600); do
    seen=$(cat /sys/class/block/sd*/device/wwid | grep -c "^$1")
    [ "$seen" -ge "$2" ] && exit 0
    sleep 0.2
done
echo "only $seen of $2 LUNs are seen" >&2; exit 1
"""


def run(lab: Lab, log: LogFunction, *, races: int = RACES, seed: int | None = None) -> RaceSeries:
    """Play the races. LabError where the lab broke."""
    dice = random.Random(seed)
    lab.up(log)
    [target], nodes = lab.with_role(HostRole.TARGET), lab.with_role(HostRole.NODE)
    setup.install(nodes, log)
    series = RaceSeries()
    with ExitStack() as stack:
        wwids = stack.enter_context(farm(lab, LUNS, SIZE_MB, SERIAL, log))
        racers = [Racer(host, number, wwids) for number, host in enumerate(nodes, start=1)]
        for racer in racers:
            stack.callback(racer.end)
        must(racers[0].ask(do="make"))
        start = partial(target.command.start, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        clock = read_clock(start, target.name)
        watch = run_script(start, SCRIPTS / "target_watch.py", numbers=[1], luns=wwids, interval_ms=20)
        stack.callback(watch.close)
        for number in range(1, races + 1):
            race = one_race(dice, number, racers, target)
            series.races.append(race)
            for reason in judge_race(race, LUNS):
                series.reasons.append(reason)
                log(reason.what)
            if number % 10 == 0:
                log(f"{number} races, {len(series.reasons)} things wrong")
        watch.ask("stop", "final", 10.0)
    changes = gather.reservations(gather.timed(watch.events, clock))
    series.changes = len(changes)
    series.reasons += judge_series(series.races, changes, len(racers))
    return series


def play(lab: Lab, log: LogFunction, out_dir: Path, *, runs: int) -> tuple[int, list[RaceSeries]]:
    """So many series, one after the other; the exit code is that of the worst. Each is written to `out_dir`."""
    played = []
    for number in range(1, runs + 1):
        played.append(run(lab, log))
        folder = out_dir / f"{NAME}-{time.strftime('%Y%m%d-%H%M%S')}"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "report.json").write_text(json.dumps(as_dict(played[-1]), indent=1) + "\n")
        log(f"run {number} of {runs}: {played[-1].verdict}, {folder}/report.json")
    return DrillExit[worst(series.verdict for series in played).name], played


def must(answer: dict[str, Any]) -> dict[str, Any]:
    if not answer.get("ok"):
        raise LabError(f"the LUNs could not be prepared: {answer.get('text', answer)}")
    return answer


def one_race(dice: random.Random, number: int, racers: Sequence[Racer], target: Host) -> RaceResult:
    """Two or three nodes at once. If none of them owns the LUNs afterwards, another one acquires them."""
    chosen = dice.sample(list(racers), min(len(racers), dice.choice((2, 2, 3))))
    kind, unlucky = dice.choice(KINDS), dice.choice(chosen)
    for racer in chosen:
        command: dict[str, Any] = {"do": "acquire", "delay_ms": round(dice.uniform(0, JITTER_MS), 2)}
        if racer is unlucky and kind == "paused":
            command["pause"] = [dice.randrange(COMMANDS_MAX), round(dice.uniform(10, PAUSE_MS))]
        if racer is unlucky and kind == "ended":
            command["die"] = dice.randrange(COMMANDS_MAX)
        racer.send(**command)
    if kind == "frozen":
        time.sleep(dice.uniform(0, 0.06))
        unlucky.host.power.pause()
        time.sleep(dice.uniform(0.02, PAUSE_MS / 1000))
        unlucky.host.power.resume()
    answers = {racer: racer.answer() for racer in chosen}
    for racer, answer in answers.items():
        if answer.get("ended"):
            racer.end()
            racer.begin()
    good = with_a_good_handle(racers)
    again = not good and ("ended" in kind or not any(answer.get("ok") for answer in answers.values()))
    if again:
        # The last winner ended, before or after it could report that it had won.
        must(dice.choice(list(racers)).ask(do="acquire"))
        good = with_a_good_handle(racers)
    ends = {racer.name: ending(answer) for racer, answer in answers.items()}
    return RaceResult(number=number, kind=kind, owned=owned(target), good=good, ends=ends, again=again)


def with_a_good_handle(racers: Sequence[Racer]) -> dict[str, str]:
    """Name -> key of each racer that verified its handle."""
    asked = {racer.name: racer.ask(do="verify") for racer in racers}
    return {name: str(verdict["key"]) for name, verdict in asked.items() if verdict.get("good")}


def ending(answer: dict[str, Any]) -> str:
    if answer.get("ended"):
        return "ended"
    return f"won {answer['key']}" if answer.get("ok") else str(answer.get("error"))


OWNED = f"""
cd {target_watch.CORE}
for pr in */farm*/pr; do
    echo "LUN ${{pr%/pr}}"
    for file in {" ".join(target_watch.PR_FILES)}; do echo FILE; cat $pr/$file; done
done
"""


def owned(target: Host) -> tuple[Reservation, ...]:
    """What the target has in its tables now."""
    states, now_ms = [], clocks.now_ms()
    for lun in target.sh(OWNED).split("LUN ")[1:]:
        device, *texts = lun.split("FILE\n")
        state = target_watch.parse_pr(*texts)
        states.append(Reservation(device=device.strip(), since_ms=now_ms, at_ms=now_ms, **state))
    return tuple(states)


def as_dict(series: RaceSeries) -> dict[str, Any]:
    return {"schema": 1, "verdict": str(series.verdict), **as_json(series, 0.0)}


def as_text(series: RaceSeries) -> str:
    ends = Counter(end.split()[0] for race in series.races for end in race.ends.values())
    wins = Counter(name for race in series.races for name in race.good)
    lines = [
        f"{len(series.races)} races, {series.changes} changes of registrations: {series.verdict}",
        f"owner after the race: {', '.join(f'{node} {count} times' for node, count in sorted(wins.items()))}",
        f"racers: {', '.join(f'{count} {end}' for end, count in sorted(ends.items()))}; "
        f"{sum(race.again for race in series.races)} races were left without a winner and repeated",
    ]
    return "\n".join([*lines, *(f"{reason.verdict}: {reason.what}" for reason in series.reasons)])
