"""Checks one volume's service. It changes nothing, and it has a thread of its own, because the volume's worker thread
may be waiting for the disk."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from fs.address._namespace import Link, Namespace
from fs.health import _network
from fs.health._network import Finding
from fs.health._probes import NfsProbe, WriteProbe
from fs.health.faults import ServiceCheck, ServiceFault
from fs.model import Mounted, VolumeSpec
from fs.mount._device import io_done, pending_io
from fs.mount._mount import MountPoint
from fs.nfs._nfsd import Server
from fs.nfs.load._governor import Governor
from fs.nfs.tracking._tracker import Tracker

_FILE_SYSTEM_EVERY = 2
"""The file system is checked at every second call: no repair depends on it."""


class Inspector:
    def __init__(
        self,
        spec: VolumeSpec,
        server: Server,
        tracker: Tracker,
        mount: MountPoint,
        disks: Callable[[], Iterable[str]],
        governor: Governor,
    ) -> None:
        self.exported = spec.exported
        self._server = server
        self._tracker = tracker
        self._mount = mount
        self._disks = disks
        self._pending: set[tuple[str, int]] = set()
        self._governor = governor
        self._namespace = Namespace(spec.name, spec.first_name)
        self._nfs = NfsProbe(spec.interface.version, int(spec.versions[-1][0]))
        self._write = WriteProbe(mount.path)
        self._file_system_due = 0

    def frozen(self) -> bool:
        """May be called by any thread."""
        return not self._write.answered()

    def check(
        self,
        links: Collection[Link],
        routed: Mapping[str, Iterable[str]],
        nfs3_fault: Callable[[], str | None],
        *,
        served: bool,
    ) -> ServiceCheck:
        """Of a volume that is not served here, only the host's network interfaces are checked."""
        if not links:  # The volume was never prepared, and the reason is reported elsewhere.
            return ServiceCheck()
        self._namespace.enter()
        faults = dict(_network.host_faults(self._namespace, links))
        if not served:
            self._nfs.close()
            return ServiceCheck(faults=faults)
        faults.update(_network.link_faults(self._namespace, links, routed))
        if self.exported:
            if text := nfs3_fault():
                faults[ServiceFault.TRACKER] = text
            faults.update(self._server_faults())
        if self._file_system_due <= 0:
            found = dict(self._file_system_faults())
            self._file_system_due = 0 if found else _FILE_SYSTEM_EVERY
            faults.update(found)
        self._file_system_due -= 1
        faults.update(self._disk_faults())
        done = io_done(self._disks()) if ServiceFault.NO_REPLY in faults else 0
        return ServiceCheck(faults=faults, io_done=done, no_free_thread=self._nfs.waiting)

    def _disk_faults(self) -> Iterator[Finding]:
        """A few clients that wait for the disk leave nfsd enough threads to answer the probe."""
        before, self._pending = self._pending, pending_io(self._disks())
        if before & self._pending:
            yield ServiceFault.DISK_WAIT, "a disk does not complete its I/O, so clients wait; check its paths"

    def _server_faults(self) -> Iterator[Finding]:
        if not self._tracker.works():
            yield ServiceFault.TRACKER, f"the client-tracking daemon {self._tracker.name} is not running"
        wait_s = self._nfs.wait_s()
        self._governor.probed(wait_s)
        if wait_s is not None:
            if self._governor.stuck:  # A grown pool answers the probe although the clients' requests hang.
                yield ServiceFault.NO_REPLY, "nfsd does not reply"
            return
        # The control files are read only now: they wait for a mutex that all NFS servers of the host share.
        if self._server.threads() and self._server.listening():
            yield ServiceFault.NO_REPLY, "nfsd does not reply"
        else:
            yield ServiceFault.NFSD, "nfsd is stopped"

    def _file_system_faults(self) -> Iterator[Finding]:
        path = self._mount.path
        if self._mount.mounted() is not Mounted.OURS:
            yield ServiceFault.MOUNT, f"the file system is no longer mounted on {path}"
        elif not self._write.answered():
            yield ServiceFault.FROZEN, f"the file system is frozen, and writes wait; next: `fsfreeze -u {path}`"

    def close(self) -> None:
        self._nfs.close()
        self._write.close()
        self._namespace.leave()
