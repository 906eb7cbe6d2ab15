"""Runs the side protocols of NFSv3 for one volume, in step with its nfsd. `_absent.py` describes the methods."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterator

from fs.kernel.threads._background import BackgroundThread
from fs.model import Exportable, LockRecovery, VolumeSpec
from fs.nfs import grace
from fs.nfs._nfsd import Nfsd
from fs.nfs.exports._exportd import ExportResponder
from fs.nfs.v3 import _lockd, _mountd_process, _statd
from fs.nfs.v3._absent import REPORT, NoNfs3
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._mountd import MountService
from fs.nfs.v3._mountd_process import MountdProcess
from fs.nfs.v3._process import StatdProcess
from fs.nfs.v3.lock_grace import LockGrace

_COUNT_EVERY_S = 1.0
"""Reading the list of locks delays all locking on the host."""


class Nfs3(NoNfs3):
    def __init__(
        self, spec: VolumeSpec, server: Nfsd, exports: ExportResponder, background: BackgroundThread, files: Exportable
    ) -> None:
        self._spec = spec
        self._server = server
        self._exports = exports
        self._background = background
        self._files = files
        self._addresses = [str(each.ip) for each in spec.interfaces]
        self._statd = StatdProcess(spec, server.run / REPORT)
        self._mountd: MountdProcess | None = None
        self._mounts: MountService | None = None
        """Exists while MOUNT is to be served."""
        self._grace: LockGrace | None = None
        self._count_again_s = 0.0

    def prepare(self) -> None:
        self._statd.prepare()
        if self._mounts is None:
            self._load_mountd()

    def _load_mountd(self) -> MountdProcess:
        if self._mountd is not None and self._mountd.works():
            return self._mountd
        if self._mountd is not None:
            self._mountd.stop()
        self._mountd = MountdProcess(self._spec.name, self._server.run, self._background)
        return self._mountd

    @contextlib.contextmanager
    def starting(self) -> Iterator[None]:
        self._statd.stop()
        self._grace = None
        record = MonitorRecord(self._spec.room)
        record.write(record.read().restarted())
        self._statd.start()
        with _lockd.settings(grace.longest_s(self._spec.grace_s)):
            yield

    def resume(self) -> None:
        self._statd.start()
        if not self._statd.report().in_grace:
            _lockd.end_grace()
        elif self._grace is not None:  # The process was replaced during the grace period.
            self.opened()
        mounts = self._mounts or MountService(self._spec.name, self._exports, self._files, self._server.control)
        if not (mountd := self._load_mountd()).started:
            mountd.start(self._addresses, mounts.answerers)
        self._mounts = mounts

    def opened(self) -> None:
        if self._statd.report().in_grace:
            self._grace = LockGrace(time.monotonic())
            self._statd.send(_statd.NOTIFY)

    def tend_grace(self) -> LockRecovery:
        if self._grace is None:
            return LockRecovery()
        report, now_s = self._statd.report(), time.monotonic()
        if not report.in_grace:
            self._grace = None
            return LockRecovery()
        if now_s >= self._count_again_s:
            self._grace = self._grace.with_locks(_lockd.count_locks(self._files.path), now_s)
            self._count_again_s = now_s + _COUNT_EVERY_S
        longest_s = self._grace.opened_s + grace.longest_s(self._spec.grace_s)
        left_s = min(self._grace.ends_s(report, self._spec.grace_s), longest_s) - now_s
        if left_s > 0:
            return LockRecovery(left_s=math.ceil(left_s), silent=report.silent)
        self._statd.send(_statd.END_GRACE)
        return LockRecovery()

    def fault(self) -> str | None:
        mountd = self._mountd
        if not self._statd.works():
            name = _statd.NAME
        elif self._mounts is not None and mountd is not None and not (mountd.started and mountd.works()):
            name = _mountd_process.NAME
        else:
            return None
        return f"{name}, which NFSv3 clients need, is not running"

    def stopping(self) -> None:
        """Linux 6.1 keeps NLM locks, and with them the file system busy, for as long as any namespace uses lockd."""
        if self._mounts is not None:
            self._close_mountd(wait=True)
        for address in self._addresses:
            self._server.release_nlm_locks(address)

    def stopped(self) -> NoNfs3:
        self._statd.stop()
        self._grace = None
        return self if self._spec.nfs3 else NoNfs3()

    def _close_mountd(self, *, wait: bool) -> None:
        mounts, mountd, self._mounts, self._mountd = self._mounts, self._mountd, None, None
        if mountd is not None:
            mountd.stop()
        if mounts is not None:
            mounts.close(wait=wait)

    def close(self) -> None:
        self._close_mountd(wait=False)
        self._statd.standby.dismiss()
