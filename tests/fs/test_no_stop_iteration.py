"""With Python 3.11 a StopIteration on an executor's thread leaves its future pending, and the caller waits for ever."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[2]
ON_THREADS = ("fs", "fencing", "hactl/volume", "hactl/storage_checks")
CANNOT_FAIL = {
    "next((name for name in _names() if name not in present))",  # the names never end
    "next(self._serials)",  # nor do these
    "next(iter(seen.values()))",  # only if there are some
    "next(iter(self.registrations))",  # the same
    "next((step.end_unix_ms for step in own_steps if step.name == 'address'))",  # runs on the event loop
}


def test_code_that_runs_on_threads_gives_next_a_default() -> None:
    bare = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for package in ON_THREADS
        for path in (ROOT / package).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "next" and len(node.args) == 1
        if ast.unparse(node) not in CANNOT_FAIL
    ]
    assert bare == []
