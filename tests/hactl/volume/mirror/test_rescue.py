from concurrent.futures import Future
from unittest.mock import Mock

import pytest

from fs.mount.mirror.model import Searched
from hactl.volume.storage.mirror.rescue import Rescue


def test_the_limit_of_a_copy_is_lifted_although_md_refuses_that_once():
    search = Future()
    search.set_result(Searched(frozenset(), None))
    blocks = Mock(copy_limit=lambda: 0, copied_to=lambda: 0, search=Mock(return_value=search))
    blocks.limit_copy.side_effect = [None, OSError("busy"), None]
    rescue = Rescue(blocks)

    def step():
        rescue.step({"a": "/dev/a"}, copying=True, batch_bytes=1, now_s=0)

    step()
    with pytest.raises(OSError, match="busy"):
        step()
    step()
    step()
    assert [call.args for call in blocks.limit_copy.call_args_list] == [(0,), (None,), (None,)]
