"""The deliberate differences between hactl and nfs-utils (pure). docs/manual/exports.md has the same ones in a table.

Some of them change the tree or the exports file of a server, so that all results must still be equal. The others
excuse one result, and only under the conditions that cause it.
"""

from __future__ import annotations

from posixpath import dirname

from tests.lab.differential.scenario import TOP

NESTED = "A client enters a nested export that gives it other rights"
LINKED_EXPORT = "An exported path contains a symbolic link"
UNSEARCHABLE = "An NFSv3 client mounts below a directory that it may not search"
LINK_OUTSIDE = "An NFSv3 client mounts through a symbolic link outside its exports"
ABOVE = "An NFSv4 client passes a directory outside all exports"
CLOSED_ROOT = "The export with `fsid=0` does not admit an NFSv4 client"
SITUATIONS = (NESTED, LINKED_EXPORT, UNSEARCHABLE, LINK_OUTSIDE, ABOVE, CLOSED_ROOT)


def exports_for_stock(scenario):
    """Returns the file, and the directories that must be mount points to behave as hactl does in NESTED."""
    text = "".join(line.text(line.alias or line.path, "nohide" * line.separate) for line in scenario.lines)
    return text, [line.path for line in scenario.lines if line.separate]


def exports_for_hactl(scenario, *, aliases=False):
    """hactl refuses the file with `aliases` (LINKED_EXPORT). With `dir=`, a line means what `hactl export add` does."""
    lines = []
    for line in scenario.lines:
        path = line.alias if aliases and line.alias else line.path
        directory = path.removeprefix(TOP).replace(" ", r"\040") or "/"
        lines.append(line.text(path, "" if scenario.adopted else f"dir={directory}"))
    return "".join(lines)


def excuse_for_mount(scenario, visit, stock, ours):
    """Returns the situation that explains why the two servers answered a mount differently, or None."""
    _, steps = scenario.resolve(visit.path)
    if visit.version != "3":
        closed = scenario.root and not scenario.root.options_for(visit.host)
        return CLOSED_ROOT if closed and stock != "ok" else None
    if ours != "EACCES":
        return None
    if any(_may_not_search(scenario, visit.host, step) for step in steps):
        return UNSEARCHABLE
    links = [step for step in steps if step in scenario.paths("link")]
    if links and not all(scenario.export_for(path, visit.host) for path in (*links, steps[-1])):
        return LINK_OUTSIDE
    return None


def _may_not_search(scenario, host, path):
    export, directory = scenario.export_for(path, host), scenario.tree.get(dirname(path))
    if export is None or export.path == path or directory is None or directory.mode & 0o001:
        return False
    return any("no_root_squash" not in options for options in export.options_for(host))
