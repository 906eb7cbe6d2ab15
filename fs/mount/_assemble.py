"""Assembles and disassembles what joins a volume's LUNs (`fs/stack.py`), with LVM's and mdadm's own tools."""

from __future__ import annotations

import os
import tempfile
import time
from pathlib import Path

from fs import stack as stacks
from fs.errors import Busy, FsError, NotConfirmed, NotPossible
from fs.kernel._device import busy, device_number, ensure_partition, is_free, kernel_name, mapped, mirror
from fs.kernel._io_stats import io_done
from fs.kernel._tools import installed, load_modules, run
from fs.mount import _udev, snapshots
from fs.mount.lvm._activate import activate
from fs.mount.lvm.metadata import without_move
from fs.mount.snapshots import Group
from fs.stack import KINDS, Stack

_MDADM_CONF = ("/etc/mdadm.conf", "/etc/mdadm/mdadm.conf", "/etc/mdadm.conf.d/*.conf", "/etc/mdadm/mdadm.conf.d/*.conf")
_BUSY_WITHIN_S = 1.0
_LINKED_WITHIN_S = 2 * _udev.PAUSE_MAX_S
_POLL_S = 0.05


def md_superblock(volume: str, member: str) -> str:
    return run(volume, "mdadm", "--examine", member)


class Assembly:
    """The stack of one volume on this node."""

    def __init__(self, stack: Stack, kept_percent: int = 0) -> None:
        """`kept_percent` of a new one stay free for snapshots."""
        self.stack = stack
        self._kept_percent = kept_percent
        self._ready = not stack.kind

    def assembled(self) -> bool:
        """Always, if there is nothing to assemble. The link to a logical volume is no proof: see `_remove_link`."""
        if self.stack.kind and device_number(self.stack.device) is None:
            return False
        return not self.stack.lvm or self.stack.dm_name in self._there()

    def prepare(self) -> None:
        """Long before a takeover: checks the tools, loads modules, and makes sure that udev would not assemble it."""
        if self._ready:
            return
        kind, volume = KINDS[self.stack.kind], self.stack.volume
        missing = [tool for tool in kind.tools if not installed(tool)]
        if missing:
            raise NotPossible(volume, f"its disks need {missing[0]}, which is not installed", "install lvm2 or mdadm")
        if self.stack.lvm:
            _check_lvm(volume)
        elif kind.copies and stacks.assembles_by_itself(_mdadm_conf()):
            raise NotPossible(
                volume,
                "mdadm.conf on this node lets udev assemble any mirror that it sees, even one that another node uses",
                "add the line `AUTO -all` to it, and an ARRAY line for each array of this node",
            )
        if self.stack.kind == "md":  # mdadm waits for udev, and the leader would take that for a hung start.
            _udev.needed.set()
        load_modules(volume, kind.modules)
        self._ready = True

    def create(self) -> str:
        """On blank members that the caller owns. Returns the device that joins them."""
        for command in self.stack.create(self._kept_percent):
            run(self.stack.volume, *command)
        self._await_link()
        return self.stack.device

    def assemble(self) -> str:
        """The caller holds the reservation of every member. Returns a note, or ""."""
        if not self.stack.kind:
            return ""
        if self.assembled():
            return "was assembled"
        self.prepare()
        for member in self.stack.members:
            ensure_partition(member)
        if used := self._used_member():  # whoever assembled it may have written to it, or will
            raise Busy(self.stack.volume, used, "find out what assembled it (see lsblk), and deactivate that device")
        detour = ""
        if self.stack.lvm:
            detour = self._activate_group()
        else:
            self._assemble()
        if not self.assembled():
            raise FsError(
                self.stack.volume,
                f"{self.stack.device} did not appear after its disks were assembled",
                "see the kernel log (dmesg), and `lvm pvs` or `mdadm --examine` of its partitions",
            )
        note = f"{KINDS[self.stack.kind].about} assembled{detour}"
        return note + self._rejoin() if KINDS[self.stack.kind].copies else note

    def _activate_group(self) -> str:
        """Returns a note if that needed LVM's own tools, as it does after a rename or during a move of data."""
        self._remove_link()
        try:
            activate(self.stack)
            return ""
        except (OSError, ValueError) as error:
            detour = f" by LVM's tools ({error})"
        self._disassemble()
        try:
            self._assemble()
        except FsError:
            if not self.rename_group():
                raise
            self._assemble()
        return detour

    def _assemble(self) -> None:
        """The kernel reads the whole exception table of each LVM snapshot, which can take many minutes."""
        volume, next_action = self.stack.volume, "see also the kernel log (dmesg)"
        if self.stack.lvm:
            next_action += (
                f". If a snapshot is the cause, run `hactl volume stop {volume}`, "
                f"`hactl volume snapshot list {volume}` and `hactl volume snapshot remove {volume} NAME`"
            )
        for command in self.stack.assemble():
            run(volume, *command, next_action=next_action, progress=lambda: io_done(self.stack.members))
        self._await_link()

    def _await_link(self) -> None:
        """LVM waits for udev, but mdadm gives up after about 4 s. A pause from before `prepare` can last longer."""
        deadline = time.monotonic() + _LINKED_WITHIN_S
        while self.stack.kind == "md" and not self.assembled() and time.monotonic() < deadline:
            time.sleep(_POLL_S)

    def rename_group(self) -> bool:
        """False if the volume group has the volume's name already."""
        former = run(self.stack.volume, *self.stack.find_group()).strip()
        if former in ("", self.stack.name):
            return False
        run(self.stack.volume, *self.stack.rename_group(former))
        return True

    def inactive_snapshots(self) -> list[snapshots.Snapshot]:
        """The volume must be stopped."""
        return snapshots.inactive(run(self.stack.volume, *self.stack.list_volumes()))

    def remove_snapshot(self, name: str) -> None:
        run(self.stack.volume, *self.stack.remove_snapshots([name]))

    def grow(self, kept_percent: int | None = None) -> None:
        """What joins the members takes all of them, while it is used, but for the space that is kept for snapshots: so
        many percent from now on, if that is given."""
        for command in self.stack.grow():
            run(self.stack.volume, *command)
        if not self.stack.lvm:
            return
        group = self._group()
        if kept_percent not in (None, group.kept_percent):
            run(self.stack.volume, *self.stack.keep_free(kept_percent, group.kept_percent))
            group = self._group()
        if group.extents_to_take:
            run(self.stack.volume, *self.stack.extend(group.extents_to_take if group.kept_percent else None))

    def _group(self) -> Group:
        return snapshots.parse(run(self.stack.volume, *self.stack.list_volumes()))

    def settle(self) -> str:
        """Have the data of the members that leave copied to those that join, while all are used. Returns how far that
        is, or "" when it is done. To be called again until then: what LVM or md say of their members decides what comes
        next, so it does not matter who began."""
        return self._settle_group() if self.stack.lvm else self._settle_mirror()

    def _settle_group(self) -> str:
        volume, stack = self.stack.volume, self.stack
        used = stacks.group_members(run(volume, *stack.list_group()))
        for member in stack.joining:
            if member not in used:
                run(volume, *stack.take_in(member))
        copying = device_number(stack.copying) is not None
        if copying and stack.cancelled and stacks.copy_sources(run(volume, *stack.list_segments())) - {*stack.leaving}:
            run(volume, *stack.abort_copy())
            return "stopped copying"
        busy = [member for member in stack.leaving if used.get(member)]
        if busy:
            if not copying:
                run(volume, *stack.copy(busy[0]))
                return "started copying"
            done, total = stacks.copied(run(volume, *stack.copy_status())) or (1, 1)
            if done == total:
                run(volume, *stack.copy())
            return f"{100 * done // total} % copied"
        for member in stack.leaving:
            if member in used:
                run(volume, *stack.drop(member))
        return ""

    def _settle_mirror(self) -> str:
        volume, stack, states = self.stack.volume, self.stack, self._member_states()
        lacking = [member for member in stack.members if not _synced(states[member])]
        needed = [old for old in stack.leaving if old not in lacking]
        # A member that leaves keeps its slot until all that stay are complete, whether they are new or not.
        targets = [new for new in stack.joining if new in lacking] or (lacking if needed else [])
        if targets:
            return self._fill(targets, needed, states)
        for old in stack.leaving:
            if states[old] and "faulty" not in states[old] and old in lacking:
                run(volume, *stack.fail(old))
                return "stopped copying"  # md needs a moment until it lets go of the member
            if states[old]:
                run(volume, *stack.drop(old))
        for member in set(stack.members) - set(stack.leaving):
            if "want_replacement" in states[member]:  # the next spare would take its place
                _set_state(stack.device, member, "-want_replacement")
        return ""

    def _fill(self, targets: list[str], needed: list[str], states: dict[str, set[str]]) -> str:
        """One step of md's copy to `targets`. They get empty slots, and those of `needed`."""
        volume, stack = self.stack.volume, self.stack
        cancel = f"run `hactl volume cancel-change {volume}`"
        for target in targets:
            if "faulty" in states[target]:
                if target in stack.joining:
                    raise FsError(
                        volume, f"md has marked {target} as faulty", f"see the kernel log (dmesg), and {cancel}"
                    )
                run(volume, *stack.drop(target))
            if "faulty" in states[target] or not states[target]:
                run(volume, *stack.take_in(target))
                return "started copying"
        for old in needed:
            if "want_replacement" not in states[old]:
                run(volume, *stack.replace(old))
                return "started copying"
        if not stack.leaving and not mirror(stack.device)[1] and not _synced(self._member_states()[targets[0]]):
            raise FsError(volume, f"the mirror is complete without {targets[0]}", cancel)
        return _progress(stack.device)

    def _member_states(self) -> dict[str, set[str]]:
        """The set is empty for a member that md does not have."""
        states = _states(self.stack.device)
        return {member: states.get(kernel_name(member), set()) for member in self.stack.members}

    def withdrawable(self) -> tuple[str, ...]:
        """The joining members that can leave again. NotPossible if the change cannot be cancelled. Changes nothing."""
        volume, stack = self.stack.volume, self.stack
        finish = "let the change finish; `hactl volume replace-lun` can move the data afterwards"
        if stack.lvm:
            used = stacks.group_members(run(volume, *stack.list_group()))
            if any(old not in used for old in stack.leaving):
                raise NotPossible(
                    volume, "its data is already on the new LUN, and LVM has released the old one", finish
                )
            if not stack.leaving and any(used.get(new) for new in stack.joining):
                raise NotPossible(volume, "it was already extended onto the new LUN, and cannot shrink", finish)
            return stack.joining
        states = self._member_states()
        unused = tuple(new for new in stack.joining if not _synced(states[new]))
        if not unused:
            raise NotPossible(volume, "the new LUN is already a complete member of its mirror", finish)
        if len(stack.members) - len(unused) < sum(mirror(stack.device)):
            other = "if the new LUN is unsuitable, replace it with `hactl volume replace-lun`"
            raise NotPossible(volume, "the new LUN replaces one that is missing", other)
        return unused

    def drop_absent(self) -> None:
        """Make LVM or md forget the devices that are not among the members. The caller holds the reservation of every
        member, and nothing is assembled. NotPossible if LVM has data on such a device: nothing was changed then."""
        volume, stack = self.stack.volume, self.stack
        self.prepare()
        try:
            if stack.lvm:
                self.rename_group()
                self._undo_move()
                run(volume, *stack.drop_absent())
            else:
                for command in stack.assemble(insist=True):
                    run(volume, *command)
                self._await_link()
                _rewrite_first_block(stack.device)
        finally:
            self.disassemble()

    def _undo_move(self) -> None:
        volume, stack = self.stack.volume, self.stack
        again = "make that LUN available, start the volume, and cancel the change while the volume is served"
        with tempfile.TemporaryDirectory() as directory:
            saved = Path(directory, "metadata")
            run(volume, *stack.save_metadata(str(saved)))
            if stacks.needs_absent(run(volume, *stack.list_segments()), saved.read_text()):
                raise NotPossible(volume, "some of its data is only on the new LUN", again)
            try:
                restored = without_move(saved.read_text())
            except ValueError as error:
                raise NotPossible(volume, f"the move to the new LUN cannot be undone: {error}", again) from error
            if restored is not None:
                saved.write_text(restored)
                run(volume, *stack.restore_metadata(str(saved)))

    def disassemble(self) -> None:
        """Afterwards no member is in use on this node."""
        if not self.stack.kind:
            return
        self._disassemble()
        if used := self._used_member():
            raise NotConfirmed(self.stack.volume, used, "deactivate that device (see lsblk), or reboot this node")

    def _disassemble(self) -> None:
        """Tries again for a moment: the kernel releases a device a little after its unmount."""
        deadline = time.monotonic() + _BUSY_WITHIN_S
        while there := self._there():
            try:
                for command in self.stack.disassemble(there):
                    run(self.stack.volume, *command)
                break
            except FsError as error:
                if self._there() and time.monotonic() > deadline:
                    if is_free(self.stack.device) is False:
                        raise busy(self.stack.volume, self.stack.device, Path("/srv") / self.stack.volume) from error
                    raise
            time.sleep(_POLL_S)
        if self.stack.lvm:
            self._remove_link()

    def _remove_link(self) -> None:
        """udev leaves the link if the logical volume was removed before udev had seen it. The link would then lead to
        the next device that gets the same number."""
        Path(self.stack.device).unlink(missing_ok=True)

    def _there(self) -> tuple[str, ...]:
        """What has to go: of an LVM volume all that device-mapper has of it and its snapshots."""
        if self.stack.lvm:
            return tuple(mapped(f"{self.stack.name}-"))
        return (self.stack.device,) if self.assembled() else ()

    def _used_member(self) -> str:
        """Says which member is in use by what, or ""."""
        used = [f"{each} is in use by {_users(each)}" for each in self.stack.members if is_free(each) is False]
        return used[0] if used else ""

    def _rejoin(self) -> str:
        """A mirror that ran without a member takes it back. Returns a note on that."""
        detail = run(self.stack.volume, "mdadm", "--detail", "--export", self.stack.device)
        moving = {*self.stack.joining, *self.stack.leaving}  # `settle` cares for these
        members = tuple(member for member in self.stack.members if member not in moving)
        absent, failed = stacks.rejoinable(detail, members), []
        for member in absent:
            try:
                run(self.stack.volume, *self.stack.rejoin(member))
            except FsError:
                failed.append(member)
        if failed:
            return f"; DEGRADED: without {', '.join(failed)}"
        return f"; {', '.join(absent)} added again and resynchronizing" if absent else ""


def _check_lvm(volume: str) -> None:
    version = stacks.lvm_version(run(volume, "lvm", "version"))
    if version and version < stacks.LVM_VERSION_MIN:
        least = ".".join(map(str, stacks.LVM_VERSION_MIN))
        raise NotPossible(volume, f"LVM {'.'.join(map(str, version))} is too old", f"install lvm2 {least} or newer")


def _mdadm_conf() -> str:
    paths = [path for pattern in _MDADM_CONF for path in sorted(Path("/").glob(pattern.lstrip("/")))]
    return "\n".join(path.read_text(errors="replace") for path in paths)


def _states(array: str) -> dict[str, set[str]]:
    """What md says of each member: `in_sync`, `spare`, `faulty`, `replacement` and so on (admin-guide/md.rst)."""
    folders = (Path("/sys/class/block") / kernel_name(array) / "md").glob("dev-*")
    return {each.name.removeprefix("dev-"): set((each / "state").read_text().strip().split(",")) for each in folders}


def _synced(state: set[str]) -> bool:
    """Does a member have all data, and a slot of its own?"""
    return "in_sync" in state and not state & {"faulty", "replacement"}


def _set_state(array: str, member: str, word: str) -> None:
    (Path("/sys/class/block") / kernel_name(array) / f"md/dev-{kernel_name(member)}/state").write_text(word)


def _rewrite_first_block(array: str) -> None:
    """md records which members it has only when the array is written. Until then it would not start with fewer."""
    with open(array, "r+b", buffering=0) as device:
        os.pwrite(device.fileno(), device.read(4096), 0)
        os.fsync(device.fileno())


def _progress(array: str) -> str:
    done, _, total = (Path("/sys/class/block") / kernel_name(array) / "md/sync_completed").read_text().partition("/")
    return f"{100 * int(done) // int(total)} % copied" if total else "started copying"


def _users(member: str) -> str:
    holders = (Path("/sys/class/block") / kernel_name(member)).glob("holders/*")
    return ", ".join(sorted(each.name for each in holders)) or "the kernel"
