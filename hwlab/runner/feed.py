"""What runs on a host and reports, line by line: scripts of a drill, and other commands that print JSON objects."""

import json
import re
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from hwlab.checker import clocks
from hwlab.checker.gather import Row
from hwlab.errors import LabLost
from hwlab.paths import PACKAGE_DIR

SCRIPTS = PACKAGE_DIR / "scripts"
PROBES = PACKAGE_DIR / "runner/probes"

# Reads its own program from stdin, then goes on reading commands there: nothing has to be installed or removed.
BOOT = "import json, sys; exec(compile(json.loads(sys.stdin.readline()), 'drill', 'exec'))"

# A script may share code with others; on the host there is nothing to import it from.
SHARED = re.compile(r"^from hwlab\.([\w.]+) import .*\n", re.M)

StartFunction = Callable[[list[str]], "subprocess.Popen[bytes]"]
"""Starts a command on a host, with pipes for stdin, stdout and stderr."""


def program(script: Path) -> str:
    """The text of a script, with that of each other script which it imports in the place of the import."""
    return SHARED.sub(lambda found: (PACKAGE_DIR / f"{found[1].replace('.', '/')}.py").read_text(), script.read_text())


def wait(met: Callable[[], bool], deadline_s: float) -> bool:
    """Wait until `met`, at most `deadline_s`."""
    end = time.monotonic() + deadline_s
    while not met():
        if time.monotonic() > end:
            return False
        time.sleep(0.02)
    return True


class Feed:
    """One running command: its events so far, in order, with the time of arrival. Those of scripts have a kind, "t"."""

    def __init__(self, process: "subprocess.Popen[bytes]") -> None:
        self.events: list[Row] = []
        self.ended = False
        self.complaint = ""
        self._process = process
        self._changed = threading.Condition()
        self._errors = threading.Thread(target=self._read_errors, daemon=True)
        self._errors.start()
        threading.Thread(target=self._read_events, daemon=True).start()

    def _read_events(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            try:
                event = json.loads(line)
            except ValueError:
                continue
            event["received_ms"] = clocks.now_ms()
            with self._changed:
                self.events.append(event)
                self._changed.notify_all()
        self._errors.join(1.0)  # The wait is limited, because a child process may keep stderr open.
        with self._changed:
            self.ended = True
            self._changed.notify_all()

    def _read_errors(self) -> None:
        assert self._process.stderr is not None
        for line in self._process.stderr:
            self.complaint = line.decode("utf-8", "replace").strip() or self.complaint

    def all(self, kind: str) -> list[Row]:
        return [event for event in list(self.events) if event["t"] == kind]

    def last(self, kind: str) -> Row | None:
        return next((event for event in reversed(list(self.events)) if event["t"] == kind), None)

    def send(self, command: str) -> None:
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(f"{command}\n".encode())
            self._process.stdin.flush()
        except (BrokenPipeError, ValueError):
            pass  # It ended, as `ended` shows.

    def next(self, kind: str, deadline_s: float, known: int = 0) -> Row | None:
        """The next event of a kind after so many of it, or None if it ended or took too long."""
        with self._changed:
            self._changed.wait_for(lambda: len(self.all(kind)) > known or self.ended, deadline_s)
        return next(iter(self.all(kind)[known:]), None)

    def ask(self, command: str, kind: str, deadline_s: float) -> Row | None:
        """Send a command; returns the next event of a kind."""
        known = len(self.all(kind))
        self.send(command)
        return self.next(kind, deadline_s, known)

    def fate(self) -> str:
        """What became of a command that did not answer, as the predicate of a sentence."""
        try:
            status = self._process.wait(1)
        except subprocess.TimeoutExpired:
            return "still runs, but does not answer"
        return f"exited with status {status}: {self.complaint or 'no error message'}"

    def close(self, deadline_s: float = 5.0) -> None:
        """End the connection; the script ends with it."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.close()
        except OSError:
            pass
        try:
            self._process.wait(deadline_s)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


def run_script(start: StartFunction, script: Path, **settings: Any) -> Feed:
    feed = Feed(start(["python3", "-u", "-c", BOOT, json.dumps(settings)]))
    feed.send(json.dumps(program(script)))
    return feed


CLOCK_S = 20.0
EXCHANGES = 20


def read_clock(start: StartFunction, host: str) -> clocks.BootClock:
    """LabLost if the host does not answer in time."""
    feed = Feed(start(["python3", "-S", "-c", (PROBES / "clock.py").read_text()]))
    try:
        started = feed.next("started", CLOCK_S)
        found: list[clocks.BootClock] = []
        while started and len(found) < EXCHANGES:
            sent_ms = clocks.now_ms()
            answer = feed.ask("?", "clocks", CLOCK_S)
            if answer is None:
                break
            middle_ms = (sent_ms + answer["received_ms"]) / 2
            clock = clocks.BootClock(
                host=host,
                boot=started["boot"],
                mono_offset_ms=answer["mono_ns"] / clocks.NS_PER_MS - middle_ms,
                wall_offset_ms=answer["wall_ns"] / clocks.NS_PER_MS - middle_ms,
                uncertainty_ms=(answer["received_ms"] - sent_ms) / 2,
                at_ms=middle_ms,
            )
            found.append(clock)
        if len(found) < EXCHANGES:
            raise LabLost(f"the clocks of {host} cannot be read: {host} did not answer: {feed.complaint or 'no error'}")
        return min(found, key=lambda clock: clock.uncertainty_ms)
    finally:
        feed.close(1.0)
