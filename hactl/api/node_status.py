"""What `hactl node show` shows: one node, and what its state is based on. Pure.

The form is documented in docs/reference/json.md. What other nodes report (`reachable_from`, `probe.told_by`) stands
apart from what this node saw itself: only the latter counts for leases, votes and revocations.
"""

from __future__ import annotations

from collections.abc import Sequence

from hactl.protocol.codec import convert
from hactl.protocol.node_details import LinkDetail, NodeDetail, RevocationDetail, WitnessUse
from hactl.protocol.status import MemberStatus, VolumeStatus
from nodewatch.ipc.view import NodeView, View


def node_status(view: View, row: MemberStatus, volumes: Sequence[VolumeStatus], *, seen_ms_ago: int) -> NodeDetail:
    """`row` and `volumes`: this node and all volumes in `hactl status`. `seen_ms_ago`: the age of the view."""
    name, node = row.name, view.nodes[row.name]
    own = dict(enumerate(link.address for link in view.nodes[view.me].links))
    links = (convert(LinkDetail, link, link=at + 1, from_=own.get(at, "")) for at, link in enumerate(node.links))
    return convert(
        NodeDetail,
        node,
        schema=1,
        name=name,
        number=row.number,
        seen_from=view.me,
        seen_ms_ago=seen_ms_ago,
        links=tuple(links),
        revoke=convert(RevocationDetail, node, seen_by_leader=view.role == "leader"),
        votes_only=row.votes_only,
        witness=_witness_of(view, name),
        watchdog=view.watchdog if name == view.me else None,
        ready=row.ready,
        reasons=row.reasons,
        volumes={volume.name: volume.phases[name] for volume in volumes if name in volume.phases},
        verdicts=tuple(verdicts(view, name, votes_only=row.votes_only)),
    )


def verdicts(view: View, name: str, *, votes_only: bool = False) -> list[str]:
    """Each judgement on the node in a sentence, with what it is based on."""
    node = view.nodes[name]
    return [
        f"{node.state}: {node.why}",
        "it only votes: it runs only hactl-nodewatch and never serves a volume" if votes_only else _daemon(node),
        *([_pace(node)] if node.state == "alive" else []),
        *(["it cannot vote: its node watch cannot write to /var/lib/hactl"] if node.cannot_vote else []),
        *_probe(node),
        _revoke(view, node),
        *_witness(view, name),
        *([_watchdog(view.watchdog)] if name == view.me else []),
    ]


def _witness_of(view: View, name: str) -> WitnessUse | None:
    """Whether the node uses the witness, and which LUNs it claimed last. None = there is no witness."""
    if not view.witness:
        return None
    luns = [lun["wwid"] for lun in view.witness["luns"] if lun["claimed_by"] == name]
    return WitnessUse(uses=name in view.witness["used_by"], claimed_last=tuple(luns))


def _witness(view: View, name: str) -> list[str]:
    part = _witness_of(view, name)
    if part is None:
        return []
    if part.uses:
        return ["it uses the quorum witness: it reached only half of the nodes and needs that vote for a majority"]
    if name == view.me and view.witness["state"] == "lost":
        return ["it lost the quorum witness, and serves nothing until it reaches a majority of nodes"]
    return ["it does not use the quorum witness"] if part.claimed_last else []


def _watchdog(trouble: str | None) -> str:
    if trouble is None:
        return "watchdog off: none is configured in [watchdog] of hactl.toml"
    return f"watchdog not fed: {trouble}" if trouble else "watchdog armed and fed"


def _daemon(node: NodeView) -> str:
    effect = "the node serves nothing" if node.gave_up else "the node keeps serving until a healthier one can take over"
    meaning = {
        "ok": "it is running",
        "hung": f"it is connected to hactl-nodewatch but does not respond, so {effect}",
        "gone": "its process ended; the node keeps serving for daemon_restart_ms to allow a restart",
        "absent": f"its process did not start, or did not restart in time: {effect}",
    }[node.daemon]
    return f"hactld {node.daemon}: {meaning}" + ("" if node.state == "alive" else " (as last reported)")


def _pace(node: NodeView) -> str:
    if node.quick:
        return "quick: its node lease is short, so its volumes move sooner if it fails"
    return (
        "patient: its node lease is long (it has just started, it recently missed heartbeats, a node was just added, "
        "its kernel refuses the BPF filter, or the quorum witness is in use)"
    )


def _probe(node: NodeView) -> list[str]:
    probe = node.probe
    if probe is None:
        return []
    text = f"probes: {probe.times} sent, the last one {probe.asked_ms_ago} ms ago"
    if probe.through:
        reports = [f"{name} received a heartbeat {ms} ms ago" for name, ms in probe.told_by.items()]
        text += f", also through {', '.join(probe.through)} ({'; '.join(reports) or 'no report from there'})"
    return [f"{text}: {'it answered' if probe.answered else 'no answer'}"]


def _revoke(view: View, node: NodeView) -> str:
    if not node.revoked:
        by = "the cluster" if view.role == "leader" else "this node"
        return f"not revoked: {by} acknowledges its heartbeats, so it may hold a node lease"
    if view.role != "leader":
        return "revoked: this node does not acknowledge its heartbeats; only the leader knows whether a majority agrees"
    by = ", ".join(node.promised_by) or "no node yet"
    if not node.confirmed:
        return f"revoked, but not yet by a majority (promised by {by}): it may still hold a node lease"
    when = f"its last lease ends within {node.safe_in_ms} ms" if node.safe_in_ms else "its last lease has ended"
    return f"revoked by a majority (promised by {by}): {when}"


def without_state(view: View) -> list[str]:
    """What to do about this node when it has no state and does not take part yet."""
    if view.waits_for is None:
        return []
    what = f"{view.me} has no record of its votes and promises (a new cluster, a new disk, or a restored one)"
    if not view.waits_for:
        return [f"{what}: it waits a few seconds for a leader"]
    names = ", ".join(view.waits_for)
    return [
        f"{what} and serves nothing until it reaches {names}: start hactl-nodewatch there. Only if {names} is "
        f"certainly off, or was never installed, run `hactl node start-without {' '.join(view.waits_for)}` on {view.me}"
    ]


def refusal_to_start_without(view: View, named: Sequence[str]) -> str:
    """Why this node cannot start without these nodes; "" = it can, if they are off."""
    if not view.waits_for:
        return f"{view.me} waits for no node: run the command on the node that `hactl status` names"
    for name in named:
        if name in view.nodes and view.nodes[name].reachable_from:
            return f"{name} is not off: {', '.join(view.nodes[name].reachable_from)} can reach it"
    if set(named) != set(view.waits_for):
        return f"{view.me} waits for {', '.join(view.waits_for)}: name exactly these, if all of them are powered off"
    return ""
