"""Drills are data, and data is checked before anything is done."""

from pathlib import Path
from typing import Any

import pytest

from hwlab.cluster.faults import FAULTS
from hwlab.machines.topology import NVME, HostRole
from hwlab.machines.topology import load as load_topology
from hwlab.runner.drillfile import (
    DrillError,
    ExpectStep,
    FaultStep,
    FlapStep,
    ReaderStep,
    WatchStep,
    load_drill,
    names,
    parse,
)

GOOD: dict[str, Any] = {
    "name": "d",
    "title": "t",
    "about": "a",
    "step": [{"fault": "kill", "on": "primary", "start": True}],
    "end": {"server": "another"},
}


def test_all_drills_that_ship_can_be_read() -> None:
    assert names() == [
        "array-and-node",
        "array-loss",
        "array-pause",
        "array-pause-relogin",
        "array-replace",
        "array-return",
        "client-network-down",
        "cut-all",
        "cut-one-way",
        "cut-one-way-out",
        "cut-primary",
        "cut-storage",
        "double-failure",
        "drift",
        "flap",
        "full-root-disk",
        "hang-controller",
        "hang-daemon",
        "kill-controller",
        "kill-primary",
        "late-write",
        "late-write-socket",
        "local-apt-upgrade",
        "local-cut-partner",
        "local-cut-replication",
        "local-fail-disk",
        "local-hang-disk",
        "local-key-rotation",
        "local-kill-backup",
        "local-kill-in-resync",
        "local-kill-primary",
        "local-kill-witness",
        "local-memory-pressure",
        "local-pause-backup",
        "local-pause-primary",
        "local-pause-witness",
        "local-reboot-alone",
        "local-reboot-backup",
        "local-reboot-primary",
        "local-reboot-witness",
        "local-return-backup-primary",
        "local-return-backup-witness",
        "local-return-primary-backup",
        "local-return-primary-witness",
        "local-return-witness-backup",
        "local-return-witness-primary",
        "local-rolling-upgrade",
        "local-shut-down-all",
        "local-slow-disk",
        "local-spoil-disk",
        "local-unplug-disk",
        "local-upgrade",
        "lock-outages",
        "lock-outages-maintenance",
        "maintenance",
        "mixed-load",
        "nfsd-stopped",
        "nvme-fenced-event",
        "nvme-fenced-unplugged",
        "nvme-kill-primary",
        "nvme-late-write",
        "nvme-path-loss",
        "nvme-target-power-loss",
        "path-loss",
        "path-return-new-isid",
        "pause-primary",
        "planned-move",
        "planned-moves",
        "power-cycle",
        "power-fence",
        "restart-all",
        "rolling-upgrade",
        "saturated",
        "silent-controllers",
        "stale-leg",
        "stale-read",
        "stalled-root-disks",
        "starved",
        "starved-controller",
        "stop-controller",
        "stop-node",
        "storage-loss-without-hactld",
        "switch-of-two",
        "target-power-loss",
        "target-power-loss-volatile",
        "tgt-kill-primary",
        "two-failovers",
        "two-node-split",
        "volume-stays",
        "watchdog-fence",
    ]
    for name in names():
        drill = load_drill(name)
        assert drill.step and drill.about.strip()


def test_the_drill_of_power_fencing_is_played_where_nodes_can_be_switched_off() -> None:
    """Anywhere else the reservation alone would do, and nobody be switched off."""
    topology = load_topology(load_drill("power-fence").topology)
    assert topology.bmc is not None and "power" in topology.bmc.levels and topology.bmc.distrust


def test_a_drill_that_needs_paths_names_a_topology_with_two_for_every_node() -> None:
    for name in names():
        drill = load_drill(name)
        kinds = {step.fault for step in (*drill.prepare, *drill.step) if isinstance(step, FaultStep)}
        if kinds & {"cut-path", "renew-path"}:
            topology = load_topology(drill.topology)
            assert topology.multipath or topology.transport == NVME
            assert len(topology.portals()) == 2
            assert all(set(topology.sans) <= set(host.addresses) for host in topology.with_role(HostRole.NODE))


def test_a_drill_in_which_the_old_owner_lives_on_insists_that_its_late_writes_are_tried() -> None:
    for name in ("pause-primary", "cut-primary", "hang-daemon", "hang-controller", "planned-move"):
        assert load_drill(name).end.old_owner_must_try


def test_every_node_that_loses_power_gets_it_back() -> None:
    for name in names():
        faults = [step for step in load_drill(name).step if isinstance(step, FaultStep)]
        kinds = [fault.fault for fault in faults]
        for kind in kinds:
            cure = FAULTS[kind].undo
            switched_off = kind == "pause" and "power-on" in kinds  # by its fence agent, as in power-fence
            assert cure is None or cure in kinds or switched_off, f"{name}: {kind} without {cure}"


def test_a_reader_that_is_pinned_is_freed_and_must_read_again() -> None:
    for name in names():
        drill = load_drill(name)
        words = [step.reader for step in drill.step if isinstance(step, ReaderStep)]
        assert words in ([], ["pin", "free"]), name
        assert drill.load.reader == bool(words)
        asked = any(isinstance(step, ExpectStep) and step.expect == "reads" for step in drill.step)
        assert asked == drill.load.reader


def test_a_drill_with_a_length_can_be_made_shorter() -> None:
    long, short = load_drill("starved"), load_drill("starved", duration_s=30)
    deadlines = [
        step.deadline_s
        for drill in (long, short)
        for step in drill.step
        if isinstance(step, ExpectStep) and step.expect == "no-new-holder"
    ]
    assert deadlines == [600.0, 30.0]
    with pytest.raises(DrillError, match="its length cannot be chosen"):
        load_drill("kill-primary", duration_s=30)


def test_a_flapping_link_and_a_setting_are_read() -> None:
    flap = {"flap": "primary", "down_s": 2, "up_s": 0.5, "for_s": "duration", "start": True}
    drill = parse(
        {
            **GOOD,
            "duration_s": 7,
            "prepare": [{"fault": "clock-fast", "on": "backup"}],
            "step": [flap, {"watch_s": "duration"}],
        },
        "d.toml",
    )
    assert drill.prepare == (FaultStep(fault="clock-fast", on=("backup",)),)
    assert drill.step == (FlapStep(flap="primary", down_s=2, up_s=0.5, for_s=7, start=True), WatchStep(watch_s=7))


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"name": "other"}, "must be the file's name"),
        ({"surprise": 1}, "surprise: unknown key"),
        ({"step": [{"fault": "kill", "on": "primary"}]}, "one step must have `start = true`"),
        (
            {"step": [{"fault": "kill", "on": "nobody", "start": True}]},
            "step: 1: on: 1: 'nobody' is not one of primary, backup",
        ),
        (
            {"step": [{"fault": "kill", "on": ["primary", "nobody"], "start": True}]},
            "step: 1: on: 2: 'nobody' is not one of primary, backup",
        ),
        ({"step": [{"expect": "luck"}]}, "step: 1: expect: 'luck' is not one of new-holder"),
        ({"step": [{"expect": "writes", "within_s": 5}]}, "step: 1: within_s: unknown key"),
        ({"step": [{}]}, "step: 1: needs one of the keys fault, command"),
        ({"end": {"server": "best"}}, "end: server: 'best' is not one of"),
        ({"end": {"server": "any", "ready": ["moon"]}}, "end: ready: 1: 'moon' is not one of"),
        ({"load": {"warm_up_records": 1.5}}, "load: warm_up_records: 1.5 is not of type int"),
        ({"step": [{"watch_s": "duration"}]}, "no duration_s is given"),
        ({"step": [{"reader": "stick"}]}, "step: 1: reader: 'stick' is not one of pin, free"),
        ({"prepare": [{"fault": "busy"}]}, "prepare: 1: on: is missing"),
        ({"title": None}, "title: None is not of type str"),
    ],
)
def test_a_wrong_word_is_named_with_its_place(change: dict[str, Any], text: str) -> None:
    with pytest.raises(DrillError, match=r"d\.toml") as caught:
        parse({**GOOD, **change}, "d.toml")
    assert text in str(caught.value)


def test_a_drill_that_does_not_exist_is_answered_with_those_that_do(tmp_path: Path) -> None:
    with pytest.raises(DrillError, match=r"there is no drill 'x'; there are: .*kill-primary"):
        load_drill("x")
    (tmp_path / "bad.toml").write_text("name = \n")
    with pytest.raises(DrillError, match=r"bad\.toml"):
        load_drill("bad", tmp_path)


def test_a_lab_test_names_every_drill():
    sources = "".join(path.read_text() for path in (Path(__file__).parents[2] / "lab").glob("test_*.py"))
    assert [name for name in names() if f'"{name}"' not in sources] == []
