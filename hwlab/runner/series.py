"""Runs a drill on a stage, as often as asked for, and reports. The entry for the command line and the tests."""

import json
import sys
import time
import uuid
from enum import IntEnum
from pathlib import Path

from hwlab.checker.history import RunVerdict, unknown
from hwlab.checker.judge import judge
from hwlab.checker.judgement import Judgement
from hwlab.errors import LabError
from hwlab.machines.protocols import Stage
from hwlab.paths import LogFunction
from hwlab.report import data, page, timeline
from hwlab.report.data import DrillSeries, RunResult
from hwlab.report.ledger import commit
from hwlab.runner.drillfile import Drill, FaultStep
from hwlab.runner.evidence import collect
from hwlab.runner.observers import NotReady
from hwlab.runner.run import DrillRun


class DrillExit(IntEnum):
    """PRECONDITION: nothing was judged. The others are named as the verdicts."""

    VALID = 0
    INVALID = 1
    PRECONDITION = 2
    UNKNOWN = 3


def say(text: str) -> None:
    """What the person in front of the terminal sees while a drill runs."""
    print(f"{time.strftime('%H:%M:%S')}  {text}", file=sys.stderr, flush=True)


def run_drill(
    drill: Drill,
    *,
    runs: int,
    stage: Stage,
    out_dir: Path,
    as_json: bool = False,
    log: LogFunction = say,
) -> DrillExit:
    """Play a drill `runs` times in the same lab; between runs everything is healed.

    Writes its reports (`page.write`) to `out_dir/latest` and `out_dir/NAME-TIME`, the timelines (or, with `as_json`,
    the report) to stdout and progress to stderr. PRECONDITION: not a single run could begin, nothing
    was judged and nothing written.
    """
    began = time.time()
    played: list[RunResult] = []
    for number in range(1, runs + 1):
        log(f"{drill.name}, run {number} of {runs}: {drill.title}")
        one = play_once(drill, number, stage, log)
        if not played and one.history is None:
            log(f"cannot begin: {one.judgement.reasons[0].what}")
            return DrillExit.PRECONDITION
        played.append(one)
        if not as_json:
            print(timeline.of_run(one, runs), flush=True)
        session = DrillSeries(drill=drill, stage=stage, began_s=began, runs=tuple(played), commit=commit())
        folder = out_dir / f"{drill.name}-{time.strftime('%Y%m%d-%H%M%S', time.localtime(began))}"
        # After each run: an interrupted series leaves the report of what was played.
        page.write(session, [out_dir / "latest", folder])
        if one.judgement.verdict is not RunVerdict.VALID:
            collect(stage, one.history, folder / f"run-{number}", log)
            # Leave a healthy lab behind, also after a run that stopped in the middle.
            try:
                stage.heal(log)
            except LabError as error:
                log(f"the lab could not be healed: {error}")
    if as_json:
        json.dump(data.as_dict(session), sys.stdout, indent=1)
        print()
    else:
        print(timeline.of_session(session))
        print(f"report: {out_dir / 'latest' / 'report.html'}")
    return DrillExit[session.verdict.name]


def play_once(drill: Drill, number: int, stage: Stage, log: LogFunction, *, heal: bool = True) -> RunResult:
    """One run, judged; of one that could not begin the reason is known, and no history. `heal`: the lab, before it."""
    try:
        if heal:
            stage.heal(log)
        if any(isinstance(step, FaultStep) and step.fault == "previous-release" for step in drill.step):
            stage.allow_older_releases(log)
        history = DrillRun(stage, drill, f"{number}-{uuid.uuid4().hex[:8]}", log).play()
    except (NotReady, LabError) as error:
        return RunResult(number=number, judgement=Judgement(reasons=(unknown(str(error)),)))
    return RunResult(number=number, history=history, judgement=judge(history))
