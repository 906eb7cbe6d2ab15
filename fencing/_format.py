"""Makes whole disks a volume or a witness: fence, partition, file system, label.

The disks are fenced first and stay reserved under the key of this format, so that nobody else can write them from then
on; the node that starts the volume takes them with a higher epoch. The label is written last, and says "stopped" until
it is complete on all disks: until then no node uses them, and a format that was interrupted is simply repeated.
"""

from __future__ import annotations

import os
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import pairwise
from typing import Protocol

from fencing.acquisition._threads import Threads
from fencing.acquisition.acquire import Intent, Settle, drained_epoch, fence, offer, stamp
from fencing.acquisition.adoption import is_reserved_by_us
from fencing.acquisition.handle import Handle, labelled, read_labels, refuse_unfinished, require_data_luns, unfinished
from fencing.acquisition.in_flight import SETTLE_S
from fencing.acquisition.ownership import foreign_keys
from fencing.acquisition.timing import Stopwatch
from fencing.acquisition.witness import WITNESS_FS
from fencing.devices._disk import LABEL_AREA_END, MIB, DiskLabels, label_on, open_lun, size_bytes
from fencing.devices._partitions import (
    blank,
    bytes_for,
    contents,
    data_bytes,
    missing_tool,
    partition,
    partition_disk,
    run_tool,
    sector_bytes,
)
from fencing.devices._zeroing import samples_differ, zero_data
from fencing.errors import FencingError, FormatFailed, FormatRefused, some
from fencing.foreign import describe_key
from fencing.label import ADOPTED, MEMBERS_MAX, MIRROR, NO_MEMBER, Label, VolumeSettings, common_label, newest_label
from fencing.mirror import members
from fencing.mirror.members import MirrorMember
from fencing.model import Identity, Key
from fencing.port import Lun

LAYER_BYTES = 9 * MIB
"""The snapshot layer takes this much of a small volume."""
SMALL_BYTES = 64 << 30
"""Up to here mkfs.ext4 writes all metadata itself, and leaves nothing to the first mount, which may be a takeover."""
_ROOT_PERCENT_MAX, _ROOT_BYTES_MAX = 0.5, 64 << 20
"""ext4 keeps this much for root, so that hactl can still create its own files on a volume that users have filled."""
_POOL_JOURNAL_MIB, _POOL_JOURNAL_FROM_BYTES = 32, 2 << 30
"""After a snapshot, ext4's journal needs new blocks from the pool, and only a small one can get them all at once.
mkfs would make it up to 1 GiB on a larger disk than this, although hactld empties it every 8 MiB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MkfsTool:
    """Makes a file system: `small` are the options on a small disk; `bytes_min` is the least size, with a journal."""

    options: tuple[str, ...]
    small: tuple[str, ...]
    label_chars_max: int
    bytes_min: int


FILE_SYSTEMS = {
    "ext4": MkfsTool(
        options=("-q", "-F", "-E", "nodiscard"),
        small=("-q", "-F", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0"),
        label_chars_max=16,
        bytes_min=16 * MIB,
    ),
    "xfs": MkfsTool(
        options=("-q", "-f", "-K"),
        small=("-q", "-f", "-K"),
        label_chars_max=12,
        bytes_min=300 * MIB,
    ),
}


class JoinedDisks(Protocol):
    """Makes one device of the data partitions of several disks (`fs/mount/_assemble.py`)."""

    def create(self) -> str: ...

    def disassemble(self) -> None: ...


Join = Callable[[str, tuple[str, ...]], JoinedDisks]
"""(uuid of the volume, data partitions in the order of WWIDs) -> what joins them."""
BothLegs = Callable[[Sequence[str], int], AbstractContextManager[str]]
"""(two whole disks, bytes for the file system) -> a device that writes to both."""
Layer = Callable[[str], AbstractContextManager[str]]
"""(the volume's storage) -> the device for its file system."""


def wait_for_writes() -> None:
    time.sleep(SETTLE_S)


fence_and_wait = partial(fence, settle=wait_for_writes)


def format_volume(
    devices: Sequence[str],
    new: VolumeSettings,
    identity: Identity,
    *,
    floor: int,
    intent: Intent,
    join: Join | None = None,
    witness: str = "",
    both_legs: BothLegs | None = None,
    layer: Layer = nullcontext,
    equal_bytes: Callable[[int], int] = lambda room: room,
    force: bool = False,
    say: Callable[[str], None] = lambda line: None,
) -> Label:
    """Destroy what is on whole disks and make them one volume; returns its label. `join`: for `new.stack`.
    `witness`: which of them is that of a mirror. Without `both_legs`, its first owner makes a full copy.
    `equal_bytes` returns how much of the room of two legs must be equal before the `layer` is created.

    FormatRefused, DeviceBusy, ForeignOwner: nothing was changed on any of them. `force` is for disks that are not empty
    or that somebody outside this cluster has reserved; a volume that a node serves is refused in any case. `floor` and
    `intent` are those of `acquire`.
    """
    stopwatch = Stopwatch(time.monotonic)
    with _opened(devices) as opened, closing(Threads()) as spread:
        disks = _in_order(opened, new)
        luns = [lun for _, lun in disks]
        old_epochs = [
            _check(device, lun, replace(new, fstype=WITNESS_FS) if device == witness else new, identity, force)
            for device, lun in disks
        ]
        legs = sorted(set(devices) - {witness}, key=lambda device: (size_bytes(device), device)) if witness else []
        for device in devices[1:] if new.stack.startswith("lvm") else ():
            refuse_other_sectors(device, devices[0])
        if legs:
            refuse_other_sectors(*legs)
            refuse_full(witness, dict(disks)[witness], bytes_for(MIB), force=force)
        for lun in luns if force else ():
            for key in foreign_keys(lun.port.read().keys, identity.tag):
                say(f"preempting a key of another owner on {lun.wwid}, as forced: {describe_key(key)}")
        highest = max(floor, *old_epochs)
        handle = fence_and_wait(
            luns, identity, floor=highest, intent=intent, stopwatch=stopwatch, spread=spread, force=force
        )
        say(f"fenced {some([lun.wwid for lun in luns])} with key {handle.key}")
        label = _first_label(replace(new, stack="") if legs else new, identity, luns, handle.epoch)

        def mkfs(storage: str) -> None:
            with layer(storage) as data:
                _mkfs(new, data, say, shown=some(legs) if legs else storage)

        try:
            for device, lun in disks:
                erase_labels(lun)
                partition_disk(device, with_data=new.fstype != WITNESS_FS)
            if legs:
                room = data_bytes(legs[0])
                if both_legs and samples_differ(legs[0], legs[1], equal_bytes(room)):
                    # Later, nothing could tell damage from old contents in a block that is allocated but unwritten.
                    say(f"erasing the old data on {some(legs)}, because the legs must be equal")
                    zero_data(legs, say, end=LABEL_AREA_END + equal_bytes(room))
                with both_legs(legs, room) if both_legs else nullcontext(partition(legs[0], 2)) as data:
                    mkfs(data)
                second = members.COMPLETE if both_legs else members.BLANK
                states = {legs[0]: members.COMPLETE, legs[1]: second, witness: members.WITNESS}
                all_of = {lun.wwid: MirrorMember(lun.size_bytes(), states[device]) for device, lun in disks}
                label = members.with_members(label, all_of, data_bytes=room)
                label = members.noted(label, unequal_from=int(both_legs is not None), compare_from=0)
            elif new.fstype != WITNESS_FS:
                _make_file_system([device for device, _ in disks], label, join, mkfs, say)
            # nobody takes a volume that is stopped, while only some of the labels are written
            stamp(handle, replace(label, wanted="stopped"), stopwatch=stopwatch)
            if label.wanted != "stopped":
                _start(handle, label)
        except FencingError:
            raise
        except Exception as error:
            raise FormatFailed(
                f"formatting was not completed: {error}",
                device=some(devices),
                next_action="fix the cause and format again with --force",
            ) from error
        return label


def relabel_volume(device: str, new: VolumeSettings, identity: Identity, *, floor: int, intent: Intent) -> Label:
    """Write a new label to a disk that lost both copies; its file system stays as it is. For a volume on one LUN.

    `new` repeats the settings of the old label. FormatRefused if that can still be read, or without a data partition.
    """
    stopwatch = Stopwatch(time.monotonic)
    with closing(open_lun(device)) as lun:
        old, _ = label_on(lun.labels)
        if old is not None:
            raise _refused(device, f"the label of volume {old.volume} is readable", "use the volume as it is")
        if not os.path.exists(partition(device, 2)):
            raise _refused(device, "it has no second partition", "format it if you do not need its data")
        handle = fence_and_wait([lun], identity, floor=floor, intent=intent, stopwatch=stopwatch)
        label = _first_label(new, identity, [lun], handle.epoch)
        erase_labels(lun)
        stamp(handle, label, stopwatch=stopwatch)
        return label


@contextmanager
def stopped_volume(
    devices: Sequence[str],
    identity: Identity,
    *,
    floor: int,
    intent: Intent,
    whole: bool = True,
    settle: Settle | None = None,
    stopped_at: int | None = None,
    change: Callable[[Label], Label] | None = None,
    data: Sequence[str] = (),
) -> Iterator[tuple[Label, Handle]]:
    """Takes the disks of a volume that no node serves. With `change`, it writes the changed label with the new epoch,
    and that label says "stopped".

    `whole` demands all LUNs; of a mirror, a majority with a complete leg. A minority of a mirror is fenced but gets no
    label, because that would overrule the majority. `stopped_at` is the epoch of a label that may still say "started":
    the caller knows that the cluster holds the volume stopped. `settle` is that of `acquire`. `data` are the data LUNs
    of an adopted volume, which are not among `devices`. An unfinished adoption is refused, unless `whole` is false and
    this cluster has already reserved all of `data`.

    FormatRefused, LabelError, DeviceBusy, ForeignOwner: nothing was changed, but the disks may have been fenced.
    """
    stopwatch = Stopwatch(time.monotonic)
    with _opened(devices) as disks, opened_data(data) as adopted, closing(Threads()) as spread:
        luns = [*(lun for _, lun in disks), *adopted]

        def read() -> tuple[Label, bool]:
            """The label, and whether these disks may overwrite it."""
            found = read_labels(luns, spread, stopwatch)
            label = newest_label(found, identity)
            if unfinished(label) and (whole or not all(is_reserved_by_us(lun, identity) for lun in adopted)):
                refuse_unfinished(label)
            if whole:
                require_data_luns(label, luns)
            if label.stack != MIRROR:
                return common_label(found, identity) if whole else label, True
            label, counted = members.newest(own := {wwid: each.label for wwid, each in found.items() if each})
            apart = sorted(members.diverged(label, own) & members.legs(label))
            if whole and apart:
                what = f"volume {label.volume}: {some(apart)} has writes that the other disks lack"
                raise _refused(devices[0], what, "see docs/manual/sick-disks.md#restored-hosts-and-arrays")
            if whole and (why := members.missing(label, counted)):
                raise _refused(devices[0], f"volume {label.volume}: {why}", "see docs/manual/mirrors.md")
            return label, members.is_majority(label, counted) and not apart

        before, _ = read()
        if before.wanted != "stopped" and before.epoch != stopped_at:
            raise _refused(devices[0], f"volume {before.volume} is not stopped", f"hactl volume stop {before.volume}")
        handle = fence(
            luns,
            identity,
            floor=max(floor, before.epoch),
            intent=intent,
            stopwatch=stopwatch,
            spread=spread,
            settle=settle or wait_for_writes,
            served=before.epoch if settle else None,
            drained=drained_epoch(read_labels(luns, spread, stopwatch)),
        )
        label, writable = read()
        if label.epoch != before.epoch:
            raise _refused(
                devices[0], f"a node has acquired volume {label.volume} in the meantime", "see `hactl status`"
            )
        if change and writable:
            # Without an owner, the stop would make a finished adoption look unfinished.
            offered = label.stack == ADOPTED and not label.owner and not unfinished(label)
            label = replace(change(label), wanted="stopped", epoch=handle.epoch, seq=label.seq + 1)
            label = replace(label, owner=identity.node_name) if offered else label
            stamp(handle, label, stopwatch=stopwatch)
        yield label, handle


def refuse_other_sectors(device: str, other: str) -> None:
    if sector_bytes(device) != sector_bytes(other):
        what = f"its sector size is {sector_bytes(device)} bytes, but that of {other} is {sector_bytes(other)}"
        raise _refused(device, what, "use LUNs with the same sector size")


def remove_volume(handle: Handle, devices: Sequence[str], *, emptied: bool) -> None:
    """Takes its label and every key off the disks of a stopped volume. The keys go first: no disk is ever reserved
    without a label that says for what. `emptied` also removes the partitions and the client records."""
    for lun in handle.luns:
        lun.port.clear(handle.key.value)
    for lun in labelled(handle.luns):
        erase_labels(lun)
    for device in devices if emptied else ():
        blank(device)


@contextmanager
def _opened(devices: Sequence[str]) -> Iterator[list[tuple[str, Lun]]]:
    """Devices and their LUNs."""
    with ExitStack() as stack:
        yield [(device, stack.enter_context(closing(open_lun(device)))) for device in devices]


@contextmanager
def opened_data(devices: Sequence[str]) -> Iterator[list[Lun]]:
    """The LUNs of disks with adopted data."""
    with ExitStack() as stack:
        yield [stack.enter_context(closing(open_lun(device, labelled=False))) for device in devices]


def _in_order(disks: Sequence[tuple[str, Lun]], new: VolumeSettings) -> list[tuple[str, Lun]]:
    """By WWID. FormatRefused if they cannot be one volume."""
    first = disks[0][0]
    if len(disks) > MEMBERS_MAX:
        raise _refused(
            first, f"{len(disks)} disks were given, but a volume can have at most {MEMBERS_MAX}", "use fewer disks"
        )
    if len(disks) > 1 and not new.stack:
        raise _refused(first, f"{len(disks)} disks were given, but no way to combine them", "choose one with --stack")
    ordered = sorted(disks, key=lambda each: each[1].wwid)
    for (device, lun), (other, twin) in pairwise(ordered):
        if lun.wwid == twin.wwid:
            raise _refused(other, f"it is the same disk as {device} ({lun.wwid})", "name each disk once")
    return ordered


def _check(device: str, lun: Lun, new: VolumeSettings, identity: Identity, force: bool) -> int:
    """FormatRefused if it must not be formatted. Returns the epoch of the label that is there, 0 without one."""
    kind = FILE_SYSTEMS.get(new.fstype)
    if kind is None and new.fstype != WITNESS_FS:
        raise _refused(device, f"unknown file system {new.fstype}", f"use one of {', '.join(FILE_SYSTEMS)}")
    tool = missing_tool("sfdisk", "wipefs", *([f"mkfs.{new.fstype}"] if kind else ()))
    if tool:
        raise _refused(device, f"{tool} is not installed", "install fdisk, util-linux, e2fsprogs and xfsprogs")
    old = refuse_full(device, lun, least_disk_bytes(new.fstype, thin=new.thin), force=force)
    if old is None:
        return 0
    owners = [key for key in map(Key.parse, lun.port.read().holders) if key.node != identity.node]
    if owners and old.wanted == "started" and old.cluster_uuid == identity.cluster_uuid:
        raise _refused(
            device,
            f"volume {old.volume} is served by node {owners[0].node} ({old.owner or 'unnamed'})",
            f"stop it first: hactl volume stop {old.volume}",
        )
    return old.epoch


def least_disk_bytes(fstype: str, *, thin: bool = False) -> int:
    kind = FILE_SYSTEMS.get(fstype)
    return LABEL_AREA_END + MIB + (kind.bytes_min + thin * LAYER_BYTES if kind else 0)


def refuse_full(device: str, lun: Lun, needed: int, *, force: bool = False) -> Label | None:
    """FormatRefused if the disk has fewer bytes than needed, or something on it that is not to be destroyed by `force`.
    Returns the label that is there."""
    size = size_bytes(device)
    if size < needed:
        raise _refused(device, f"it has only {size // MIB} MiB", f"use a disk of {-(-needed // MIB)} MiB or more")
    try:
        found = contents(device)
    except OSError as error:
        raise _refused(device, f"it cannot be read ({error})", "check the disk and its paths") from error
    old, what = label_on(lun.labels)
    if (found or what) and not force:
        raise _refused(
            device,
            f"it is not empty: {', '.join(filter(None, [what, *found]))}",
            "choose another disk, or erase this one with --force",
        )
    return old


def _first_label(new: VolumeSettings, identity: Identity, luns: Sequence[Lun], epoch: int) -> Label:
    """`luns` in the order of WWIDs."""
    witness = new.fstype == WITNESS_FS
    return Label(
        **asdict(new),
        cluster_uuid=identity.cluster_uuid,
        volume_uuid=str(uuid.uuid4()),
        epoch=epoch,
        wwids=tuple(lun.wwid for lun in luns),
        seq=1,
        member=NO_MEMBER if witness else 0,
        sizes=() if witness else tuple(lun.size_bytes() for lun in luns),
    )


def erase_labels(lun: Lun) -> None:
    assert isinstance(lun.labels, DiskLabels)
    lun.labels.erase()


def _make_file_system(
    devices: Sequence[str], label: Label, join: Join | None, mkfs: Callable[[str], None], say: Callable[[str], None]
) -> None:
    say(f"created the partitions hactl-label and hactl-data on {some(devices)}")
    parts = tuple(partition(device, 2) for device in devices)
    if join is None:
        mkfs(parts[0])
        return
    joined = join(label.volume_uuid, parts)
    try:
        data = joined.create()
        say(f"combined {len(parts)} disks as {label.stack}: {data}")
        mkfs(data)
    finally:
        # the node that starts the volume assembles it, once it owns the disks
        joined.disassemble()


def _mkfs(new: VolumeSettings, data: str, say: Callable[[str], None], shown: str = "") -> None:
    kind = FILE_SYSTEMS[new.fstype]
    size = size_bytes(data)
    options = kind.small if size <= SMALL_BYTES else kind.options
    if new.fstype == "ext4":
        # ext4 can get quotas later only while it is unmounted, but each kind adds a block to every commit. Only the
        # projects, which limit exports, are therefore counted without a request. mkfs takes a single -E.
        is_requested = any(option.endswith("quota") for option in new.mount_options)
        if is_requested or _kernel_has_quotas():
            kinds = "usrquota:grpquota:prjquota" if is_requested else "prjquota"
            options = (*options[:-1], f"{options[-1]},quotatype={kinds}", "-O", "quota,project", "-I", "256")
        options += ("-m", f"{min(_ROOT_PERCENT_MAX, 100 * _ROOT_BYTES_MAX / size):.8f}")
        if new.thin and size >= _POOL_JOURNAL_FROM_BYTES:
            options += ("-J", f"size={_POOL_JOURNAL_MIB}")
    if new.fstype == "xfs" and new.thin:  # XFS would pad each write of its log to a block of the pool.
        options += ("-d", "noalign")
    run_tool([f"mkfs.{new.fstype}", *options, "-L", new.volume[: kind.label_chars_max], data])
    say(f"created the {new.fstype} file system on {shown or data}")


def _kernel_has_quotas() -> bool:
    """Without this module, the kernel refuses to mount an ext4 that has the quota feature."""
    try:
        run_tool(["modprobe", "quota_v2"])
    except OSError:
        return False
    return True


def _start(handle: Handle, label: Label) -> None:
    try:
        offer(handle, label.wanted)
    except FencingError as error:
        raise FormatFailed(
            f"volume {label.volume} was created, but remains stopped: {error}",
            device=some(label.wwids),
            next_action=f"start it: hactl volume start {label.volume}",
        ) from error


def _refused(device: str, what: str, next_action: str) -> FormatRefused:
    return FormatRefused(what, device=device, next_action=next_action)
