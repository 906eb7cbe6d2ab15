"""Finds the device or file behind each of this node's shared disks.

A leg is the device that carries the label written for its WWID. A new one has no label yet, so a note names it. Device
names can change at a reboot, and the note therefore counts only during the boot in which it was written.
"""

from __future__ import annotations

import json
import os
import secrets
import stat
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from fencing.devices._disk import MIB, is_called
from fencing.devices._partitions import blank, run_tool
from fencing.label import NO_MEMBER, Label
from fs.shared._atomic_file import write_atomic
from fs.shared.decode import structure
from hactl.config.local_disks import RANDOM_DIGITS, WWID_PREFIX, is_local
from hactl.errors import HaError, RequestRefused
from hactl.local_disks.requests import ClaimDisk
from hactl.volume.storage.erasure._overlap import overlapping, read_label
from hactl.volume.storage.erasure.contents import read_contents
from hactl.volume.storage.erasure.rules import NeededDisks

WITNESS_BYTES = 8 * MIB
STABLE_NAMES = Path("/dev/disk/by-id")


class DiskNotFound(HaError):
    """This host has no device or file for one of its disks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Note:
    device: str
    """It is empty for a mirror witness, which is a file beside the note."""
    volume: str
    boot: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Backing:
    """All methods may wait for a disk. They raise HaError or OSError."""

    directory: Path
    boot: str

    def notes(self) -> dict[str, Note]:
        found = {}
        for path in sorted(self.directory.glob("*.json")):
            with suppress(ValueError, TypeError):  # `locate` then searches for the label.
                found[path.stem] = structure(Note, json.loads(path.read_text()))
        return found

    def claim(self, request: ClaimDisk, needed: NeededDisks) -> tuple[str, str]:
        """Returns the WWID for the device or mirror witness, and a description of the contents that are erased. A
        repeated command gets the same WWID, unless that is being replaced or was withdrawn."""
        device, volume, dry_run, erased = request.device, request.volume, request.dry_run, ""
        avoid = {*request.avoid, *needed.released}
        notes = {wwid: note for wwid, note in self.notes().items() if note.volume == volume and wwid not in avoid}
        if device:
            _refuse_own_iscsi_disk(_block_device(device))
            device = _stable_name(device)
            if (labelled := label_wwid(device) or "") in notes and not _is_free(device):
                return labelled, erased
            notes = {wwid: note for wwid, note in notes.items() if note.boot == self.boot}
        wwid = next((wwid for wwid, note in notes.items() if note.device == device), None)
        if device and (wwid is None or _is_free(device)):
            erased = _make_available(request, needed)
        wwid = wwid or WWID_PREFIX + secrets.token_hex(RANDOM_DIGITS // 2)
        if not dry_run:
            if not device and not self._file(wwid).exists():
                write_atomic(self._file(wwid), bytes(WITNESS_BYTES), stable=True, mode=0o600)
            self._write_note(wwid, Note(device=device, volume=volume, boot=self.boot))
        return wwid, erased

    def witness_file(self, wwid: str) -> str:
        """A lost mirror witness is never created again, because it would have forgotten its votes."""
        if not self._file(wwid).exists():
            raise DiskNotFound(f"{self._file(wwid)} is missing")
        return str(self._file(wwid))

    def locate(self, wwid: str, opened: str = "") -> str:
        """Returns the device of a leg. `opened` is the device that its target holds already."""
        note = self.notes().get(wwid)
        if note and os.path.exists(note.device) and (note.boot == self.boot or label_wwid(note.device) == wwid):
            return note.device
        others = (device for device in _devices() if not is_called(os.path.basename(device), wwid))
        found = [device for device in others if label_wwid(device) == wwid]
        if len(found) > 1:  # A device below another one, such as a path of dm-multipath, shows the same label.
            found = [device for device in found if device == opened or _is_free(device)] or found
        if not found:
            raise DiskNotFound("no device carries its label" + (f"; it was {note.device}" if note else ""))
        if len(found) > 1:
            raise HaError(f"{' and '.join(found)} both carry its label")
        if note is None and isinstance(label := read_label(found[0]), Label):
            with suppress(OSError):  # The note only shortens the next search.
                self._write_note(wwid, Note(device=_stable_name(found[0]), volume=label.volume, boot=""))
        return found[0]

    def _write_note(self, wwid: str, note: Note) -> None:
        write_atomic(self.directory / f"{wwid}.json", json.dumps(asdict(note)), stable=True)

    def distrust_name(self, wwid: str) -> None:
        """The device has left the host, so another one may get its name."""
        if (note := self.notes().get(wwid)) is not None and note.boot == self.boot:
            self._write_note(wwid, replace(note, boot=""))

    def forget(self, wwid: str) -> None:
        """The device keeps its contents."""
        if (note := self.notes().get(wwid)) is not None and note.device:
            _reread_partitions(note.device)
        self._file(wwid).unlink(missing_ok=True)
        (self.directory / f"{wwid}.json").unlink(missing_ok=True)

    def _file(self, wwid: str) -> Path:
        return self.directory / f"{wwid}.img"


def label_wwid(device: str) -> str | None:
    """Returns the WWID for which the label on this device was written."""
    label = read_label(device)
    return label.wwids[label.member] if isinstance(label, Label) and label.member != NO_MEMBER else None


def geometry(device: str) -> tuple[int, int]:
    """Returns the size and the sector size in bytes. A partition has no sector size of its own in sysfs."""
    size, sector = run_tool(["blockdev", "--getsize64", "--getss", device]).split()
    return int(size), int(sector)


def _devices() -> list[str]:
    return [f"/dev/{name}" for name in sorted(os.listdir("/sys/class/block"))]


def _reread_partitions(device: str) -> None:
    with suppress(OSError):  # It is gone, or cannot have partitions.
        run_tool(["blockdev", "--rereadpt", device])


def _block_device(device: str) -> str:
    try:
        is_block = stat.S_ISBLK(os.stat(device).st_mode)
    except (OSError, ValueError) as error:
        raise RequestRefused(f"{device}: {getattr(error, 'strerror', error)}") from error
    if not is_block:
        raise RequestRefused(f"{device} is not a block device")
    return device


def _stable_name(device: str) -> str:
    """LVM's link names the contents, so udev removes it when the device is erased."""
    links = sorted(STABLE_NAMES.glob("*"), key=lambda link: (not link.name.startswith("wwn-"), link.name))
    lasting = (link for link in links if not link.name.startswith("lvm-pv-uuid-"))
    return next((str(link) for link in lasting if os.path.realpath(link) == os.path.realpath(device)), device)


def _is_free(device: str) -> bool:
    """A mount, swap, md, device-mapper and LIO all hold a device exclusively. Unlike `in_use`, this takes a device that
    cannot be opened for a used one, because the caller is about to erase it."""
    try:
        os.close(os.open(device, os.O_RDONLY | os.O_EXCL | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _refuse_own_iscsi_disk(device: str) -> None:
    """These disks take the next free `sd` letters, so they are easily mistaken for new ones."""
    if wwid := next(filter(is_local, overlapping(device).values()), None):
        raise RequestRefused(
            f"{device} belongs to hactl's iSCSI disk {wwid}, and is not a disk of this host. "
            "`lsblk -o NAME,TRAN,SIZE,SERIAL` tells them apart"
        )


def _make_available(request: ClaimDisk, needed: NeededDisks) -> str:
    """Checks the device, and erases it if that was requested. Returns a description of what is erased."""
    device = request.device
    if not _is_free(device):
        raise RequestRefused(f"{device} is in use; `lsblk {device}` and `hactl disk list` may show by what")
    if request.keep and not request.overwrite:
        return ""
    found = read_contents(device)
    needed.require_erasable(found, replacing=request.avoid)
    if found.describe() and not request.overwrite:
        raise RequestRefused(f"{device} is not empty ({found.describe()}); --force overwrites it")
    if request.overwrite and not request.dry_run:
        path = os.path.realpath(device)  # udev may remove the link when the contents change.
        blank(path)
        _reread_partitions(path)
    return found.describe()
