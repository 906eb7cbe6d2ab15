"""Formats disks as a volume or as a LUN of the quorum witness, and checks what this host needs for a volume."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial

from fencing._format import format_volume, least_disk_bytes
from fencing.acquisition.witness import WITNESS_FS
from fencing.devices import _discover
from fencing.devices._disk import LABEL_AREA_END, RECORDS_OFFSET
from fencing.label import Label, VolumeSettings
from fs.errors import FsError
from fs.mount._file_system import Assembly, both_legs, new_layer, prepare_host
from fs.mount.thin.layout import head_bytes
from fs.nfs._server import require_security as require_of_node
from fs.rules.syntax import rules_of
from fs.stack import KINDS, Stack
from hactl.cluster.witness import RECORD
from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.volume.offline.disks import Say, epochs
from hactl.volume.settings import InvalidSetting


def require_stack(new: VolumeSettings, devices: tuple[str, ...]) -> None:
    """Raises HaError if these disks cannot be joined in this way, or if this node lacks the tools for it."""
    if len(devices) > 1 and not new.stack:
        choices = "; ".join(f"--stack {name}: {kind.about}" for name, kind in KINDS.items() if name)
        raise InvalidSetting(f"{len(devices)} disks must be combined: {choices}")
    try:
        Assembly(Stack.of(new.stack, new.volume, "", devices)).prepare()
        if new.thin:
            prepare_host(new.volume)
    except ValueError as error:
        raise InvalidSetting(str(error)) from error
    except FsError as error:
        raise RequestRefused(f"{error}. Nothing was written") from error


def least_bytes(new: VolumeSettings) -> int:
    return least_disk_bytes(new.fstype, thin=new.thin)


def require_security(new: VolumeSettings) -> None:
    """Raises FsError if the export rules need Kerberos or TLS, and this node cannot provide it."""
    require_of_node(new.volume, rules_of(new.clients, new.exports))


def create_volume(
    devices: Sequence[str],
    new: VolumeSettings,
    cluster: Config,
    *,
    witness: str,
    snapshot_percent: int,
    overwrite: bool,
    say: Say,
) -> Label:
    """Formats the disks as one volume. `witness` is the one of them that is a mirror witness, or empty."""

    def assembly(uuid: str, parts: tuple[str, ...]) -> Assembly:
        return Assembly(Stack.of(new.stack, new.volume, uuid, parts), snapshot_percent)

    join, record = assembly if new.stack else None, epochs(new.volume)
    legs = partial(both_legs, records_at=RECORDS_OFFSET, data_at=LABEL_AREA_END)
    return format_volume(
        devices,
        new,
        cluster.identity,
        **record,
        join=join,
        witness=witness,
        both_legs=legs,
        layer=partial(new_layer, new.volume, new.fstype) if new.thin else nullcontext,
        equal_bytes=head_bytes if new.thin else lambda room: room,
        force=overwrite,
        say=say,
    )


def is_own_witness(device: str, cluster: Config) -> bool:
    try:
        label = _discover.look_at(device).label
    except OSError:
        return False
    return isinstance(label, Label) and label.fstype == WITNESS_FS and label.cluster_uuid == cluster.cluster.uuid


def create_witness(device: str, cluster: Config, *, overwrite: bool, say: Say) -> Label:
    new = VolumeSettings(volume="witness", cluster_name=cluster.cluster.name, fstype=WITNESS_FS, lease_s=1, grace_s=1)
    return format_volume([device], new, cluster.identity, **epochs(RECORD), force=overwrite, say=say)
