"""How a change of the configuration reaches every node. Node watch agrees on it, and knows when it is safe
(`nodewatch/consensus/membership.py`); hactld checks it against the files of its node, writes it and passes it on.

    leader      request --propose--> node watch; then ChangeProposal to all, until a majority accepted it
    every node  ChangeProposal: it fits my files --accept--> node watch
    leader      node watch says that it is safe: ChangeDetails to all
    every node  ChangeDetails: write it to the disk --reconfigure--> node watch
    every node  another node is one version behind: ChangeDetails to it (the leader to others, others to the leader)

All of it is repeated, once a second and on every change of the view, from what the view shows: a lost message costs
time, and a new leader continues where the old one stopped.

A new key takes three changes: [old] -> [old, new]: all can decrypt with both; -> [new, old]: all encrypt with the new
one; -> [new]. Each waits until every node made the one before: a node two steps behind would be locked out. The order
of the key file tells which of the two is newer. A new timing takes two changes (M7), which wait in the same way.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace

from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import ChangeDetails, ChangeProposal, ChangeQuery, Message
from hactl.cluster.placement.copies import removal_blocker
from hactl.config.files import ConfigFile
from hactl.config.settings import Config
from hactl.errors import ConfigFileError, RefusalCode, RequestRefused
from hactl.protocol.nodes import AddNode, ConfigChangeBegun, ConfigRequest, RemoveNode, RotateKey, SetTiming
from hactl.protocol.status import ConfigProgress
from nodewatch.config.cluster import ClusterConfig, NodeConfig
from nodewatch.config.keyring import KEY_BYTES, BadKeys, key_id, parse
from nodewatch.config.quorum import majority
from nodewatch.config.timing import LIVE_SETTINGS, BridgeTiming
from nodewatch.consensus.membership import AcceptedView, Change, ChangeRefused, change_from, next_keys
from nodewatch.ipc._client import NodeWatchClient
from nodewatch.ipc.view import ConfigView, View

_log = logging.getLogger(__name__)

_CANNOT = (ChangeRefused, ConfigFileError, BadKeys, OSError)
"""Why a change cannot be made on this node."""


@dataclass(slots=True)
class Changes:
    """The part of one hactld. `taken` is called with the new configuration once it is on the disk."""

    files: ConfigFile
    watch: NodeWatchClient
    send: Callable[[str, Message], None]
    taken: Callable[[Config], None]
    removed: str = ""
    """Not empty: this node was removed, and what to do about it."""
    trouble: str = ""
    """Why this node cannot make the present change."""
    _received: dict[str, Change] = field(default_factory=dict)
    """By digest: changes that an earlier leader began, for the case that this node leads next."""
    _acted_on: object = None
    _pruned: tuple[str, ...] = ()
    """The keys in force when old ones were last removed from the key file."""

    # -- messages ------------------------------------------------------------------------------------------------

    def take(self, sender: str, message: ChangeProposal | ChangeDetails | ChangeQuery, view: View) -> None:
        try:
            match message:
                case ChangeProposal():
                    self._take_proposal(sender, message, view)
                case ChangeDetails():
                    self._take_details(message)
                case ChangeQuery(digest=digest):
                    accepted = view.config.accepted
                    if accepted is not None and accepted["digest"] == digest:
                        self._send_details(sender, change_from(accepted["change"]), digest, chosen=False)
        except _CANNOT as wrong:
            self._report(f"a change from {sender} cannot be applied on this node: {wrong}")

    def _take_proposal(self, sender: str, proposal: ChangeProposal, view: View) -> None:
        accepted = view.config.accepted
        known = accepted is not None and (accepted["term"], accepted["digest"]) == (proposal.term, proposal.digest)
        if known or sender != view.leader or proposal.term != view.term:
            return
        change = change_from(proposal.change)
        if change.version != self.files.cluster.version + 1:
            return
        self._store_key(change, proposal.secret)
        found = self.files.next(change).digest().hex()
        if found != proposal.digest:
            raise ConfigFileError(f"hactl.toml would get digest {found} here, and {proposal.digest} on the leader")
        self.watch.accept(proposal.term, proposal.change, proposal.digest)

    def _take_details(self, details: ChangeDetails) -> None:
        change = change_from(details.change)
        if change.version != self.files.cluster.version + 1:
            return
        self._store_key(change, details.secret)
        if details.chosen:
            self._make(change)
        else:
            self._received[details.digest] = change

    def _store_key(self, change: Change, secret: str) -> None:
        if secret and change.keys:
            (key,) = parse(secret)
            if key_id(key) in change.keys:
                self.files.add_key(key)

    def _send_details(self, to: str, change: Change, digest: str, *, chosen: bool) -> None:
        secret = self.files.secret_for(change)
        self.send(to, ChangeDetails(change=change.to_plain(), digest=digest, secret=secret, chosen=chosen))

    def _make(self, change: Change) -> None:
        if change.remove == self.files.config.number:
            if not self.removed:
                self.removed = "this node was removed: run `systemctl disable --now hactl-nodewatch hactld` here"
                _log.info("%s", self.removed)
            self.watch.yield_()
            return
        self.files.make(change)
        self.trouble = ""
        _log.info("configuration version=%s: %s", change.version, describe(change, self.files.cluster))
        self.taken(self.files.config)
        self.watch.reconfigure(change.to_plain())

    def _report(self, trouble: str) -> None:
        if trouble != self.trouble:
            self.trouble = trouble
            _log.info("%s", trouble)

    # -- what is due now -----------------------------------------------------------------------------------------

    def seen(self, view: View) -> None:
        """Called with every view: acts at once when something about the configuration changed."""
        state = view.config, view.term, view.leader, [node.config_version for node in view.nodes.values()]
        if state != self._acted_on:
            self._acted_on = state
            self.tend(view)

    def tend(self, view: View) -> None:
        """Called once a second."""
        if self.removed:
            return
        try:
            if view.config.version < self.files.cluster.version:
                self._repeat_reconfigure(view.config.version + 1)
                return
            self._help_nodes_behind(view)
            if view.leader == view.me:
                self._lead(view)
            self._prune_keys(view)
        except _CANNOT as wrong:
            self._report(str(wrong))

    def _repeat_reconfigure(self, version: int) -> None:
        """The change is on the disk, but node watch does not know: hactld ended in between."""
        change = self.files.changes.get(version)
        if change is not None:
            self.watch.reconfigure(change.to_plain())
        else:
            self._report("hactl.toml is newer than the running configuration: restart hactl-nodewatch")

    def _help_nodes_behind(self, view: View) -> None:
        for name, node in view.nodes.items():
            behind = node.state == "alive" and 0 < node.config_version < view.config.version
            change = self.files.changes.get(node.config_version + 1)
            if behind and change is not None and view.leader in (None, view.me, name):
                self._send_details(name, change, "", chosen=True)

    def _lead(self, view: View) -> None:
        config, cluster = view.config, self.files.cluster
        if config.accepted is not None and config.accepted["term"] == view.term:
            self._drive(view, config.accepted)
        elif config.must_take is not None:
            self._propose_again(*config.must_take, config)
        elif not config.blocked and isinstance(cluster.timing, BridgeTiming) and everybody_is_here(view):
            self._propose(replace(self._next_change(), timing=_pending_values(cluster.timing)))
        elif not config.blocked and len(cluster.keys) > 1 and everybody_is_here(view):
            # Two keys are in force: first encrypt with the newer one, then drop the older one.
            switch, drop = next_keys(cluster.keys)
            newer = key_id(self.files.keys()[-1])
            self._propose(self._next_change(keys=drop if cluster.keys[0] == newer else switch))

    def _drive(self, view: View, accepted: AcceptedView) -> None:
        change = change_from(accepted["change"])
        if change.version <= self.files.cluster.version:
            return  # made already; the next view will show it
        if view.config.safe_in_ms == 0:
            self._send_details("*", change, accepted["digest"], chosen=True)
            self._make(change)
            return
        proposal = ChangeProposal(
            term=view.term,
            change=accepted["change"],
            digest=accepted["digest"],
            secret=self.files.secret_for(change),
        )
        for name in view.nodes:
            if name not in (view.me, *view.config.accepted_by, *self.files.cluster.non_voters):
                self.send(name, proposal)

    def _propose_again(self, node: str, digest: str, config: ConfigView) -> None:
        """A change that an earlier leader began, and that `node` accepted."""
        if config.accepted is not None and config.accepted["digest"] == digest:
            self.watch.propose(dict(config.accepted["change"]), digest)
        elif digest in self._received:
            self.watch.propose(self._received[digest].to_plain(), digest)
        else:
            self.send(node, ChangeQuery(digest=digest))

    def _prune_keys(self, view: View) -> None:
        """After the last step of a new key. (A key behind those in force is one that was only proposed yet.)"""
        in_force = self.files.cluster.keys
        if len(in_force) != 1 or view.config.accepted is not None or self._pruned == in_force:
            return
        keys = self.files.keys()
        if len(keys) > 1 and key_id(keys[-1]) == in_force[0]:
            self.files.drop_keys()
        self._pruned = in_force

    def _propose(self, change: Change) -> None:
        self.watch.propose(change.to_plain(), self.files.next(change).digest().hex())

    def _next_change(self, *, remove: int = 0, keys: tuple[str, ...] = ()) -> Change:
        cluster = self.files.cluster
        return Change(version=cluster.version + 1, previous=cluster.digest().hex(), remove=remove, keys=keys)

    # -- requests of an administrator ------------------------------------------------------------------------------

    def request(self, request: ConfigRequest, view: View, facts: ClusterFacts) -> ConfigChangeBegun:
        """Begin a change; this node leads. Raises RequestRefused."""
        if view.config.blocked or view.config.must_take is not None:
            why = view.config.blocked or "a change started by an earlier leader must finish first"
            raise RequestRefused(f"the configuration cannot be changed now: {why}", RefusalCode.BUSY)
        if late := behind(view):
            what = f"{', '.join(late)} does not have the last change yet"
            raise RequestRefused(f"{what}; see `hactl node list`", RefusalCode.BUSY)
        try:
            match request:
                case AddNode():
                    change = self._addition(request, view, facts)
                case RemoveNode():
                    change = self._removal(request.node, view, facts, bool(request.force))
                case RotateKey():
                    change = self._new_key(view)
                case SetTiming():
                    change = self._new_timing(request, view, facts)
            self._propose(change)
        except _CANNOT as wrong:
            raise RequestRefused(str(wrong)) from wrong
        what = describe(change, self.files.cluster)
        _log.info("leader: configuration version=%s proposed: %s", change.version, what)
        return ConfigChangeBegun(version=str(change.version), what=what)

    def _addition(self, request: AddNode, view: View, facts: ClusterFacts) -> Change:
        cluster = self.files.cluster
        change = addition(cluster, request)
        after = change.applied(cluster)
        if after.non_voters and not cluster.non_voters:
            older = [name for name, node in facts.nodes.items() if node.report is None or not node.report.deltas]
            if older:
                what = f"the new node would not vote, and {', '.join(older)} may run a release without that feature"
                raise RequestRefused(f"{what}; see `hactl upgrade --check`")
        if request.force:
            return change
        if change.add is not None and change.add.number in {known.remove for known in self.files.changes.values()}:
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

    def _removal(self, name: str, view: View, facts: ClusterFacts, force: bool) -> Change:
        node = view.nodes.get(name)
        if node is None:
            raise RequestRefused(f"no node {name!r}; the nodes are {', '.join(sorted(view.nodes))}")
        if name == view.me:
            raise RequestRefused(f"{name} is the leader: run `systemctl stop hactl-nodewatch` there, then remove it")
        member = facts.nodes.get(name)
        reports = member.report.volumes if member is not None and member.report is not None else {}
        held = [volume for volume, report in reports.items() if report.holding]
        if node.state == "alive" and held:
            raise RequestRefused(
                f"{name} holds {', '.join(held)}: move them first with `hactl volume move VOLUME NODE`"
            )
        if blocker := removal_blocker(name, facts, force=force):
            raise RequestRefused(blocker)
        if node.state != "alive" and not (node.confirmed and node.safe_in_ms == 0):
            raise RequestRefused(f"{name} is unreachable, and may still serve for a moment; try again")
        cluster = self.files.cluster
        if name in cluster.non_voters:
            return self._next_change(remove=self.files.config.numbers[name])
        left = len(_alive(view) - cluster.non_voters - {name})
        count, votes = len(view.nodes) - len(cluster.non_voters) - 1, cluster.votes - 1
        if left < majority(votes):
            raise RequestRefused(f"only {left} of the other {count} nodes are reachable: the cluster would stop")
        if votes <= 2 and not force:
            raise RequestRefused(f"{count} nodes cannot survive a failure; use `hactl node replace`, or --force")
        return self._next_change(remove=self.files.config.numbers[name])

    def _new_key(self, view: View) -> Change:
        if silent := view.nodes.keys() - _alive(view):
            names = ", ".join(sorted(silent))
            raise RequestRefused(f"{names} is unreachable, and a new key would lock it out: start it, or remove it")
        if voters := self.files.config.votes_only:
            names = ", ".join(sorted(voters))
            raise RequestRefused(
                f"{names} only votes, and cannot store a new key: remove it, and add it again afterwards"
            )
        if len(self.files.cluster.keys) > 1:
            raise RequestRefused("the cluster key is already being changed")
        present, key = self.files.counting_keys()[0], secrets.token_bytes(KEY_BYTES)
        self.files.add_key(key)
        return self._next_change(keys=(key_id(present), key_id(key)))

    def _new_timing(self, request: SetTiming, view: View, facts: ClusterFacts) -> Change:
        if isinstance(self.files.cluster.timing, BridgeTiming):
            raise RequestRefused("the timing is already being changed")
        for name, node in sorted(view.nodes.items()):
            report = facts.nodes[name].report if name in facts.nodes else None
            if node.state != "alive" or report is None or report.directives is None:
                raise RequestRefused(f"{name} is unreachable, only votes or runs an older release, so it cannot follow")
        if any(type(value) is not int for value in request.values.values()):
            raise RequestRefused("timing values are whole numbers")
        present = asdict(self.files.cluster.timing)
        new = {name: value for name, value in sorted(request.values.items()) if present.get(name) != value}
        if not new:
            raise RequestRefused("the timing already has these values")
        change = replace(self._next_change(), timing=new)
        change.applied(self.files.cluster)
        return change


def _pending_values(bridge: BridgeTiming) -> dict[str, int]:
    values = {name: getattr(bridge.after, name) for name in sorted(LIVE_SETTINGS)}
    return {name: value for name, value in values.items() if value != getattr(bridge.before, name)}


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
    return Change(version=cluster.version + 1, previous=cluster.digest().hex(), add=new)


def _alive(view: View) -> set[str]:
    return {name for name, node in view.nodes.items() if node.state == "alive"}


def behind(view: View) -> list[str]:
    """Reachable nodes with an older version."""
    return sorted(name for name in _alive(view) if 0 < view.nodes[name].config_version < view.config.version)


def everybody_is_here(view: View) -> bool:
    """Every node was reachable at this version: it has it on its disk, even if it is off now."""
    return all(node.config_version == view.config.version for node in view.nodes.values())


def describe(change: Change, cluster: ClusterConfig) -> str:
    """In words; `cluster` is the configuration before or after it."""
    if change.add is not None:
        return f"add {change.add.name} (number {change.add.number})"
    if change.remove:
        names = [node.name for node in cluster.nodes if node.number == change.remove]
        return f"remove {names[0] if names else f'node number {change.remove}'}"
    if change.timing:
        return ", ".join(f"{name} = {value}" for name, value in change.timing.items())
    if len(change.keys) == 1:
        return f"only key {change.keys[0]}"
    return f"keys {change.keys[0]} (encrypts) and {change.keys[1]}"


def progress(view: View, cluster: ClusterConfig) -> ConfigProgress:
    """The part of `hactl status` about the configuration."""
    accepted = view.config.accepted
    return ConfigProgress(
        version=view.config.version,
        digest=view.config.digest,
        change=None if accepted is None else describe(change_from(accepted["change"]), cluster),
        accepted_by=view.config.accepted_by,
        chosen=view.config.safe_in_ms is not None,
        versions={name: node.config_version for name, node in view.nodes.items()},
        behind=tuple(behind(view)),
        keys=cluster.keys,
    )


def problems(view: View, cluster: ClusterConfig) -> list[str]:
    """For `hactl status`: a change in progress, and nodes with another configuration."""
    state = progress(view, cluster)
    lines = []
    if state.change is not None:
        how = "chosen" if state.chosen else f"accepted by {', '.join(state.accepted_by)}"
        known = f" ({how})" if state.accepted_by else ""  # by the leader alone
        lines.append(f"the configuration is being changed: {state.change}{known}")
    elif len(cluster.keys) > 1 or isinstance(cluster.timing, BridgeTiming):
        away = [name for name, version in state.versions.items() if version != state.version]
        what = "cluster key" if len(cluster.keys) > 1 else "timing"
        lines.append(f"the {what} is being changed: waiting for {', '.join(away) or 'the next step'}")
    lines += [
        f"{name} has version {state.versions[name]} of the configuration, not {state.version}: if this persists, copy "
        "hactl.toml and cluster.key to it, and restart hactl-nodewatch there"
        for name in state.behind
    ]
    return lines + [
        f"node {name} has a different hactl.toml: make the files identical, and restart hactl-nodewatch there"
        for name in view.config_mismatch
        if not 0 < state.versions[name] < state.version
    ]
