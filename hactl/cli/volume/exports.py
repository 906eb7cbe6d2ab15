"""The subcommands of `hactl export` that change the exports. That takes effect without a move."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import NotRequired, TypedDict, TypeVar, Unpack

import click

from fs.rules import effects, syntax
from fs.rules.access import Access, chosen
from fs.rules.table import Export, ExportTable
from hactl.backup.restore.problems import RESTORE_UNFINISHED
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.options import VOLUME, config_option, xfs_risk_option
from hactl.cli.volume.change import NO_STALL, READ_BACK_S, able_server, change_stopped, is_stopped, set_volume
from hactl.cli.volume.offline import NOT_SERVED
from hactl.cli.volume.plan import Plan, backups, force_option, plan_option
from hactl.cli.volume.show import look
from hactl.errors import RefusalCode, RequestRefused
from hactl.local_disks.commands.privacy import require_private_settings
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.status import ClusterStatus, VolumeStatus
from hactl.volume.settings import InvalidSetting, exports_digest

F = TypeVar("F", bound=Callable[..., None])
FILE_BYTES_MAX = 1 << 20
ATTEMPTS = 5
"""A change is derived again if another one came in between."""


class ChangeOptions(TypedDict):
    planning: bool
    force: bool
    config: Path
    accept_risk: NotRequired[bool]


class ExportOptions(ChangeOptions):
    words: tuple[str, ...]
    clients: tuple[str, ...]
    directory: str | None
    fsid: str | None
    quota: str | None
    snapshots: str | None


def _of_volume(command: F) -> F:
    return click.argument("volume", type=VOLUME)(plan_option(force_option(config_option(command))))


def _describing(command: F) -> F:
    """The arguments and options of `add` and `set` that follow the volume."""
    parameters = (
        click.argument("path"),
        click.argument("words", nargs=-1, metavar="[CLIENT(OPTION,...)]..."),
        click.option(
            "--clients", multiple=True, help="A client as for `hactl volume add`, which may write; repeatable."
        ),
        click.option("--dir", "directory", help="Directory on the volume, if it is not the same as PATH."),
        click.option("--fsid", help="Number, root or UUID by which file handles name the export. Rarely needed."),
        click.option(
            "--quota",
            metavar="SIZE",
            help="Size limit, such as 500G, or none. On ext4, an unsquashed root can exceed it.",
        ),
        click.option(
            "--snapshots",
            metavar="PLACE",
            help="Where clients find snapshots: inside (in .snapshots, the default), none, or a separate path.",
        ),
        xfs_risk_option,
    )
    for parameter in reversed(parameters):
        command = parameter(command)
    return command


@click.command("add")
@_of_volume
@_describing
@changing
def export_add(volume: str, path: str, **options: Unpack[ExportOptions]) -> None:
    """Export a directory of a volume.

    Clients mount it as ADDRESS:PATH. The directory is created if it does not exist. Inside another export, only the
    clients of the new one can use the directory.

    Example: hactl export add v1 /home '192.0.2.0/24(rw)' '*.example.com(ro)'
    """

    def edit(table: ExportTable) -> ExportTable:
        where = syntax.checked_path(path)
        if not options["words"] and not options["clients"]:
            raise ValueError("name at least one client, such as '192.0.2.0/24(rw)'")
        blank = Export(path=where, directory=table.usual_directory(where), access=())
        changed = syntax.with_exports(table, [_edited(blank, options)])
        if table.at(where) not in (None, changed.at(where)):
            fail(f"{where} is already exported; change it with `hactl export set`. Nothing was changed", Exit.REFUSED)
        return changed

    _change(volume, edit, options)


@click.command("set")
@_of_volume
@_describing
@changing
def export_set(volume: str, path: str, **options: Unpack[ExportOptions]) -> None:
    """Change an export.

    The given clients replace all previous ones, and whatever is not given stays. After a change of the directory or
    the fsid, clients must mount the export again.

    Example: hactl export set v1 /home '192.0.2.0/24(ro)'
    """
    values = options["directory"], options["fsid"], options["quota"], options["snapshots"]
    if not (options["words"] or options["clients"]) and all(value is None for value in values):
        fail("no change was given; see `hactl export set --help`", Exit.USAGE)

    def edit(table: ExportTable) -> ExportTable:
        return syntax.with_exports(table, [_edited(_present(table, path), options)])

    _change(volume, edit, options)


def _edited(old: Export, options: ExportOptions) -> Export:
    words, directory, fsid = options["words"], options["directory"], options["fsid"]
    if any(word.startswith("(") or not word for word in words):
        raise ValueError("options without a client would admit every host; remove the blank before '(', or write '*'")
    written = syntax.WrittenExport()
    written.read(words)
    _warn(dict.fromkeys(written.warnings))
    if words and not written.rules:
        raise ValueError("default options need a client after them")
    for rule in syntax.rules_by_size(map(chosen, options["clients"])):
        written.add(rule)
    new = written.export(old.path, old.directory, inherit=old.inherit and not written.rules, old=old)
    return replace(
        new,
        access=new.access or old.access,
        directory=new.directory if directory is None else syntax.checked_path(f"/{directory}"),
        fsid=(new.fsid or old.fsid) if fsid is None else fsid and syntax.checked_fsid(fsid),
        quota=new.quota if options["quota"] is None else syntax.checked_quota(options["quota"]),
        snapshots=new.snapshots if options["snapshots"] is None else syntax.checked_snapshots(options["snapshots"]),
    )


def _present(table: ExportTable, path: str) -> Export:
    found = table.at(syntax.checked_path(path))
    if found is None:
        fail(f"{path} is not exported; see `hactl export list`. Nothing was changed", Exit.REFUSED)
    return found


@click.command("remove")
@_of_volume
@click.argument("path")
@click.argument("clients", nargs=-1, metavar="[CLIENT]...")
@changing
def export_remove(volume: str, path: str, clients: tuple[str, ...], **options: Unpack[ChangeOptions]) -> None:
    """Remove an export, or only some of its clients.

    Clients lose their access at once. The directory and its files stay on the volume. A removed export that was nested
    in another one gets the rules of that one.

    Example: hactl export remove v1 /home
    """

    def edit(table: ExportTable) -> ExportTable:
        if (old := table.at(syntax.checked_path(path))) is None:
            _warn([f"{path} is not exported"])
            return table
        kept = old.access if clients else ()
        for gone in (Access.of(client, ()) for client in clients):
            if not any(_same_client(rule, gone) for rule in old.access):
                _warn([f"{old.path} has no client {gone.client}"])
            kept = tuple(rule for rule in kept if not _same_client(rule, gone))
        left = (replace(each, access=kept) if each is old else each for each in table.exports)
        changed = ExportTable(each for each in left if each.access)
        is_same_directory = changed.directory_of(old.path) == old.directory
        if clients and is_same_directory and (others := effects.gaining(table, changed, old.path)):
            why = f"without its last client, {old.path} would be open to {others} through the enclosing export"
            fail(f"{why}; name no client if you want that. Nothing was changed", Exit.REFUSED)
        return changed

    _change(volume, edit, options)


def _same_client(one: Access, other: Access) -> bool:
    return (one.network or one.client) == (other.network or other.client)


@click.command("import")
@_of_volume
@click.argument("file", type=click.Path(allow_dash=True))
@click.option("--mount-point", metavar="PATH", help="Where the server that had FILE mounted the volume's file system.")
@click.option("--replace", "replacing", is_flag=True, help="Remove the exports that FILE does not have.")
@click.option("--replace-quotas", is_flag=True, help="Remove the quota of an export whose line has none.")
@xfs_risk_option
@changing
def export_import(
    volume: str,
    file: str,
    mount_point: str | None,
    replacing: bool,
    replace_quotas: bool,
    **options: Unpack[ChangeOptions],
) -> None:
    """Add or replace exports from a file like /etc/exports.

    FILE may be - for standard input. If any line is wrong, nothing is changed. With --mount-point, lines for other
    file systems are skipped, and the exports keep the file handles that they had on the old server.

    Example: hactl export import v1 /etc/exports --mount-point /srv/data
    """
    try:
        with click.open_file(file, "rb") as opened:
            data = opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        fail(f"cannot read {file!r}: {error.strerror}. Nothing was changed", Exit.USAGE)
    if len(data) > FILE_BYTES_MAX:
        fail(f"the file is larger than {FILE_BYTES_MAX >> 20} MiB. Nothing was changed", Exit.USAGE)

    def edit(table: ExportTable) -> ExportTable:
        present = (replace(each, quota=0) if replace_quotas else each for each in table.exports)
        found = syntax.import_file(syntax.decoded(data), mount_point, present)
        _warn(f"{path} is skipped, because it is not below {mount_point}" for path in found.skipped)
        _warn(_without(found.warnings, syntax.doubts(ExportTable(found.exports))))
        if not found.exports:
            raise ValueError("the file has no export for this volume")
        return syntax.with_exports(ExportTable(()) if replacing else table, found.exports)

    _change(volume, edit, options)


def _without(lines: Iterable[str], known: Iterable[str]) -> list[str]:
    excluded = set(known)
    return [line for line in lines if line not in excluded]


def _warn(lines: Iterable[str]) -> None:
    for line in lines:
        click.echo(f"warning: {line}", err=True)


def _change(name: str, edit: Callable[[ExportTable], ExportTable], options: ChangeOptions) -> None:
    for attempts_left in reversed(range(ATTEMPTS)):
        state, before = look(name)
        try:
            _change_once(state, before, edit, options)
            return
        except RequestRefused as error:
            if error.refusal is not RefusalCode.EXPORTS_CHANGED or not attempts_left:
                raise
        _await_change(before)


def _change_once(
    state: ClusterStatus, before: VolumeStatus, edit: Callable[[ExportTable], ExportTable], options: ChangeOptions
) -> None:
    """A change that leaves the label as it is still reaches the server, which completes an interrupted one."""
    name, planning = before.name, options["planning"]
    for problem in state.problem_details:
        if (problem.code, problem.volume) == (RESTORE_UNFINISHED.code, name):
            fail(f"the restore of volume {name} is unfinished; {problem.step}. Nothing was changed", Exit.REFUSED)
    old = syntax.table_of(before.clients, before.exports)
    try:
        clients, exports = syntax.fields_of(edit(old), before.clients)
        new = syntax.table_of(clients, exports)
        syntax.check_names(new, old)
    except ValueError as error:
        raise InvalidSetting(f"{error}. Nothing was changed") from error
    seen = exports_digest(before.clients, before.exports)
    accepted = options.get("accept_risk") or None
    change = ChangeSettings(volume=name, clients=clients, exports=exports, replaces=seen, accept_risk=accepted)
    is_same, same = exports_digest(clients, exports) == seen, f"the exports of volume {name} stay as they are"
    if planning and is_same:
        unchanged(same)
    require_private_settings(before, change)
    steps = tuple(_differences(old, new)) or (same,)
    _warn(_without(syntax.doubts(new), syntax.doubts(old)))
    _warn(effects.consequences(old, new))
    if before.snapshot_schedule is None and new.separate_shelves.keys() - old.separate_shelves.keys():
        _warn([f"volume {name} has no snapshots to show before `hactl volume snapshot enable {name}`"])
    if is_stopped(before):
        Plan(steps=steps, stall=NOT_SERVED).agree(planning=planning)
        change_stopped(change, options["config"])
    else:
        server = able_server(before)
        able = backups(state, before, server)
        Plan(volume=before, steps=steps, stall=NO_STALL, backups=able).agree(planning=planning, force=options["force"])
        set_volume(server, change)
    if is_same:
        unchanged(same)
    _await_change(before)
    click.echo("\n".join(steps))
    if new.quotas.keys() - old.quotas.keys():
        click.echo(f"a new quota takes effect when the existing files are counted; see `hactl volume usage {name}`")


def _differences(old: ExportTable, new: ExportTable) -> Iterable[str]:
    yield from (f"remove {each.path}" for each in old.exports if new.at(each.path) is None)
    for each in new.exports:
        if (earlier := old.at(each.path)) != each:
            yield f"{'add' if earlier is None else 'set'} {syntax.line_of(each)}"


def _await_change(before: VolumeStatus) -> None:
    """The status follows the label with a short delay, and the next command starts from the status."""
    wait_until(
        lambda now: (now.clients, now.exports) != (before.clients, before.exports),
        read=lambda: look(before.name)[1],
        show=lambda now: "the nodes learn of the change",
        what=f"volume {before.name}",
        timeout_s=READ_BACK_S,
    )
