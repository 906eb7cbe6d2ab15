"""What joins the LUNs of a volume to the one device that is mounted: nothing, LVM, or an md mirror. Pure.

Rules:
- Assembled only while this node holds the reservation of every LUN: md writes its superblocks when it starts, LVM's
  device keeps the LUNs in use, and neither asks who owns them.
- So nobody else may assemble them. Our volume groups have a system ID that no host has and no autoactivation: plain LVM
  commands and udev leave them alone, ours give that ID. For md, the administrator puts `AUTO -all` into mdadm.conf.
- Commands get the members by name, and never search for others: a copy of a member elsewhere is not used.
- A volume group can keep some of its space free for snapshots (`mount/snapshots.py`). A tag on it says how much, so
  that the volume does not take that when it grows.

Sources: lvmsystemid(7), vgcreate(8) --setautoactivation (since 2.03.12), mdadm.conf(5), mdadm(8).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass

CommandLine = tuple[str, ...]
_COPYING = "-pvmove0"
_ABSENT = "[unknown]"

LVM_VERSION_MIN = (2, 3, 12)
STRIPE_KB = 64
SNAPSHOT_CHUNK_KB = 64
"""What is copied at a time. Smaller ones make a random write cheaper, and a takeover longer: it reads a list of all
that were copied."""
_KEPT = "snapshots="


@dataclass(frozen=True, slots=True, kw_only=True)
class StackKind:
    """`tools` must be installed, `modules` loaded. `copies`: any one member has all the data."""

    about: str
    members_min: int
    tools: tuple[str, ...] = ()
    modules: tuple[str, ...] = ()
    copies: bool = False


_LVM = ("lvm", "dmsetup")
_DM = ("dm_mod", "dm_snapshot")
KINDS = {
    "": StackKind(about="a single LUN, used directly", members_min=1),
    "lvm": StackKind(about="an LVM volume, concatenated", members_min=1, tools=_LVM, modules=_DM),
    "lvm-stripe": StackKind(about="an LVM volume, striped", members_min=2, tools=_LVM, modules=_DM),
    "md": StackKind(about="an md mirror (RAID 1)", members_min=2, tools=("mdadm",), modules=("raid1",), copies=True),
    # Not assembled here: `mount/mirror/_device.py`.
    "mirror": StackKind(
        about="a mirror across two arrays, with --witness",
        members_min=2,
        modules=("raid1", "dm_mirror", "dm_delay", "dm_zero"),
    ),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Stack:
    """`members` are the data partitions in the order of the LUNs' WWIDs, `uuid` is the volume's. `joining` are those of
    them that get data, `leaving` those that give theirs away (`Assembly.settle`). If some leave and none joins, a
    change was cancelled: the data go back to the members that stay."""

    kind: str
    volume: str
    uuid: str
    members: tuple[str, ...]
    joining: tuple[str, ...] = ()
    leaving: tuple[str, ...] = ()

    @classmethod
    def of(cls, kind: str, volume: str, uuid: str, members: tuple[str, ...]) -> Stack:
        """ValueError if the kind is unknown (a label of a newer hactl), or does not go with so many LUNs."""
        if kind not in KINDS:
            known = ", ".join(filter(None, KINDS))
            raise ValueError(f"volume {volume} has LUNs joined by {kind!r}; this version of hactl supports {known}")
        if len(members) < KINDS[kind].members_min or (not kind and len(members) > 1):
            raise ValueError(
                f"volume {volume} has {len(members)} LUNs, joined by {kind or 'nothing'}: this combination is invalid"
            )
        return cls(kind=kind, volume=volume, uuid=uuid, members=members)

    @property
    def lvm(self) -> bool:
        return self.kind.startswith("lvm")

    @property
    def cancelled(self) -> bool:
        return bool(self.leaving) and not self.joining

    @property
    def name(self) -> str:
        """Of the volume group or array. Without dashes, which device-mapper would double."""
        return f"hactl_{self.volume.replace('-', '_')}_{self.uuid.replace('-', '')[:8]}"

    @property
    def device(self) -> str:
        """What is mounted."""
        if self.lvm:
            return f"/dev/mapper/{self.dm_name}"
        return f"/dev/md/{self.name}" if self.kind == "md" else self.members[0]

    @property
    def dm_name(self) -> str:
        return f"{self.name}-data"

    @property
    def copying(self) -> str:
        """What LVM puts below the data while it moves them from one member to another."""
        return f"/dev/mapper/{self.name}{_COPYING}"

    @property
    def system_id(self) -> str:
        """The owner of the volume group, for LVM: not a host, but this volume."""
        return f"hactl-{self.uuid}"

    def create(self, kept_percent: int = 0) -> tuple[CommandLine, ...]:
        """On blank members. Leaves it assembled. `kept_percent` of an LVM volume stay free for snapshots."""
        if self.kind == "md":
            devices = ("--raid-devices", str(len(self.members)), *self.members)
            shape = ("--level", "1", "--metadata", "1.2", "--bitmap", "internal", "--homehost", "any")
            return (("mdadm", "--create", self.device, "--run", "--uuid", _md_uuid(self.uuid), *shape, *devices),)
        if not self.lvm:
            return ()
        striped = ("--stripes", str(len(self.members)), "--stripesize", str(STRIPE_KB)) if self.kind != "lvm" else ()
        wipe = ("--yes", "--wipesignatures", "y")
        return (
            self._lvm("pvcreate", "--yes", "--force", *self.members),
            self._lvm("vgcreate", "--systemid", self.system_id, "--setautoactivation", "n", self.name, *self.members),
            self._lvm(
                "lvcreate", *wipe, *striped, "--extents", f"{100 - kept_percent}%FREE", "--name", "data", self.name
            ),
            *([self.keep_free(kept_percent)] if kept_percent else []),
        )

    def assemble(self, *, insist: bool = False) -> tuple[CommandLine, ...]:
        """Neither LVM nor md starts with fewer members than it had when it ran last, but for one below. LVM would go on
        at once with an interrupted copy, which takes time; `copy` does that later."""
        if self.kind == "md":
            # it is one in whose place a new LUN is, since the old one is gone for good
            run = ("--run",) if insist or len(self.joining) > len(self.leaving) else ()
            return (("mdadm", "--assemble", self.device, *run, "--uuid", _md_uuid(self.uuid), *self.members),)
        return (self._lvm("vgchange", "--activate", "y", "--poll", "n", self.name),) if self.lvm else ()

    def find_group(self) -> CommandLine:
        """The name of the volume group on the members, which is another one if the volume was renamed."""
        return self._lvm("vgs", "--noheadings", "--options", "vg_name")

    def rename_group(self, former: str) -> CommandLine:
        return self._lvm("vgrename", former, self.name)

    def disassemble(self, mapped: Collection[str] = ()) -> tuple[CommandLine, ...]:
        """LVM: without reading or writing the members, which another node may own by now. `mapped`: what device-mapper
        has of the volume. The volume itself goes first: without its snapshots, writes to it would make them wrong. md
        notes a clean stop if it can."""
        if self.kind == "md":
            return (("mdadm", "--stop", self.device),)
        in_order = sorted(
            mapped, key=lambda name: (name.endswith(_COPYING), is_lower(name), name != self.dm_name, name)
        )
        return (("dmsetup", "remove", "--retry", *in_order),) if in_order else ()

    def grow(self) -> tuple[CommandLine, ...]:
        """Has the members' new sizes known. A mirror takes them at once; LVM has to `extend` if it has free extents."""
        if self.kind == "md":
            return (("mdadm", "--grow", self.device, "--size", "max"),)
        return (self._lvm("pvresize", *self.members),) if self.lvm else ()

    def list_group(self) -> CommandLine:
        """For `group_members`."""
        columns = ("--noheadings", "--units", "b", "--nosuffix", "--options", "pv_name,pv_used")
        return self._lvm("pvs", *columns, "--select", f"vg_name={self.name}")

    def take_in(self, member: str) -> CommandLine:
        """A blank one. A mirror gets data there at once if it lacks a member."""
        if not self.lvm:
            return self._manage("--add", member)
        # LVM would skip up to the disk's optimal I/O size, and then have fewer extents than on the member that leaves.
        packed = ("--dataalignment", "1m", "--dataalignmentoffset", "0") if self.leaving else ()
        return self._lvm("vgextend", "--yes", *packed, self.name, member)

    def copy(self, member: str = "") -> CommandLine:
        """LVM: begins to move the data of a member to those that join, or goes on with that after an interruption. It
        does the rest in the background."""
        return self._lvm("pvmove", "--background", "--interval", "1", *([member, *self.joining] if member else ()))

    def copy_status(self) -> CommandLine:
        """For `copied`."""
        return ("dmsetup", "status", self.copying)

    def abort_copy(self) -> CommandLine:
        """LVM: segments that were moved completely stay where they are now."""
        return self._lvm("pvmove", "--abort")

    def list_segments(self) -> CommandLine:
        """For `copy_sources` and `needs_absent`."""
        return self._lvm("lvs", "--all", "--noheadings", "--options", "lv_name,devices", self.name)

    def save_metadata(self, path: str) -> CommandLine:
        """For `needs_absent`."""
        return self._lvm("vgcfgbackup", "--file", path, self.name)

    def restore_metadata(self, path: str) -> CommandLine:
        return self._lvm("vgcfgrestore", "--file", path, self.name)

    def drop_absent(self) -> CommandLine:
        """LVM: removes physical volumes that are not among the members. It refuses if they have data."""
        return self._lvm("vgreduce", "--removemissing", self.name)

    def replace(self, member: str) -> CommandLine:
        """A mirror copies to a spare, and uses `member` until that is done."""
        return self._manage("--replace", member)

    def fail(self, member: str) -> CommandLine:
        """A mirror stops writing to it."""
        return self._manage("--fail", member)

    def drop(self, member: str) -> CommandLine:
        """One without data."""
        return self._lvm("vgreduce", self.name, member) if self.lvm else self._manage("--remove", member)

    def list_volumes(self) -> CommandLine:
        """Of the volume group: `mount/snapshots.py` reads it."""
        options = "lv_name,lv_size,snap_percent,vg_size,vg_free,vg_extent_size,vg_tags"
        form = ("--noheadings", "--nosuffix", "--units", "b", "--separator", "/")
        return self._lvm("lvs", *form, "--options", options, self.name)

    def extend(self, extents: int | None) -> CommandLine:
        """None: by all that its stripes can use."""
        return self._lvm("lvextend", "--extents", f"+{extents or '100%FREE'}", f"{self.name}/data")

    def keep_free(self, percent: int, before: int = 0) -> CommandLine:
        """From now on, for snapshots."""
        former = ("--deltag", f"{_KEPT}{before}") if before else ()
        new = ("--addtag", f"{_KEPT}{percent}") if percent else ()
        return self._lvm("vgchange", *former, *new, self.name)

    def make_snapshot(self, name: str, extents: int) -> CommandLine:
        """Its file system is frozen for that by device-mapper."""
        shape = ("--permission", "r", "--chunksize", f"{SNAPSHOT_CHUNK_KB}k", "--extents", str(extents))
        return self._lvm("lvcreate", "--yes", "--snapshot", *shape, "--name", name, f"{self.name}/data")

    def remove_snapshots(self, names: Iterable[str]) -> CommandLine:
        return self._lvm("lvremove", "--yes", *(f"{self.name}/{name}" for name in names))

    def remove_unfinished(self, name: str) -> CommandLine:
        """Not if it is a snapshot by now: LVM looks when it has locked the volume group."""
        return self._lvm("lvremove", "--yes", "--select", f'lv_name="{name}" && origin=""', self.name)

    def rejoin(self, member: str) -> CommandLine:
        """Returns a member to a mirror that ran without it; the bitmap shows what it missed."""
        return self._manage("--re-add", member)

    def _manage(self, *words: str) -> CommandLine:
        return ("mdadm", "--manage", self.device, *words)

    def _lvm(self, command: str, *words: str) -> CommandLine:
        # The command acts as the host with that system ID: extra_system_ids has no effect on a host that has none.
        # dmeventd (monitoring) would keep the members open.
        config = (
            f'global/system_id_source="lvmlocal" local/system_id="{self.system_id}" '
            "activation/monitoring=0 backup/backup=0 backup/archive=0 global/use_lvmpolld=0"
        )
        return ("lvm", command, "--config", config, "--devices", ",".join(self.members), *words)


def _md_uuid(uuid: str) -> str:
    digits = uuid.replace("-", "")
    return ":".join(digits[at : at + 8] for at in range(0, 32, 8))


def is_lower(name: str) -> bool:
    """Of device-mapper's names for a volume with snapshots: is it one of those that others are on?"""
    return name.endswith(("-real", "-cow"))


def kept_percent(tags: str) -> int:
    """How much of a volume group is kept free for snapshots."""
    found = re.search(rf"{_KEPT}(\d+)", tags)
    return int(found[1]) if found else 0


def lvm_version(text: str) -> tuple[int, ...]:
    """From the output of `lvm version`; () if it is not there."""
    found = re.search(r"LVM version:\s+(\d+)\.(\d+)\.(\d+)", text)
    return tuple(int(part) for part in found.groups()) if found else ()


def group_members(listed: str) -> dict[str, int]:
    """The members of a volume group, and how many bytes of each are used."""
    return {member: int(used) for member, used in (line.split() for line in listed.splitlines() if line.strip())}


def copied(status: str) -> tuple[int, int] | None:
    """Of a dm mirror: how many of its regions are equal, and how many there are. None if the device is no mirror, as
    at the end of a copy."""
    found = re.search(r"\s(\d+)/([1-9]\d*)\s", status)
    return (int(found[1]), int(found[2])) if found else None


def copy_sources(segments: str) -> set[str]:
    """The members from which LVM is moving data."""
    return set(re.findall(r"^\s*\[pvmove\d+\]\s+([^(\s]+)\(", segments, re.MULTILINE))


def needs_absent(segments: str, metadata: str) -> bool:
    """Does a physical volume that LVM cannot find have the only copy of some data? The target of a move has none until
    a segment is complete."""
    in_place = [line for line in segments.splitlines() if not line.lstrip().startswith("[pvmove")]
    moved = re.search(r"extents_moved = [1-9]", metadata) is not None
    return moved or any(_ABSENT in text for text in (*in_place, *copy_sources(segments)))


def events(examined: str) -> int:
    """The event count of a mirror's member in `mdadm --examine`; 0 unless it is a complete member."""
    found = re.search(r"Events : (\d+)", examined)
    complete = "Device Role : Active device" in examined and "Recovery Offset" not in examined
    return int(found[1]) if found and complete else 0


def assembles_by_itself(conf: str) -> bool:
    """Would udev (mdadm --incremental) assemble an array that this mdadm.conf does not name?

    Not if the first AUTO line is `AUTO -all`: in that line the first word that matches decides.
    """
    for line in conf.splitlines():
        words = line.split("#")[0].lower().split()
        if words and words[0] == "auto":
            return words[1:] != ["-all"]
    return True


def ran_without_others(examined: str) -> bool:
    """Does a mirror's member say, in `mdadm --examine`, that it has what the others lack?"""
    found = re.search(r"Array State : ([A.R]+)", examined)
    return found is not None and "." in found[1]


def rejoinable(detail: str, members: tuple[str, ...]) -> tuple[str, ...]:
    """Members that are missing from a mirror or failed in it, from `mdadm --detail --export`."""
    states: dict[str, str] = {}
    names: dict[str, str] = {}
    for line in detail.splitlines():
        key, _, value = line.partition("=")
        found = re.fullmatch(r"MD_DEVICE_(.+)_(ROLE|DEV)", key)
        if found:
            (states if found[2] == "ROLE" else names)[found[1]] = value
    active = {names[each] for each, role in states.items() if each in names and role.isdigit()}
    return tuple(member for member in members if member not in active)
