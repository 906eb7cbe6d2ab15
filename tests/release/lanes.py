"""Runs jobs from one queue in several clones of a frozen commit, and keeps the logs of those that fail."""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import signal
import string
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from itertools import islice
from pathlib import Path

from tests.release.standing import Job

LANE_VARIABLE = "HWLAB_LANE"
"""The names of a lane's labs begin with its value."""
PYTEST = (sys.executable, "-m", "pytest", "-p", "tests.release.plugin")
RESULTS = "build/results"
"""What a job that passes leaves here is kept in build/release/results."""
HANG_S = 4 * 3600
"""No job needs half of this."""
STOP_S = 120


def git(root: Path, *words: str) -> str:
    return subprocess.run(["git", *words], cwd=root, check=True, capture_output=True, text=True).stdout.strip()


class Lane:
    def __init__(self, root: Path, letter: str, commit: str) -> None:
        self._root, self._letter, self._commit = root, letter, commit
        self.clone = root / "build/release" / letter
        self._output = self.clone.with_suffix(".log")
        self.job: Job | None = None

    def claim(self) -> bool:
        self.clone.parent.mkdir(parents=True, exist_ok=True)
        self._lock = self.clone.with_suffix(".lock").open("w")
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def renew(self) -> None:
        """Each job begins in a fresh clone."""
        shutil.rmtree(self.clone, ignore_errors=True)
        git(self._root, "clone", "--quiet", "--shared", "--no-checkout", ".", str(self.clone))
        git(self.clone, "checkout", "--quiet", self._commit)

    def start(self, job: Job, options: Sequence[str]) -> None:
        self.renew()
        self.job, self._began_s = job, time.monotonic()
        lane = {} if job.alone else {LANE_VARIABLE: self._letter}
        with self._output.open("w") as output:
            self._process = subprocess.Popen(
                [*PYTEST, *options, "-vv", "--tb=short", "--show-capture=no", *job.tests],
                cwd=self.clone,
                env=os.environ | lane | {"PYTHONPATH": str(self.clone)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def stop(self) -> None:
        """An interrupted pytest removes its labs."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGINT)
        try:
            self._process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()

    def outcome(self) -> str | None:
        """Returns a line for the user as soon as the job has ended, and frees the lane."""
        seconds = time.monotonic() - self._began_s
        if seconds > HANG_S:
            self.stop()
        if self.job is None or self._process.poll() is None:
            return None
        name, self.job = self.job.name, None
        if self._process.returncode == 0 and " SKIPPED" not in self._output.read_text(errors="replace"):
            if (made := self.clone / RESULTS).exists():
                shutil.copytree(made, self.clone.parent / "results", dirs_exist_ok=True)
            return f"passed {name} in {seconds / 60:.1f} min"
        label = re.sub(r"\W+", "-", name.rpartition("/")[2])[:80]
        kept = self.clone.parent / "failures" / f"{time.strftime('%Y%m%dT%H%M%S')}-{self._letter}-{label}"
        kept.parent.mkdir(exist_ok=True)
        (self.clone / "build").mkdir(exist_ok=True)
        (self.clone / "build").rename(kept)
        self._output.rename(kept / "pytest.log")
        return f"DID NOT PASS {name} after {seconds / 60:.1f} min, see {kept}"


def free_lanes(root: Path, commit: str, count: int) -> list[Lane]:
    """Returns fewer if another command uses them. Two commands with one lane each can run side by side."""
    lanes = (Lane(root, letter, commit) for letter in string.ascii_lowercase[: max(count, 2)])
    return list(islice(filter(Lane.claim, lanes), count))


def work_off(
    queue: list[Job], lanes: Sequence[Lane], options: Sequence[str], until_s: float, say: Callable[[str], None]
) -> None:
    """No job begins that is known to end after `until_s` on the monotonic clock. Running jobs are never cut short."""
    try:
        while queue or any(lane.job for lane in lanes):
            for lane in (lane for lane in lanes if lane.job):
                if line := lane.outcome():
                    say(line)
            left_s = until_s - time.monotonic()
            queue = [job for job in queue if left_s > 0 and (job.seconds <= left_s or job.seconds == float("inf"))]
            running, free = [lane.job for lane in lanes if lane.job], [lane for lane in lanes if not lane.job]
            if queue and free and not (running and any(job.alone for job in (queue[0], *running))):
                job = queue.pop(0)
                say(f"starting {job.name} with {len(job.tests)} tests in {free[0].clone}; {len(queue)} jobs wait")
                free[0].start(job, options)
            else:
                time.sleep(0.5)
    finally:
        for lane in (lane for lane in lanes if lane.job):
            lane.stop()
            say(lane.outcome() or "")
