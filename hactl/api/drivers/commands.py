"""Runs `volume add` and `volume remove` for a node that does not see the disks.

The command is a child process, because a disk may block it. It outlasts the administrator's terminal and this hactld,
and therefore writes to files rather than to pipes.
"""

from __future__ import annotations

import asyncio
import os
import shlex
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from fs.shared._libc import memfd_create
from hactl.api.errands import HACTL
from hactl.errors import RequestRefused
from hactl.protocol.handling import handler
from hactl.protocol.volumes import RELAYED, CommandOutput, RelayCommand

WAIT_S = 1.0
JOBS_KEPT = 8
CHUNK_BYTES = 16384


@dataclass(frozen=True, slots=True)
class CommandJob:
    words: tuple[str, ...]
    process: Process
    stdout: int
    stderr: int


@dataclass(slots=True, kw_only=True)
class RelayedCommands:
    """All methods run on the event loop, and raise HaError or OSError. `config` is the path of hactl.toml."""

    config: Path
    hactl: Sequence[str] = HACTL
    _jobs: dict[int, CommandJob] = field(default_factory=dict)
    _starting: asyncio.Lock = field(default_factory=asyncio.Lock)

    @handler
    async def carry_out(self, request: RelayCommand) -> CommandOutput:
        async with self._starting:
            job = self._jobs.get(request.job) if request.job else await self._start(request)
        if job is None:
            raise RequestRefused("hactld has restarted, and no longer knows the command")
        with suppress(TimeoutError):
            await asyncio.wait_for(job.process.wait(), WAIT_S)
        status, errors = job.process.returncode, os.pread(job.stderr, CHUNK_BYTES, request.offset)
        return CommandOutput(
            job=job.process.pid,
            stderr=errors.decode(errors="replace"),
            offset=request.offset + len(errors),
            stdout=os.pread(job.stdout, CHUNK_BYTES, 0).decode(errors="replace"),
            status=status if len(errors) < CHUNK_BYTES else None,
        )

    async def _start(self, request: RelayCommand) -> CommandJob:
        """A command that is repeated while it runs gets the running job."""
        words = tuple(shlex.split(request.words))
        if words[:1] not in (("add",), ("remove",)) or any(w.startswith("--config") for w in words):
            raise RequestRefused("only `volume add` and `volume remove` can run for another node")
        if not all(word.isprintable() for word in (*words, request.by)):
            raise RequestRefused("the command contains a control character. Nothing was changed")
        for job in self._jobs.values():
            if job.words == words and job.process.returncode is None:
                return job
        for pid in [pid for pid, job in self._jobs.items() if job.process.returncode is not None][:-JOBS_KEPT]:
            job = self._jobs.pop(pid)
            os.close(job.stdout)
            os.close(job.stderr)
        normal_priority = ("nice", f"--adjustment={max(0, -os.nice(0))}")
        argv = [*normal_priority, *self.hactl, "volume", words[0], f"--config={self.config}", *words[1:]]
        stdout, stderr = memfd_create("stdout"), memfd_create("stderr")
        variables = os.environ | {"SUDO_USER": request.by, RELAYED: "1"}
        process = await asyncio.create_subprocess_exec(
            *argv, stdin=DEVNULL, stdout=stdout, stderr=stderr, env=variables, start_new_session=True
        )
        job = self._jobs[process.pid] = CommandJob(words, process, stdout, stderr)
        return job
