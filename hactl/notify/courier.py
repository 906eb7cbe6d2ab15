"""Runs `send.py`. The calls have threads of their own, because even starting a process can block."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from fs.nfs.clients import printable
from hactl.notify.requests import DELIVERY_S, Delivery

COMMAND = ("nice", "-n", "15", sys.executable, "-P", "-m", "hactl.notify.send")
"""The child must not inherit the priority of hactld."""
_threads = ThreadPoolExecutor(6, "notify")


async def deliver(channel: str, settings: str, notice: str) -> Delivery:
    """The secrets travel on stdin, which other users cannot see."""
    lines = f"{channel}\n{settings}\n{notice}\n".encode()
    try:
        async with asyncio.timeout(DELIVERY_S + 2):
            done = await asyncio.get_running_loop().run_in_executor(_threads, _run, lines)
    except (TimeoutError, subprocess.TimeoutExpired):
        return Delivery(accepted=False, trouble=f"no answer from the server or the resolver within {DELIVERY_S:g} s")
    except OSError as error:
        return Delivery(accepted=False, trouble=f"the sending process did not start: {error}")
    trouble = printable(done.stdout.decode(errors="replace").strip()[:300])
    if done.returncode and not trouble:
        trouble = f"the sending process ended with status {done.returncode}"
    return Delivery(accepted=not done.returncode, trouble=trouble)


def _run(lines: bytes) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(COMMAND, input=lines, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, timeout=DELIVERY_S)
