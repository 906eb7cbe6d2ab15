"""Finds mistakes in a configuration that the daemons accept, because files of earlier releases must keep loading."""

from __future__ import annotations

import ipaddress
from collections import Counter
from collections.abc import Iterator

from hactl.config.notation import as_wwid
from nodewatch.config.cluster import ClusterConfig


def mistakes(cluster: ClusterConfig) -> Iterator[str]:
    """Yields each one with its remedy."""
    for name, count in Counter(node.name.lower() for node in cluster.nodes).items():
        if count > 1:
            yield f"[[node]] name: several nodes are named {name} but for their case; rename one of them"
    for node in cluster.nodes if len(cluster.nodes) > 1 else ():
        for address in node.addresses:
            if ipaddress.ip_address(address).is_loopback:
                yield f"[[node]] address: other hosts cannot reach {node.name} at {address}; use its network address"
    for wwid in cluster.witness:
        if mistake := misspelled_wwid(wwid):
            yield f"[witness] wwids: {mistake}"
    yield from misspelled_volumes(cluster)
    if cluster.exercise is not None and (mistake := unknown_zone(cluster.exercise.zone)):
        yield mistake


def misspelled_wwid(text: str) -> str | None:
    """The WWIDs of the quorum witness are part of the configuration's digest, so the parser must not rewrite them."""
    right = as_wwid(text)
    if right == text or (right is None and text.startswith(("naa.", "eui.", "uuid.", "t10.", "nvme."))):
        return None
    return f"{text!r} is not a WWID as the kernel writes it; use {right or 'the one that `hactl doctor` lists'}"


def misspelled_volumes(cluster: ClusterConfig) -> Iterator[str]:
    for name in cluster.fencing.distrust:
        if name != name.lower() or "_" in name or "." in name:
            yield f"[fencing] distrust: no volume can be named {name!r}, so this entry protects nothing; correct it"


def unknown_zone(zone: str) -> str | None:
    if zone == "UTC":  # Commands that read the configuration then need not import these modules.
        return None
    from difflib import get_close_matches
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

    try:
        ZoneInfo(zone)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        known = available_timezones()
        nearest = get_close_matches(zone, known, n=1)
        remedy = f"did you mean {nearest[0]}?" if nearest else "see `timedatectl list-timezones`"
        return f"[exercise] zone {zone!r} is not known on this host; {remedy if known else 'install tzdata'}"
    return None
