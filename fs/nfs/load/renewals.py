"""Chooses the moment of a planned move, so that idle lock holders reconnect at once (pure).

An idle client notices a new server only at its next lease renewal, and all other clients wait for that. A client with
an unanswered request reconnects as soon as the new server resets its connection. So the old server executes each
renewal, withholds the reply, and stops when all idle holders wait for one.

  I1  Only a reply that consists of a lone SEQUENCE is withheld (`address/_filters.py`). It changes nothing, so the next
      server may execute the request again.
  I2  The withheld bytes stay in the socket. TCP appends the next reply to the same segment, which then no longer
      matches the filter. A client that becomes active is therefore released without any delay.
  I3  Withholding cannot be taken back. Linux sends its next renewal 5 s after the reply at the earliest
      (`nfs4_schedule_state_renewal`), which can be after the end of its NFS lease. Node watch therefore closes the gate
      within one NFS lease, whatever happens to hactld, and only a new grace period follows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from fs.nfs.clients import Client
from fs.nfs.load.requests import ClientConnection

LEASE_S_MAX = 30
"""With a longer NFS lease, a move would have to wait for more than 20 s."""
_TIMER_S = 5
"""The shortest time of a Linux client's renewal timer."""
_LATE_S = 0.5


def awaited(idle: Collection[Client], connections: Collection[ClientConnection], lease_s: int) -> list[Client]:
    """Returns the idle holders that will soon send a renewal whose reply can be withheld.

    Other systems may tag their requests, and the grace period cannot end early for NFSv4.0."""
    if lease_s > LEASE_S_MAX:
        return []
    silence_max_s = max(lease_s * 2 / 3, lease_s / 3 + _TIMER_S) + _LATE_S
    alive = {connection.host for connection in connections if connection.silent_s <= silence_max_s}
    eligible = [client for client in idle if client.address in alive and client.renews_plainly]
    withheld = Counter(connection.host for connection in connections if connection.withheld)
    missing = Counter(client.address for client in eligible) - withheld
    return [client for client in eligible if client.address in missing]
