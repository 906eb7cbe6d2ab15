"""The commands that run the tests of a release, and that account for fixes and failures."""

from __future__ import annotations

import json
import math
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import click

from tests.release import record
from tests.release.lanes import PYTEST, free_lanes, git, work_off
from tests.release.standing import Case, Standing, durations, shortened, wall_hours

STEPS = "tests/release/steps.py"


class Candidate:
    """The commit HEAD of the checkout, with the record in its working tree."""

    def __init__(self, root: Path) -> None:
        self.root, self.path = root, root / record.RECORD
        self.history = [commit[:12] for commit in git(root, "rev-list", "--reverse", "HEAD").split()]
        self.commit = self.history[-1]
        self.release = re.findall(r'__version__ = "(\d+\.\d+\.\d+)', git(root, "show", "HEAD:hactl/__init__.py"))[0]
        self.cases = self._collect()

    def _collect(self) -> list[Case]:
        with tempfile.TemporaryDirectory() as clone:
            git(self.root, "clone", "--quiet", "--shared", ".", clone)
            files = sorted(git(Path(clone), "grep", "-l", "mark.long", "--", "tests/*/test_*.py").split())
            listing = Path(clone, "cases.json")
            argv = [*PYTEST, "--collect-only", f"--list-to={listing}", "-m", "long", *files, STEPS]
            done = subprocess.run(argv, cwd=clone, capture_output=True, text=True, check=False)
            if done.returncode:
                raise click.ClickException(f"pytest cannot list the tests of {self.commit}:\n{done.stdout[-3000:]}")
            return [Case(name, marks) for name, marks in json.loads(listing.read_text())]

    def standing(self) -> Standing:
        return Standing(self.cases, record.read(self.path, self.release), self.history)

    def unreviewed(self) -> list[str]:
        """The changed files for which the record does not say yet which tests they void."""
        since = self.standing().reviewed() or self.commit
        return git(self.root, "diff", "--name-only", since, self.commit, "--", ":!records").splitlines()

    def matching(self, words: Sequence[str]) -> list[Case]:
        if unknown := [word for word in words if not any(word in case.name for case in self.cases)]:
            raise click.ClickException(f"no test has this in its name: {', '.join(unknown)}")
        return [case for case in self.cases if any(word in case.name for word in words)]

    def append(self, entry: record.Entry) -> None:
        record.append(self.path, self.release, entry)

    def require_review(self) -> None:
        if changed := self.unreviewed():
            advice = "Name the tests that cover them with `python -m tests.release fix`."
            raise click.ClickException("\n  ".join(["these files have changed:", *changed]) + f"\n{advice}")


@click.group()
@click.pass_context
def cli(context: click.Context) -> None:
    """Test the commit HEAD for a release. WORDS select the tests that have one of them in their name."""
    context.obj = Candidate(Path(git(Path.cwd(), "rev-parse", "--show-toplevel")))


@cli.command()
@click.option("--labs", default=2, type=click.IntRange(1, 8), show_default=True, help="Number of jobs at a time.")
@click.option("--minutes", default=math.inf, help="Start no job that is known to end later than this.")
@click.argument("words", nargs=-1)
@click.pass_context
def run(context: click.Context, labs: int, minutes: float, words: Sequence[str]) -> None:
    """Run the tests that lack a pass, in the order of WORDS if there are any."""
    candidate: Candidate = context.obj
    candidate.require_review()
    queue = candidate.standing().jobs(durations(record.read(candidate.path)))
    if words and candidate.matching(words):
        named = [job for word in words for job in queue if any(word in test for test in job.tests)]
        queue = [job for place, job in enumerate(named) if job not in named[:place]]
    if len(lanes := free_lanes(candidate.root, candidate.commit, labs)) < labs:
        raise click.ClickException("the release command is already running in this checkout")
    for number in (signal.SIGINT, signal.SIGTERM):  # A shell starts background jobs with SIGINT ignored.
        signal.signal(number, signal.default_int_handler)
    # Without the equals sign, pytest would take the record's checkout for its root directory.
    options = [f"--record-to={candidate.path}", f"--release={candidate.release}", f"--commit={candidate.commit}"]
    began = round(time.time())
    try:
        work_off(list(queue), lanes, options, time.monotonic() + minutes * 60, say)
    finally:
        if queue:
            candidate.append(record.Run(began=began, ended=round(time.time()), commit=candidate.commit))
    context.invoke(status)


def say(text: str) -> None:
    print(time.strftime("%T"), text, flush=True)


@cli.command()
@click.pass_obj
def status(candidate: Candidate) -> None:
    """Say what is missing. The exit code is 0 only if the commit may be released."""
    candidate.require_review()
    standing = candidate.standing()
    current, lacking, unexplained = standing.current(), standing.lacking(), standing.unexplained()
    for name in shortened((case.name for case in lacking if case.name not in current), candidate.cases):
        print(f"not run: {name}")
    for name in sorted({*unexplained, *(case.name for case in lacking if case.name in current)}):
        passed = name in current and current[name].passed
        print(f"{'passed after a failure that needs an explanation' if passed else 'failed'}: {name}")
    passes = [result for result in current.values() if result.passed]
    alone = {case.name for case in candidate.cases if "alone" in case.marks}
    hours = {result.test: result.seconds / 3600 / (1 if result.test in alone else 2) for result in passes}
    steps = sum(value for name, value in hours.items() if name.startswith(STEPS))
    spent = wall_hours(record.read(candidate.path, candidate.release))
    print(f"kernels: {', '.join(sorted({kernel for result in passes for kernel in result.kernels}))}")
    print(f"{len(passes)} of {len(candidate.cases)} tests have passed.")
    print(f"In two labs, the long tests need {sum(hours.values()) - steps:.1f} hours, and the other steps {steps:.1f}.")
    print(f"With all repetitions, the command has run for {spent:.1f} hours.")
    refused = bool(lacking or unexplained)
    print(f"Commit {candidate.commit} {'must not' if refused else 'may'} be released as {candidate.release}.")
    sys.exit(refused)


@cli.command()
@click.option("--why", required=True, help="What has changed, and why no other test covers it.")
@click.argument("words", nargs=-1)
@click.pass_obj
def fix(candidate: Candidate, why: str, words: Sequence[str]) -> None:
    """Record which tests cover the commits since the last fix. Only those run again, together with CI."""
    if not (changed := candidate.unreviewed()):
        raise click.ClickException("nothing has changed since the last fix")
    voided = candidate.matching(words) + [case for case in candidate.cases if "every_commit" in case.marks]
    tested = {name.partition("::")[0] for name in candidate.standing().current()}
    if forgotten := tested.intersection(changed) - {case.file for case in voided}:
        raise click.ClickException(f"name at least one test of each changed file: {', '.join(sorted(forgotten))}")
    names = shortened((case.name for case in voided), candidate.cases)
    candidate.append(record.Fix(voids=names, commit=candidate.commit, why=why))
    print(*(f"voided: {name}" for name in names), sep="\n")


@cli.command()
@click.option("--why", required=True, help="The cause, or the open question in the track record.")
@click.argument("words", nargs=-1, required=True)
@click.pass_obj
def explain(candidate: Candidate, why: str, words: Sequence[str]) -> None:
    """Record why tests have failed for which no fix was made. They still need a pass."""
    names = [name for name in candidate.standing().unexplained() if any(word in name for word in words)]
    if not names:
        raise click.ClickException("none of these tests has a failure that needs an explanation")
    candidate.append(record.Explanation(explains=names, why=why))
    print(*(f"explained: {name}" for name in names), sep="\n")


if __name__ == "__main__":
    cli()
