"""`hactl volume retry-leg` and `zero-unreadable` destroy data only on an explicit order."""

import pytest

from fencing.label import FORMAT
from hactl.protocol.changes import RetryLeg, ZeroBlocks
from tests.hactl.cli.examples import STATE, run, with_disks

COMPARISON = {"every_days": 30, "percent": None, "equalizing": False, "ended_unix_s": None, "differing_bytes": None}
WHOLE = {"mirror": {"naa.a": "complete", "naa.b": "complete", "naa.c": "witness"}, "comparison": COMPARISON}
PROTECTED = [{"wwid": "naa.b", "node": "n2", "device": None, "reason": "it has newer writes", "action": "protected"}]
UNREADABLE = [{"offset": 8192, "owner": "/export/a\x1b[2Jb"}]


@pytest.fixture
def mirror(daemon, monkeypatch):
    def show(fields):
        nodes = [{**node, "label_format": FORMAT} for node in STATE["nodes"]]
        hosts = {"naa.a": "n1", "naa.b": "n2", "naa.c": "n3"}
        volume = with_disks({**STATE["volumes"][0], **WHOLE, "hosts": hosts, **fields})
        daemon["status"] = {"ok": True, "result": {**STATE, "nodes": nodes, "volumes": [volume]}}

    def begin(afterwards=None, **fields):
        def order(_, change):
            orders.append(change)
            show(afterwards or {})

        orders = []
        show(fields)
        monkeypatch.setattr("hactl.cli.volume.sick_legs.set_volume", order)
        return orders

    return begin


@pytest.mark.parametrize("options", ["", "--yes", "--overwrite", "--overwrite --yes --plan"])
def test_a_protected_leg_is_kept_without_a_confirmed_overwrite(mirror, options):
    orders = mirror(sick_legs=PROTECTED)
    result = run("volume", "retry-leg", "v1", "n2", *options.split())
    assert not orders and "it has newer writes" in result.output
    assert (result.exit_code == 0) == ("--plan" in options)


@pytest.mark.parametrize("sick_legs", [PROTECTED, []])
def test_an_overwrite_covers_only_the_writes_that_the_command_has_named(mirror, sick_legs):
    orders = mirror(sick_legs=sick_legs)
    assert run("volume", "retry-leg", "v1", "n2", "--overwrite", "--yes").exit_code == 0
    assert orders == [RetryLeg(volume="v1", retry="naa.b", force=bool(sick_legs))]


def test_the_mirror_witness_is_not_a_leg(mirror):
    orders = mirror()
    assert run("volume", "retry-leg", "v1", "n3").exit_code == 2 and not orders


@pytest.mark.parametrize("option", ["", "--plan", "--yes"])
def test_blocks_are_named_and_become_zeros_only_after_a_confirmation(mirror, option):
    orders = mirror(unreadable=UNREADABLE)
    result = run("volume", "zero-unreadable", "v1", *option.split())
    assert "/export/a" in result.output and "[2Jb" in result.output and "\x1b" not in result.output
    assert orders == ([ZeroBlocks(volume="v1", zero=(8192,))] if option == "--yes" else [])


def test_blocks_that_vanish_from_the_status_in_a_failover_do_not_count_as_replaced(mirror):
    mirror(afterwards={"epoch": 99}, unreadable=UNREADABLE)
    result = run("volume", "zero-unreadable", "v1", "--yes")
    assert result.exit_code == 1 and "some blocks may remain" in result.output


DIFFERING = {**COMPARISON, "differing_bytes": 4096, "suspect": "naa.b", "reason": "it was away"}


@pytest.mark.parametrize("options", ["--overwrite", "--overwrite --yes --plan", "--overwrite --yes", "--yes"])
def test_one_of_two_different_legs_is_overwritten_only_after_a_confirmation(mirror, options):
    orders = mirror(comparison=DIFFERING)
    result = run("volume", "retry-leg", "v1", "n2", *options.split())
    assert any(order.force for order in orders) == (options == "--overwrite --yes")
    assert ("OVERWRITES leg n2" in result.output) == ("--overwrite" in options)


def test_the_only_complete_leg_is_not_overwritten_although_it_is_suspect(mirror):
    orders = mirror(comparison=DIFFERING, mirror={**WHOLE["mirror"], "naa.a": "stale"})
    result = run("volume", "retry-leg", "v1", "n2", "--overwrite", "--yes")
    assert result.exit_code == 1 and "no other leg" in result.output and not orders
