"""Runs a program of the fence-agents package: options on stdin, one `name=value` a line, as stonith gives them.

Each run is a process group of its own, which is killed when its time is over. What counts is the power state that is
read back after switching, and of that only "off" (exit status 2 of the action `status`).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import stat
from dataclasses import dataclass
from pathlib import Path

from nodewatch.config.options import Agent

DIRECTORY = Path("/usr/sbin")
STATUS = {"on": 0, "off": 2}
"""Exit statuses of the action `status`, from fencing.py of fence-agents: all others mean "unknown"."""
OUTPUT_MAX = 65536
NEEDED = frozenset({"on", "off", "status", "reboot"})
"""Actions of an agent that switches power. One that only cuts a fabric has no `reboot`."""


class PowerUnknown(Exception):
    """Whether the node is off is not known. The text says what happened and what to do."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentRun:
    status: int | None
    """None = it was killed because its time was over."""
    output: str
    error: str
    """Why it failed, on one line."""


async def switch(agent: Agent, wanted: str, directory: Path = DIRECTORY) -> str:
    """Switch a node "off" or "on". Returns what was read back. Raises PowerUnknown unless that is `wanted`.

    A node that is off already counts: whatever it had in memory is gone.
    """
    expected = STATUS[wanted]
    if (await _run(agent, "status", directory)).status == expected:
        return f"already {wanted}, according to {agent.agent}"
    switched = await _run(agent, wanted, directory)
    after = await _run(agent, "status", directory)
    if after.status == expected:
        return f"{wanted}, confirmed by {agent.agent}"
    error = switched.error if switched.status else after.error
    found = "no answer in time" if after.status is None else "unknown"
    found = next((name for name, status in STATUS.items() if status == after.status), found)
    raise PowerUnknown(f"{agent.agent} {wanted}: status is {found}: {error or 'no error message'}")


async def is_off(agent: Agent, directory: Path = DIRECTORY) -> bool:
    """Is the host known to be off now? Changes nothing. Raises PowerUnknown if the agent cannot be run."""
    return (await _run(agent, "status", directory)).status == STATUS["off"]


async def check(agent: Agent, directory: Path = DIRECTORY) -> None:
    """Raises PowerUnknown unless it is installed here, switches power, and its secret can be read."""
    from xml.etree import ElementTree  # Only a cluster with fence agents needs its memory.

    _secret(agent)
    run = await _execute(agent, "action=metadata\n", directory)
    try:
        actions = {each.get("name") for each in ElementTree.fromstring(run.output).iter("action")}
    except ElementTree.ParseError as wrong:
        raise PowerUnknown(f"{agent.agent}: its metadata cannot be parsed ({wrong})") from wrong
    if missing := sorted(NEEDED - actions):
        raise PowerUnknown(f"{agent.agent} does not switch power: it has no action {', '.join(missing)}")


async def _run(agent: Agent, action: str, directory: Path) -> AgentRun:
    options = {**agent.options, **_secret(agent), "action": action}
    return await _execute(agent, "".join(f"{name}={value}\n" for name, value in options.items()), directory)


async def _execute(agent: Agent, text: str, directory: Path) -> AgentRun:
    try:
        process = await asyncio.create_subprocess_exec(
            directory / agent.agent,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C.UTF-8"},
            cwd="/",
            start_new_session=True,
        )
    except OSError as error:
        raise PowerUnknown(
            f"{directory / agent.agent}: {error.strerror}; install the package fence-agents on every node"
        ) from error
    try:
        outputs = await asyncio.wait_for(process.communicate(text.encode()), agent.timeout_s)
    except TimeoutError:
        return AgentRun(status=None, output="", error=f"no answer in {agent.timeout_s} s, killed")
    finally:
        # The whole group, also when this task is cancelled.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
    output, errors = (each[:OUTPUT_MAX].decode(errors="replace") for each in outputs)
    return AgentRun(status=process.returncode, output=output, error=_last_line(errors) or _last_line(output))


def _secret(agent: Agent) -> dict[str, str]:
    """The option that is kept out of the configuration. Raises PowerUnknown."""
    if not agent.secret_file:
        return {}
    try:
        with open(agent.secret_file, encoding="utf-8") as file:
            mode = os.fstat(file.fileno()).st_mode
            line = file.readline(4096).rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        raise PowerUnknown(f"secret_file {agent.secret_file}: {error}; store the secret there, mode 0600") from error
    if stat.S_IMODE(mode) & 0o077:
        wrong = f"other users can read it (mode {stat.S_IMODE(mode):04o}); run `chmod 600` on it"
        raise PowerUnknown(f"secret_file {agent.secret_file}: {wrong}")
    if not line or not line.isprintable():
        raise PowerUnknown(f"secret_file {agent.secret_file}: its first line is empty or not printable")
    return {agent.secret_option: line}


def _last_line(text: str) -> str:
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    return lines[-1][:200] if lines else ""
