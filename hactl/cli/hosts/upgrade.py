"""`hactl upgrade`: another release on one node after the other, while clients go on."""

from __future__ import annotations

import os
import shlex
from functools import partial
from pathlib import Path

import click

from fencing.label import SINCE, format_of
from fs.rules.effects import exclusions
from fs.rules.syntax import table_of
from hactl.cli import render
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.hosts.over_ssh import FROM_WHEEL, Remote, wait
from hactl.config.settings import Paths
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.rolling import obstacle, order
from hactl.protocol.status import ClusterStatus, GetStatus, VolumeStatus

EXCLUDES_SINCE = SINCE["handle_generation"]
"""The releases that read this label format keep the clients of an enclosing export out of a narrower nested one."""


@click.command()
@click.argument("package", required=False, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--check", is_flag=True, help="Only show each node's release and whether it can be upgraded now.")
@changing
def upgrade(package: Path | None, check: bool) -> None:
    """Upgrade the nodes one at a time.

    The command installs PACKAGE, a .deb file, over ssh as root. The volumes of each node move to other nodes first, so
    clients keep working. Before each node, the command waits until the others are ready, and stops if they do not
    become ready. A drained node only has to be running, and stays drained. Repeat the command to resume.

    With --check, the exit code is 5 if a node cannot be upgraded now.

    Example: hactl upgrade ./hactl_0.2.0_all.deb
    """
    if check == (package is not None):
        fail("give either a PACKAGE or --check", Exit.USAGE)
    state = call(GetStatus())
    if package is None:
        _warn_of_nested_exports(state)
        _show(state)
        raise click.exceptions.Exit(0)
    here, installed = Remote(os.uname().nodename), False
    _check_volumes(label_format := _label_format_of(package, here), state)
    _warn_of_nested_exports(state, label_format)
    try:
        version = here.run(shlex.join(["dpkg-deb", "--field", str(package.resolve()), "Version"])).strip()
        _check_downgrade(version, order(state))
        for name in order(state):
            host = here if name == state.me else Remote(name)
            if (present := host.look().version).startswith(FROM_WHEEL):
                raise HaError(f"{name} was installed with pipx; upgrade it as docs/recipes/pipx.md describes")
            if present == version:
                click.echo(f"  {name} has hactl {version}")
                continue
            wait(here, partial(obstacle, name=name))
            host.install(package)
            installed = True
            click.echo(f"  {name} has hactl {version} now")
        wait(here, partial(obstacle, name=""))
    except HaError as wrong:
        fail(f"{wrong}. Repeat the command to resume; it skips the upgraded nodes", Exit.UNKNOWN)
    drained = ", ".join(node.name for node in state.nodes if node.drained)
    ready = f"All nodes are ready or still drained ({drained})" if drained else "All nodes are ready"
    if not installed:
        unchanged(f"{ready}, and already had hactl {version}")
    click.echo(f"{ready}.")


def _label_format_of(package: Path, here: Remote) -> int:
    """Returns the newest format that the package can read. Every release states it in the same line."""
    unpack = shlex.join(["dpkg-deb", "--fsys-tarfile", str(package.resolve())])
    found = here.run(f"{unpack} | tar -xO --wildcards '*/fencing/label.py' | sed -n 's/^FORMAT = //p'").strip()
    if not found.isdecimal():
        fail(f"{package} is not a package of hactl for servers. Nothing was installed", Exit.USAGE)
    return int(found)


def _needed_format(volume: VolumeStatus) -> int:
    """The settings stand in for the label if only older releases see it. Local disks came with `interfaces`."""
    features = {"thin": volume.snapshot_schedule is not None, "interfaces": volume.hosts or volume.interfaces}
    by_settings = format_of(volume.address, volume.clients, volume.exports)
    return max(volume.label_format, by_settings, *(SINCE[name] for name, used in features.items() if used))


def _check_volumes(label_format: int, state: ClusterStatus) -> None:
    """The first node would otherwise stop being a backup node, before the command notices it."""
    if unfit := [volume.name for volume in state.volumes if _needed_format(volume) > label_format]:
        fail(
            f"the release in this package cannot serve {', '.join(unfit)} because of features that came later. "
            "Nothing was installed; see docs/manual/upgrade.md#downgrade",
            Exit.REFUSED,
        )


def _warn_of_nested_exports(state: ClusterStatus, label_format: int = EXCLUDES_SINCE) -> None:
    """The package's preinst does this for the command of an older release."""
    excludes = label_format >= EXCLUDES_SINCE
    if all((node.label_format >= EXCLUDES_SINCE) == excludes for node in state.nodes if node.label_format):
        return
    for volume in state.volumes:
        for path, clients in exclusions(table_of(volume.clients, volume.exports)):
            what = f"these clients {'lose' if excludes else 'gain'} access to the nested export {path}: {clients}"
            click.echo(f"warning: volume {volume.name}: {what}", err=True)


def _check_downgrade(version: str, names: list[str]) -> None:
    """Release 0.1.0 does not start with a setting that it does not know."""
    if not version.startswith("0.1."):
        return
    count = f"grep --count -E '^[[:space:]]*(floating_ip_link|storage_pause_s)' {Paths.config} || true"
    if unfit := [name for name in names if Remote(name).run(count).strip() != "0"]:
        fail(
            f"hactl {version} cannot read floating_ip_link or storage_pause_s in hactl.toml of {', '.join(unfit)}. "
            "Nothing was installed; see docs/manual/upgrade.md#downgrade",
            Exit.REFUSED,
        )


def _show(state: ClusterStatus) -> None:
    rows = [
        {"node": node.name, "release": node.version, "could_be_upgraded": obstacle(state, node.name) or "yes"}
        for node in state.nodes
    ]
    click.echo(render.table("node release could_be_upgraded", rows))
    if any(row["could_be_upgraded"] != "yes" for row in rows):
        raise SystemExit(int(Exit.DEGRADED))
