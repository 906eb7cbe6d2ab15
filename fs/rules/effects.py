"""Describes who may use which path, and what a change of the exports means for the clients (pure)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from posixpath import dirname

from fs.rules.access import Access, left_out
from fs.rules.table import ExportTable, moved, within

_NAMED_MAX = 5


def _rules_at(table: ExportTable, path: str) -> list[Access]:
    return [rule for export in table.in_force(path) for rule in export.access]


def _listed(rules: Sequence[Access]) -> str:
    clients = list({rule.network or rule.client: rule.client for rule in rules}.values())
    more = len(clients) - _NAMED_MAX
    return ", ".join(clients[:_NAMED_MAX]) + f" and {more} more" * (more > 0)


def _only_in(rules: Sequence[Access], others: Sequence[Access]) -> str | None:
    """Names the hosts that match one of the rules and none of the others, if there can be any."""
    if not (found := list(left_out(rules, others))):
        return None
    spared = [other for other in others if any(map(other.may_overlap, found))]
    return _listed(found) + f" (except {_listed(spared)})" * bool(spared)


def exclusions(table: ExportTable) -> Iterator[tuple[str, str]]:
    """Yields each nested export that keeps out clients of the enclosing one, and names those clients."""
    for export in table.exports:
        outer = _rules_at(table, dirname(export.path))
        if export.directory and (clients := _only_in(outer, _rules_at(table, export.path))):
            yield export.path, clients


def gaining(old: ExportTable, new: ExportTable, path: str) -> str | None:
    """Names the clients that only the new table lets use the path."""
    return _only_in(_rules_at(new, path), _rules_at(old, path))


def consequences(old: ExportTable, new: ExportTable) -> Iterator[str]:
    """Says who loses access, who gains it without being named, and who must mount again."""
    for path in dict.fromkeys(export.path for export in (*old.exports, *new.exports)):
        before, after = old.at(path), new.at(path)
        if clients := _only_in(_rules_at(old, path), _rules_at(new, path)):
            yield f"these clients lose access to {path}: {clients}"
        if after is None and old.directory_of(path) == new.directory_of(path) and (clients := gaining(old, new, path)):
            yield f"these clients gain access to {path} and its snapshots through the enclosing export: {clients}"
        if after is None:
            continue
        if before is not None and (before.directory, before.fsid) != (after.directory, after.fsid):
            yield f"clients must mount {path} again"
        elif new.is_nested(path) and not old.is_mount(path) and (outer := next(old.around(dirname(path)), None)):
            yield (
                f"clients must mount {path} again if they have mounted it or a directory in it. Such mounts, and "
                f"programs that already work there, keep the rules of {outer.path}"
            )


def other_ways(table: ExportTable) -> Iterator[str]:
    """Describes the exports whose files are open to further clients at another path. Rules belong to paths."""
    for export in table.exports:
        for other in table.exports:
            if not (export.directory and other.directory and within(export.directory, other.directory)):
                continue
            path = moved(export.directory, other.directory, other.path)
            if table.at(path) or next(table.around(path), None) is not other:
                continue
            if clients := _only_in(_rules_at(table, path), export.access):
                yield (
                    f"the files of {export.path} are also open to {clients} at {path}; "
                    "to prevent that, export that path too, with an fsid"
                )
