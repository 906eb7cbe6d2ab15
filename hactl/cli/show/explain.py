"""`hactl explain`."""

from __future__ import annotations

import click

from hactl.cli import render
from hactl.cli.client import Exit, fail
from hactl.cli.options import NODE, json_option
from hactl.protocol.client import call
from hactl.protocol.codec import encode
from hactl.protocol.history import GetHistory
from hactl.protocol.placement import Explain
from hactl.protocol.status import GetStatus, votes_problem


@click.command()
@click.argument("name", metavar="[VOLUME|NODE]", required=False)
@click.option("--if-down", "lost", type=NODE, multiple=True, help="Assume that this node loses power; repeatable.")
@json_option
def explain(name: str | None, lost: tuple[str, ...], json_wanted: bool) -> None:
    """Explain where a volume is and where it would fail over.

    With a NODE or --if-down, the command shows what would happen if nodes failed. The leader answers with the code that
    decides real failovers. Nothing is changed.

    \b
    Examples:
      hactl explain v1
      hactl explain --if-down n1 --if-down n2
    """
    state = call(GetStatus())
    nodes = {node.name: node for node in state.nodes}
    volumes = [volume.name for volume in state.volumes]
    if name is not None and name not in {*nodes, *volumes}:
        fail(f"there is no volume or node {name!r}; there are: {', '.join([*volumes, *nodes])}", Exit.USAGE)
    if name is not None and name in nodes and not lost:
        lost = (name,)
    found = call(Explain(lost=lost))
    text, shown = [], []
    for volume in found.volumes:
        if name == volume.volume or (name is None and not lost):
            takeovers = call(GetHistory(volume=volume.volume))
            last = takeovers[-1] if takeovers else None
            text.append(render.placed(volume, last))
            shown.append(encode(volume) | {"last_takeover": last})
    if name in nodes:
        text.append("\n  ".join([f"node {name}: {nodes[name].evidence}", *nodes[name].reasons]))
    if problem := votes_problem(state):
        text.append(problem)
    if lost:
        text.append(render.without(found, lost))
    render.show(encode(found) | {"volumes": shown}, "\n\n".join(text), json_wanted)
