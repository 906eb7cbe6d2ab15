"""`make lab-tests` collects only some folders, because collecting all tests takes 20 seconds."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_make_looks_in_every_folder_that_has_a_lab_test():
    [folders] = re.findall(r"^LAB_FOLDERS := (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    marked = [path for path in ROOT.glob("tests/**/*.py") if re.search(r"mark\.lab\b", path.read_text())]
    assert marked
    assert [path for path in marked if not any(path.is_relative_to(ROOT / name) for name in folders.split())] == []
