"""Long reads through every path of a LUN, past the cache, after everything else.

The reading is a process of its own, at low priority: a device that never answers holds up nothing but that process.
Run as `python -m hactl.storage_checks._reads PATH FROM_MB COUNT_MB SLOW_MS` it prints one line of JSON.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import mmap
import os
import signal
import sys
import time
from dataclasses import asdict, dataclass

from fencing.devices import _device_mapper
from fencing.devices._sgutils import on_standby

MIB = 1 << 20
PAUSE_S = 0.005
"""After each MiB: others come first, also where the I/O scheduler knows no priorities."""
STALL_S = 120.0


@dataclass(frozen=True, slots=True, kw_only=True)
class PathRead:
    """`trouble`: "" = all was read, fast enough. `next_mb`: where to go on another time."""

    trouble: str
    read_mb: int = 0
    slowest_ms: int = 0
    next_mb: int = 0


def paths_of(device: str) -> list[str]:
    """The devices through which a LUN is reached: those below a multipath map, else the device itself."""
    name = os.path.basename(os.path.realpath(device))
    return [f"/dev/{path}" for path in _device_mapper.paths_of(name)] if _device_mapper.is_multipath(name) else [device]


async def read_path(path: str, *, from_mb: int, count_mb: int, slow_ms: int) -> PathRead:
    """Never raises: what goes wrong is the result."""
    argv = ["-m", "hactl.storage_checks._reads", path, str(from_mb), str(count_mb), str(slow_ms)]
    process = await asyncio.create_subprocess_exec(
        sys.executable, *argv, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    limit_s = STALL_S + count_mb * (slow_ms / 1000 + PAUSE_S)
    try:
        output, _ = await asyncio.wait_for(process.communicate(), limit_s)
        return PathRead(**json.loads(output))
    except TimeoutError:
        return PathRead(trouble=f"{path}: no answer in {limit_s:.0f} s")
    except (ValueError, TypeError):
        return PathRead(trouble=f"{path}: the reading process ended with status {process.returncode}")
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        with contextlib.suppress(TimeoutError):  # a process that waits for a device ends when that answers
            await asyncio.wait_for(process.wait(), 1.0)


def read_here(path: str, from_mb: int, count_mb: int, slow_ms: int) -> PathRead:
    """Blocking. Goes on at the start of the device when its end is reached."""
    slowest_ms, done, at = 0.0, 0, from_mb
    try:
        with (
            open(path, "rb", buffering=0, opener=lambda name, flags: os.open(name, flags | os.O_DIRECT)) as device,
            mmap.mmap(-1, MIB) as buffer,  # a page boundary, as O_DIRECT wants
        ):
            size_mb = device.seek(0, os.SEEK_END) // MIB
            while done < min(count_mb, size_mb):
                at = at if at < size_mb else 0
                began_s = time.monotonic()
                if os.preadv(device.fileno(), [buffer], at * MIB) != MIB:
                    return PathRead(trouble=f"{path}: a short read at {at} MiB", read_mb=done, next_mb=at)
                slowest_ms = max(slowest_ms, (time.monotonic() - began_s) * 1000)
                done, at = done + 1, at + 1
                time.sleep(PAUSE_S)
    except OSError as error:
        trouble = "" if on_standby(path) else f"{path}: {error.strerror} at {at} MiB"
        return PathRead(trouble=trouble, read_mb=done, next_mb=at)
    trouble = f"{path}: reading 1 MiB took {slowest_ms:.0f} ms, more than {slow_ms}" if slowest_ms > slow_ms else ""
    return PathRead(trouble=trouble, read_mb=done, slowest_ms=round(slowest_ms), next_mb=at)


def main() -> None:
    path, *numbers = sys.argv[1:]
    os.nice(19)  # the I/O priority follows it
    print(json.dumps(asdict(read_here(path, *map(int, numbers)))))


if __name__ == "__main__":
    main()
