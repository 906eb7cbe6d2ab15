"""Options, arguments and prompts that commands share. The shell completes the names of disks, volumes and nodes."""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable
from fractions import Fraction
from pathlib import Path
from typing import Any, TypedDict

import click
from click.shell_completion import CompletionItem

from hactl.cli.client import Exit, fail, harmless
from hactl.config.notation import duration_s, size_bytes
from hactl.errors import HaError
from hactl.protocol.client import call

_SECRET_BYTES_MAX = 16_384


class Seconds(click.types.FloatParamType):
    """A duration. A number without a unit means seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return float(value if re.fullmatch(r"[-+\d.e]+|inf", str(value), re.ASCII) else duration_s(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


class Quantity(click.IntRange):
    """A whole number of the option's unit. `read` converts a value that is written with a unit."""

    def __init__(self, name: str, read: Callable[[str], Fraction], low: int, high: int | None = None) -> None:
        super().__init__(low, high)
        self.name, self._read = name, read

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and not re.fullmatch(r"[-+]?\d+", value.strip(), re.ASCII):
            try:
                amount = self._read(value)
            except ValueError as error:
                self.fail(str(error), param, ctx)
            if amount.denominator != 1 and self.name != "size":
                self.fail(f"{value!r} is finer than this option allows; round it", param, ctx)
            value = round(amount)
        return super().convert(value, param, ctx)


def whole_seconds(low: int = 0, high: int | None = None) -> Quantity:
    return Quantity("duration", duration_s, low, high)


NFS_TIME = whole_seconds(10, 3600)
"""nfsd accepts these lease times and grace periods."""


def milliseconds(low: int = 0, high: int | None = None) -> Quantity:
    return Quantity("duration", lambda text: duration_s(text) * 1000, low, high)


def megabytes(low: int, high: int, *, base: int) -> Quantity:
    return Quantity("size", lambda text: size_bytes(text, base) / base**2, low, high)


def _percent(text: str) -> Fraction:
    if not re.fullmatch(r"\d{1,3} ?%", text, re.ASCII):
        raise ValueError(f"{text!r} is not a percentage such as 20 or 20%")
    return Fraction(text.rstrip(" %"))


def secret_text(path: Path) -> str:
    """Reads what an editor on any system has saved. An error shows nothing of the contents."""
    with path.open("rb") as file:
        content = file.read(_SECRET_BYTES_MAX + 1)
    if len(content) > _SECRET_BYTES_MAX:
        fail(f"{path} is larger than {_SECRET_BYTES_MAX >> 10} KiB", Exit.USAGE)
    try:
        return content.decode("utf-16" if content[:2] in (codecs.BOM_LE, codecs.BOM_BE) else "utf-8-sig").strip()
    except UnicodeError:
        fail(f"{path} is not UTF-8 text", Exit.USAGE)


def timeout_option(default_s: float = 60.0, what: str = "for success") -> Callable[[Any], Any]:
    text = f"Seconds to wait {what}."
    return click.option("--timeout", "timeout_s", type=Seconds(), default=default_s, show_default=True, help=text)


def _networks(context: click.Context, option: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Splits a list of networks. The options after it apply to all of them."""
    rules = []
    for value in values:
        listed = re.sub(r"^([^(]+)\((.*)\)$", r"\1,\2", value.strip())
        first, *words = (word.strip() for word in listed.split(","))
        further = [word for word in words if re.fullmatch(r"[\dA-Fa-f.:]+[.:][\dA-Fa-f]*(/[\d.]+)?", word)]
        rules += [",".join([client, *(word for word in words if word not in further)]) for client in (first, *further)]
        if re.fullmatch(r"[\d.]+\.0", first):
            click.echo(f"warning: {first} is a single host; for a network, add a prefix length such as /24", err=True)
    return tuple(rules)


def _nodes(context: click.Context, option: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(name for value in values for name in re.split(r"[,;\s]+", value.strip()))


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
    callback=_networks,
    help="Network (CIDR) that may mount the volume; repeatable. The options are those of exports(5), such as ro, "
    "no_root_squash, insecure, sec=krb5p or xprtsec=tls. Without them, clients may write and root is mapped to nobody.",
)
_nodes_option = click.option(
    "--node",
    "nodes",
    multiple=True,
    callback=_nodes,
    help="Node that may serve the volume; repeatable, best first. Default: all.",
)
probe_option = click.option(
    "--no-probe", is_flag=True, help="Accept the floating IP even if a host answers for it, as with proxy ARP."
)
_weight_option = click.option(
    "--weight",
    type=click.IntRange(0, 1000),
    help="Relative load of the volume (initially 1). A failover prefers the node with the lowest total weight.",
)
_threads_option = click.option(
    "--threads", type=click.IntRange(1, 1024), help="Minimum number of nfsd threads (initially 8). Load adds more."
)


def _words(context: click.Context, option: click.Parameter, value: str | None) -> tuple[str, ...] | None:
    """Also accepts the separator with which `hactl volume show` prints a list."""
    if value is None:
        return None
    return tuple(dict.fromkeys(word for word in re.split(r"[,;\s]+", value) if word not in ("", "-", "defaults")))


_versions_option = click.option(
    "--nfs-versions",
    metavar="LIST",
    callback=_words,
    help="NFS versions to serve, from 3,4.0,4.1,4.2 (initially 4.1,4.2).",
)
_mount_options_option = click.option(
    "--mount-options",
    metavar="LIST",
    callback=_words,
    help="Mount options of the file system, such as usrquota,prjquota. Use defaults for none.",
)


def _repeated_words(context: click.Context, option: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...] | None:
    return _words(context, option, ",".join(values) if values else None)


_interface_option = click.option(
    "--interface",
    "interfaces",
    metavar="[NODE=]NAME",
    multiple=True,
    callback=_repeated_words,
    help="Network interface for the floating IP, on all nodes or on one; repeatable. Use defaults to let each node "
    "choose by its addresses, as it does initially.",
)
_dormancy_option = click.option(
    "--keep-dormancy/--no-keep-dormancy",
    default=None,
    help="Do not wait for idle clients in a failover, despite the export option insecure. A client behind a NAT pool "
    "can then lose a lock. Initially off.",
)
snapshot_space_option = click.option(
    "--snapshot-space",
    "snapshot_percent",
    type=Quantity("percent", _percent, 0, 90),
    metavar="PERCENT",
    help="Percentage of the disks to reserve for snapshots. Requires LVM.",
)


class SettingOptions(TypedDict):
    """The options that `volume add` and `volume set` pass on as they are."""

    clients: tuple[str, ...]
    nodes: tuple[str, ...]
    address: str | None
    grace_s: int | None
    weight: int | None
    threads: int | None
    nfs_versions: tuple[str, ...] | None
    mount_options: tuple[str, ...] | None
    interfaces: tuple[str, ...] | None
    keep_dormancy: bool | None


def load_options(command: Callable[..., None]) -> Callable[..., None]:
    return _nodes_option(_weight_option(_threads_option(command)))


def serving_options(command: Callable[..., None]) -> Callable[..., None]:
    return _versions_option(_mount_options_option(_interface_option(_dormancy_option(command))))


class DiskName(click.ParamType):  # type: ignore[type-arg]
    """A disk by any of its names. The command gets a device file."""

    name = "disk"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        from hactl.volume.offline.disks import device_named  # Most commands start without importing fencing.

        if re.fullmatch(r"[\d.]+/\d+(,.*)?|[\da-f]*:[\da-f:]*/\d+(,.*)?", value):
            self.fail(f"{value!r} is a network, not a disk; repeat --clients before each network", param, ctx)
        try:
            return device_named(value)
        except HaError as error:
            self.fail(str(error), param, ctx)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        from hactl.volume.offline.disks import visible_disks

        return [CompletionItem(wwid, help=device) for device, wwid in visible_disks() if wwid.startswith(incomplete)]


class Named(click.ParamType):  # type: ignore[type-arg]
    """The name of a volume or node, which the shell completes."""

    def __init__(self, name: str) -> None:
        self.name = name

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        from hactl.protocol.status import GetStatus

        try:
            state = call(GetStatus(), 2.0)
        except HaError:
            return []
        rows = state.volumes if self.name == "volume" else state.nodes
        return [CompletionItem(row.name) for row in rows if row.name.startswith(incomplete)]


def say(line: str) -> None:
    """Prints one step of a command's progress."""
    click.echo(f"  {harmless(line)}")


def warn(*warnings: str) -> None:
    for warning in warnings:
        click.echo(f"  warning: {harmless(warning)}", err=True)


def confirm(question: str, *, yes: bool = False) -> None:
    """Ends the command unless the administrator agrees, or has given --yes."""
    if not (yes or click.confirm(question)):
        fail("nothing was changed", Exit.REFUSED)


DISK = DiskName()
VOLUME = Named("volume")
NODE = Named("node")


risk_option = click.option(
    "--accept-risk",
    is_flag=True,
    help="Accept storage that failed `hactl preflight` or `hactl check`, and NFS clients that write to XFS.",
)
xfs_risk_option = click.option(
    "--accept-risk", is_flag=True, help="Let clients write to XFS, where a crash can undo the edges of a hole."
)
