"""Checks one volume's service. It changes nothing, and it runs on the pool, because the volume's worker thread may be
waiting for the disk."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from fs.address._floating_ip import FloatingAddress
from fs.health import _network
from fs.health._holds import hold_below
from fs.health._network import Finding
from fs.health._probes import NfsProbe, WriteProbe
from fs.health.faults import ServiceCheck, ServiceFault
from fs.kernel._io_stats import io_counters, is_unused, pending_io
from fs.model import Mounted, VolumeSpec
from fs.mount._file_system import FileSystem
from fs.nfs._server import NfsServer
from fs.nfs.load.hangs import Hang
from fs.shared._link_events import NetworkEvents

_FILE_SYSTEM_EVERY = 2
"""The file system is checked at every second call: no repair depends on it."""


class Inspector:
    def __init__(self, spec: VolumeSpec, files: FileSystem, server: NfsServer, address: FloatingAddress) -> None:
        self.exported = spec.exported
        self._device = spec.device
        self._files, self._server, self._address = files, server, address
        self._pending: set[tuple[str, int]] = set()
        self._counters: list[list[int]] = []
        self._nfs = NfsProbe(spec.interface.version, int(spec.versions[-1][0]), lambda: address.namespace.visited())
        self._write = WriteProbe(files.path)
        self._file_system_due = 0
        self._events: NetworkEvents | None = None
        self._sound: object = None
        """The links and routes that had no fault, as long as the kernel reports no change."""

    def frozen(self) -> bool:
        """May be called by any thread."""
        return not self._write.answered()

    def check(self, *, served: bool) -> ServiceCheck:
        """For a volume that is not served here, only the host's network interfaces can have a fault."""
        namespace = self._address.namespace
        links, routed = namespace.links, self._address.network.routes.samples
        if not links:  # The volume was never prepared, and the reason is reported elsewhere.
            return ServiceCheck()
        faults = dict(_network.host_faults(namespace, links))
        if not served:
            self._nfs.close()
            check = ServiceCheck(faults=faults)
            if hang := self._server.governor.find_hang():  # A departure must not wait for it.
                self._pending = pending_io(self._files.stack.members)
                return replace(self._with_waits(check, hang), faults=faults)
            return check
        if self._events is None:
            with namespace.visited():
                self._events = namespace.watch(self._address.spec.interface.version)
        if self._events.changed() or self._sound != (links, routed):
            self._sound = None
            with namespace.visited():
                faults.update(_network.link_faults(namespace, links, routed))
            self._sound = None if faults else (links, routed)
        if self.exported:
            if text := self._server.nfs3.fault():
                faults[ServiceFault.TRACKER] = text
            faults.update(self._server_faults())
        if self._file_system_due <= 0:
            found = dict(self._file_system_faults())
            self._file_system_due = 0 if found else _FILE_SYSTEM_EVERY
            faults.update(found)
        self._file_system_due -= 1
        before, self._counters = self._counters, io_counters(self._files.stack.members)
        if uses_disks := not is_unused(before, self._counters):
            faults.update(self._disk_faults())
        else:
            self._pending = set()
        check = ServiceCheck(faults=faults, no_free_thread=self._nfs.waiting, uses_disks=uses_disks)
        hang = self._server.governor.find_hang() if self.exported else None
        return self._with_waits(check, hang) if hang or ServiceFault.NO_REPLY in faults else check

    def _with_waits(self, check: ServiceCheck, hang: Hang | None) -> ServiceCheck:
        """Adds what the requests wait for."""
        hold = hold_below(self._device) or ("nfsd waits for the recorder or gssproxy" if hang and hang.upcall else None)
        faults = dict(check.faults)
        if hold and (ServiceFault.NO_REPLY in faults or ServiceFault.DISK_WAIT not in faults):
            faults[ServiceFault.NO_REPLY] = f"requests wait, because {hold}"
        elif hang and ServiceFault.DISK_WAIT not in faults:
            faults.setdefault(ServiceFault.NO_REPLY, "a request hangs in the kernel although the disks answer")
        return replace(
            check,
            faults=faults,
            io_done=self._files.io_done(),
            hung_ms=round(hang.waited_s * 1000) if hang else 0,
            unexplained=hang is not None and not hang.behind_work and not self._pending,
            held=hold is not None,
        )

    def _disk_faults(self) -> Iterator[Finding]:
        """A few clients that wait for the disk leave nfsd enough threads to answer the probe."""
        before, self._pending = self._pending, pending_io(self._files.stack.members)
        if before & self._pending:
            yield ServiceFault.DISK_WAIT, "a disk does not complete its I/O, so clients wait; check its paths"

    def _server_faults(self) -> Iterator[Finding]:
        if not self._server.tracker.works():
            yield ServiceFault.TRACKER, f"the client-tracking daemon {self._server.tracker.name} is not running"
        wait_s = self._nfs.wait_s()
        self._server.governor.probed(wait_s)
        # The control files are read only without a reply: they wait for a mutex that all NFS servers of the host share.
        if wait_s is None and not self._server.nfsd.serving():
            yield ServiceFault.NFSD, "nfsd is stopped"
        # A grown pool answers the probe although the clients' requests hang.
        elif wait_s is None or self._server.governor.stuck:
            yield ServiceFault.NO_REPLY, "nfsd does not reply"

    def _file_system_faults(self) -> Iterator[Finding]:
        path = self._files.path
        if self._files.mounted() is not Mounted.OURS:
            yield ServiceFault.MOUNT, f"the file system is no longer mounted on {path}"
        elif not self._write.answered():
            yield ServiceFault.FROZEN, "the file system is frozen, and writes wait"

    def close(self) -> None:
        self._nfs.close()
