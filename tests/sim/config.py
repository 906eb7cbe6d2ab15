"""The configuration of a simulated cluster, as a value and as the text of hactl.toml."""

from __future__ import annotations

import functools
import json
from dataclasses import asdict

from nodewatch.config.cluster import ClusterConfig, NodeConfig
from nodewatch.config.options import POWER, RESERVATION, Agent, Fencing
from nodewatch.config.parser import parse_config
from nodewatch.config.timing import Timing

UUID = "5b0c7a4e-3a55-4b7c-9a0e-5a5d3c1f0a11"
WITNESS_WWID = "naa.60014055fa1c0de0f010000000000000"
AGENT_TIMEOUT_S = 1

parsed = functools.lru_cache(maxsize=64)(parse_config)


def cluster_config(
    count: int,
    timing: Timing | None = None,
    links: int = 1,
    non_voters: int = 0,
    *,
    witness: bool = False,
    levels: tuple[str, ...] = (RESERVATION,),
    distrust: tuple[str, ...] = (),
) -> ClusterConfig:
    """Returns a cluster of the nodes n1, n2, ..., of which the first `non_voters` do not vote."""
    nodes = tuple(
        NodeConfig(
            name=f"n{number}",
            number=number,
            address=f"10.0.{number >> 8}.{number & 255}",
            further=tuple(f"10.{link}.{number >> 8}.{number & 255}" for link in range(1, links)),
            voter=number > non_voters,
        )
        for number in range(1, count + 1)
    )
    agents = tuple(Agent(node=node.name, agent="fence_sim", timeout_s=AGENT_TIMEOUT_S) for node in nodes)
    return ClusterConfig(
        name="sim",
        uuid=UUID,
        key_file="/nonexistent",
        this=None,
        nodes=nodes,
        timing=timing or Timing(),
        port=7747,
        metrics_listen=None,
        witness=(WITNESS_WWID,) if witness else (),
        fencing=Fencing(levels=levels, agents=agents if POWER in levels else (), distrust=distrust),
    )


def toml(config: ClusterConfig) -> str:
    fencing, nodes = config.fencing, config.nodes
    sections = [
        _section("[cluster]", name=config.name, uuid=config.uuid, key_file=config.key_file),
        _section("[timing]", **asdict(config.timing)),
        _section("[fencing]", levels=fencing.levels, distrust=fencing.distrust),
        *(_section("[[fencing.agent]]", node=a.node, agent=a.agent, timeout_s=a.timeout_s) for a in fencing.agents),
        *([_section("[witness]", wwids=config.witness)] if config.witness else []),
        *(_section("[[node]]", name=n.name, number=n.number, addresses=n.addresses, voter=n.voter) for n in nodes),
    ]
    return "".join(sections)


def _section(heading: str, **values: object) -> str:
    lines = [f"{key} = {json.dumps(value)}\n" for key, value in values.items() if value != ()]
    return "".join([f"{heading}\n", *lines])
