"""Decides what an import makes of the disks that an administrator has named, and what it puts at risk. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NoReturn

from fencing.acquisition.handle import unfinished
from fencing.acquisition.ownership import foreign_keys
from fencing.acquisition.restored import restored
from fencing.acquisition.witness import is_witness
from fencing.errors import some
from fencing.foreign import tool_of
from fencing.label import ADAPTIVE, MIRROR, UNPROTECTED, FoundLabel, Label, age
from fencing.mirror import members
from fencing.mirror.annex import Annex
from fencing.mirror.members import BLANK, COMPLETE, WITNESS, MirrorMember
from fencing.model import EPOCH_MAX, Identity, Key, cluster_tag
from fs.adoption.signature import Signature
from fs.mount.durability import mount_options
from fs.mount.superblock import FILE_SYSTEMS
from hactl.config.local_disks import is_local
from hactl.errors import RequestRefused
from hactl.protocol.changes import ChangeSettings
from hactl.volume.offline.rules import loss_of_forcing
from hactl.volume.settings import InvalidSetting, has_address, with_settings

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_WITNESS_ROOM = 1 << 20
_LEASE_S = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class NamedDisk:
    """`room_bytes` is the size of the largest data partition that fits on it."""

    device: str
    wwid: str
    size_bytes: int
    room_bytes: int
    sector_bytes: int = 512
    found: FoundLabel | None = None
    signature: Signature | None = None
    empty: bool = False
    keys: tuple[int, ...] = ()

    @property
    def label(self) -> Label | None:
        return self.found.label if self.found else None

    @property
    def former_wwid(self) -> str:
        """The WWID for which its label was written."""
        return _written_for(self.label) if self.label else self.wwid

    def is_owned(self, label: Label, identity: Identity) -> bool:
        """Returns whether that label was written for this very disk, by this cluster."""
        return label.cluster_uuid == identity.cluster_uuid and _written_for(label) == self.wwid


def _written_for(label: Label) -> str:
    """A label of format 1 has one LUN, and does not say which member it is."""
    return label.wwids[max(label.member, 0)]


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportRequest:
    """`witness` is the WWID of the mirror witness, if one was named. `data` maps the former WWIDs of an adopted
    volume's data LUNs to their present ones. `new_uuid` is for a volume whose UUID is lost with its labels.
    `generation` becomes the handle generation if the data may be older than what clients have seen, unless it is 0."""

    given: ChangeSettings
    identity: Identity
    cluster_name: str
    new_uuid: str
    witness: str = ""
    data: Mapping[str, str] = field(default_factory=dict)
    start: bool = True
    risk: str = ""
    generation: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportPlan:
    label: Label
    """Its epoch is the highest one that the disks show."""
    old: Label | None
    """The newest label on the disks."""
    empty: frozenset[str] = frozenset()
    """The disks that get new partitions."""
    keeps_clients: bool = True
    """The floating IP stays, and with it the identity of the NFS server and the client records."""
    is_stale: bool = False
    """The file handles of the old clients become stale."""
    resumed: bool = False
    doubt: str | None = None
    """Why the old cluster may still be serving the volume."""
    loss: str | None = None
    """Which data may be missing."""


def finished_import(disks: Sequence[NamedDisk], identity: Identity) -> Label | None:
    """Returns the label if these disks are a whole volume of this cluster already."""
    label = _newest(disks)
    owned = {d.wwid for d in disks if d.found and all(d.is_owned(c, identity) for c in filter(None, d.found.copies))}
    if label is None or not owned >= set(label.wwids):
        return None
    return label if label.owner or label.wanted == "started" else None


def plan_import(disks: Sequence[NamedDisk], request: ImportRequest) -> ImportPlan:
    """Raises HaError if the disks cannot become a volume."""
    old = _newest(disks)
    # A mirror that had an owner needs a majority of labels to say which leg is complete.
    if old and not any(old.seen) and any(d.label is old and d.is_owned(old, request.identity) for d in disks):
        plan = _resumed(old, disks)
    else:
        plan = _taken(old or _rebuilt(disks, request), disks, request)
    plan = _with_settings(plan, request)
    if request.generation and not plan.resumed and _may_be_older(plan, old, disks):
        plan = replace(plan, label=plan.label.with_generation(request.generation), is_stale=True)
    keys = map(Key.parse, foreign_keys((key for disk in disks for key in disk.keys), request.identity.tag))
    epochs = [key.epoch for key in keys if _is_hactls(key)]
    label = replace(plan.label, epoch=max([plan.label.epoch, *epochs]))
    doubt = None if plan.resumed else _doubt(old, plan, [disk for disk in disks if disk.wwid in label.wwids], request)
    return replace(plan, label=label, old=old, doubt=doubt)


def _may_be_older(plan: ImportPlan, old: Label | None, disks: Sequence[NamedDisk]) -> bool:
    """Nothing shows how far a copy lags behind. A local disk has another WWID in each cluster without being one."""
    if old is None or plan.loss or not plan.keeps_clients or plan.label.data_wwids != old.data_wwids:
        return True
    return any(disk.wwid != disk.former_wwid and not is_local(disk.former_wwid) for disk in disks)


def _refuse(why: str) -> NoReturn:
    raise RequestRefused(f"{why}. No data was changed")


def _is_hactls(key: Key) -> bool:
    """The last half of another tool's key could use up all epochs."""
    return bool(key.cluster_tag and key.node) and key.epoch < EPOCH_MAX // 2 and not tool_of(key.value)


def _newest(disks: Sequence[NamedDisk]) -> Label | None:
    labels = {disk.device: disk.label for disk in disks if disk.label}
    if len({label.volume_uuid for label in labels.values()}) > 1:
        names = (f'{device} to "{label.volume}"' for device, label in labels.items())
        _refuse(f"the disks belong to different volumes: {', '.join(names)}")
    label = max(labels.values(), key=age, default=None)
    if label and is_witness(label):
        _refuse(f"{some(tuple(labels))} is a quorum witness, and has no data")
    if label and (why := _unusable(label)):
        _refuse(f"the label of volume {label.volume} cannot be used: {why}")
    return label


def _unusable(label: Label) -> str | None:
    """Anyone may have written the label, and these fields become parts of paths and commands."""
    if not _UUID.fullmatch(label.volume_uuid) or (label.data_wwids and not _UUID.fullmatch(label.fs_uuid)):
        return "it has a malformed UUID"
    if label.fstype not in FILE_SYSTEMS:
        return f"{label.fstype!r} is not a supported file system"
    return mount_options.problem(label.fstype, label.mount_options)


def _resumed(label: Label, disks: Sequence[NamedDisk]) -> ImportPlan:
    if label.wanted != "stopped":
        _refuse(f"volume {label.volume} belongs to this cluster: run `hactl volume stop {label.volume}` first")
    if missing := sorted(set(label.wwids) - {disk.wwid for disk in disks}):
        _refuse(f"an interrupted import also used {some(missing)}: repeat it with the same disks")
    empty = {disk.wwid for disk in disks if not disk.label} & set(label.wwids) - members.having(label, COMPLETE)
    return ImportPlan(label=members.forgetting(label, empty), old=label, empty=frozenset(empty), resumed=True)


def _rebuilt(disks: Sequence[NamedDisk], request: ImportRequest) -> Label:
    """Returns a label for disks that have none, from what their data partitions say."""
    used = [disk for disk in disks if not disk.empty]
    signatures = [disk.signature for disk in used if disk.signature]
    if not signatures or len(signatures) < len(used):
        unknown = [disk.device for disk in used or disks if not disk.signature]
        _refuse(f"{some(unknown)} has neither a label nor the data of a hactl volume")
    first = signatures[0]
    if len({(each.stack, each.volume_uuid) for each in signatures}) > 1:
        _refuse("the disks have no labels, and their data belongs to different volumes")
    if not first.stack and len(used) > 1:
        _refuse("the disks have no labels, so nothing shows which leg is complete: name only the one to use")
    found = next((each.file_system for each in signatures if each.file_system), None)
    if len(used) != first.members or found is None:
        _refuse(f"the volume has {first.members} LUNs with a file system on them, and {len(used)} were named")
    if request.given.address is None:
        raise InvalidSetting("the labels are lost: give the settings again, at least --address and --clients")
    used.sort(key=lambda disk: disk.wwid)
    return Label(
        cluster_uuid="",
        cluster_name="",
        volume=request.given.volume,
        volume_uuid=first.volume_uuid or request.new_uuid,
        fstype=found.fstype,
        stack=first.stack,
        snapshots=first.snapshots,
        thin=found.thin,
        protect_days=ADAPTIVE if found.thin else UNPROTECTED,
        address=request.given.address,
        lease_s=_LEASE_S,
        grace_s=request.given.lease_s or _LEASE_S,
        epoch=0,
        seq=0,
        wwids=tuple(disk.wwid for disk in used),
        sizes=tuple(disk.size_bytes for disk in used),
    )


def _taken(old: Label, disks: Sequence[NamedDisk], request: ImportRequest) -> ImportPlan:
    if unfinished(old):
        _refuse(f"the adoption of volume {old.volume} was never finished: use `hactl volume adopt`")
    devices: dict[str, str] = {}
    for disk in (disk for disk in disks if disk.label):
        if disk.former_wwid not in old.wwids:
            _refuse(f"{disk.device} is no longer a part of volume {old.volume}")
        if (other := devices.setdefault(disk.former_wwid, disk.device)) != disk.device:
            _refuse(f"{other} and {disk.device} are copies of the same LUN, {disk.former_wwid}")
        if disk.size_bytes < (size := old.size_of(disk.former_wwid)):
            _refuse(f"{disk.device} has {disk.size_bytes} bytes, but the LUN of volume {old.volume} had {size}")
    if request.witness and old.stack not in ("", MIRROR):
        raise InvalidSetting(f"--witness applies only to a mirror, and volume {old.volume} uses {old.stack}")
    plan = _mirror(old, disks, request.witness) if old.stack == MIRROR or request.witness else _lun_set(old, disks)
    label = replace(
        plan.label,
        data_wwids=_data_luns(old, request.data, copied=plan.label.wwids != old.wwids),
        cluster_uuid=request.identity.cluster_uuid,
        cluster_name=request.cluster_name,
        address=old.address.partition(",")[0],
        member=0,
        nodes=(),
        interfaces=(),
        loose=(),  # The next owner would erase these LUNs, which this cluster was not given.
        drained=0,
        risk=old.risk if set(old.wwids) & set(plan.label.wwids) else "",
    )
    return replace(plan, label=label)


def _lun_set(old: Label, disks: Sequence[NamedDisk]) -> ImportPlan:
    """LVM and md identify their members themselves, so a member without a label may take any free place."""
    placed = {disk.former_wwid: disk for disk in disks if disk.former_wwid in old.wwids}
    for disk in (disk for disk in disks if not disk.label):
        signature, free = disk.signature, sorted(set(old.wwids) - placed.keys())
        is_member = signature is not None and (signature.volume_uuid == old.volume_uuid or not old.cluster_uuid)
        if not is_member or (disk.wwid not in placed and (not free or old.joining or old.leaving)):
            _refuse(f"{disk.device} has no label, and cannot be recognized as a part of volume {old.volume}")
        placed.setdefault(disk.wwid if disk.wwid in placed else free[0], disk)
    if missing := sorted(set(old.wwids) - placed.keys()):
        _refuse(f"volume {old.volume} has {len(old.wwids)} LUNs; also name {some(missing)}, or a copy of it")
    if behind := restored({wwid: disk.found for wwid, disk in placed.items()}):
        older = some([placed[wwid].device for wwid in behind])
        _refuse(f"{older} has older data than the other LUNs: copy all LUNs from one consistent snapshot")
    sizes = {disk.wwid: (disk.label and old.size_of(wwid)) or disk.size_bytes for wwid, disk in placed.items()}
    label = replace(
        old,
        wwids=tuple(sorted(sizes)),
        sizes=tuple(size for _, size in sorted(sizes.items())),
        joining=tuple(placed[wwid].wwid for wwid in old.joining),
        leaving=tuple(placed[wwid].wwid for wwid in old.leaving),
        loose=(),
    )
    return ImportPlan(label=label, old=old)


def _mirror(old: Label, disks: Sequence[NamedDisk], witness_wwid: str) -> ImportPlan:
    """Empty disks take the place of lost members. One leg alone becomes a volume on one LUN."""
    own = {disk.former_wwid: disk.label for disk in disks if disk.label}
    old, counted = members.newest(own) if own else (old, set(old.wwids))
    legs = [d for d in disks if d.former_wwid in members.legs(old) and (d.label or not own)]
    others = [disk for disk in disks if disk not in legs]
    if full := [disk.device for disk in others if not disk.label and not disk.empty]:
        _refuse(f"{some(full)} has no label and is not empty: leave it out, or erase it so that it gets a new copy")
    witnesses = [disk for disk in others if disk.label or disk.wwid == witness_wwid]
    new_legs = [disk for disk in others if disk not in witnesses]
    if not legs or len(legs + new_legs) > 2 or len(witnesses) > 1 or witness_wwid in [leg.wwid for leg in legs]:
        _refuse(f"name one or two legs of volume {old.volume}, of which one may be an empty disk, and one witness")
    if len(legs) > 1 and members.diverged(old, own) & members.legs(old):
        _refuse(f"each leg of volume {old.volume} has writes that the other lacks. Name only the leg to use")
    states, loss = _leg_states(old, legs, counted)
    source = max(legs, key=lambda leg: states[leg.wwid] == COMPLETE)
    data_bytes = old.data_bytes or _file_system_bytes(source)
    if short := [leg.device for leg in (*legs, *new_legs) if leg.room_bytes < data_bytes]:
        _refuse(f"{some(short)} is too small for the {data_bytes} bytes of volume {old.volume}")
    if other := [leg.device for leg in new_legs if leg.sector_bytes != source.sector_bytes]:
        _refuse(f"{some(other)} has another sector size than {source.device}")
    new = {leg.wwid: MirrorMember(old.size_of(leg.former_wwid) or leg.size_bytes, states[leg.wwid]) for leg in legs}
    new |= {leg.wwid: MirrorMember(leg.size_bytes, BLANK) for leg in new_legs}
    new |= {disk.wwid: MirrorMember(disk.size_bytes, WITNESS) for disk in witnesses}
    annex = Annex(unequal_from=old.annex.unequal_from)
    label = members.with_members(old, new, data_bytes=data_bytes, joining=(), leaving=(), loose=(), annex=annex)
    if len(legs + new_legs) == 1 and not any(disk.empty for disk in witnesses):
        return ImportPlan(label=members.plain(label, source.wwid), old=old, loss=loss)
    if len(new) != 3 or witnesses[0].room_bytes < _WITNESS_ROOM:
        _refuse("a mirror needs two legs and a --witness of at least 6 MiB; empty disks may stand in for lost ones")
    return ImportPlan(label=label, old=old, empty=frozenset(disk.wwid for disk in others if disk.empty), loss=loss)


def _leg_states(old: Label, legs: Sequence[NamedDisk], counted: set[str]) -> tuple[dict[str, str], str | None]:
    """Returns the state of each leg by its present WWID, and what may be lost."""
    if why := members.missing(old, counted):
        if len(legs) > 1 or legs[0].label is None:
            _refuse(f"volume {old.volume}: {why}. Name only the leg to use")
        return {legs[0].wwid: COMPLETE}, loss_of_forcing(old, legs[0].former_wwid, legs[0].label)
    states = {leg.wwid: members.of(old)[leg.former_wwid].state for leg in legs}
    if any(leg.wwid != leg.former_wwid and not is_local(leg.wwid) for leg in legs):
        # Two arrays make their copies at different moments, so the bitmaps do not show all differences.
        best = max(legs, key=lambda leg: (states[leg.wwid] == COMPLETE, age(leg.label or old)))
        states = {leg.wwid: COMPLETE if leg is best else BLANK for leg in legs}
    return states, None


def _file_system_bytes(disk: NamedDisk) -> int:
    if disk.signature is None or disk.signature.file_system is None:
        _refuse(f"{disk.device} has no file system")
    return -(-disk.signature.file_system.size_bytes // 4096) * 4096


def _data_luns(old: Label, named: Mapping[str, str], *, copied: bool) -> tuple[str, ...]:
    """They carry no label. The copy of a label must not lead to the original data, which may be in use."""
    if unknown := sorted(named.keys() - set(old.data_wwids)):
        raise InvalidSetting(f"{some(unknown)} is not a data LUN of an adopted volume {old.volume}")
    if copied and (missing := [wwid for wwid in old.data_wwids if wwid not in named]):
        options = " ".join(f"--data-lun {wwid}=DISK" for wwid in missing)
        raise InvalidSetting(f"volume {old.volume} was adopted: name the copies of its data LUNs with {options}")
    wwids = tuple(named.get(wwid, wwid) for wwid in old.data_wwids)
    if len(set(wwids)) < len(wwids):
        raise InvalidSetting("--data-lun names a disk twice")
    return wwids


def _with_settings(plan: ImportPlan, request: ImportRequest) -> ImportPlan:
    """Under another address the volume is another NFS server, because a client may have the original mounted too."""
    given, before = request.given, plan.old or plan.label
    keeps = given.address is None or has_address(before.address, given.address)
    label = replace(
        with_settings(plan.label, given),
        volume=given.volume,
        first_name=before.server_name if before.server_name != given.volume else "",
        wanted="started" if request.start else "stopped",
        owner="" if request.start else request.identity.node_name,
        risk=", ".join(dict.fromkeys(filter(None, f"{plan.label.risk}, {request.risk}".split(", ")))),
    )
    if not keeps:
        label = replace(label, first_name=f"{given.volume}-{request.new_uuid[:8]}", scope="", old_lease_s=0)
    return replace(plan, label=label, keeps_clients=keeps)


def _doubt(old: Label | None, plan: ImportPlan, taken: Sequence[NamedDisk], request: ImportRequest) -> str | None:
    if old is None:
        return "no label shows that it was stopped"
    originals = [disk for disk in taken if disk.label and disk.wwid == disk.former_wwid]
    if originals and old.wanted != "stopped":
        return f"its label says that {old.owner or 'a node'} was serving it"
    rest = set(old.wwids) - {disk.wwid for disk in originals}
    if plan.keeps_clients and (members.is_majority(old, rest) if old.stack == MIRROR else not originals):
        return "it has other LUNs than these, and the same floating IP"
    known = cluster_tag(old.cluster_uuid), request.identity.tag
    if any(Key.parse(key).cluster_tag not in known for disk in taken for key in disk.keys):
        return "a disk has the reservation key of yet another cluster or tool"
    return None
