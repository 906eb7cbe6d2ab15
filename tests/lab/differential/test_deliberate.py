"""The manual and the comparison with nfs-utils name the same differences."""

from pathlib import Path

from tests.lab.differential.deliberate import SITUATIONS


def test_the_manual_lists_the_deliberate_differences():
    page = (Path(__file__).parents[3] / "docs/manual/exports.md").read_text()
    table = page.split("## Differences from nfs-utils\n")[1].split("\n## ")[0].strip()
    assert tuple(row.split("|")[1].strip() for row in table.splitlines()[2:]) == SITUATIONS
