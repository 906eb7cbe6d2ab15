"""Logs out of hactl's failed sessions before apt upgrades open-iscsi (deploy/apt/50hactl).

hactld logs in again when the disk's host returns. The new session has no registration, so the primary fences again.
"""

from __future__ import annotations

from fencing.devices._disk import in_use
from hactl.volume.storage.local_disks import _initiator


def main() -> None:
    for wwid, session in _initiator.sessions().items():
        if not session.working and not (session.device and in_use(session.device)):
            print(f"hactl: logging out of the unreachable local disk {wwid}")
            _initiator.log_out(wwid, session)


if __name__ == "__main__":
    main()
