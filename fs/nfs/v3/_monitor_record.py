"""Keeps the monitored hosts and the state number beside the volume's label."""

from __future__ import annotations

import errno
import time

from fs.errors import Tolerated
from fs.kernel._record import Record
from fs.kernel.record import COPIES, Room, split_room
from fs.nfs.v3.monitored import HOSTS_MAX, Monitored


class MonitorRecord:
    """One process writes it at a time, and begins with a new object. Failure raises OSError."""

    def __init__(self, room: Room) -> None:
        """`room` is the whole of `VolumeSpec.room`."""
        self._record = Record(split_room(room).monitored)

    def read(self) -> Monitored:
        """Without a record, the state number comes from the clock, so that no client has seen it before."""
        with Tolerated(errno.ENODATA):
            return Monitored.decode(self._record.read())
        return Monitored(state=int(time.time()) // 2)

    def write(self, monitored: Monitored) -> None:
        """The record is durable when this returns."""
        if len(monitored.hosts) > HOSTS_MAX:
            raise OSError(errno.ENOSPC, f"at most {HOSTS_MAX} hosts can have NFSv3 locks on a volume")
        self._record.write(monitored.encode())

    def replace(self, monitored: Monitored) -> None:
        """Leaves no older copy. The volume must not be served."""
        for _ in range(COPIES):
            self.write(monitored)
