"""Carries out an administrator's requests to change a volume that this node serves."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from functools import partial
from typing import assert_never

from fencing.errors import FencingError, some
from fs.address.links.parents import names_on
from fs.errors import FsError
from fs.model import PROTECT_DAYS_MAX, interfaces
from fs.rules.syntax import rules_of, table_of
from hactl.errors import HaError, RequestRefused
from hactl.protocol import changes
from hactl.protocol.nodes import refuse_mixed_releases
from hactl.protocol.phases import VolumePhase
from hactl.volume.local import LocalVolume
from hactl.volume.settings import changed_label, lacks_project_quotas, with_settings
from hactl.volume.steps.executor import repair_advice
from hactl.volume.storage.fenced_disk import HandleLost
from hactl.volume.storage.mirror import change_rules
from hactl.volume.upkeep import chores

_log = logging.getLogger(__name__)

STILL_RECLAIMING = "clients are still reclaiming after the last move: try again in a few seconds"


async def change(
    volume: LocalVolume, request: changes.ChangeRequest, note_move: Callable[[], None] = lambda: None
) -> changes.Grown | changes.Cancelled | changes.Compared | None:
    """Raises HaError if the change is refused or fails. `note_move` is called BEFORE settings are written that need
    a move."""
    result: changes.Grown | changes.Cancelled | None = None
    with as_ha_error(request.volume):
        match request:
            case changes.ChangeSettings(replaces=str()):
                await _change_exports(volume, request)
            case changes.ChangeSettings():
                await _change_settings(volume, request, note_move)
            case changes.Grow():
                result = await _grow(volume, request)
            case changes.ChangeLuns():
                await _change_luns(volume, request)
            case changes.TuneMirror():
                await volume.changes.update_label(partial(change_rules.tuned, request))
            case changes.RetryLeg() | changes.ZeroBlocks():
                await volume.changes.repair(request)
            case changes.CancelChange():
                result = await volume.changes.cancel()
                volume.relabel(volume.storage.disk.label or volume.label)
            case changes.CompareLegs():
                return await volume.changes.compare(request.compare)
            case _ as unreachable:
                assert_never(unreachable)
    settings = request.settings() if isinstance(request, changes.ChangeSettings) else {}
    _log.info("volume=%s changed: %s", request.volume, asdict(result) if result else settings)
    volume.node.changed()
    return result


@contextmanager
def as_ha_error(name: str) -> Iterator[None]:
    try:
        yield
    except FsError as error:
        raise HaError(f"volume {error}") from error
    except (FencingError, HandleLost, OSError) as error:
        raise HaError(f"volume {name}: {error}") from error


async def _change_settings(volume: LocalVolume, request: changes.ChangeSettings, note_move: Callable[[], None]) -> None:
    """The settings take effect when a node next takes the volume, since that node makes its service from the label."""
    executor = volume.runtime.executor
    await _refuse_during_restore(volume, request)
    new = with_settings(volume.label, request)  # A refusal must not happen while the label is written.
    is_in_range = 0 <= (request.protect_days or 0) <= PROTECT_DAYS_MAX
    if "protect_days" in request.settings() and not (new.thin and is_in_range):
        raise RequestRefused(
            f"protection needs the snapshot layer, and 0 to {PROTECT_DAYS_MAX} days. Nothing was changed"
        )
    if request.adaptive_protection:
        refuse_mixed_releases(volume.node.other_releases(), "adaptive protection")
    if request.mount_options:
        await executor.on_service(lambda service: service.file_system.allow_options(request.mount_options or ()))
    await _refuse_cut_off(volume, request)
    await _refuse_short_grace(volume, request)
    addresses = interfaces(request.address) if request.address is not None else ()
    parents = names_on(volume.node.config.me, new.interfaces)
    await executor.on_service(lambda service: service.allow(request.clients or (), addresses, parents))
    if request.needs_move:
        note_move()
    changed = partial(changed_label, request)
    volume.relabel(await executor.on_disk(lambda: volume.storage.disk.update(changed, copies=1)))


async def _change_exports(volume: LocalVolume, request: changes.ChangeSettings) -> None:
    """The label is written BEFORE the running server changes, so a failover cannot undo what a client has seen."""
    executor, disk = volume.runtime.executor, volume.storage.disk
    await _refuse_during_restore(volume, request)
    if lacks_project_quotas(volume.label, request) and await executor.on_service(
        lambda service: service.file_system.counts_projects()
    ):
        request = replace(request, mount_options=(*volume.label.mount_options, "prjquota"))
    new = with_settings(volume.label, request)
    await executor.on_service(lambda service: service.allow(rules_of(new.clients, new.exports), ()))
    await executor.on_service(lambda service: service.nfs.exports.check(table_of(new.clients, new.exports)))
    volume.relabel(await executor.on_disk(lambda: disk.note(lambda label: with_settings(label, request))))
    try:
        await executor.change_exports(lambda: volume.label)
    except (FsError, OSError) as error:
        volume.node.changed()
        move = f"`hactl volume move {request.volume}` applies them"
        raise HaError(f"the new exports are stored, but may not be in effect: {error}; {move}") from error
    chores.start_chores(volume)


async def _refuse_during_restore(volume: LocalVolume, request: changes.ChangeSettings) -> None:
    """A script that declares the exports would otherwise let clients in. The restore itself uses `force`."""
    label = volume.label
    if request.force or label.clients or label.exports or not (request.clients or request.exports):
        return
    if await volume.runtime.executor.on_service(lambda service: service.units.awaits_restore()):
        raise RequestRefused(
            f"volume {label.volume} gets its exports when its restore has finished; see `hactl status`. "
            "Nothing was changed"
        )


async def _refuse_cut_off(volume: LocalVolume, request: changes.ChangeSettings) -> None:
    """Clients of an address that is given up would wait for it for ever."""
    if request.address is None or request.force:
        return
    dropped = set(interfaces(volume.label.address)) - set(interfaces(request.address))
    if dropped and volume.runtime.machine.phase is VolumePhase.RECLAIMING:
        raise RequestRefused(STILL_RECLAIMING)
    if clients := await volume.runtime.executor.on_service(lambda service: service.address.clients_of(dropped)):
        raise RequestRefused(
            f"{some(clients)} still use the old address: remount the volume there from the other address, or use "
            "--force. Nothing was changed"
        )


async def _refuse_short_grace(volume: LocalVolume, request: changes.ChangeSettings) -> None:
    """Clients learn another lease from the next server. Until then an idle one renews the lease that it has, and
    finds out that late that it must reclaim."""
    if request.lease_s is None and request.grace_s is None:
        return
    grace_s = volume.label.grace_s if request.grace_s is None else request.grace_s
    if grace_s < volume.label.grace_s and volume.runtime.machine.phase is VolumePhase.RECLAIMING:
        raise RequestRefused(STILL_RECLAIMING)
    lease_s = await volume.runtime.executor.on_service(lambda service: service.nfs.nfsd.lease_s())
    if grace_s < lease_s:
        raise RequestRefused(
            f"clients keep an NFS lease of {lease_s} s until the volume moves, and the grace period must cover it: "
            f"set grace_s = {lease_s} now, and lower it after the move. Nothing was changed"
        )


async def _grow(volume: LocalVolume, request: changes.Grow) -> changes.Grown:
    executor = volume.runtime.executor
    if blocker := volume.changes.growth_blocker(volume.label):
        raise RequestRefused(blocker)
    await _refuse_growth_with_errors(volume)
    await executor.on_snapshots(lambda own: own.refuse_growth(request.snapshot_percent))
    volume.relabel(await volume.changes.grow_luns())
    before, after = await executor.on_long(lambda service: service.file_system.grow(request.snapshot_percent))
    return changes.Grown(bytes_before=before, bytes_after=after)


async def _refuse_growth_with_errors(volume: LocalVolume) -> None:
    """The kernel would answer only "Permission denied", and only after the partitions and labels have changed."""
    usage = await volume.runtime.executor.on_service(lambda service: service.file_system.usage())
    if usage is not None and usage.errors:
        name = volume.label.volume
        raise RequestRefused(
            f"volume {name} cannot grow while ext4 has recorded errors, which a storage outage can also cause: "
            f"{repair_advice(name)}. Nothing was changed"
        )


async def _change_luns(volume: LocalVolume, request: changes.ChangeLuns) -> None:
    if request.joins and not request.witness and not request.leaves and volume.label.stack == "lvm":
        await _refuse_growth_with_errors(volume)
    if label := await volume.changes.begin(request):
        volume.relabel(label)
