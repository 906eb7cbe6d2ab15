import errno
import os
import stat

import pytest

from fs.kernel._directory import ensure_directory
from fs.shared._libc import Descriptor

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
NOBODY = 65534


def ensure(path):
    with Descriptor(os.open(path.parent, os.O_PATH)) as parent:
        ensure_directory(parent, path.name, (NOBODY, NOBODY))
    return path.stat().st_uid, stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("call", ["mkdir", "fchown", "fchmod", "fsync"])
def test_the_next_primary_completes_an_interrupted_creation(tmp_path, monkeypatch, call):
    def fenced(*_, **__):
        raise OSError(errno.EIO, "fenced")

    with monkeypatch.context() as patch, pytest.raises(OSError, match="fenced"):
        patch.setattr(os, call, fenced)
        ensure(tmp_path / "home")
    assert ensure(tmp_path / "home") == (NOBODY, 0o755)


@pytest.mark.parametrize(
    ("owner", "mode", "content"), [(0, 0o755, ""), (0, 0o1777, ""), (1000, 0o1755, ""), (0, 0o1755, "data")]
)
def test_a_directory_that_somebody_else_made_is_unchanged(tmp_path, owner, mode, content):
    (tmp_path / "home" / content).mkdir(parents=True)
    os.chown(tmp_path / "home", owner, owner)
    os.chmod(tmp_path / "home", mode)
    assert ensure(tmp_path / "home") == (owner, mode)


def test_a_link_is_not_followed(tmp_path):
    (tmp_path / "other").mkdir(0o1755)
    (tmp_path / "home").symlink_to("other")
    assert ensure(tmp_path / "home") == (0, 0o1755)
