"""Logs out of hactl's failed sessions before apt upgrades open-iscsi (deploy/apt/50hactl).

hactld logs in again when the disk's host returns. The new session has no registration, so the primary fences again.
"""

from __future__ import annotations

import time

from fencing.devices._disk import in_use
from hactl.local_disks import _initiator

RECONNECT_S = 15
"""A session to a running host is back within this time, and keeps its registration."""


def main() -> None:
    failed = _failed()
    for _ in range(RECONNECT_S):
        if not failed:
            return
        time.sleep(1)
        failed = {wwid: session for wwid, session in _failed().items() if wwid in failed}
    for wwid, session in failed.items():
        if not (session.device and in_use(session.device)):
            print(f"hactl: logging out of the unreachable local disk {wwid}")
            _initiator.log_out(wwid, session)


def _failed() -> dict[str, _initiator.IscsiSession]:
    return {wwid: session for wwid, session in _initiator.sessions().items() if not session.working}


if __name__ == "__main__":
    main()
