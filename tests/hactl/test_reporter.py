import asyncio
from dataclasses import replace
from types import SimpleNamespace

from hactl import reporter
from hactl.cluster.messages import ORDER_NONE, OrderNumber
from hactl.reporter import can_wait
from tests.hactl.api.examples import unstarted_hactld
from tests.hactl.cluster.test_updates import IDLE, TAKING, report


def test_only_the_next_step_can_wait() -> None:
    assert can_wait(report(v1=IDLE), report(v1=TAKING))
    assert not can_wait(report(v1=TAKING, v2=IDLE), report(v1=IDLE, v2=TAKING))
    assert not can_wait(report(v1=IDLE), replace(report(v1=TAKING), term=2))
    assert not can_wait(report(v1=TAKING), report(v1=replace(TAKING, failed=OrderNumber(term=1, number=1))))


class CountedVolume:
    def __init__(self, name, state):
        self.label, self.built = SimpleNamespace(volume=name), 0
        self.enter(state)

    def enter(self, state):
        machine = SimpleNamespace(phase=state.phase, order=ORDER_NONE, is_at_rest=state is IDLE)
        self.state, self.runtime = state, SimpleNamespace(machine=machine)

    def report(self, unfit):
        self.built += 1
        return self.state


def test_the_steps_of_a_start_share_one_report_and_a_volume_at_rest_is_not_described_again(tmp_path, monkeypatch):
    monkeypatch.setattr(reporter, "HOLD_S", 0)

    async def start():
        hactld, sent = unstarted_hactld(tmp_path), []
        node, starting, resting = hactld.node, CountedVolume("v1", TAKING), CountedVolume("v2", IDLE)
        node.volumes.seen.update(v1=starting, v2=resting)
        node.updates = SimpleNamespace(publish=lambda whole: sent.append(whole.volumes["v1"].phase))
        hactld.reporter.renew()
        for phase in ("exporting", "verifying", "opening"):
            starting.enter(replace(TAKING, phase=phase))
            hactld.reporter.stepped(starting)
        assert not node.dirty.is_set()

        await node.dirty.wait()
        node.dirty.clear()
        hactld.reporter.renew()
        assert (sent, starting.built, resting.built) == (["mounting", "opening"], 2, 1)

        starting.enter(replace(TAKING, phase="serving"))
        hactld.reporter.stepped(starting)
        assert node.dirty.is_set()
        hactld.reporter.report_now()
        assert (sent[-1], resting.built) == ("serving", 2)

    asyncio.run(start())
