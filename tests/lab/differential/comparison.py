"""Compares the results of the two servers, and counts them, because servers that refuse everything also agree."""

from __future__ import annotations

from collections import Counter

from tests.lab.differential.deliberate import (
    ABOVE,
    LINKED_EXPORT,
    NESTED,
    SITUATIONS,
    excuse_for_mount,
    exports_for_hactl,
)
from tests.lab.differential.scenario import OPERATIONS, USERS, VERSIONS

ANSWERS = {"ok", "EACCES", "EPERM", "EROFS", "ENOENT", "ENOTDIR", "EXDEV"}
"""Any other result, such as a timeout, shows a fault even if both servers have it."""


class Comparison:
    def __init__(self):
        self.differences = []
        self.agreed = Counter()
        """By NFS version, operation, user and result."""
        self.deliberate = Counter()

    def add(self, scenario, stock, ours):
        self.deliberate[NESTED] += any(line.separate for line in scenario.lines)
        self.deliberate[LINKED_EXPORT] += any(line.alias for line in scenario.lines)
        self.deliberate[ABOVE] += any(not scenario.around(path) for path in scenario.paths("directory"))
        found = [
            line for each in zip(scenario.visits, stock, ours, strict=True) for line in self._visit(scenario, *each)
        ]
        if found:
            self.differences.append("\n".join((f"seed {scenario.seed}:", exports_for_hactl(scenario), *found)))

    def _visit(self, scenario, visit, stock, ours):
        where = f"{visit.host} mounts {visit.source!r} with vers={visit.version} {visit.options}".rstrip()
        mounts = stock["mount"][-1], ours["mount"][-1]
        if not self._judge((visit.version, "mount", "root"), stock["mount"], ours["mount"]) and not self._excused(
            excuse_for_mount(scenario, visit, *mounts)
        ):
            yield f"{where}: nfs-utils {mounts[0]}, hactl {mounts[1]}"
        for operation in visit.operations if mounts == ("ok", "ok") else ():
            results = stock[operation.name], ours[operation.name]
            if not self._judge((visit.version, operation.kind, operation.user), *results):
                yield f"{where}: {operation}\n  nfs-utils {results[0]}\n  hactl     {results[1]}"

    def _judge(self, what, stock, ours):
        if same := stock == ours and ours[-1] in ANSWERS:
            self.agreed[*what, ours[-1]] += 1
        return same

    def _excused(self, situation):
        if situation:
            self.deliberate[situation] += 1
        return bool(situation)

    def count(self, *words):
        return sum(number for key, number in self.agreed.items() if set(words) <= set(key))

    def gaps(self, *, thorough):
        """Lists what the seeds should have shown, but did not."""
        wanted = [(version, "mount", "ok") for version in VERSIONS] + [("mount", "EACCES"), ("mount", "ENOENT")]
        wanted += [(each, "ok") for each in (*OPERATIONS, *USERS)] + [("EROFS",), ("EPERM",), ("anna", "EACCES")]
        if thorough:
            wanted += [(version, kind, "ok") for version in VERSIONS for kind in OPERATIONS]
            wanted += [
                (version, user, error) for version in VERSIONS for user in USERS for error in ("EACCES", "EROFS")
            ]
        unused = [situation for situation in SITUATIONS if thorough and not self.deliberate[situation]]
        return [words for words in wanted if not self.count(*words)] + unused

    def __str__(self):
        kinds = ("mount", *OPERATIONS)
        rows = (f"{kind}: {self.count(kind, 'ok')} of {self.count(kind)} equal results are successes" for kind in kinds)
        return "\n".join((*rows, *(f"{number} times: {situation}" for situation, number in self.deliberate.items())))
