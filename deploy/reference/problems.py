"""The problems of the status, from their catalogue."""

from __future__ import annotations

from deploy.reference.text import document, table, wrap
from hactl.protocol.problems.catalogue import CATALOGUE

INTRODUCTION = """`hactl status`, its [JSON](json.md#problem), the metric `hactl_problem_since_seconds` and the
notifications use these codes. A critical problem affects clients or their data. The column Check has the option with
which `hactl status` fails for the problem. Each code links to its runbook."""


def page() -> str:
    rows = [
        (
            f"[`{kind.code}`](../{kind.runbook})",
            kind.severity.value,
            "`--warnings`" if kind.advisory else "`--check`",
            kind.meaning,
        )
        for kind in CATALOGUE.values()
    ]
    return document("Problems", [wrap(INTRODUCTION), table(["Code", "Severity", "Check", "Meaning"], rows)])
