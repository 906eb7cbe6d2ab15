"""Shows the model of md to the shipped `MdArray`, `BitmapArea` and `Copier`. hactld may be killed before each write."""

import errno
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import patch

from fs.mount.mirror import _array, _bitmaps, _copier
from fs.mount.mirror.model import BITMAP_BYTES

from .legs import READ, failure
from .md import Member
from .threads import Lock, current_node, pause


class Sysfs(_array.MdArray):
    def __init__(self, md):
        self.md, self.layers, self.changing = md, md.layers, Lock(md.world)
        self.area, self.room = _bitmaps.BitmapArea(1 << 20), BITMAP_BYTES

    def members(self):
        return [f"dev-{wwid}" for wwid in self.md.members]

    def member(self, wwid):
        return f"dev-{wwid}"

    def get(self, name):
        md = self.md
        match name:
            case "sync_action":
                return md.action()
            case "raid_disks":
                return str(md.slots)
            case "bitmap/time_base":
                return str(md.time_base_s) if md.has_bitmap else ""
            case "bitmap/location":
                return "+8" if md.has_bitmap else "none"
            case "resync_start":
                return _sectors(md.resync_start, "none")
            case "sync_max":
                return _sectors(md.sync_max, "max")
            case "sync_completed":
                return _sectors(md.position(), "none")
            case "component_size":
                return str(md.bitmap.size >> 10)
        wwid, attribute = name.removeprefix("dev-").split("/")
        if (member := md.members.get(wwid)) is None:
            return ""
        if attribute == "slot":
            return "none" if member.slot is None else str(member.slot)
        return ",".join(flag for flag in ("faulty", "in_sync", "write_mostly") if getattr(member, flag)) or "spare"

    def put(self, name, value, within_s=0):
        md = self.md
        if name in ("sync_speed_max", "sync_min", "array_state"):
            return
        pause()
        if not md.is_running:
            raise OSError(errno.ENOENT, "the array is stopped")
        match name, value:
            case "sync_action", "frozen":
                with md.busy:
                    md.is_frozen, md.is_waiting = True, False
                    md.interrupt()
            case "sync_action", "idle":
                md.thaw()
            case "sync_max", _:
                md.sync_max, md.is_waiting = None if value == "max" else value << 9, False
                md.world.wake(md.thread)
            case "resync_start", "none":
                md.resync_start = None
            case "bitmap/time_base", _:
                md.time_base_s = int(value)
            case "bitmap_set_bits", _:
                runs = (map(int, run.split("-")) for run in value.split())
                md.mark([chunk for first, last in runs for chunk in range(first, last + 1)])
            case "raid_disks", _:
                self._resize(value)
            case "new_dev", _:
                md.members[value] = Member(self.layers.legs[value])
            case _:
                wwid, attribute = name.removeprefix("dev-").split("/")
                self._change(wwid, attribute, value)
        if md.is_frozen and name.startswith(("dev-", "new_dev", "bitmap_set_bits")):
            md.world.reach("attach")

    def _resize(self, slots):
        """md moves its legs to the first slots."""
        members = [member for member in self.md.members.values() if member.slot is not None]
        if any(member.slot >= slots for member in members) and len(members) > slots:
            raise OSError(errno.EBUSY, "too many legs")
        self.md.slots = slots
        for slot, member in enumerate(sorted(members, key=lambda member: member.slot)):
            member.slot = slot

    def _change(self, wwid, attribute, value):
        md, member = self.md, self.md.members[wwid]
        match attribute, value:
            case "state", "insync":
                member.in_sync = True
            case "state", "writemostly" | "-writemostly":
                member.write_mostly = value == "writemostly"
            case "state", "remove":
                is_in_use = not member.faulty or member.blocked or any(member.leg.in_flight)
                if member.slot is not None and (is_in_use or md.action() == "recover"):
                    raise OSError(errno.EBUSY, "the leg is in use")
                del md.members[wwid]
            case "slot", _:
                if value not in md.free_slots():
                    raise OSError(errno.ENOSPC, "the slot is not free")
                member.slot, member.in_sync = value, False
                md.world.counts["catch-ups"] += 1
            case _:
                assert attribute in ("offset", "size"), f"md has no attribute {attribute} in the model"


def _sectors(offset, otherwise):
    return otherwise if offset is None else str(offset >> 9)


def _leg(device):
    layers, wwid = current_node().kernel.layers, device.removeprefix("/dev/")
    if wwid not in layers.legs:
        raise failure(wwid)
    return layers, layers.legs[wwid]


def _read_direct(device, at, length):
    layers, leg = _leg(device)
    array = layers.world.arrays[leg.wwid]
    if not layers.request(leg, READ) or (at == _bitmaps.BITMAP_AT and array.is_bitmap_unreadable):
        raise failure(leg.wwid)
    return array.bitmap[0].encode(array.bitmap[1])


def _write_direct(device, at, blocks):
    bitmap = current_node().kernel.md.bitmap
    _write(device, lambda array: array.write_bitmap((bitmap, bitmap.decode(blocks))))


def _write(device, change=lambda array: None):
    layers, leg = _leg(device)
    if not layers.write([leg], change):
        raise failure(leg.wwid)


@contextmanager
def modelled_devices():
    """Directs the system calls of the shipped modules to the kernel of the thread that makes them."""
    with (
        patch.multiple(_bitmaps, read_direct=_read_direct, write_direct=_write_direct),
        patch.multiple(_copier, flush=_write, time=SimpleNamespace(monotonic=lambda: current_node().world.now_s)),
        patch.object(_array, "device_number", lambda leg: leg.removeprefix("/dev/")),
    ):
        yield
