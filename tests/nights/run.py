"""One run of a backup, in a forked process. It is the shipped main program with a virtual clock, without hactld."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

from fs.mount.snapshots import name_at
from fs.shared import _libc
from hactl.backup import __main__ as shipped
from hactl.backup.destination import SourceSnapshot
from hactl.backup.programs import BackupPrograms
from hactl.backup.progress import PATIENCE_S, RunRecord
from hactl.backup.requests import GetBackupSettings
from hactl.backup.settings import BackupSettings
from hactl.protocol.status import GetStatus

from . import plan
from .plan import Job, Strike

SICK = "fixed/sick"
"""This file is the one that gives read errors."""
_CLONE_NEWNS = 0x20000
_RESTIC_COMMANDS = ("backup", "snapshots", "forget", "prune", "check", "unlock")


@dataclass(slots=True, kw_only=True)
class Run:
    """It appends what it does to `journal`, as lines of JSON with its virtual time."""

    job: Job
    settings: BackupSettings
    host: str
    epoch: int
    night: int
    now_s: float
    has_read_error: bool
    strike: Strike | None
    journal: Path
    log: Path

    def main(self) -> NoReturn:
        try:
            os.setsid()
            os.dup2(os.open(self.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT), 2)
            _libc.unshare(_CLONE_NEWNS | _libc.CLONE_NEWUTS)
            socket.sethostname(self.host)
            self._replace_clock()
            self._replace_hactld()
            self._watch_programs()
            self._note(status=shipped.main(self.job.kind, self.job.volume))
        except BaseException:
            self._note(exception=traceback.format_exc())
        os._exit(0)

    def _note(self, **facts: object) -> None:
        with self.journal.open("a") as journal:
            print(json.dumps({"unix_s": time.time(), **facts}), file=journal)

    def _replace_clock(self) -> None:
        """A sleep takes a moment of real time, and lasts several times as long as it should on the virtual clock."""
        monotonic, began_s = time.monotonic, time.monotonic()

        def sleep(seconds: float) -> None:
            _really_sleep(min(seconds, 0.05))
            self.now_s += 5 * seconds

        time.time = time.monotonic = lambda: self.now_s + monotonic() - began_s
        time.sleep = sleep
        shipped.BackupPrograms = SimpleNamespace(of=partial(BackupPrograms.of, clock=time.time))

    def _replace_hactld(self) -> None:
        name = self.job.volume
        volume = SimpleNamespace(name=name, uuid=name, server=self.host, epoch=self.epoch, snapshot_schedule="")
        status, stored = SimpleNamespace(me=self.host, volumes=[volume]), {self.job.kind: self.settings.encode()}
        replies = {GetStatus: status, GetBackupSettings: stored}
        shipped.call = lambda request: replies.get(type(request), SimpleNamespace(lineage="first"))
        shipped.BackupSource = lambda **fields: self
        RunRecord.process = lambda record: os.getpid()

    @contextmanager
    def snapshot(self, last_unix_s: int) -> Iterator[SourceSnapshot]:
        """No file changes during a night, so the volume itself serves as its snapshot."""
        files = Path(f"/srv/{self.job.volume}.snapshot")
        files.mkdir(exist_ok=True)
        _libc.mount(f"/srv/{self.job.volume}", str(files), "none", _libc.MS_BIND)
        _libc.mount("none", str(files), "none", _libc.MS_BIND | _libc.MS_REMOUNT | _libc.MS_RDONLY)
        if self.has_read_error:
            _libc.mount(f"/proc/{os.getpid()}/mem", str(files / SICK), "none", _libc.MS_BIND)
        yield SourceSnapshot(name=name_at(time.time()), files=files, description=b"%d" % self.night, lineage="first")

    def _watch_programs(self) -> None:
        run, started = self, Counter()

        class Watched(subprocess.Popen):
            def __init__(self, argv, **options) -> None:
                super().__init__(argv, **options)
                self.program = next(word for word in argv if word in _RESTIC_COMMANDS or word in ("ssh", "rsync"))
                started[self.program] += 1
                run._note(pid=self.pid)
                if run.strike and (run.strike.program, run.strike.number) == (self.program, started[self.program]):
                    _really_sleep(run.strike.delay_s)
                    run._hit(run.strike.blow, self.pid)

            def wait(self, timeout=None) -> int:
                run._note(program=self.program, argv=self.args, pid=self.pid, exit=super().wait(timeout))
                return self.returncode

        subprocess.Popen = Watched

    def _hit(self, blow: str, program: int) -> None:
        """systemd signals all processes of a unit."""
        self._note(blow=blow)
        own, theirs = {
            plan.MOVE: (signal.SIGTERM, signal.SIGTERM),
            plan.CRASH: (signal.SIGKILL, signal.SIGKILL),
            plan.KILL_RUN: (signal.SIGKILL, signal.SIGKILL),
            plan.FREEZE_RUN: (signal.SIGSTOP, signal.SIGSTOP),
            plan.KILL_PROGRAM: (0, signal.SIGKILL),
            plan.HANG_PROGRAM: (0, signal.SIGSTOP),
        }[blow]
        with suppress(ProcessLookupError):
            os.killpg(program, theirs)
        os.kill(os.getpid(), own)
        if blow == plan.HANG_PROGRAM:
            signal.signal(signal.SIGALRM, lambda *_: self._pass_time_while(program))
            signal.setitimer(signal.ITIMER_REAL, 0.05, 0.05)

    def _pass_time_while(self, program: int) -> None:
        if not os.path.exists(f"/proc/{program}"):
            signal.setitimer(signal.ITIMER_REAL, 0)
        elif time.time() < self._hung_since_s() + 1.1 * PATIENCE_S:
            self.now_s += PATIENCE_S / 4

    def _hung_since_s(self) -> float:
        return next(entry["unix_s"] for entry in entries(self.journal) if "blow" in entry)


def entries(journal: Path) -> list[dict]:
    return [json.loads(line) for line in journal.read_text().splitlines()]


_really_sleep = time.sleep
