"""Runs `send.py`. The calls have threads of their own, because even starting a process can block."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from fs.shared.text import printable
from hactl.notify.requests import ATTEMPT_S, Delivery
from hactl.protocol.codec import decode

COMMAND = ("nice", "-n", "15", sys.executable, "-P", "-m", "hactl.notify.send")
"""The child must not inherit the priority of hactld."""
_TROUBLE_MAX = 300
_threads = ThreadPoolExecutor(16, "notify")
"""An abandoned attempt keeps its thread until the server has answered."""


async def deliver(channel: str, settings: str, notice: str) -> Delivery:
    """The secrets travel on stdin, which other users cannot see."""
    lines = f"{channel}\n{settings}\n{notice}\n".encode()
    try:
        async with asyncio.timeout(ATTEMPT_S + 2):
            done = await asyncio.get_running_loop().run_in_executor(_threads, _run, lines)
    except (TimeoutError, subprocess.TimeoutExpired):
        return Delivery(accepted=False, unconfirmed=True, trouble=f"the attempt did not end within {ATTEMPT_S:g} s")
    except OSError as error:
        return Delivery(accepted=False, trouble=f"the sending process did not start: {error}")
    if not done.stdout or done.returncode > 0:
        return Delivery(accepted=False, trouble=f"the sending process ended with status {done.returncode}")
    delivery = decode(Delivery, json.loads(done.stdout.splitlines()[-1]))
    return replace(delivery, trouble=printable(delivery.trouble[:_TROUBLE_MAX]))


def _run(lines: bytes) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(COMMAND, input=lines, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, timeout=ATTEMPT_S)
