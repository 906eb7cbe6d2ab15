"""A freshly installed host takes the place of a node: `hactl node reinstall`, and `hactl node replace --ssh`."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, named, wait_until
from hactl.cli.hosts.over_ssh import START_S, Remote, look_at, start
from hactl.cli.options import NODE, config_option, say
from hactl.config.files import for_node
from hactl.config.settings import Paths, read_cluster, read_text
from hactl.local_disks.requests import GetDisks
from hactl.protocol.client import call
from hactl.protocol.status import ClusterStatus, GetStatus, NodeStanding
from nodewatch.config.cluster import BUILTIN

package_option = click.option(
    "--package", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Install this .deb file first."
)


@click.command("reinstall")
@click.argument("names", metavar="NODE...", type=NODE, nargs=-1, required=True)
@package_option
@config_option
@changing
def node_reinstall(names: tuple[str, ...], package: Path | None, config: Path) -> None:
    """Set up freshly installed hosts in place of lost nodes.

    Each host needs the name and the addresses of its node, and this node must reach it over ssh as root. The command
    copies the configuration and the cluster key, and starts the daemons. An intact local disk is used without a full
    copy, and a mirror witness is replaced. If several nodes are lost, name them together.

    Example: hactl node reinstall n2 --package ./hactl_0.6.0_all.deb
    """
    state, cluster = call(GetStatus()), read_cluster(config)
    lost = [name for name in dict.fromkeys(names) if named("node", name, state.nodes).state != NodeStanding.ALIVE]
    if not lost:
        unchanged(f"{', '.join(names)} is already running")
    if cluster.engine != BUILTIN:
        fail("with corosync, set the host up as docs/recipes/corosync.md describes. Nothing was changed", Exit.REFUSED)
    look_at([Remote(name) for name in lost], package)
    for name in lost:
        start_host(name, for_node(read_text(config), name), cluster.key_file)
    await_joined(lost)
    _replace_witnesses(lost)
    click.echo(f"{', '.join(lost)} joined the cluster; `hactl status` shows what remains to be done")


def prepare_host(name: str, package: Path | None, cluster_uuid: str) -> None:
    """An interrupted command may have given the host this cluster's files already."""
    if cluster_uuid not in Remote(name).run(f"cat {Paths.config} 2>/dev/null || true"):
        look_at([Remote(name)], package)


def start_host(name: str, config_text: str, key_file: str) -> None:
    """The configuration comes last, because it marks the host as set up."""
    start([Remote(name)], {Path(key_file): read_text(Path(key_file)), Paths.config: config_text})


def await_joined(names: Collection[str]) -> None:
    wait_until(
        lambda late: not late,
        read=lambda: _not_joined(names),
        show=lambda late: f"waiting for {', '.join(late)} to join",
        what="the new host",
        timeout_s=START_S,
        hint=lambda late: "A new node waits for all others; see `hactl status` there",
        slowly=lambda late: True,
    )


def _not_joined(names: Collection[str]) -> list[str]:
    state = call(GetStatus())
    working = (node for node in state.nodes if node.state == NodeStanding.ALIVE and state.leader)
    return sorted(
        set(names)
        - {node.name for node in working if node.votes_only or (node.version and (node.drained or not node.standby))}
    )


def _replace_witnesses(names: Collection[str]) -> None:
    from hactl.cli.disks.orders import WantedChange
    from hactl.local_disks.commands.local import NodeDisk  # Most commands of `hactl node` import no fencing.

    for row in call(GetDisks()):
        state = call(GetStatus())
        volume = next((volume for volume in state.volumes if volume.name == row.volume and volume.is_served), None)
        if volume and row.node and row.node in names and row.kind == "witness":
            change = WantedChange(state=state, volume=volume, joins=(NodeDisk(row.node),), leaves=row.wwid)
            change.carry_out(lambda erasures: None, planning=False)
            say(f"volume {volume.name} has a new mirror witness on {row.node}")


def disk_replacements(old: str | None, new: str, devices: Sequence[str]) -> list[list[str]]:
    """Returns the arguments of `volume replace-lun` for each disk of the node `old`, or of removed nodes."""
    rows = [(row.volume, row) for row in call(GetDisks()) if row.node == old and row.volume]
    legs, named_devices = [volume for volume, row in rows if row.kind == "leg"], {}
    for volume, _, device in (text.rpartition("=") for text in devices):
        named_devices[volume or ",".join(legs)] = device
    if lacking := [f"--disk {volume}=DEVICE" for volume in legs if not named_devices.get(volume)]:
        fail(f"name the devices of {new} that replace the legs: {' '.join(lacking)}. Nothing was changed", Exit.USAGE)
    if unserved := [
        volume.name for volume in call(GetStatus()).volumes if volume.name in dict(rows) and not volume.server
    ]:
        fail(f"volume {unserved[0]} is not served; see `hactl status`. Nothing was changed", Exit.REFUSED)
    for volume in legs:
        device = shlex.quote(str(Path("/dev", named_devices[volume])))
        Remote(new).run(f"test -b {device} || {{ echo {device} is not a block device >&2; exit 1; }}")
    return [[volume, row.wwid, f"{new}:{named_devices[volume]}" if row.kind == "leg" else new] for volume, row in rows]


def replace_disks(replacements: Sequence[list[str]]) -> None:
    from hactl.cli.volume.luns import volume_replace_lun

    for words in replacements:
        with volume_replace_lun.make_context("replace-lun", [*words], click.get_current_context()) as context:
            volume_replace_lun.invoke(context)


def reasons_to_run(name: str, state: ClusterStatus, *, force: bool) -> Iterator[str]:
    """Yields why this node must not be stopped for its removal. The leader can refuse only after the stop."""
    node = named("node", name, state.nodes)
    if name == state.me:
        yield "run this command on a node that stays"
    for volume in state.volumes:
        if reason := volume.reason_to_keep(name):
            yield reason
        if name in volume.hosts.values() and not force:
            yield f"{name} has a disk of volume {volume.name}; use `hactl node replace --ssh`, or --force"
        if volume.server == name and not volume.next:
            yield f"no other node is ready to take {volume.name}"
    if name not in state.non_voters:
        if node.state == NodeStanding.ALIVE and (state.spare_votes or 0) < 1:
            yield f"the cluster has no majority without {name}"
        if len(state.nodes) - len(state.non_voters) + bool(state.witness) <= 3 and not force:
            yield "the other nodes could not survive a failure; use `hactl node replace`, or --force"


def stop_host(name: str) -> None:
    """Its volumes move away, and it gives up the leadership."""

    def is_gone(state: ClusterStatus) -> bool:
        return state.leader not in (None, name) and named("node", name, state.nodes).state != NodeStanding.ALIVE

    Remote(name).run("systemctl disable --now hactl-nodewatch hactld", timeout_s=START_S)
    wait_until(is_gone, lambda: call(GetStatus()), lambda _: f"{name} stops", what=name, timeout_s=START_S)
