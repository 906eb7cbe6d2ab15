"""`python -m deploy.reference [DIRECTORY]` writes the generated files below DIRECTORY, by default the source tree."""

from __future__ import annotations

import sys
from pathlib import Path

from deploy.reference import alert_rules, alerts, commands, configuration, exit_codes, json_fields, metrics, problems
from deploy.reference.text import TOP

FILES = {
    "deploy/man/hactl.toml.5": configuration.man_page,
    alert_rules.PATH: alert_rules.rules,
    "docs/examples/hactl.toml": configuration.example,
    "docs/reference/alerts.md": alerts.page,
    "docs/reference/cli.md": commands.page,
    "docs/reference/configuration.md": configuration.page,
    "docs/reference/exit-codes.md": exit_codes.page,
    "docs/reference/json.md": json_fields.page,
    "docs/reference/metrics.md": metrics.page,
    "docs/reference/problems.md": problems.page,
}


def write(top: Path) -> None:
    for name, generate in FILES.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(generate())


if __name__ == "__main__":
    write(Path(sys.argv[1]) if sys.argv[1:] else TOP)
