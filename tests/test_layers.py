"""The architecture, held by machine: pure cores import nothing that touches the kernel, the network or the clock.

The directions of imports between the packages are in pyproject.toml (import-linter).
"""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from collections import Counter
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

TOP = Path(__file__).parent.parent
PACKAGES = ("fencing", "fs", "hactl", "hwlab", "nodewatch")
TOUCHING = {
    "asyncio", "ctypes", "fcntl", "mmap", "multiprocessing", "os", "select", "selectors", "signal",
    "socket", "subprocess", "threading", "time", "pyroute2", "pyudev",
}  # fmt: skip
PURE_HACTL = (
    "api/node_status", "api/status", "cluster/explain", "cluster/freshness",
    "config/local_disks", "local_disks/plan", "cluster/leader", "cluster/levels",
    "cluster/members", "cluster/messages", "cluster/placement", "storage_checks/exercise",
    "storage_checks/preflight", "volume/steps/full_pool",
    "volume/health/reach", "volume/storage/sets",
    "storage_checks/keys", "volume/offline/rules", "volume/offline/import_rules", "volume/settings",
    "local_disks/paths", "volume/storage/mirror/deadline", "volume/storage/mirror/retries",
    "volume/state_machine", "volume/storage/erasure/rules", "api/status", "volume/changes/next_step",
    "local_disks/privacy", "problems", "cluster/problems", "volume/problems", "local_disks/problems",
    "usage/tally", "usage/problems", "volume/storage/mirror/scan",
    "config/storage_orders", "volume/storage/mirror/leg_choice", "config/editable", "cluster/config_changes/progress",
    *(f"backup/{name}" for name in ("catalog", "problems", "steps")),
    *(f"notify/{name}" for name in ("attempts", "evidence", "forms", "ledger", "message", "policy", "settings")),
)  # fmt: skip


def pure_modules() -> list[Path]:
    """Every module below the three siblings without a leading underscore, and hactl's own cores."""
    siblings = [
        path
        for package in ("fencing", "nodewatch", "fs")
        for path in sorted((TOP / package).rglob("*.py"))
        if not path.name.startswith("_")
    ]
    cores = [TOP / "hactl" / name for name in PURE_HACTL]
    return siblings + [path for core in cores for path in sorted(core.glob("*.py")) or [core.with_suffix(".py")]]


@cache
def statements(path: Path) -> list[ast.AST]:
    """The module and all its statements. Expressions make up most of a tree, and no test looks at them."""
    found: list[ast.AST] = [ast.parse(path.read_text())]
    for node in found:
        for field in ("body", "orelse", "finalbody", "handlers", "cases"):
            found += getattr(node, field, ())
    return found


def imported(path: Path) -> set[str]:
    names: set[str] = set()
    for node in statements(path):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            names.add(node.module)
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
    return names


@pytest.mark.parametrize("path", pure_modules(), ids=lambda path: f"{path.parent.name}.{path.stem}")
def test_a_pure_module_touches_nothing(path: Path) -> None:
    names = imported(path)
    assert {name.partition(".")[0] for name in names} & TOUCHING == set()
    edges = [name for name in names if any(part.startswith("_") and part != "__future__" for part in name.split("."))]
    assert edges == []


def test_commands_leave_the_work_on_disks_to_other_packages() -> None:
    used = {name for path in (TOP / "hactl/cli").rglob("*.py") for name in imported(path)}
    assert [name for name in used if re.match(r"(fencing|fs)\b.*\._|fencing\.(acquisition|devices)", name)] == []


def test_the_product_does_not_import_test_tools() -> None:
    """fencing/testing is in no package."""
    tools = TOP / "fencing/testing"
    product = [path for name in ("fencing", "nodewatch", "fs", "hactl") for path in (TOP / name).rglob("*.py")]
    importing = [path for path in product if any(name.startswith("fencing.testing") for name in imported(path))]
    assert [path for path in importing if not path.is_relative_to(tools)] == []


@pytest.mark.parametrize("name", ["clerk", "monitor"])
def test_what_is_installed_on_clients_needs_nothing_else_of_hactl(name: str) -> None:
    used = {each for path in (TOP / "hactl" / name).glob("*.py") for each in imported(path)}
    ours = {each for each in used if each.partition(".")[0] in PACKAGES and not each.startswith(f"hactl.{name}")}
    assert ours <= {"hactl", "hactl.__version__"}


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Imports for type checking count, too."""
    paths = [path for name in PACKAGES for path in (TOP / name).rglob("*.py")]
    names = {path: ".".join(path.relative_to(TOP).with_suffix("").parts).removesuffix(".__init__") for path in paths}
    graph = {name: (imported(path) & set(names.values())) - {name} for path, name in names.items()}
    assert len(tuple(TopologicalSorter(graph).static_order())) == len(paths)  # CycleError names a circle


def test_hactld_loads_all_its_modules_when_it_starts() -> None:
    """An upgrade replaces the files before it restarts hactld, so a later import would mix two releases."""
    argv = [sys.executable, "-c", "import sys, hactl.daemon.process; print(*sys.modules)"]
    loaded = set(subprocess.run(argv, cwd=TOP, capture_output=True, text=True, check=True).stdout.split())
    paths = [path for name in PACKAGES for path in (TOP / name).rglob("*.py")]
    modules = {".".join(path.relative_to(TOP).with_suffix("").parts).removesuffix(".__init__"): path for path in paths}
    needed = {name for module in loaded & modules.keys() for name in imported(modules[module])}
    assert (needed & modules.keys()) - loaded == set()


def test_a_class_name_has_one_meaning_in_the_product() -> None:
    same_meaning = {"GroupChanged"}  # what corosync reports, and the event that node watch makes of it
    names = [
        node.name
        for package in ("fencing", "fs", "hactl", "nodewatch")
        for path in (TOP / package).rglob("*.py")
        if "testing" not in path.parts
        for node in statements(path)
        if isinstance(node, ast.ClassDef)
    ]
    assert {name for name, count in Counter(names).items() if count > 1} <= same_meaning


def test_a_rule_number_has_one_meaning() -> None:
    """Comments and documents cite rules such as R5 without naming the module whose docstring defines them."""
    paths = [path for package in PACKAGES for path in (TOP / package).rglob("*.py")]
    docstrings = [ast.get_docstring(statements(path)[0]) or "" for path in paths]
    rules = Counter(rule for text in docstrings for rule in re.findall(r"^ +([A-Z]\d+) +[A-Z]", text, re.MULTILINE))
    assert "R5" in rules
    assert [rule for rule, count in rules.items() if count > 1] == []


def test_there_are_pure_modules_to_look_at() -> None:
    assert len(pure_modules()) > 30


def test_the_map_shows_the_tree() -> None:
    """Each directory of a package, and no other, has its line in ARCHITECTURE.md."""
    drawn = (TOP / "ARCHITECTURE.md").read_text().split("## Map\n")[1].split("```")[1]
    shown, package = set(), ""
    for line in drawn.strip().splitlines():
        name = line.split()[0].rstrip("/")
        package = package if line.startswith(" ") else name
        shown.add(package if name == package else f"{package}/{name}")
    folders = {
        path.parent for package in PACKAGES for path in (TOP / package).rglob("*.*") if "__pycache__" not in path.parts
    }
    assert {str(folder.relative_to(TOP)) for folder in folders} == {name for name in shown if name.startswith(PACKAGES)}
