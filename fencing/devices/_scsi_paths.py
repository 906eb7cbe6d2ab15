"""The paths of a SCSI disk on this node: sysfs lists them, each is one `SgPort`.

A lost path must not delay anything. A path that sysfs shows as blocked or offline gets no command, and a command that
is not answered in time is left to its own thread while the other paths are used. Only PREEMPT AND ABORT is waited for.

`retire` deletes the SCSI device. From then on the kernel refuses every command to it, whoever sends it, and
dm-multipath cannot bring the path back by itself. It returns as a new device when its host is scanned (`bring_back`),
and udev runs fencing/devices/_pathgate.py before anybody can use it.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures import TimeoutError as FutureTimeout
from pathlib import Path
from typing import Any, TypeVar

from fencing.devices._device_mapper import SYS_BLOCK, attribute, paths_of
from fencing.devices._sgutils import SgPort
from fencing.errors import NotDelivered, OutcomeUnknown
from fencing.model import show_key
from fencing.port import READS, ForwardingPort, ReservationPort
from fs.shared._atomic_file import write_atomic

RUN = Path("/run/hactl")
ANSWER_S = 1.5
"""A path that is silent for so long is passed over. Less than the time after which a silent disk is given up."""
RETIRE_S = 3.0
_PATH = re.compile(r"sd[a-z]+")
_REFUSING = ("cancel", "deleted")
"""States of a SCSI device in which the kernel carries nothing to it, and which it never leaves."""
_LIO = "LIO-ORG"
_USUAL_DEPTH = "32"
"""The default of open-iscsi. It replaces a queue depth of 1, which a process that was killed could have left."""

T = TypeVar("T")


def path_names(wwid: str) -> list[str]:
    """Kernel names of the SCSI disks that have this WWID, in whatever state they are."""
    names = sorted(filter(_PATH.fullmatch, os.listdir(SYS_BLOCK)))
    return [name for name in names if attribute(name, "device/wwid") == wwid]


def state_of(name: str) -> str:
    """The state of a SCSI device in the kernel: "running", "blocked", "transport-offline", ..., "" if it is gone."""
    return attribute(name, "device/state")


class BlockPath(ForwardingPort):
    """One path as a PathPort. Its thread outlives a command that hangs; meanwhile it refuses others."""

    def __init__(self, name: str, wwid: str, *, carries_io: bool) -> None:
        """`carries_io`: something writes through this path, so it cannot just be left alone. Opens nothing yet."""
        self.name = name
        self.identity = identity_of(name)
        self._wwid = wwid
        self._carries_io = carries_io
        self._worker = ThreadPoolExecutor(1, thread_name_prefix=f"path-{name}")
        self._hanging: Future[Any] | None = None
        self._port: SgPort | None = None

    @property
    def device(self) -> str:
        return f"/dev/{self.name}"

    def close(self) -> None:
        self._worker.submit(self._close)
        self._worker.shutdown(wait=False)

    def retire(self) -> None:
        """See the top of this file. A path that nothing writes through can just be left alone."""
        if self._carries_io:
            retire(self.name, self._wwid)

    def _forward(self, operation: str, command: Callable[[ReservationPort], T]) -> T:
        self._must_be_usable(operation)
        future = self._worker.submit(lambda: command(self._opened(operation)))
        # the end of a preempt-and-abort is the proof that nothing of the victim is in flight: it is waited for
        within_s = None if operation == "preempt" else ANSWER_S
        try:
            return future.result(within_s)
        except FutureTimeout:
            self._hanging = future
            kind = NotDelivered if operation in READS else OutcomeUnknown
            what = f"no answer within {within_s:g} s"
            raise kind(what, device=self.device, operation=operation, sense="no answer") from None

    def _must_be_usable(self, operation: str) -> None:
        state = state_of(self.name)
        what = "" if state == "running" else f"the path is {state or 'gone'}"
        if identity_of(self.name) != self.identity:
            what = "the path is gone"
        if self._hanging is not None and not self._hanging.done():
            what = "an earlier command is still pending"
        if what:
            raise NotDelivered(what, device=self.device, operation=operation)

    def _opened(self, operation: str) -> SgPort:
        if self._port is None:
            try:
                self._port = SgPort(self.device)
            except OSError as error:
                what = (error.strerror or str(error)).lower()
                raise NotDelivered(what, device=self.device, operation=operation) from error
        return self._port

    def _close(self) -> None:
        if self._port is not None:
            self._port.close()


def identity_of(name: str) -> str:
    """Distinguishes successive devices of one kernel name: "" if the device is gone."""
    number = attribute(name, "diskseq") or attribute(name, "dev")
    return f"{address_of(name)} {number}" if number else ""


def address_of(name: str) -> str:
    """The SCSI address HOST:CHANNEL:TARGET:LUN of a path."""
    return os.path.basename(os.path.realpath(SYS_BLOCK / name / "device"))


class BlockPaths:
    """The PathGroup of one WWID. `head` is the dm device above the paths; without one only `data` carries I/O."""

    def __init__(self, wwid: str, *, head: bool, data: str = "") -> None:
        self._wwid = wwid
        self._head = head
        self._data = data
        self._paths: dict[str, BlockPath] = {}
        self._names: list[str] = []
        """Of all SCSI disks when their WWIDs were read last: there may be thousands of them."""

    def expect(self, key: int) -> None:
        self._names = []
        note_key(self._wwid, key)

    def paths(self) -> Sequence[BlockPath]:
        names = sorted(filter(_PATH.fullmatch, os.listdir(SYS_BLOCK)))
        if names != self._names or any(identity_of(path.name) != key for key, path in self._paths.items()):
            self._names = names
            self._look()
        return list(self._paths.values())

    def _look(self) -> None:
        now = {identity_of(name): name for name in path_names(self._wwid)}
        for identity in self._paths.keys() - now.keys():
            self._paths.pop(identity).close()
        for identity, name in now.items():
            if identity and identity not in self._paths:
                carries = self._head or name == self._data
                self._paths[identity] = BlockPath(name, self._wwid, carries_io=carries)

    def close(self) -> None:
        for path in self._paths.values():
            path.close()
        self._paths.clear()


# -- the key that new paths are registered with --------------------------------------------------------------


def note_key(wwid: str, key: int) -> None:
    """Record the key that the paths of a disk have, for `_pathgate.py`; lost with the boot, as the handle is."""
    note = json.dumps({"wwid": wwid, "key": show_key(key)}) + "\n"
    write_atomic(RUN / "keys" / _file_name(wwid), note, stable=False, shared=True)


def noted_key(wwid: str) -> int | None:
    """None if this node has no right to the disk, or never had one since it booted. ValueError if damaged."""
    try:
        text = (RUN / "keys" / _file_name(wwid)).read_text()
    except FileNotFoundError:
        return None
    note = json.loads(text)
    if not isinstance(note, dict) or note.get("wwid") != wwid:
        raise ValueError(f"the saved reservation key of {wwid} is damaged: {text[:100]!r}")
    return int(note["key"], 16)


def _file_name(wwid: str) -> str:
    return re.sub(r"[^A-Za-z0-9.:_-]", "_", wwid)


# -- paths taken out of use, and back ------------------------------------------------------------------------


def retire(name: str, wwid: str) -> None:
    """Delete a path's SCSI device; returns when the kernel carries nothing to it any more. NotDelivered if not."""
    address, identity = address_of(name), identity_of(name)
    if identity_of(name):
        folder = RUN / "retired"
        folder.mkdir(parents=True, exist_ok=True)
        (folder / address).write_text(f"{wwid}\n")
        # The write may last until the commands in flight are given up; the state changes at once.
        threading.Thread(target=_delete, args=(name,), daemon=True).start()
    end = time.monotonic() + RETIRE_S
    while identity_of(name) == identity and identity and state_of(name) not in (*_REFUSING, ""):
        if time.monotonic() > end:
            raise NotDelivered(
                "this path can be neither registered nor disabled",
                device=f"/dev/{name}",
                operation="retire",
                next_action=f"run `echo 1 > /sys/class/block/{name}/device/delete` and check the kernel log",
            )
        time.sleep(0.005)


def _delete(name: str) -> None:
    with contextlib.suppress(OSError):
        (SYS_BLOCK / name / "device/delete").write_text("1")


def retired() -> list[Path]:
    """A note for each retired path, named by its SCSI address. Does not block."""
    return sorted((RUN / "retired").glob("*:*:*:*"))


def bring_back() -> list[str]:
    """Scan for every retired path whose transport is up again; returns their SCSI addresses. May block."""
    scanned = []
    for note in retired():
        host, channel, target, lun = note.name.split(":")
        if Path("/sys/class/scsi_device", note.name).exists() or not Path(f"/sys/class/scsi_host/host{host}").exists():
            note.unlink(missing_ok=True)
        elif _transport_up(host):
            with contextlib.suppress(OSError):
                Path(f"/sys/class/scsi_host/host{host}/scan").write_text(f"{channel} {target} {lun}")
                scanned.append(note.name)
    return scanned


def _transport_up(host: str) -> bool:
    """Of iSCSI: a scan through a lost session only waits. Other transports fail at once, or scan by themselves."""
    sessions = list(Path(f"/sys/class/scsi_host/host{host}/device").glob("session*/iscsi_session/session*/state"))
    return all(session.read_text().strip() == "LOGGED_IN" for session in sessions)


@contextlib.contextmanager
def one_command_at_a_time(name: str) -> Iterator[None]:
    """Keeps this node's further commands for a LIO disk away from a PREEMPT AND ABORT. LIO would abort them too, and
    then wait forever for the session's thread, in which it runs itself. Any program may read a disk at any moment."""
    with contextlib.ExitStack() as restore:
        for path in paths_of(name) or [name]:
            if (SYS_BLOCK / path).exists() and attribute(path, "device/vendor") == _LIO:
                depth = attribute(path, "device/queue_depth")
                restore.callback(_set_depth, path, _USUAL_DEPTH if depth == "1" else depth)
                _set_depth(path, "1")
        yield


def _set_depth(path: str, depth: str) -> None:
    with contextlib.suppress(OSError):  # The path is gone, or its driver has a fixed depth.
        (SYS_BLOCK / path / "device/queue_depth").write_text(depth)
