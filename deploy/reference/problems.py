"""The problems of the status, from their catalogue."""

from __future__ import annotations

from importlib import import_module

from deploy.reference.text import document, table, wrap
from hactl.problems.kinds import CATALOGUE

INTRODUCTION = """`hactl status`, its [JSON](json.md#problem), the metric `hactl_problem_since_seconds` and the
notifications use these codes. A critical problem affects clients or their data. The column Check has the option with
which `hactl status` fails for the problem. Each code links to its runbook."""


def page() -> str:
    import_module("hactl.daemon.parts")  # It loads every check, and with them all kinds.
    rows = [
        (
            f"[`{kind.code}`](../{kind.runbook})",
            kind.severity.value,
            "`--warnings`" if kind.advisory else "`--check`",
            kind.meaning,
        )
        for _, kind in sorted(CATALOGUE.items())
    ]
    return document("Problems", [wrap(INTRODUCTION), table(["Code", "Severity", "Check", "Meaning"], rows)])
