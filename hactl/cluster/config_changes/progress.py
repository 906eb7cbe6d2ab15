"""How far a change of the configuration has come, for the leader and for the status. Pure."""

from __future__ import annotations

from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import NewLinksReport
from hactl.problems import Problem
from hactl.problems.kinds import WARNING, ProblemKind, SeenBy
from hactl.protocol.status import ConfigProgress
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.links import links_of
from nodewatch.config.timing import BridgeTiming
from nodewatch.consensus.membership import Change, change_from
from nodewatch.ipc.view import View


def behind(view: View) -> list[str]:
    """Reachable nodes with an older version."""
    versions = {name: node.config_version for name, node in view.nodes.items() if node.state == "alive"}
    return sorted(name for name, version in versions.items() if 0 < version < view.config.version)


def everybody_is_here(view: View) -> bool:
    """Every node was reachable at this version: it has it on its disk, even if it is off now."""
    return all(node.config_version == view.config.version for node in view.nodes.values())


def own_link_test(view: View, cluster: ClusterConfig) -> NewLinksReport | None:
    """All new links must work, and at least one of those that will remain."""
    if cluster.link_change is None or view.config.version != cluster.version:
        return None
    present, before = links_of(cluster.addresses), links_of(cluster.link_change.before)
    remaining = [present.index(link) for link in links_of(cluster.link_change.after)]
    for name, node in sorted(view.nodes.items(), key=lambda item: item[0] != view.me):
        failing = [number for number in remaining if node.links[number].state != "up"]
        for link in (node.links[number] for number in failing if number >= len(before) or failing == remaining):
            trouble = link.why or f"no heartbeats of {name} arrive from {link.address}"
            return NewLinksReport(version=cluster.version, trouble=trouble)
    return NewLinksReport(version=cluster.version)


def link_troubles(cluster: ClusterConfig, facts: ClusterFacts) -> list[str]:
    """Returns why the old heartbeat links cannot be removed yet."""
    tests = {name: report.link_test for name, report in facts.working() if report and report.link_test}
    found = {name: test.trouble for name, test in tests.items() if test.version == cluster.version}
    troubles = {name: found.get(name, "the links are not tested yet") for name in cluster.addresses}
    return [f"on {name}, {trouble}" for name, trouble in troubles.items() if trouble]


def describe(change: Change, cluster: ClusterConfig) -> str:
    """In words; `cluster` is the configuration before or after it."""
    if change.add is not None:
        return f"add {change.add.name} (number {change.add.number})"
    if change.remove:
        names = [node.name for node in cluster.nodes if node.number == change.remove]
        return f"remove {names[0] if names else f'node number {change.remove}'}"
    if change.timing:
        return ", ".join(f"{name} = {value}" for name, value in change.timing.items())
    if change.addresses:
        return "addresses " + " ".join(f"{name}={','.join(own)}" for name, own in change.addresses.items())
    if change.settings:
        return f"set {', '.join(change.settings)}"
    if len(change.keys) == 1:
        return f"only key {change.keys[0]}"
    return f"keys {change.keys[0]} (encrypts) and {change.keys[1]}"


def progress(view: View, cluster: ClusterConfig, facts: ClusterFacts) -> ConfigProgress:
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
        link_test="; ".join(link_troubles(cluster, facts)[:3]) or "the links work" if cluster.link_change else None,
    )


CONFIG_CHANGING = ProblemKind(
    "config-changing",
    WARNING,
    "The configuration, the cluster key or the heartbeat links are being changed.",
    "keep all nodes running until the change has ended",
    "manual/nodes.md#how-a-change-proceeds",
    planned=True,
    seen_by=SeenBy.ALL_NODES,
)
CONFIG_WRONG = ProblemKind(
    "config-wrong",
    WARNING,
    "The configuration of a node has a mistake, or differs from that of the others.",
    "run `hactl config check` on {node}, and compare hactl.toml on all nodes",
    "HactlNodeProblems",
    seen_by=SeenBy.ALL_NODES,
)


def problems(view: View, cluster: ClusterConfig, facts: ClusterFacts) -> list[Problem]:
    """For `hactl status`: a change in progress, and nodes with another configuration."""
    state = progress(view, cluster, facts)
    lines = []
    if state.change is not None:
        how = "chosen" if state.chosen else f"accepted by {', '.join(state.accepted_by)}"
        known = f" ({how})" if state.accepted_by else ""  # by the leader alone
        lines.append(f"the configuration is being changed: {state.change}{known}")
    elif state.link_test:
        lines.append(f"the heartbeat links are being changed: {state.link_test}")
    elif len(cluster.keys) > 1 or isinstance(cluster.timing, BridgeTiming):
        away = [name for name, version in state.versions.items() if version != state.version]
        what = "cluster key" if len(cluster.keys) > 1 else "timing"
        lines.append(f"the {what} is being changed: waiting for {', '.join(away) or 'the next step'}")
    differing = [
        f"{name} has version {state.versions[name]} of the configuration, not {state.version}: if this persists, copy "
        "hactl.toml and cluster.key to it, and restart hactl-nodewatch there"
        for name in state.behind
    ]
    differing += [
        f"node {name} has a different hactl.toml: make the files identical, and restart hactl-nodewatch there"
        for name in view.config_mismatch
        if not 0 < state.versions[name] < state.version
    ]
    return [*map(CONFIG_CHANGING, lines), *map(CONFIG_WRONG, differing)]
