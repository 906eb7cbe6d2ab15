"""Options, arguments and prompts that commands share. The shell completes the names of disks, volumes and nodes."""

from __future__ import annotations

import re
from pathlib import Path

import click
from click.shell_completion import CompletionItem

from hactl.cli.client import Exit, fail
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus

json_option = click.option("--json", "json_wanted", is_flag=True, help="Print JSON instead of a table.")
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
config_option = click.option(
    "--config",
    type=click.Path(path_type=Path),
    default=Path("/etc/hactl/hactl.toml"),
    show_default=True,
    help="Path of the configuration file.",
)


clients_option = click.option(
    "--clients",
    metavar="NETWORK[,OPTION...]",
    multiple=True,
    help="Network (CIDR) that may mount the volume; repeatable. The options are those of exports(5), such as ro, "
    "no_root_squash, insecure, sec=krb5p or xprtsec=tls. Without them, clients may write and root is mapped to nobody.",
)
nodes_option = click.option(
    "--node", "nodes", multiple=True, help="Node that may serve the volume; repeatable, best first. Default: all."
)
probe_option = click.option(
    "--no-probe", is_flag=True, help="Accept the floating IP even if a host answers for it, as with proxy ARP."
)
weight_option = click.option(
    "--weight",
    type=click.IntRange(0, 1000),
    help="Relative load of the volume (initially 1). A failover prefers the node with the lowest total weight.",
)
threads_option = click.option(
    "--threads", type=click.IntRange(1, 1024), help="Minimum number of nfsd threads (initially 8). Load adds more."
)


def _words(context: click.Context, option: click.Parameter, value: str | None) -> tuple[str, ...] | None:
    """Also accepts the separator with which `hactl volume show` prints a list."""
    if value is None:
        return None
    return tuple(dict.fromkeys(word for word in re.split(r"[,;\s]+", value) if word not in ("", "-", "defaults")))


versions_option = click.option(
    "--nfs-versions",
    metavar="LIST",
    callback=_words,
    help="NFS versions to serve, from 3,4.0,4.1,4.2 (initially 4.1,4.2).",
)
mount_options_option = click.option(
    "--mount-options",
    metavar="LIST",
    callback=_words,
    help="Mount options of the file system, such as usrquota,prjquota. Use defaults for none.",
)
snapshot_space_option = click.option(
    "--snapshot-space",
    "snapshot_percent",
    type=click.IntRange(0, 90),
    metavar="PERCENT",
    help="Percentage of the disks to reserve for snapshots. Requires LVM.",
)


class DiskName(click.ParamType):  # type: ignore[type-arg]
    """A disk by its device file or its WWID; what the command gets is a device file."""

    name = "disk"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if "/" in value:
            return value
        found = [device for device, wwid in _disks() if wwid == value]
        if not found:
            self.fail(f"no disk with the WWID {value} on this node; `hactl doctor` lists the shared disks", param, ctx)
        return found[0]

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        return [CompletionItem(wwid, help=device) for device, wwid in _disks() if wwid.startswith(incomplete)]


class Named(click.ParamType):  # type: ignore[type-arg]
    """The name of a volume or node, which the shell completes."""

    def __init__(self, name: str) -> None:
        self.name = name

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        try:
            state = call(GetStatus(), 2.0)
        except HaError:
            return []
        rows = state.volumes if self.name == "volume" else state.nodes
        return [CompletionItem(row.name) for row in rows if row.name.startswith(incomplete)]


def _disks() -> list[tuple[str, str]]:
    from hactl.volume.offline.disks import visible_disks  # Most commands start without importing fencing.

    return visible_disks()


def say(line: str) -> None:
    """Prints one step of a command's progress."""
    click.echo(f"  {line}")


def confirm(question: str) -> None:
    """Ends the command unless the administrator agrees."""
    if not click.confirm(question):
        fail("nothing was changed", Exit.REFUSED)


DISK = DiskName()
VOLUME = Named("volume")
NODE = Named("node")
