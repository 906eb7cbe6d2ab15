"""The commands that change LUNs store one order and watch it. The status may be outdated, so they ask the primary."""

from types import SimpleNamespace

import pytest

from hactl.cli.disks import orders
from hactl.cli.volume import luns, mirror
from hactl.protocol.changes import LunEdit, LunLayout
from hactl.protocol.luns import ChangeProgress, ChangeStorage, CheckedLuns, CheckLuns
from tests.hactl.cli.examples import run, with_disks
from tests.hactl.cli.test_volume import STATE, VOLUME, answer

GROW = ("volume", "grow", "v1", "/dev/b")


@pytest.fixture
def hactld(daemon, monkeypatch):
    """`progress` has the successive replies to `GetChange`, of which the last is repeated."""
    fake = SimpleNamespace(layout=LunLayout(wwids=("a",)), progress=[ChangeProgress()], stored=[], end=None)

    def call(request, timeout_s=0):
        if isinstance(request, CheckLuns):
            return CheckedLuns(layout=fake.layout)
        if isinstance(request, ChangeStorage):
            fake.progress = [fake.end]
            return fake.stored.append(request)
        if (reply := fake.progress.pop(0) if len(fake.progress) > 1 else fake.progress[0]) is None:
            raise KeyboardInterrupt
        return reply

    answer(daemon)
    monkeypatch.setattr("hactl.volume.offline.disks.wwid_of", lambda device: device.removeprefix("/dev/"))
    for module in (orders, luns, mirror):
        monkeypatch.setattr(module, "call", call)
    return fake


@pytest.mark.parametrize(
    ("end", "code", "text"),
    [
        (ChangeProgress(after=("a", "b")), 0, "now also uses /dev/b"),
        (ChangeProgress(after=("a",)), 1, "was cancelled"),
        (ChangeProgress(after=("a",), failure="b is not empty"), 1, "b is not empty"),
        (ChangeProgress(), 1, "was cancelled"),
        (None, 1, "`hactl volume cancel-change v1` cancels it"),
    ],
)
def test_the_luns_at_the_end_of_the_order_decide_the_result(hactld, end, code, text):
    hactld.end = end
    result = run(*GROW)
    assert result.exit_code == code and text in result.output, result.output
    assert hactld.stored == [ChangeStorage(volume="v1", joins=("b",), before=("a",))]


@pytest.mark.parametrize("state", ["complete", "copying", "blank, unreachable"])
def test_a_replacement_warns_if_it_ends_before_the_new_leg_is_complete(hactld, daemon, state):
    legs = {"a": "complete", "b": state, "w": "witness, unreachable"}
    answer(daemon, {**STATE, "volumes": [with_disks({**VOLUME, "mirror": legs})]})
    hactld.layout, hactld.end = LunLayout(wwids=("a", "c", "w")), ChangeProgress(after=("a", "b", "w"))
    result = run("volume", "replace-lun", "v1", "c", "/dev/b")
    assert result.exit_code == 0 and ("not mirrored" in result.output) == (state != "complete")


def test_a_finished_replacement_succeeds_although_the_status_is_then_unavailable(hactld, daemon, monkeypatch):
    answer(
        daemon,
        {**STATE, "volumes": [with_disks({**VOLUME, "mirror": {"a": "complete", "c": "complete", "w": "witness"}})]},
    )
    hactld.layout = LunLayout(wwids=("a", "c", "w"))
    refusal = {"ok": False, "error": "hactld is starting", "kind": "RequestRefused"}
    monkeypatch.setattr(orders, "follow", lambda *_: daemon.update(status=refusal))
    result = run("volume", "replace-lun", "v1", "c", "/dev/b")
    assert result.exit_code == 0 and "check with `hactl status`" in result.output


def test_a_repeated_command_follows_the_pending_order(hactld):
    hactld.progress = [ChangeProgress(edit=LunEdit(joins=("b",)), step="copying"), ChangeProgress(after=("a", "b"))]
    assert run(*GROW).exit_code == 0 and not hactld.stored


@pytest.mark.parametrize("change", ["", "c becomes an ordinary disk"])
@pytest.mark.parametrize(
    "command", ["grow v1 /dev/a", "replace-lun v1 c /dev/a", "add-leg v1 /dev/a --witness /dev/a", "remove-leg v1 c"]
)
def test_a_repeated_command_has_nothing_to_do_only_if_the_primary_agrees(hactld, command, change):
    hactld.layout, hactld.end = LunLayout(wwids=("a",), change=change), ChangeProgress(after=("a",))
    assert run("volume", *command.split(), "--plan").exit_code == 0 and not hactld.stored
    result = run("volume", *command.split())
    assert result.exit_code == 0 and ("nothing was changed" in result.output) == (not change) == (not hactld.stored)
