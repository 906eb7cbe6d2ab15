"""Builds the objects of one volume on this node, and connects them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from dataclasses import fields, replace
from functools import partial

from fencing.devices._disk import open_lun
from fencing.label import ADOPTED, MIRROR, Label
from fencing.port import Lun
from fencing.settings import PLACEMENT, ServingSettings
from fs._service import VolumeService
from fs.address.links.parents import names_on
from hactl.background import JobOwner
from hactl.cluster.messages import OrderNumber
from hactl.config.local_disks import is_local
from hactl.volume.changes.adopted import AdoptedChanges
from hactl.volume.changes.interface import LunChanges
from hactl.volume.changes.lun_set import LunSetChanges
from hactl.volume.changes.mirror import MirrorChanges
from hactl.volume.health.link_watch import LinkWatch
from hactl.volume.health.monitor import HealthMonitor
from hactl.volume.local import LocalVolume, NodeContext
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.machine import Volume
from hactl.volume.steps.executor import Executor
from hactl.volume.storage._write_cache import always_flush
from hactl.volume.storage.adopted import AdoptedDisk, AdoptedStorage, mapping_of
from hactl.volume.storage.fenced_disk import FencedDisk
from hactl.volume.storage.interface import VolumeStorage
from hactl.volume.storage.io_timeouts import disk_slack_ms
from hactl.volume.storage.mirror.disk import MirroredDisk, MirrorStorage, device_of
from hactl.volume.storage.sets import LunSet
from hactl.volume.timeline import Timeline


def make_volume(
    node: NodeContext, luns: LunSet, order: OrderNumber, renamed: Callable[[LocalVolume, Label], None]
) -> LocalVolume:
    """Returns a volume in the phase `standby` that follows `order`. No disk is opened, and no task is started."""
    label = luns.label


    def changed() -> None:
        volume.monitor.follow_phase()
        node.stepped(volume)

    storage, changes = _make_storage(node, luns, known=lambda: volume.label, machine=lambda: volume.runtime.machine)
    runtime = VolumeRuntime(
        machine=Volume(
            name=label.volume,
            order=order,
            fence_early_ms=node.config.cluster.timing.fence_early_ms,
            disk_slack_ms=disk_slack_ms(label, node.config.cluster.timing),
        ),
        executor=changes.executor,
        background=node.background,
        changed=changed,
        finished=node.finished,
        turns=node.turns,
        handle=lambda: volume.key_and_epoch(),
        forbid=lambda _, step: node.forbid(volume.label.volume, step),
    )
    links = LinkWatch(
        runtime=runtime,
        others=lambda: node.other_links(volume.label.volume),
        link_count=node.link_count,
        started=lambda: volume.label.wanted == "started",
    )
    volume: LocalVolume = LocalVolume(
        node=node,
        label=label,
        storage=storage,
        changes=changes,
        runtime=runtime,
        monitor=HealthMonitor(runtime, links, node.batch),
        jobs=JobOwner(node.background),
        renamed=renamed,
        claims={label.volume_uuid: luns.identify()},
        checked_s=node.clock.monotonic_s(),
    )
    return volume


def _make_storage(
    node: NodeContext, luns: LunSet, *, known: Callable[[], Label], machine: Callable[[], Volume]
) -> tuple[VolumeStorage, LunChanges]:
    """Chooses the classes for the volume's kind of storage. `known` returns the volume's label."""
    name, mirror = luns.label.volume, device_of(luns.label)
    make_disk: Callable[..., FencedDisk] = FencedDisk
    make_storage: type[VolumeStorage] = VolumeStorage
    make_changes: type[LunChanges] = LunSetChanges
    if luns.label.stack == ADOPTED:
        make_disk = partial(AdoptedDisk, device=mapping_of(luns.label))
        make_storage, make_changes = AdoptedStorage, AdoptedChanges
    elif luns.label.stack == MIRROR or mirror.assembled():  # A last leg is served as a mirror until the volume moves.
        site = node.config.domains.get(node.config.me, "")
        make_disk = partial(
            MirroredDisk,
            device=mirror,
            known=known,
            listed=lambda: node.devices,
            open=_open,
            site=site,
            is_own=node.is_own_disk,
            await_abandoned=node.await_closed_sessions,
            ask_host=node.writes_ended,
            copy_turns=node.copy_turns,
            slack_ms=disk_slack_ms(luns.label, node.config.cluster.timing),
        )
        make_storage, make_changes = MirrorStorage, MirrorChanges
    disk = make_disk(
        volume=name,
        find=lambda: _open(luns.devices, luns.label.data_wwids),
        identity=node.config.identity,
        records=node.records,
        machine=machine,
        clock=node.clock,
    )
    storage = make_storage(luns=luns, disk=disk)

    def newest() -> Label:
        return disk.label or known()

    def make_service() -> VolumeService:
        label = replace(newest(), volume=name)
        spec = storage.service_spec(label, node.config.cluster.timing.gate_lifetime_s)
        parents = names_on(node.config.me, label.interfaces)
        spec = replace(spec, link=node.config.cluster.floating_ip_link, parents=parents)
        return VolumeService(replace(spec, handle_generation=label.handle_generation))

    executor = Executor(
        disk=disk,
        make_service=make_service,
        settings=lambda: _service_settings(newest()),
        records_apart=lambda: newest().records_apart,
        gate=node.gate,
        may_open=lambda: machine().may_open,
        keepalive=node.keepalive,
        timeline=Timeline(node=node.config.me, clock=node.clock),
    )
    return storage, make_changes(storage, executor, listed=lambda: node.devices)


def _service_settings(label: Label) -> tuple[object, ...]:
    """Returns the fields of the label that need a new service when they change."""
    chosen = (getattr(label, each.name) for each in fields(ServingSettings) if each.name not in PLACEMENT)
    storage = label.joining, label.leaving, label.thin, label.snapshot_orders, label.protect_days
    return *chosen, *storage, label.scope, label.handle_generation, label.old_lease_s


def _open(devices: Mapping[str, str], unlabelled: Collection[str] = ()) -> tuple[Lun, ...]:
    """Opens all LUNs or none. Raises OSError if one cannot be opened, or is not the LUN that was seen."""
    with ExitStack() as opened:
        found = []
        for wwid, device in devices.items():
            lun = open_lun(device, labelled=wwid not in unlabelled)
            opened.callback(lun.close)
            if lun.wwid != wwid:
                raise OSError(f"{device} was {wwid}, and is {lun.wwid} now")
            if is_local(wwid):
                always_flush(device)
            found.append(lun)
        opened.pop_all()
    return tuple(found)
