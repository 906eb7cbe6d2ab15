"""Clocks of hosts, mapped to the drill's own: docs/testing/drills.md, "Clocks".

Two per host: the monotonic one of the scripts that the drill runs there, and the wall clock of the records that the
nodes keep. Offsets hold for one boot, named by the kernel's boot id.
"""

import time
from dataclasses import dataclass, replace

NS_PER_MS = 1_000_000

# A clock that strays further than this was not steered by NTP (500 ppm at most): it runs at a rate of its own.
OWN_RATE = 0.001


@dataclass(frozen=True, slots=True, kw_only=True)
class BootClock:
    """host time = drill time + offset, for one boot of a host.

    A clock that runs at a rate of its own has that offset at `at_ms` of the drill's clock.
    """

    host: str
    boot: str
    mono_offset_ms: float
    wall_offset_ms: float
    uncertainty_ms: float
    at_ms: float = 0.0
    rate: float = 1.0
    """Seconds of the host's clocks per second of the drill's."""

    def from_mono_ns(self, value: int) -> float:
        return self._straight(value / NS_PER_MS - self.mono_offset_ms)

    def from_wall_ms(self, value: float) -> float:
        return self._straight(value - self.wall_offset_ms)

    def _straight(self, value: float) -> float:
        return self.at_ms + (value - self.at_ms) / self.rate if self.rate != 1.0 else value


def combine(before: BootClock, after: BootClock) -> BootClock:
    """One clock for the time between two readings of the same boot; its error covers what it drifted.

    A clock with a rate of its own (all clocks of a host share it) is taken to have had it all the time.
    """
    if before.boot != after.boot:
        raise ValueError(f"{before.host} was rebooted: its clocks of two boots cannot be combined")
    drift = abs(after.mono_offset_ms - before.mono_offset_ms)
    wall = abs(after.wall_offset_ms - before.wall_offset_ms)
    elapsed_ms = after.at_ms - before.at_ms
    if elapsed_ms > 0 and drift > OWN_RATE * elapsed_ms:
        rate = 1 + (after.mono_offset_ms - before.mono_offset_ms) / elapsed_ms
        error_ms = max(before.uncertainty_ms, after.uncertainty_ms) + abs(drift - wall) / 2
        return replace(before, rate=rate, uncertainty_ms=error_ms)
    return replace(
        before,
        mono_offset_ms=(before.mono_offset_ms + after.mono_offset_ms) / 2,
        wall_offset_ms=(before.wall_offset_ms + after.wall_offset_ms) / 2,
        uncertainty_ms=max(before.uncertainty_ms, after.uncertainty_ms) + max(drift, wall) / 2,
    )


def now_ms() -> float:
    """The drill's clock."""
    return time.monotonic_ns() / NS_PER_MS
