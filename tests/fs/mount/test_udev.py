"""udev's priority, with a child process in udev's place."""

import os
import subprocess
from pathlib import Path

import pytest

from fs.mount import _udev

OTHER, IDLE, BATCH = os.SCHED_OTHER, os.SCHED_IDLE, os.SCHED_BATCH


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can raise a priority")
@pytest.mark.parametrize(("before", "during", "after"), [(OTHER, IDLE, OTHER), (IDLE, IDLE, OTHER), (BATCH,) * 3])
def test_udev_gets_its_priority_back_and_an_administrators_choice_is_kept(
    before: int, during: int, after: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_udev, "CGROUP", tmp_path)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as udev:
        os.sched_setscheduler(udev.pid, before, os.sched_param(0))
        (tmp_path / "cgroup.procs").write_text(f"{udev.pid}\n")
        _udev.lower_priority()
        assert os.sched_getscheduler(udev.pid) == during
        if _udev._restoring is not None:
            _udev._restoring.join()
        assert os.sched_getscheduler(udev.pid) == after
