"""The label: what a volume records about itself on its own disk.

There are two copies, written one after the other, so that an interrupted write damages one and never both. A new epoch
goes into both: losing either copy later cannot take the epoch back. docs/internals/disk-format.md has the format.

A volume on several LUNs has a label on each. All of them name the whole set (`wwids`, in WWID order), and each says
which member it is. So a LUN that is a copy of another one, that got another identity or that lost some of its bytes is
found out before anything is written to any of them.

Labels of every format are read, and the fields that theirs lacks get the defaults. A label is written in the format of
the previous release unless it uses something new, because a node that is not upgraded yet refuses a newer one.
"""

from __future__ import annotations

import hashlib
import json
import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from enum import StrEnum
from functools import lru_cache
from typing import Any, NoReturn

from fencing.errors import FencingError, LabelError, LabelProblem
from fencing.mirror import annex as annexes
from fencing.model import EPOCH_MAX, Identity
from fencing.settings import ServingSettings

BLOCK_BYTES = 4096
LABEL_BYTES_MAX = 16384
"""The size of a copy at most: room for the names of 128 LUNs."""
COPIES = 2
MEMBERS_MAX = 128
MAGIC = b"HACTL-LABEL\r\n\x1a\n\x00"
FORMAT = 13
"""`hactl upgrade` of 0.5.0 looks for this line in a package."""
PREVIOUS_FORMAT = 12

# magic, format version, bytes of JSON, round; then the checksum of this header and the JSON
_HEADER = struct.Struct("<16sIIQ")
_SUM_BYTES = 32
PAYLOAD_OFFSET = _HEADER.size + _SUM_BYTES
PAYLOAD_BYTES_MAX = LABEL_BYTES_MAX - PAYLOAD_OFFSET
_ADDED_IN = {
    "member": 2,
    "sizes": 2,
    "stack": 2,
    "risk": 2,
    "records_apart": 4,
    "first_name": 4,
    "joining": 5,
    "leaving": 5,
    "loose": 5,
    "weight": 5,
    "threads": 5,
    "snapshots": 5,
    "states": 6,
    "seen": 6,
    "sites": 6,
    "data_bytes": 6,
    "copy_mb_s": 6,
    "exports": 8,
    "nfs_versions": 8,
    "mount_options": 8,
    "data_wwids": 8,
    "data_map": 8,
    "fs_uuid": 8,
    "scope": 8,
    "old_lease_s": 8,
    "drained": 8,
    "interfaces": 9,
    "keep_dormancy": 9,
    "leg_deadline_s": 10,
    "compare_days": 10,
    "thin": 11,
    "snapshot_schedule": 11,
    "snapshot_orders": 11,
    "protect_days": 12,
    "handle_generation": 13,
}
"""The format that first has a field, of those that format 1 lacks."""
NO_MEMBER = -1
UNPROTECTED = -1
"""The `protect_days` of a volume that has never had this setting. It acts as 0."""
ADAPTIVE, _ADAPTIVE_FORMAT = -2, 13
"""The `protect_days` of a volume whose snapshots adapt to its space, and the format that it needs."""
RESTORED = 2**64 - 1
"""The `round` of a LUN that is known to have older data than the others."""
MIRROR = "mirror"
"""The stack whose owner needs a majority of its LUNs, not all of them."""
ADOPTED = "adopted"
"""The stack of a volume whose data LUNs carry no label (`acquisition/adoption.py`)."""
COPY_MB_S = 100
LEG_DEADLINE_S = 5
COMPARE_DAYS = 30


class MemberState(StrEnum):
    """Of a mirror's LUN."""

    COMPLETE = "complete"
    """It has every acknowledged write."""
    COPYING = "copying"
    """It has begun to catch up, and is a mixture of old and new."""
    STALE = "stale"
    """It has the volume as it was when it failed; the bitmaps have what it lacks."""
    BLANK = "blank"
    """It needs a full copy."""
    WITNESS = "witness"


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeSettings(ServingSettings):
    """What an administrator chooses.

    `stack` is what joins several LUNs (`fs/stack.py`), "" for one. A `thin` volume has the snapshot layer
    (`fs/mount/thin/`), or gets it from its next primary. Its snapshots are not removed for lack of space until they are
    `protect_days` old. `handle_generation` changes whenever the file handles that clients have must become stale.
    """

    cluster_name: str
    volume: str
    fstype: str
    stack: str = ""
    thin: bool = False
    snapshot_schedule: str = ""
    protect_days: int = UNPROTECTED
    handle_generation: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Label(VolumeSettings):
    """One volume. `seq` grows with every write, `epoch` with every new owner; `owner` is a node's name or "".

    `wwids` names all LUNs of the volume, `sizes` how many bytes each had when it was made or grew last (empty: not
    recorded), `member` which of them carries this label (NO_MEMBER: not recorded).
    `records_apart`: hactl's records of the clients are beside the label, not on the file system that clients reach.
    `first_name`: of a renamed volume. NFS clients go on knowing its server by that.
    `snapshots`: LVM has classic snapshots of it.
    While LUNs are added or replaced (`acquisition/set_change.py`): `joining` are those of `wwids` that get data,
    `leaving` those that give theirs away, `loose` others that still have to be made ordinary disks.
    Of each LUN of a mirror: `states`, `seen` (a `seq` that it is known to have had) and `sites`. `data_bytes` is the
    room for its file system, `copy_mb_s` how fast a leg may catch up, `leg_deadline_s` how long it may keep clients
    waiting, and `compare_days` the interval of comparisons (0 = never). `annex` is stored behind the label.
    An adopted file system `fs_uuid` lies on the LUNs `data_wwids`, where `data_map` says; `wwids` is then the label's
    LUN alone. `scope` is the old server's name, and `old_lease_s` its NFS lease until the first grace period has ended.
    `drained` is an epoch whose owner has finished writing, on storage that cannot abort (`acquisition/in_flight.py`).
    `round` shows a LUN that was restored (`acquisition/restored.py`). It is stored in the header, and may differ
    between the LUNs of a volume.
    """

    cluster_uuid: str
    volume_uuid: str
    epoch: int
    owner: str = ""
    wwids: tuple[str, ...]
    seq: int
    member: int = NO_MEMBER
    sizes: tuple[int, ...] = ()
    records_apart: bool = False
    first_name: str = ""
    snapshots: bool = False
    joining: tuple[str, ...] = ()
    leaving: tuple[str, ...] = ()
    loose: tuple[str, ...] = ()
    states: tuple[str, ...] = ()
    seen: tuple[int, ...] = ()
    sites: tuple[str, ...] = ()
    data_bytes: int = 0
    copy_mb_s: int = COPY_MB_S
    leg_deadline_s: int = LEG_DEADLINE_S
    compare_days: int = COMPARE_DAYS
    data_wwids: tuple[str, ...] = ()
    data_map: tuple[str, ...] = ()
    fs_uuid: str = ""
    scope: str = ""
    old_lease_s: int = 0
    drained: int = 0
    snapshot_orders: tuple[str, ...] = ()
    round: int = field(default=0, compare=False)
    annex: annexes.Annex = field(default=annexes.EMPTY, compare=False, repr=False)

    def __post_init__(self) -> None:
        if not 0 <= self.epoch <= EPOCH_MAX:
            raise ValueError(f"epoch {self.epoch} is outside 0..{EPOCH_MAX}")
        if self.wanted not in ("started", "stopped"):
            raise ValueError(f'wanted is "{self.wanted}", not "started" or "stopped"')
        if self.seq < 0 or self.weight < 0 or min(self.lease_s, self.grace_s, self.threads) < 1:
            raise ValueError("seq, weight, lease_s, grace_s or threads is too small")
        if not self.volume or not self.volume_uuid or not self.wwids:
            raise ValueError("volume, volume_uuid and wwids must not be empty")
        if not 1 <= len(self.wwids) <= MEMBERS_MAX or len(set(self.wwids)) < len(self.wwids):
            raise ValueError(f"a volume has 1 to {MEMBERS_MAX} LUNs, each once")
        if not NO_MEMBER <= self.member < len(self.wwids):
            raise ValueError(f"member {self.member} of {len(self.wwids)} LUNs")
        if len(self.sizes) not in (0, len(self.wwids)) or any(size < 1 for size in self.sizes):
            raise ValueError("sizes must be one for each LUN, each positive, or none")
        members, moving = set(self.wwids), (*self.joining, *self.leaving)
        if not set(moving) <= members or len(set(moving)) < len(moving) or members & set(self.loose):
            raise ValueError("a LUN joins the volume, or leaves it, or is no part of it")
        if (self.stack == ADOPTED) != bool(self.data_wwids) or members & set(self.data_wwids):
            raise ValueError("exactly the adopted volumes have data LUNs, and these carry no label")
        if self.stack == MIRROR:
            counts = set(map(len, (self.wwids, self.sizes, self.states, self.seen, self.sites)))
            if len(counts) > 1 or not set(self.states) <= set(MemberState) or min(self.data_bytes, self.copy_mb_s) < 1:
                raise ValueError("a mirror needs a size, a speed, and the state of each LUN")
            if self.leg_deadline_s < 1 or self.compare_days < 0:
                raise ValueError("leg_deadline_s or compare_days is too small")

    @property
    def format(self) -> int:
        """The format in which it is written."""
        return max(_lowest_format(self), PREVIOUS_FORMAT)

    @property
    def luns_changing(self) -> bool:
        return bool(self.joining or self.leaving or self.loose)

    @property
    def all_wwids(self) -> tuple[str, ...]:
        """The LUNs with and without a label."""
        return *self.wwids, *self.data_wwids

    @property
    def server_name(self) -> str:
        """What NFS clients know its server by, also after it was renamed."""
        return self.first_name or self.volume

    def with_generation(self, generation: int) -> Label:
        """Returns the label with another `handle_generation`. With 0, it keeps the present one."""
        return replace(self, handle_generation=generation or self.handle_generation)

    def size_of(self, wwid: str) -> int:
        """How many bytes that LUN had when it was made part of the volume, or grew last; 0 = not recorded."""
        return self.sizes[self.wwids.index(wwid)] if self.sizes and wwid in self.wwids else 0

    def on(self, wwid: str) -> Label:
        """The same label as that LUN of the set carries it. ValueError if it is not in the set."""
        return replace(self, member=self.wwids.index(wwid))


_DEFAULTS = {each.name: each.default for each in fields(Label)}


def _lowest_format(label: Label) -> int:
    used = [added for name, added in _ADDED_IN.items() if getattr(label, name) != _DEFAULTS[name]]
    return max([2, *used, *[_ADAPTIVE_FORMAT] * (label.protect_days == ADAPTIVE)])


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundLabel:
    """The newest valid copy and its slot, both copies, and what is wrong with the other one ("" = nothing)."""

    label: Label
    slot: int
    copies: tuple[Label | None, ...]
    damage: str = ""

    @property
    def next_slot(self) -> int:
        return 1 - self.slot


class TwoOwners(LabelError):
    """Both copies are valid, and belong to different clusters or volumes."""

    def __init__(self, what: str, found: FoundLabel, *, device: str) -> None:
        super().__init__(what, device=device, problem=LabelProblem.TWO_OWNERS)
        self.found = found


@dataclass(frozen=True, slots=True, kw_only=True)
class Disk:
    """A disk as one node sees it. `wwid` is "" if it gives none (`problem` says so). `label` is None on a disk
    without a volume, or that was not asked; an error if its label cannot be used, or it could not be read."""

    device: str
    wwid: str
    size_bytes: int
    label: Label | FencingError | None
    problem: str = ""
    foreign: bool = False
    """Other data lies where the label would be, as on a system disk. `label` calls that damage."""


def encode(label: Label) -> bytes:
    """One copy, whole blocks. LabelError (TOO_LONG) if the lists do not fit."""
    version = label.format
    if len(payload := _to_json(label, version).encode()) > PAYLOAD_BYTES_MAX:
        # Early releases could fill a label so far that the fields of a newer format have no room.
        payload = _to_json(label, version := _lowest_format(label)).encode()
    if len(payload) > PAYLOAD_BYTES_MAX:
        what = f"the label needs {len(payload)} bytes, but only {PAYLOAD_BYTES_MAX} fit"
        raise LabelError(what, device=f"volume {label.volume}", problem=LabelProblem.TOO_LONG)
    header = _HEADER.pack(MAGIC, version, len(payload), label.round)
    checksum = hashlib.sha256(header + payload).digest()
    copy = header + checksum + payload
    if label.stack == MIRROR and label.annex != annexes.EMPTY:
        annex = annexes.encode(label.annex, checksum)
        copy += annex if len(copy) + len(annex) <= LABEL_BYTES_MAX else b""
    return copy.ljust(_whole_blocks(len(copy)), b"\0")


def to_json(label: Label) -> str:
    """`from_json` gives the label back."""
    return _to_json(label, label.format)


def _to_json(label: Label, version: int) -> str:
    members = {name: getattr(label, name) for name in _fields_of(version)} | {"format": version}
    return json.dumps(members, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


def bytes_needed(head: bytes) -> int:
    """How much of a copy must be read to decode it, from its first block."""
    if not head.startswith(MAGIC) or len(head) < PAYLOAD_OFFSET:
        return BLOCK_BYTES
    _, version, length, _ = _HEADER.unpack_from(head)
    end = PAYLOAD_OFFSET + (min(length, PAYLOAD_BYTES_MAX) if version <= FORMAT else 0)
    if version >= _ADDED_IN["states"] and end + annexes.HEADER.size > len(head):
        return LABEL_BYTES_MAX
    return min(_whole_blocks(end + annexes.stored_bytes(head[end:])), LABEL_BYTES_MAX)


def _whole_blocks(count: int) -> int:
    return -(-count // BLOCK_BYTES) * BLOCK_BYTES


def decode(block: bytes, *, device: str = "label") -> Label | None:
    """One copy; None if no label was ever written there. LabelError: damaged, or of a newer format."""
    if not block.startswith(MAGIC):
        return (
            None
            if not any(block[: len(MAGIC)])
            else _damaged(device, "it does not begin with the magic number of a label")
        )
    if len(block) < PAYLOAD_OFFSET:
        return _damaged(device, f"only {len(block)} bytes could be read")
    _, version, length, _ = _HEADER.unpack_from(block)
    if version < 1:
        return _damaged(device, "it has format 0")
    if version > FORMAT:
        what = f"the label has format {version}, but this hactl supports only formats up to {FORMAT}"
        raise LabelError(what, device=device, problem=LabelProblem.NEWER_FORMAT)
    payload = block[PAYLOAD_OFFSET : PAYLOAD_OFFSET + length]
    if length > PAYLOAD_BYTES_MAX or len(payload) < length:
        return _damaged(device, f"its length field is invalid ({length} bytes)")
    if hashlib.sha256(block[: _HEADER.size] + payload).digest() != block[_HEADER.size : PAYLOAD_OFFSET]:
        return _damaged(device, "its checksum does not match")
    try:
        return _parse(bytes(block))
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        return _damaged(device, f"its checksum matches, but its content is invalid: {error}")


@lru_cache(maxsize=128)
def _parse(block: bytes) -> Label:
    """The two copies are usually equal, and each is read several times before it changes."""
    _, version, length, number = _HEADER.unpack_from(block)
    end = PAYLOAD_OFFSET + length
    annex = annexes.decode(block[end:], block[_HEADER.size : PAYLOAD_OFFSET])
    return replace(from_json(block[PAYLOAD_OFFSET:end], version), round=number, annex=annex)


def _damaged(device: str, how: str) -> NoReturn:
    raise LabelError(f"the label is damaged: {how}", device=device, problem=LabelProblem.DAMAGED)


def newest(copies: Sequence[bytes | None], *, device: str = "label") -> FoundLabel | None:
    """The label of a device from its two copies (None: that copy cannot be read); None if both are blank.

    LabelError if a copy is of a newer format (that hactl wrote last), if the copies are of two clusters or volumes, or
    if none is valid and one is damaged.
    """
    valid: list[Label | None] = []
    damage: list[LabelError] = []
    for block in copies:
        try:
            if block is None:
                raise LabelError("a copy of the label cannot be read", device=device, problem=LabelProblem.UNREADABLE)
            valid.append(decode(block, device=device))
        except LabelError as error:
            if error.problem is LabelProblem.NEWER_FORMAT:
                raise
            damage.append(error)
            valid.append(None)
    ranked = [(recency(label), slot) for slot, label in enumerate(valid) if label is not None]
    if not ranked:
        if damage:
            raise damage[0]
        return None
    slot = max(ranked)[1]
    label = valid[slot]
    assert label is not None
    found = FoundLabel(label=label, slot=slot, copies=tuple(valid), damage=damage[0].what if damage else "")
    _check_one_owner(found, device)
    return found


def _check_one_owner(found: FoundLabel, device: str) -> None:
    """Formatting blanks both copies first. Different owners therefore mean two clusters that wrote at the same time, or
    an import that was interrupted."""
    owners = {
        (
            label.cluster_uuid,
            label.volume_uuid,
        ): f'volume {label.volume} ({label.volume_uuid}) of cluster "{label.cluster_name}" ({label.cluster_uuid})'
        for label in filter(None, found.copies)
    }
    if len(owners) > 1:
        what = f"the two copies of its label belong to different volumes: {' and '.join(owners.values())}"
        raise TwoOwners(what, found, device=device)


def check_member(label: Label, wwid: str, size_bytes: int = 0) -> None:
    """LabelError if the label was not written for this LUN, or if the LUN has lost bytes since. `size_bytes` 0: not
    known."""
    if wwid not in label.wwids or label.member not in (NO_MEMBER, label.wwids.index(wwid)):
        meant = label.wwids[label.member] if label.member != NO_MEMBER else _names(label.wwids)
        raise LabelError(
            f"it has the label of volume {label.volume} that was written for {meant}, but its WWID is {wwid}: it is a "
            "copy (snapshot, clone), or the LUN got another identity",
            device=wwid,
            problem=LabelProblem.COPIED,
        )
    made = label.size_of(wwid)
    if size_bytes and size_bytes < made:
        what = f"it shrank to {size_bytes} bytes; it had {made} when volume {label.volume} was created"
        raise LabelError(what, device=wwid, problem=LabelProblem.SHRANK)


def common_label(
    found: Mapping[str, FoundLabel | None], identity: Identity, sizes: Mapping[str, int] | None = None
) -> Label:
    """The newest label of a set of devices (by WWID), if they are one volume of this cluster and all of it. `sizes`:
    their bytes, where known.

    LabelError: a blank device, another cluster's, another volume's, a copy, one that shrank, or an incomplete set.
    """
    label = newest_label(found, identity, sizes)
    missing, more = set(label.wwids) - set(found), set(found) - set(label.wwids)
    if missing:
        count = f"{len(missing)} of its {len(label.wwids)} LUNs"
        what = f"volume {label.volume} is incomplete, {count} are missing: {_names(missing)}"
        raise LabelError(what, device=min(found), problem=LabelProblem.WRONG_SET)
    if more:
        what = f"volume {label.volume} is on {_names(label.wwids)}, not on {_names(more)}"
        raise LabelError(what, device=min(more), problem=LabelProblem.WRONG_SET)
    return label


def newest_label(
    found: Mapping[str, FoundLabel | None], identity: Identity, sizes: Mapping[str, int] | None = None
) -> Label:
    """As `common_label`, of devices that need not be the whole set. An older label may name another one: a change of
    the set was interrupted, or the next owner has it to make (`acquisition/set_change.py`)."""
    labels: list[Label] = []
    for wwid, each in found.items():
        if each is None:
            raise LabelError("it has no hactl label", device=wwid, problem=LabelProblem.BLANK)
        label = each.label
        if label.cluster_uuid != identity.cluster_uuid:
            what = f'it belongs to cluster "{label.cluster_name}" ({label.cluster_uuid})'
            raise LabelError(what, device=wwid, problem=LabelProblem.WRONG_CLUSTER)
        check_member(label, wwid, (sizes or {}).get(wwid, 0))
        if wrong := next((wrong for other in labels if (wrong := disagreement(label, other))), ""):
            raise LabelError(wrong, device=wwid, problem=LabelProblem.WRONG_SET)
        labels.append(label)
    return max(labels, key=age)


def age(label: Label) -> tuple[int, int]:
    """Of two labels of one volume, the newer one has the higher."""
    return label.epoch, label.seq


def recency(label: Label) -> tuple[int, int, int]:
    """As `age`, but it also orders labels that differ only in their round."""
    return label.epoch, label.seq, label.round


def disagreement(label: Label, other: Label) -> str:
    """Why two LUNs with these labels cannot be of one volume; "" if they can."""
    if label.volume_uuid != other.volume_uuid:
        return f"it belongs to volume {label.volume}, but another of these LUNs belongs to {other.volume}"
    converted = {label.stack, other.stack} == {"", MIRROR}
    if (label.stack != other.stack and not converted) or (age(label) == age(other) and label.wwids != other.wwids):
        return f"its label and another one describe volume {label.volume} differently (stale disk or snapshot?)"
    return ""


def _names(wwids: Iterable[str]) -> str:
    return ", ".join(sorted(wwids))


@lru_cache(maxsize=FORMAT)
def _fields_of(version: int) -> Mapping[str, object]:
    """Name -> type of each field, without `format`, the header's `round` and the annex."""
    return {each.name: each.type for each in fields(Label) if each.compare and _ADDED_IN.get(each.name, 1) <= version}


def from_json(payload: str | bytes, version: int | None = None) -> Label:
    """ValueError or TypeError if the text is no label, or not of the `version` that its header gives."""
    members = json.loads(payload)
    if not isinstance(members, dict):
        raise ValueError("not a JSON object")
    stated = members.pop("format", None)
    if type(stated) is not int or version not in (None, stated):
        raise ValueError("no field 'format' that repeats the header's")
    known = _fields_of(stated)
    if known.keys() != members.keys():
        raise ValueError(f"missing or unknown field {min(known.keys() ^ members.keys())!r}")
    return Label(**{name: _typed(name, kind, members[name]) for name, kind in known.items()})


def _typed(name: str, kind: object, value: object) -> Any:
    items = {"tuple[str, ...]": str, "tuple[int, ...]": int}.get(str(kind))
    if items is not None and type(value) is list and all(type(item) is items for item in value):
        return tuple(value)
    if type(value).__name__ != kind:
        raise ValueError(f"field {name!r} is not of type {kind}")
    return value
