"""Retires this node's disks at shutdown (`hactl-disks.service`), after its volumes have moved and hactld has stopped.

Closing the connections makes the primary drop the leg at once. A volume that is still mounted here keeps its disks.
"""

from __future__ import annotations

import sys

from fencing.devices._disk import in_use
from hactl.local_disks import _initiator, _target


def main() -> int:
    sessions, status = _initiator.sessions(), 0
    used = {wwid for wwid, session in sessions.items() if session.device and in_use(session.device)}
    for wwid in sessions.keys() - used:
        try:
            _initiator.log_out(wwid, sessions[wwid])
        except OSError as error:
            print(f"{wwid}: {error}", file=sys.stderr)
            status = 1
    for wwid, state in _target.exported().items():
        if state.number and wwid not in used:
            _target.disable(wwid)
    return status


if __name__ == "__main__":
    sys.exit(main())
