"""LIO hangs if a node is preempted in the middle of its own reservation command."""

from dataclasses import replace

import pytest

from fencing.model import OUR_TYPE
from fencing.testing.fake import fake_lun
from tests.fencing.devices.test_multipath import identity, take, volume


@pytest.mark.parametrize("rival_has", ["nothing", "registered", "preempted"])
def test_only_a_node_that_is_still_acquiring_is_awaited_before_it_is_preempted(rival_has):
    unit, keys_while_waiting = volume(), []
    owner = take(fake_lun(unit, b"n1"), 1)
    rival, port = identity(2).key(owner.epoch + 1).value, unit.connect(b"n2")
    if rival_has != "nothing":
        port.register(0, rival)
    if rival_has == "preempted":
        port.preempt(rival, owner.key.value, OUR_TYPE)
    lun = replace(fake_lun(unit, b"n3"), await_rival=lambda: keys_while_waiting.append(unit.state().keys))
    winner = take(lun, 3).key.value
    assert keys_while_waiting == ([] if rival_has == "nothing" else [(rival, winner)])
    assert unit.state().exclusive_to(winner)
