"""Restores a whole volume. It takes the exports away first, and gives them back last.

The label has no exports in between, so clients stay out after an interruption or a failover. The label also gets a new
handle generation, so no earlier mount can write into the restored files.
"""

from __future__ import annotations

import io
import os
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass, replace
from pathlib import Path

import click

from fencing.label import Label
from fs._units import Units
from fs.shared._libc import Descriptor
from hactl.backup.description import SavedSettings
from hactl.backup.programs import BackupPrograms
from hactl.backup.progress import SRV
from hactl.backup.restore import checks
from hactl.backup.restore.choice import ChosenBackup
from hactl.backup.restore.contents import RestoreState, lack_of_space, replace_contents
from hactl.backup.restore.staging import StagingArea, size_text
from hactl.backup.settings import BackupSettings
from hactl.cli.client import progress
from hactl.cli.options import warn
from hactl.cli.volume.change import READ_BACK_S, set_volume, volume_move, wait_for_volume
from hactl.cli.volume.offline import find_stopped
from hactl.cli.volume.show import look
from hactl.cli.volume.start_stop import volume_start, volume_stop
from hactl.config.settings import load
from hactl.errors import RequestRefused
from hactl.local_disks.commands.privacy import require_private_settings
from hactl.protocol.client import call
from hactl.protocol.nodes import GetOtherReleases, refuse_mixed_releases
from hactl.protocol.status import VolumeState
from hactl.protocol.volumes import RescanDisks
from hactl.snapshots.commands.layer import snapshot_enable
from hactl.volume.handles import new_generation
from hactl.volume.offline.disks import NoDisksSeen, seen_luns
from hactl.volume.settings import has_address
from hactl.volume.steps.departure import UNITS_S

_READY_S = 120.0


@contextmanager
def served_root(volume: str) -> Iterator[int]:
    """Opens the root of a volume. hactld ends this process when the volume leaves."""
    with Descriptor(os.open(SRV / volume, os.O_RDONLY | os.O_DIRECTORY)) as root:
        if os.fstat(root).st_dev == SRV.stat().st_dev:
            raise RequestRefused(f"volume {volume} is not mounted on this node, or it was adopted")
        yield root


def label_here(volume: str, config: Path) -> Label:
    """Raises RequestRefused unless this node may serve the volume."""
    state, found = look(volume)
    try:
        label = seen_luns(volume, load(config))[0].label if found.is_meant_for(state.me) else None
    except NoDisksSeen:
        label = None
    if label is None:
        other = found.server or next(iter(found.ready), "a node that can")
        raise RequestRefused(f"this node cannot serve volume {volume}; run this on {other}. Nothing was changed")
    if label.data_wwids:
        raise RequestRefused(f"volume {volume} was adopted; restore into a new volume. Nothing was changed")
    return label


@dataclass(slots=True, kw_only=True)
class VolumeRestore:
    """The methods raise HaError, FsError, FencingError or OSError."""

    name: str
    config: Path
    label: Label
    accept_risk: bool

    def plan(self, chosen: ChosenBackup) -> list[str]:
        """Returns the steps. It refuses all that it can foresee, and changes nothing."""
        refuse_mixed_releases({node: known for node, known in call(GetOtherReleases()).items() if known}, "a restore")
        volume = wait_for_volume(self.name, lambda now: now.is_served or now.state == VolumeState.STOPPED, _READY_S)
        wanted = self._wanted(chosen, self._earlier() or SavedSettings.of(volume, self.label.fstype))
        steps = self._steps(wanted)
        require_private_settings(volume, steps.exports)
        if space := volume.space:  # Without exports, the files may be those of an interrupted restore.
            reusable = 0 if volume.clients or volume.exports else space.files_bytes
            if shortage := lack_of_space(chosen, space.free_bytes + reusable):
                raise RequestRefused(f"{shortage}. Nothing was changed")
        warn(*self._differences(chosen, wanted, steps))
        used = f" ({size_text(space.files_bytes)})" if space else ""
        exports = [f"  {line}" for line in wanted.exports.splitlines() if not line.startswith("#")]
        return [
            f"volume {self.name} restarts on this node without exports and services",
            *["it gets the snapshot layer, which cannot be undone"] * self._needs_layer(wanted),
            f"ALL ITS FILES{used} are replaced by those of {chosen}",
            *chosen.lacks(),
            f"it gets {'the saved settings and quota limits, and ' * bool(chosen.description)}these exports:"
            if exports
            else "it has no exports afterwards",
            *exports,
            'clients that have it mounted get the error "Stale file handle", and must mount it again',
        ]

    def _differences(self, chosen: ChosenBackup, wanted: SavedSettings, steps: checks.SettingSteps) -> Iterator[str]:
        """Describes what will not be as it was."""
        if chosen.description is None:
            yield "without a description of the volume, its settings, quota limits and chattr flags are not restored"
        elif not has_address(self.label.address, wanted.address):
            yield f"the volume had the address {wanted.address}, and keeps its present one, {self.label.address}"
        yield from (f"{self.label.fstype} lacks the mount option {option}" for option in steps.dropped_options)
        if wanted.snapshot_schedule is not None and steps.snapshots is None:
            yield "the snapshot schedule is not restored, because the volume has classic LVM snapshots"
        elif steps.snapshots and wanted.adaptive_protection and not steps.snapshots.adaptive_protection:
            yield "the snapshots keep their present protection, because a node has not reported its release"

    def run(self, chosen: ChosenBackup) -> None:
        before = SavedSettings.of(volume := look(self.name)[1], self.label.fstype)
        if volume.is_served:
            before = self._mark(before).before
        self._close(self._wanted(chosen, before), new_generation())
        state = self._mark(before)
        wanted = self._wanted(chosen, state.before)
        Units(self.name).stop(UNITS_S)  # They have started if the volume was stopped before.
        with served_root(self.name) as root:
            progress(f"restoring the files of {chosen}")
            area = StagingArea(root=root, fstype=self.label.fstype, programs=chosen.programs)
            with area.reporting():
                replace_contents(area, chosen, state, checks.exports_of(wanted))
        self._open(wanted)

    def state_to_cancel(self) -> RestoreState | None:
        """Returns None if no restore is unfinished."""
        state, volume = look(self.name)
        if volume.server != state.me or not volume.is_served:
            how = f"run this on {volume.server}" if volume.server else f"run `hactl volume start {self.name}` first"
            raise RequestRefused(f"this node does not serve volume {self.name}; {how}. Nothing was changed")
        with served_root(self.name) as root:
            found = RestoreState.read(root)
        if found and not found.has_old_files:
            raise RequestRefused("the earlier files are already gone, so repeat the restore. Nothing was changed")
        return found

    def cancel(self, state: RestoreState) -> None:
        self._close(state.before, 0)
        with served_root(self.name) as root:
            StagingArea(root=root, fstype=self.label.fstype, programs=BackupPrograms.of(BackupSettings())).discard()
        self._open(state.before)

    def _earlier(self) -> SavedSettings | None:
        """Returns the settings before an interrupted restore, if this node can read them."""
        if not os.path.ismount(SRV / self.name):
            return None
        with served_root(self.name) as root:
            return state.before if (state := RestoreState.read(root)) else None

    def _wanted(self, chosen: ChosenBackup, before: SavedSettings) -> SavedSettings:
        """What the backup lacks stays as it was."""
        if chosen.description is None:
            return checks.with_exports_file(before, chosen.exports_file) if chosen.exports_file else before
        if (saved := chosen.description.settings).snapshot_schedule is None:
            return replace(saved, snapshot_schedule=before.snapshot_schedule)
        return saved

    def _needs_layer(self, wanted: SavedSettings) -> bool:
        return wanted.snapshot_schedule is not None and not self.label.thin and not self.label.snapshots

    def _steps(self, wanted: SavedSettings) -> checks.SettingSteps:
        label = replace(self.label, thin=self.label.thin or self._needs_layer(wanted))
        if call(GetOtherReleases()):  # The primary would refuse this setting.
            wanted = replace(wanted, adaptive_protection=False)
        return checks.setting_steps(wanted, label, accept_risk=self.accept_risk)

    def _mark(self, before: SavedSettings) -> RestoreState:
        self._bring_here()
        with served_root(self.name) as root:
            return RestoreState.read(root) or RestoreState(before=before).write(root)

    def _bring_here(self) -> None:
        state, volume = look(self.name)
        if volume.server != state.me:
            wait_for_volume(self.name, lambda now: now.is_served and state.me in (now.server, *now.ready), _READY_S)
            _invoke(volume_move, self.name, state.me, "--force", "--now")

    def _close(self, wanted: SavedSettings, generation: int) -> None:
        closing = self._steps(wanted).closing
        progress(f"restarting volume {self.name} without exports")
        _invoke(volume_stop, self.name)
        find_stopped(self.name, self.config).change(closing)
        if self._needs_layer(wanted):
            _invoke(snapshot_enable, self.name, "--config", str(self.config))
        stopped = find_stopped(self.name, self.config)
        stopped.relabel(lambda label: replace(label.with_generation(generation), snapshot_schedule=""))
        call(RescanDisks(volume=self.name, after="volume backup restore"))
        _invoke(volume_start, self.name)
        self._bring_here()

    def _open(self, wanted: SavedSettings) -> None:
        """The schedule comes last, so that no snapshot has the state of the restore."""
        steps, me = self._steps(wanted), look(self.name)[0].me
        progress("applying the exports")
        with served_root(self.name) as root:
            set_volume(me, steps.exports)
            if steps.snapshots:
                set_volume(me, steps.snapshots)
            RestoreState.remove(root)
        Units(self.name).start()
        exports = steps.exports.clients, steps.exports.exports
        wait_for_volume(self.name, lambda now: now.is_served and (now.clients, now.exports) == exports, READ_BACK_S)


def _invoke(command: click.Command, *words: str) -> None:
    """Runs another command of `hactl volume`. Its progress is shown, and its result is not."""
    parent = click.get_current_context()
    with command.make_context(command.name, list(words), parent=parent) as context, redirect_stdout(io.StringIO()):
        command.invoke(context)
