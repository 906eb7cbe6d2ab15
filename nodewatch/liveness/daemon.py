"""Is hactld there, and does it make progress? A crashed daemon is told apart from a hung one and from a
crashed host.

    ABSENT --hello--> OK --no beat for daemon_hang_ms--> HUNG --beat--> OK
    OK, HUNG --socket closed--> GONE --daemon_restart_ms--> ABSENT

The kernel's NFS server needs no hactld, so OK and GONE may serve. HUNG and ABSENT are *silent*. A silent node that has
volumes serves on if hactld's last beat allowed that, until the hactld of another node sends `RELIEF`.
`hactl/cluster/placement/succession.py` decides when to send it. Any other silent node gives up at once.
"""

from __future__ import annotations

import json

from nodewatch.config.timing import Timing
from nodewatch.wire.heartbeat import DaemonStatus

SILENT = (DaemonStatus.HUNG, DaemonStatus.ABSENT)
RELIEF: dict[str, object] = {"t": "relief"}
"""The only message from another node's hactld that node watch itself reads."""
RELIEF_BYTES = json.dumps(RELIEF, separators=(",", ":")).encode()
RELIEFS_COUNTED_MS = 3600_000


class DaemonWatch:
    def __init__(self, timing: Timing) -> None:
        self.timing = timing
        self.held = 0
        self.awaits_successor = False
        """These two are from the newest beat that had them. A relief ends the wait."""
        self._beat_ms: int | None = None
        self._gone_ms: int | None = None
        self._reliefs_ms: list[int] = []

    def beat(self, now_ms: int) -> None:
        self._beat_ms = now_ms
        self._gone_ms = None

    def gone(self, now_ms: int) -> None:
        if self._beat_ms is not None:
            self._beat_ms = None
            self._gone_ms = now_ms

    def relieve(self, now_ms: int) -> None:
        self.awaits_successor = False
        self._reliefs_ms = [*self._recent_reliefs(now_ms), now_ms]

    def reliefs(self, now_ms: int) -> int:
        """Returns how often this node has recently stopped serving for a successor."""
        return len(self._recent_reliefs(now_ms))

    def _recent_reliefs(self, now_ms: int) -> list[int]:
        return [at_ms for at_ms in self._reliefs_ms if now_ms - at_ms < RELIEFS_COUNTED_MS]

    def excuse(self, stall_ms: int) -> None:
        """We did not run ourselves: beats may be waiting for us."""
        if self._beat_ms is not None:
            self._beat_ms += stall_ms

    def state(self, now_ms: int) -> DaemonStatus:
        if self._beat_ms is not None:
            return DaemonStatus.OK if now_ms - self._beat_ms < self.timing.daemon_hang_ms else DaemonStatus.HUNG
        if self._gone_ms is not None and now_ms - self._gone_ms < self.timing.daemon_restart_ms:
            return DaemonStatus.GONE
        return DaemonStatus.ABSENT

    def deadline_ms(self, now_ms: int) -> int | None:
        """When the state will change by itself."""
        match self.state(now_ms):
            case DaemonStatus.OK if self._beat_ms is not None:
                return self._beat_ms + self.timing.daemon_hang_ms
            case DaemonStatus.GONE if self._gone_ms is not None:
                return self._gone_ms + self.timing.daemon_restart_ms
        return None
