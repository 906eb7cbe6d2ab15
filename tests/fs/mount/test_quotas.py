"""Counting a directory, and giving its files a project. The lab tests the kernel's quotas."""

import os
import subprocess
from itertools import islice

import pytest

from fs.mount import _quotas
from fs.mount._quotas import ExportQuotas, count_directory
from fs.rules.table import project_for


@pytest.fixture
def tree(tmp_path, monkeypatch):
    monkeypatch.setattr(_quotas, "_BATCH", 3)
    for directory in ("top/a/deep", "top/a-b", "top/b", "other"):
        (tmp_path / directory).mkdir(parents=True)
        for number in range(7):
            (tmp_path / directory / str(number)).write_bytes(os.urandom(5000))
    return tmp_path


def test_a_directory_is_counted_as_du_counts_it(tree):
    (tree / "top/hard").hardlink_to(tree / "top/b/0")
    (tree / "top/link").symlink_to(tree / "other")
    os.sync()
    *partial, whole = count_directory(tree, "/top")
    du = [int(subprocess.check_output(["du", "-s", unit, tree / "top"]).split()[0]) for unit in ("-B1", "--inodes")]
    assert ([whole.used_bytes, whole.files], whole.complete) == (du, True)
    assert partial and not any(use.complete for use in partial)
    assert [use.files for use in count_directory(tree, "/top/link")] == [0]


@pytest.mark.parametrize("top", ["/top", "/"])
@pytest.mark.parametrize("steps", [1, 4, 11, 17, 24])
def test_the_next_primary_continues_giving_files_their_project(tree, monkeypatch, top, steps):
    projects, notes, visits = {}, {}, []

    def path_of(file):
        return os.readlink(f"/proc/self/fd/{file}")

    def set_attributes(file, *, project, flags):
        projects[path_of(file)] = project
        visits.append(path_of(file))

    monkeypatch.setattr(_quotas, "project_of", lambda file: projects.get(path_of(file), 0))
    monkeypatch.setattr(_quotas, "set_attributes", set_attributes)
    monkeypatch.setattr(_quotas, "_records", lambda *_: ())
    monkeypatch.setattr(_quotas._libc, "quotactl", lambda *_: b"")
    monkeypatch.setattr(ExportQuotas, "_reached", lambda _, path: notes[path])
    monkeypatch.setattr(ExportQuotas, "_note_reached", lambda _, path, reached: notes.update({path: reached}))
    notes[top] = "/top/b/3"  # A copy of the volume has brought it along.
    assert len([*islice(ExportQuotas("", tree)._apply({top: 1 << 20}), steps)]) == steps
    while not ExportQuotas("", tree).step({top: 1 << 20}):
        pass
    root = tree / top[1:]
    assert projects == {str(path): project_for(top) for path in (root, *root.rglob("*"))}
    assert len(visits) <= len(projects) + 3 + 4  # It repeats at most one batch, and the directories above it.
    assert notes == {top: ""}
