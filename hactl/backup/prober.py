"""Runs `probe.py` for a command on any node."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from hactl.backup.trial import PROBE_S, ProbeDestination, ProbeResult
from hactl.protocol.codec import decode
from hactl.protocol.handling import handler

_COMMAND = ("choom", "-n", "1000", "--", "nice", "-n", "25", sys.executable, "-P", "-m", "hactl.backup.probe")
"""restic must inherit neither the priority of hactld nor its protection from the OOM killer."""
_threads = ThreadPoolExecutor(4, "backup-probe")


class DestinationProber:
    @handler
    async def probe(self, request: ProbeDestination) -> ProbeResult:
        """It uses a thread, because even starting a process can block."""
        return await asyncio.get_running_loop().run_in_executor(_threads, run_probe, request)


def run_probe(request: ProbeDestination) -> ProbeResult:
    """The secrets travel on stdin, which other users cannot see. Raises OSError."""
    given = json.dumps(request.to_args()).encode()
    try:
        done = subprocess.run(_COMMAND, input=given, capture_output=True, timeout=PROBE_S + 10)
    except subprocess.TimeoutExpired:
        return ProbeResult(error=f"it did not answer within {PROBE_S:g} s")
    if done.returncode:
        return ProbeResult(error=f"the process that tries it ended with status {done.returncode}")
    return decode(ProbeResult, json.loads(done.stdout))
