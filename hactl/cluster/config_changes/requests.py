"""Turns the request of an administrator into the change that the leader proposes, or refuses it."""

from __future__ import annotations

import secrets
from dataclasses import asdict, replace

from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement.copies import removal_blocker
from hactl.config.files import ConfigFile
from hactl.config.review import mistakes
from hactl.errors import ConfigFileError, RefusalCode, RequestRefused
from hactl.protocol.nodes import (
    AddNode,
    ConfigRequest,
    RemoveNode,
    RotateKey,
    SetAddresses,
    SetSettings,
    SetTiming,
)
from nodewatch.config.cluster import ClusterConfig, NodeConfig
from nodewatch.config.keyring import KEY_BYTES, key_id
from nodewatch.config.links import checked_addresses
from nodewatch.config.options import POWER
from nodewatch.config.quorum import majority
from nodewatch.config.timing import BridgeTiming
from nodewatch.consensus.membership import Change
from nodewatch.ipc.view import View


def next_change(cluster: ClusterConfig) -> Change:
    """Returns the change to the next version, without its contents."""
    return Change(version=cluster.version + 1, previous=cluster.digest().hex())


def change_for(files: ConfigFile, request: ConfigRequest, view: View, facts: ClusterFacts) -> Change:
    """Raises RequestRefused, or the errors of `ConfigFile`."""
    match request:
        case AddNode():
            return _addition(files, request, view)
        case RemoveNode():
            return _removal(files, request.node, view, facts, bool(request.force))
        case RotateKey():
            return _new_key(files, view)
        case SetTiming():
            return _new_timing(files, request, view, facts)
        case SetAddresses() | SetSettings():
            _require_all(view, facts)
            change = edit_of(files.cluster, request)
            refuse_mistakes(files.cluster, files.next(change))
            return change


def edit_of(cluster: ClusterConfig, request: SetAddresses | SetSettings) -> Change:
    """Raises ConfigFileError."""
    if isinstance(request, SetSettings):
        if not all(isinstance(value, str) for value in request.settings.values()):
            raise ConfigFileError("each value must be a string that contains JSON")
        return replace(next_change(cluster), settings=request.settings)
    present = cluster.link_change.before if cluster.link_change else cluster.addresses
    try:
        return replace(next_change(cluster), addresses=checked_addresses(cluster, {**present, **request.addresses}))
    except ValueError as error:
        raise ConfigFileError(f"{error}. Nothing was changed") from error


def refuse_mistakes(before: ClusterConfig, after: ClusterConfig) -> None:
    """Raises ConfigFileError."""
    if new := set(mistakes(after)) - set(mistakes(before)):
        raise ConfigFileError(f"{min(new)}. Nothing was changed")


def _require_all(view: View, facts: ClusterFacts) -> None:
    for name, node in sorted(view.nodes.items()):
        report = facts.nodes[name].report if name in facts.nodes else None
        if node.state != "alive" or report is None:
            raise RequestRefused(f"{name} is unreachable or only votes, so it cannot follow")


def _addition(files: ConfigFile, request: AddNode, view: View) -> Change:
    cluster = files.cluster
    change = addition(cluster, request)
    after = change.applied(cluster)
    if request.force:
        return change
    if change.add is not None and change.add.number in {known.remove for known in files.changes.values()}:
        what = f"number {change.add.number} belonged to another node"
        raise RequestRefused(f"{what}: use a new one, or --force if this is the same host again")
    alive, needed = len(_alive(view) - cluster.non_voters), majority(after.votes)
    if alive < needed:
        what = f"only {alive} nodes are reachable, and {needed} are needed with the new one"
        if down := ", ".join(sorted(view.nodes.keys() - _alive(view) - cluster.non_voters)):
            why = f"the cluster would stop, because a new node cannot vote until it has reached {down}"
            raise RequestRefused(f"{what}: {why}. Start {down}, or use `hactl node replace`")
        raise RequestRefused(f"{what}: the cluster would stop until it starts. Use --force if it is ready")
    return change


def _removal(files: ConfigFile, name: str, view: View, facts: ClusterFacts, force: bool) -> Change:
    node = view.nodes.get(name)
    if node is None:
        raise RequestRefused(f"no node {name!r}; the nodes are {', '.join(sorted(view.nodes))}")
    if name == view.me:
        raise RequestRefused(f"{name} is the leader: run `systemctl stop hactl-nodewatch` there, then remove it")
    member = facts.nodes.get(name)
    reports = member.report.volumes if member is not None and member.report is not None else {}
    held = [volume for volume, report in reports.items() if report.holding]
    if node.state == "alive" and held:
        raise RequestRefused(f"{name} holds {', '.join(held)}: move them first with `hactl volume move VOLUME NODE`")
    if blocker := removal_blocker(name, facts, force=force):
        raise RequestRefused(blocker)
    if node.state != "alive" and not (node.confirmed and node.safe_in_ms == 0):
        raise RequestRefused(f"{name} is unreachable, and may still serve for a moment; try again", RefusalCode.BUSY)
    cluster = files.cluster
    if name in cluster.non_voters:
        return replace(next_change(cluster), remove=files.config.numbers[name])
    left = len(_alive(view) - cluster.non_voters - {name})
    count, votes = len(view.nodes) - len(cluster.non_voters) - 1, cluster.votes - 1
    if left < majority(votes):
        raise RequestRefused(f"only {left} of the other {count} nodes are reachable: the cluster would stop")
    if votes <= 2 and not force:
        raise RequestRefused(f"{count} nodes cannot survive a failure; use `hactl node replace`, or --force")
    return replace(next_change(cluster), remove=files.config.numbers[name])


def _new_key(files: ConfigFile, view: View) -> Change:
    if silent := view.nodes.keys() - _alive(view):
        names = ", ".join(sorted(silent))
        raise RequestRefused(f"{names} is unreachable, and a new key would lock it out: start it, or remove it")
    if voters := files.config.votes_only:
        names = ", ".join(sorted(voters))
        raise RequestRefused(f"{names} only votes, and cannot store a new key: remove it, and add it again afterwards")
    if len(files.cluster.keys) > 1:
        raise RequestRefused("the cluster key is already being changed")
    present, key = files.counting_keys()[0], secrets.token_bytes(KEY_BYTES)
    files.add_key(key)
    return replace(next_change(files.cluster), keys=(key_id(present), key_id(key)))


def _new_timing(files: ConfigFile, request: SetTiming, view: View, facts: ClusterFacts) -> Change:
    if isinstance(files.cluster.timing, BridgeTiming):
        raise RequestRefused("the timing is already being changed")
    _require_all(view, facts)
    if any(type(value) is not int for value in request.values.values()):
        raise RequestRefused("timing values are whole numbers")
    present = asdict(files.cluster.timing)
    new = {name: value for name, value in sorted(request.values.items()) if present.get(name) != value}
    if not new:
        raise RequestRefused("the timing already has these values")
    change = replace(next_change(files.cluster), timing=new)
    change.applied(files.cluster)
    return change


def addition(cluster: ClusterConfig, request: AddNode) -> Change:
    """Returns the change that adds a node. Raises RequestRefused."""
    first, *further = [address.strip() for address in ",".join(request.addresses).split(",")]
    if request.number < 1:
        raise RequestRefused("a node needs a number from 1 to 4095 that has never been used")
    new = NodeConfig(
        name=request.node,
        number=request.number,
        address=first,
        further=tuple(further),
        votes_only=bool(request.votes_only),
        voter=request.votes_only or not cluster.has_all_voters,
        domain=request.domain,
    )
    if not all(isinstance(value, str) for value in (request.settings or {}).values()):
        raise RequestRefused("each setting of the fence agent must be a string that contains JSON")
    if POWER in cluster.fencing.levels and not (request.settings or new.votes_only or cluster.node(new.name)):
        how = "give its settings to `hactl node add` or `replace` with --agent; see docs/manual/nodes.md"
        raise RequestRefused(f"the fencing level power needs a fence agent for {new.name}: {how}. Nothing was changed")
    return replace(next_change(cluster), add=new, settings=request.settings or {})


def _alive(view: View) -> set[str]:
    return {name for name, node in view.nodes.items() if node.state == "alive"}
