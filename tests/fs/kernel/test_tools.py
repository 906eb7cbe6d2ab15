from itertools import count
from pathlib import Path

import pytest

from fs.errors import FsError, NotConfirmed, NotPossible
from fs.kernel._tools import load_modules, run


def test_the_error_of_a_tool_is_reported() -> None:
    with pytest.raises(FsError, match="ls --no-such-option failed"):
        run("v1", "ls", "--no-such-option")
    with pytest.raises(NotPossible):
        run("v1", "/no/such/tool")


def test_a_module_that_is_there_needs_no_modprobe() -> None:
    load_modules("v1", ["proc"])
    with pytest.raises(FsError, match="no_such_module"):
        load_modules("v1", ["no_such_module"])


def test_a_tool_that_makes_progress_outlives_its_time_limit(tmp_path: Path) -> None:
    done, looks = tmp_path / "done", count()

    def progress() -> int:
        if (number := next(looks)) == 10:
            done.touch()
        return number

    script = f"echo begun; until [ -e {done} ]; do sleep 0.01; done; echo ended"
    assert run("v1", "sh", "-c", script, within_s=0.02, progress=progress).split() == ["begun", "ended"]


def test_a_tool_is_killed_when_its_progress_ends() -> None:
    looks = count()
    with pytest.raises(NotConfirmed, match="sleep 600 made no progress"):
        run("v1", "sleep", "600", within_s=0.02, progress=lambda: min(next(looks), 5))
    with pytest.raises(NotConfirmed, match="did not finish within"):
        run("v1", "sleep", "600", within_s=0.02)
