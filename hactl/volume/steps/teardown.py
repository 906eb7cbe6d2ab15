"""The last resort at a shutdown: removes the mirrors that hactld has left assembled. hactld must have ended.

Without hactld, the guard of a mirror holds a failed write indefinitely. Both the unmount and the kernel's reboot would
wait for it. Other kinds of storage fail such a write, so systemd can unmount them.

No label is written. If the legs have to be cut, the next owner finds the disks as after a power loss of this node.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterable
from contextlib import suppress

from fencing.devices._disk import RECORDS_END, RECORDS_OFFSET
from fencing.label import Label
from fs._service import VolumeService
from fs.errors import FsError
from fs.kernel.record import Room
from fs.model import VolumeSpec
from fs.mount.mirror.model import LegCondition
from hactl.config.installation import host_shuts_down
from hactl.config.settings import Paths
from hactl.volume.record import Records
from hactl.volume.storage.mirror.disk import device_of

ORDERLY_S = 10.0
FORCED_S = 15.0
_POLL_S = 0.1


class MirrorTeardown(threading.Thread):
    """The thread may hang in any write until another thread calls `fail_writes`."""

    def __init__(self, volume: str, label: Label) -> None:
        super().__init__(name=volume, daemon=True)
        self.device, self._label = device_of(label), label
        self.failure: str | None = "its disks do not answer"
        self._silenced = False

    def run(self) -> None:
        try:
            self._remove(VolumeService(self._spec()))
            self.failure = None
        except (FsError, OSError) as error:
            self.failure = str(error)

    def _spec(self) -> VolumeSpec:
        spec = VolumeSpec(
            name=self.name,
            device=self.device.data,
            fstype=self._label.fstype,
            address_cidr=self._label.address,
            clients=self._label.clients,
            exports=self._label.exports,
            room=Room((self.device.records,), 0, RECORDS_END - RECORDS_OFFSET),
        )
        return spec.with_snapshot_layer(self._label.volume_uuid) if self._label.thin else spec

    def _remove(self, service: VolumeService) -> None:
        service.namespace.enter()
        service.remove_address()
        service.units.kill()
        self._silenced = True
        self.device.continue_io()
        service.thaw()
        service.nfs.stop_nfsd()
        service.nfs.stop_tracking()
        service.file_system.deactivate(force=service.file_system.damaged())
        if self.device.is_running():  # No label records this stop, so the bitmap must cover a restored leg.
            with suppress(OSError):
                self.device.copier.freeze_marks(self._label.wwids)
        self.device.disassemble()

    def fail_writes(self) -> None:
        """A held write may end as if it had succeeded, so clients and services must be cut off BEFORE."""
        if self._silenced:
            legs = self.device.legs(self._label.wwids)
            self.device.shield.cut()
            self.device.cut([wwid for wwid in self._label.wwids if legs.get(wwid) is not LegCondition.CUT])
            for wwid in legs:
                self.device.unblock(wwid)
            self.device.resume()


def remove_mirrors(records: Records) -> dict[str, str]:
    """Returns why a volume remains, by name. Its legs are cut all the same, so that the host can go down."""
    labels = {volume: held.label for volume, held in records.held().items()}
    mirrors = [volume for volume, label in labels.items() if device_of(label).legs(label.wwids)]
    teardowns = {volume: MirrorTeardown(volume, labels[volume]) for volume in mirrors}
    for teardown in teardowns.values():
        teardown.start()
    _join(teardowns.values(), ORDERLY_S)
    until_s = time.monotonic() + FORCED_S
    while failed := {volume: teardown.failure for volume, teardown in teardowns.items() if teardown.failure}:
        for volume in failed:
            try:
                teardowns[volume].fail_writes()
            except OSError as error:  # Its thread may be removing the devices.
                failed[volume] = str(error)
        if time.monotonic() >= until_s:
            break
        for volume in failed:
            if not teardowns[volume].is_alive():
                teardowns[volume] = MirrorTeardown(volume, labels[volume])
                teardowns[volume].start()
        time.sleep(_POLL_S)
    for volume in teardowns.keys() - failed.keys():
        records.forget(volume)
    return failed


def _join(threads: Iterable[threading.Thread], within_s: float) -> None:
    until_s = time.monotonic() + within_s
    for thread in threads:
        thread.join(max(0.0, until_s - time.monotonic()))


def main() -> int:
    """The package passes `--final` when it is removed. Otherwise hactld may still run, or start again."""
    if "--final" not in sys.argv and not host_shuts_down():
        return 0
    failed = remove_mirrors(Records(Paths.stable, Paths.boot))
    for volume, reason in failed.items():
        print(f"volume {volume} cannot be removed from this node: {reason}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
