"""Registered reservation keys, each with what it means in words. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from fencing.foreign import tool_of
from fencing.label import Label
from fencing.model import PROBE_EPOCH, Key, ReservationState, cluster_tag, show_key
from hactl.config.settings import Config
from hactl.protocol.volumes import KeyRow


def key_rows(
    volume: str,
    device: str,
    wwid: str,
    state: ReservationState,
    config: Config,
    epoch: int | None,
    clusters: Mapping[int, str] | None = None,
) -> list[KeyRow]:
    """A row of `hactl keys` for each registration on a device. For `epoch` and `clusters` see `explain_key`."""
    names = {number: name for name, number in config.numbers.items()}
    return [
        KeyRow(
            volume=volume,
            device=device,
            wwid=wwid,
            key=show_key(registrant.key),
            holder=registrant.holder,
            generation=state.generation,
            meaning=explain_key(registrant.key, config.identity.tag, names, epoch, clusters),
        )
        for registrant in state.registrants
    ]


def explain_key(
    value: int, tag: int, names: Mapping[int, str], epoch: int | None, clusters: Mapping[int, str] | None = None
) -> str:
    """Whose key it is, and whether it is the one that now gives the right to write.

    `tag` is our cluster's, `names` the configured nodes by number, `epoch` the one on the volume's label, None if there
    is no label of ours. `clusters`: tag -> name of other clusters (`other_clusters`).
    """
    key = Key.parse(value)
    if key.belongs_to(tag):
        node = names.get(key.node, f"node number {key.node}, which is no longer configured")
        return f"this cluster, {node}, epoch {key.epoch}: {_standing(key.epoch, epoch)}"
    if clusters and key.cluster_tag in clusters and key.node:
        where = f'cluster "{clusters[key.cluster_tag]}", node number {key.node}, epoch {key.epoch}'
        return f"not this cluster's: hactl, {where}"
    tool = tool_of(value)
    return f"not this cluster's{f'; it has the form of {tool}' if tool else ': another cluster or an unknown tool'}"


def other_clusters(label: Label | None, tag: int) -> dict[int, str]:
    """The other hactl cluster that a device's label names, if it does."""
    if label is None or cluster_tag(label.cluster_uuid) == tag:
        return {}
    return {cluster_tag(label.cluster_uuid): label.cluster_name}


def _standing(key_epoch: int, label_epoch: int | None) -> str:
    if key_epoch == PROBE_EPOCH:
        return "a temporary key left by an interrupted check"
    if label_epoch is None:
        return "but the disk has no label of this cluster"
    if key_epoch == label_epoch:
        return "the current key"
    if key_epoch < label_epoch:
        return "a stale key that should have been removed"
    return "newer than the label: an acquisition is in progress, or one was interrupted"
