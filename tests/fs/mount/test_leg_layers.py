"""The tables that are loaded for the leg of a mirror. tests/lab/test_mirror_kernels.py shows what they do."""

import errno
from unittest.mock import Mock

import pytest

from fs.mount.mirror._layers import LegLayers
from fs.shared import _dm


def test_a_range_stays_hidden_until_the_readable_table_is_loaded(monkeypatch):
    monkeypatch.setattr(_dm, "status", lambda name: ("/dev/dm-1", 100, ""))
    monkeypatch.setattr(_dm, "load", load := Mock(side_effect=[None, OSError(errno.ENOMEM, "no memory"), None]))
    layers = LegLayers("mirror", lambda: 0)
    layers.hide("a", "/dev/sdb", 10, 20)
    with pytest.raises(OSError, match="no memory"):
        layers.reveal("a")
    for _ in range(2):
        layers.reveal("a")
    assert [call.args[1:] for call in load.call_args_list[1:]] == [((100, "delay /dev/sdb 0 0 /dev/dm-1 0 0"),)] * 2
