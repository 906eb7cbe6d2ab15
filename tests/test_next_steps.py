"""Each command that a problem proposes is complete, and a test runs it if it changes something."""

import ast
import re
import shlex
import subprocess
import sys
from functools import cache
from importlib import import_module
from pathlib import Path

import pytest

from hactl.cli.main import main
from hactl.problems.kinds import CATALOGUE
from tests.next_steps import commands_in, remedies_in
from tests.test_manual import parse

import_module("hactl.daemon.parts")  # It loads every check, and with them all kinds.
TOP = Path(__file__).parent.parent
CHECKS = sorted(path for path in (TOP / "hactl").rglob("*.py") if "= ProblemKind(" in path.read_text())
ADVISERS = [TOP / "hactl/api/node_status.py", TOP / "hactl/cluster/witness.py"]
"""The texts of these modules become problems, and contain their own steps."""


@cache
def marked() -> set[str]:
    source = "".join(path.read_text() for path in (TOP / "tests").rglob("test_*.py"))
    return {name for names in re.findall(r"^ *@ends\(([^)]*)\)", source, re.M) for name in re.findall('"(.+?)"', names)}


def usual_step(code: str) -> str:
    return CATALOGUE[code].step.format(volume="v1", node="n1")


def texts(node: ast.AST):
    """Yields the strings in a module, except its docstrings. X stands for each value that is filled in."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "X" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield re.sub(r"{\w*}", "X", node.value)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def name_of(command: str) -> str:
    """Returns the command without `hactl` and without its arguments."""
    return re.match(r"(?:hactl )?([a-z][a-z-]*(?: [a-z][a-z-]*(?= |$))*)", command)[1]


def test_hactld_loads_every_kind_of_problem():
    """Otherwise it would show the problem of another node as `reported`."""
    script = "import sys, hactl.daemon.parts; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], cwd=TOP, text=True).split()
    assert {".".join(path.relative_to(TOP).with_suffix("").parts).removesuffix(".__init__") for path in CHECKS} <= {
        *loaded
    }


@pytest.mark.parametrize("code", sorted(CATALOGUE))
def test_the_usual_step_is_complete_and_has_a_test_unless_it_only_reads(code):
    for program, *args in map(shlex.split, commands_in(usual_step(code))):
        if program == "hactl":
            parse(main, args, complete=True)
    assert code in marked() or not remedies_in(usual_step(code))


@pytest.mark.parametrize("path", CHECKS + ADVISERS, ids=lambda path: str(path.relative_to(TOP)))
def test_each_remedy_that_a_check_proposes_has_a_test(path):
    usual = {name_of(command) for code in marked() & CATALOGUE.keys() for command in remedies_in(usual_step(code))}
    found = [f"`{text}`" if text.startswith("hactl volume ") else text for text in texts(ast.parse(path.read_text()))]
    proposed = {name_of(command) for text in found for command in remedies_in(text) if command != "X"}
    assert proposed - usual - marked() == set()
