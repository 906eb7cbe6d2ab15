"""`hactl upgrade`: another release on one node after the other, while clients go on."""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import click

from fs.rules.effects import exclusions
from fs.rules.syntax import table_of
from hactl import __version__
from hactl.cli import render
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.hosts.over_ssh import FROM_WHEEL, Remote, wait
from hactl.errors import CommandFailed, HaError
from hactl.protocol.client import call
from hactl.protocol.rolling import lagging_leg, obstacle, order
from hactl.protocol.status import ClusterStatus, GetStatus

OLDEST_RELEASE, OLDEST_LABEL_FORMAT = "0.5.0", 12
"""The oldest release that can share a cluster with this one. Its package does not state its label format."""
EXCLUDES_SINCE = 13
"""The releases that read this label format keep the clients of an enclosing export out of a narrower nested one."""
_CHECK_S = 600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class PackageFacts:
    version: str
    label_format: int
    """The newest format that its release can read."""
    preinst: str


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

    Example: hactl upgrade ./hactl_0.6.0_all.deb
    """
    if check == (package is not None):
        fail("give either a PACKAGE or --check", Exit.USAGE)
    state = call(GetStatus())
    if package is None:
        _warn_of_nested_exports(state)
        _show(state)
        raise click.exceptions.Exit(0)
    here, installed = Remote(os.uname().nodename), False
    facts = _read_package(package, here)
    version = facts.version
    _check_releases(version, state)
    _check_volumes(facts.label_format, state)
    _warn_of_nested_exports(state, facts.label_format)
    try:
        for name, host in _hosts_to_upgrade(facts, state, here).items():
            wait(here, partial(obstacle, name=name))
            host.install(package)
            installed = True
            click.echo(f"  {name} has hactl {version} now")
        wait(here, lambda now: obstacle(now, "") or lagging_leg(now))
    except CommandFailed:
        raise
    except HaError as wrong:
        fail(f"{wrong}. Repeat the command to resume; it skips the upgraded nodes", Exit.UNKNOWN)
    drained = ", ".join(node.name for node in state.nodes if node.drained)
    ready = f"All nodes are ready or still drained ({drained})" if drained else "All nodes are ready"
    if not installed:
        unchanged(f"{ready}, and already had hactl {version}")
    click.echo(f"{ready}.")


def _read_package(package: Path, here: Remote) -> PackageFacts:
    file = shlex.quote(str(package.resolve()))
    try:
        shown = here.run(f"dpkg-deb --show --showformat='${{Package}} ${{Version}} ${{Hactl-Label-Format}}' {file}")
    except HaError as error:
        fail(f"{error}. Nothing was installed", Exit.USAGE)
    name, version, *stated = shown.split()
    if name != "hactl":
        fail(f"{package} is not a package of hactl for servers. Nothing was installed", Exit.USAGE)
    preinst = here.run(f"dpkg-deb --info {file} preinst || true")
    label_format = int(stated[0]) if stated else OLDEST_LABEL_FORMAT
    return PackageFacts(version=version, label_format=label_format, preinst=preinst)


def _is_too_old(version: str) -> bool:
    """A node that has not reported has no version."""

    def numbers(text: str) -> list[int]:
        return [int(number) for number in re.findall(r"[0-9]+", text)[:3]]

    return bool(version) and numbers(version) < numbers(OLDEST_RELEASE)


def _old_nodes(state: ClusterStatus) -> str:
    names = ", ".join(node.name for node in state.nodes if _is_too_old(node.version))
    return names and f"first upgrade {names} to {OLDEST_RELEASE}, by installing that package there with apt"


def _check_releases(version: str, state: ClusterStatus) -> None:
    if _is_too_old(version):
        fail(
            f"hactl {version} cannot share a cluster with {__version__}. Downgrade all nodes to {OLDEST_RELEASE} "
            "first, and then use its `hactl upgrade`. Nothing was installed",
            Exit.REFUSED,
        )
    if step := _old_nodes(state):
        fail(f"a rolling upgrade must begin at {OLDEST_RELEASE}; {step}. Nothing was installed", Exit.REFUSED)


def _hosts_to_upgrade(package: PackageFacts, state: ClusterStatus, here: Remote) -> dict[str, Remote]:
    """Lets the package check every node, because it would otherwise refuse one in the middle of the upgrade."""
    hosts = {}
    for name in order(state):
        host = here if name == state.me else Remote(name)
        if (present := host.look().version).startswith(FROM_WHEEL):
            raise HaError(f"{name} was installed with pipx; upgrade it as docs/recipes/pipx.md describes")
        if present == package.version:
            click.echo(f"  {name} has hactl {present}")
            continue
        check = shlex.join(["sh", "-c", package.preinst, "preinst", "check", present])
        if present and (refusal := host.run(f"{check} 2>&1 || true", timeout_s=_CHECK_S).strip()):
            fail(f"{name}: {refusal}. Nothing was installed", Exit.REFUSED)
        hosts[name] = host
    return hosts


def _check_volumes(label_format: int, state: ClusterStatus) -> None:
    """The first node would otherwise stop being a backup node, before the command notices it."""
    if unfit := [volume.name for volume in state.volumes if volume.label_format > label_format]:
        fail(
            f"the release in this package cannot serve {', '.join(unfit)} because of features that came later. "
            "Nothing was installed; see docs/manual/upgrade.md#downgrade",
            Exit.REFUSED,
        )


def _warn_of_nested_exports(state: ClusterStatus, label_format: int = EXCLUDES_SINCE) -> None:
    """The package's preinst does this for the command of 0.5.0."""
    excludes = label_format >= EXCLUDES_SINCE
    if all((node.label_format >= EXCLUDES_SINCE) == excludes for node in state.nodes if node.label_format):
        return
    for volume in state.volumes:
        for path, clients in exclusions(table_of(volume.clients, volume.exports)):
            what = f"these clients {'lose' if excludes else 'gain'} access to the nested export {path}: {clients}"
            click.echo(f"warning: volume {volume.name}: {what}", err=True)


def _show(state: ClusterStatus) -> None:
    old = _old_nodes(state)
    rows = [
        {"node": node.name, "release": node.version, "could_be_upgraded": old or obstacle(state, node.name) or "yes"}
        for node in state.nodes
    ]
    click.echo(render.table("node release could_be_upgraded", rows))
    if any(row["could_be_upgraded"] != "yes" for row in rows):
        raise SystemExit(int(Exit.DEGRADED))
