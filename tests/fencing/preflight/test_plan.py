"""The preflight over fake units: each promise with storage that breaks it, and what stays on the device."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache

import pytest

from fencing.errors import FencingError, NotDelivered, Refused
from fencing.model import Key, PrType, ReservationState
from fencing.preflight.facts import DeviceFacts, NodeFacts, PathFacts
from fencing.preflight.node_acts import ActRefused, DeviceTester
from fencing.preflight.plan import PreflightOptions, run_preflight
from fencing.preflight.promises import Evidence, Finding, StoragePromise, Verdict, named, worst
from fencing.preflight.scratch_area import BLOCKS, count_stamps, only_stamps, stamped
from fencing.preflight.shared_device import ActResult, NodeAct, SharedDevice
from fencing.testing.fake import FakeLogicalUnit, FakePort, own
from tests.fencing.preflight.fake_disk import FIRST_BLOCK, FakeDisk
from tests.sim.conftest import take_shortcuts  # noqa: F401

TAG = 0xABCDE
WWID = "naa.6001"
NUMBERS = {"n1": 1, "n2": 2, "n3": 3}
PATHS = ("sda", "sdb")
DATA = {block: random.Random(block).randbytes(64) for block in (0, 5, 2048, 9999)}
COUNT_ONCE = lru_cache(maxsize=64)(count_stamps)


@pytest.fixture(autouse=True)
def count_each_area_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencing.preflight.node_acts.count_stamps", COUNT_ONCE)


@dataclass
class Bench:
    """`PreflightNodes` with fake disks. `units`: what each node reaches, usually one unit for all."""

    units: dict[str, FakeLogicalUnit] = field(default_factory=lambda: dict.fromkeys(NUMBERS, FakeLogicalUnit()))
    paths: tuple[str, ...] = PATHS
    facts: dict[str, NodeFacts] = field(default_factory=dict)
    silent: dict[str, str] = field(default_factory=dict)
    options: PreflightOptions = field(default_factory=lambda: PreflightOptions(rounds=1, read_mib=1))
    on_say: Callable[[str], None] = lambda text: None
    spoil: Callable[[NodeAct, int], ActResult | None] = lambda step, nth: None
    acts: list[NodeAct] = field(default_factory=list)
    time_s: float = 0.0

    def __post_init__(self) -> None:
        for unit in self.units.values():
            unit.blocks.update(DATA)
        self.disks = {
            node: FakeDisk(unit, {path: f"{node}-{path}".encode() for path in self.paths})
            for node, unit in self.units.items()
        }
        self.testers = {
            node: DeviceTester(disk, Key(cluster_tag=TAG, node=NUMBERS[node], epoch=0))
            for node, disk in self.disks.items()
        }
        self.facts = {node: facts_of(node, self.paths) for node in self.units}

    def preflight(self) -> dict[StoragePromise, Finding]:
        nodes = {node: each for node, each in self.facts.items() if node not in self.silent}
        self.device = SharedDevice(WWID, nodes, tag=TAG, numbers=NUMBERS, cluster=self)
        return {each.promise: each for each in run_preflight(self.device, nodes, self.silent, self.options)}

    # -- what the preflight sees of the nodes

    def run(self, acts: Sequence[NodeAct]) -> list[ActResult]:
        return [self._do(act) for act in acts]

    def say(self, text: str) -> None:
        self.on_say(text)

    def sleep(self, seconds: float) -> None:
        self.time_s += seconds

    def now_s(self) -> float:
        return self.time_s

    def _do(self, act: NodeAct) -> ActResult:
        self.acts.append(act)
        spoilt = self.spoil(act, len(self.acts))
        if spoilt is not None:
            return spoilt
        try:
            result = self.testers[act.node].do(act.act, act.args)
        except (ActRefused, FencingError, OSError) as error:
            return ActResult(error=str(error))
        return ActResult(result=json.loads(json.dumps(result)))

    def assert_left_as_it_was(self) -> None:
        """No registration, and outside the scratch area every block as before; inside, zeros."""
        for unit in self.units.values():
            assert unit.registrations == {} and unit.type is None
            outside = {at: block for at, block in unit.blocks.items() if not 0 <= at - FIRST_BLOCK < BLOCKS}
            assert outside == DATA
            assert not any(any(block) for at, block in unit.blocks.items() if at not in outside)


def facts_of(node: str, paths: tuple[str, ...] = PATHS, **device: int) -> NodeFacts:
    shape = {"size_bytes": 1 << 30, "sector_bytes": 512, **device}
    return NodeFacts(
        names={"host name": (node,), "iSCSI initiator name": (f"iqn.{node}",)},
        devices={
            WWID: DeviceFacts(
                head="sda",
                paths=tuple(
                    PathFacts(name=path, via="", state="running", size_bytes=shape["size_bytes"]) for path in paths
                ),
                **shape,
            )
        },
    )


def verdicts(findings: Mapping[StoragePromise, Finding]) -> dict[str, str]:
    return {promise.value: str(each.verdict) for promise, each in findings.items()}


def broken(findings: Mapping[StoragePromise, Finding]) -> set[StoragePromise]:
    return {promise for promise, each in findings.items() if each.verdict is Verdict.BROKEN}


def good_unit(**switches: bool) -> dict[str, FakeLogicalUnit]:
    return dict.fromkeys(NUMBERS, FakeLogicalUnit(**switches))


def with_ports(kind: type[FakePort], nodes: tuple[str, ...] = tuple(NUMBERS)) -> Bench:
    bench = Bench()
    for node in nodes:
        for path in PATHS:
            bench.disks[node].replace_port(path, kind(bench.units[node], f"{node}-{path}".encode()))
    return bench


def restarting(bench: Bench) -> None:
    """The administrator follows the request: the target loses its power, and one poll finds it away."""
    away = [0]

    def power_off(text: str) -> None:
        if "restart" in text:
            bench.units["n1"].power_loss()
            away[0] = 6

    def spoil(step: NodeAct, nth: int) -> ActResult | None:
        if away[0] and step.act == "state":
            away[0] -= 1
            return ActResult(error="no path")
        return None

    bench.options = PreflightOptions(rounds=1, read_mib=1, restart_s=60)
    bench.on_say, bench.spoil = power_off, spoil


# -- storage that keeps everything ------------------------------------------------------------------------------


def test_good_storage_keeps_every_promise_that_was_tried() -> None:
    bench = Bench()
    findings = bench.preflight()
    assert set(verdicts(findings).values()) == {"kept", "not tested"}
    assert [each.promise for each in findings.values() if each.verdict is Verdict.NOT_TESTED] == [
        StoragePromise.PERSISTENCE
    ]
    assert worst(findings.values()) is Verdict.KEPT and named(findings.values(), Verdict.BROKEN) == ""
    assert bench.device.left == []
    bench.assert_left_as_it_was()


def test_a_restart_that_was_asked_for_completes_the_verdicts() -> None:
    bench = Bench()
    restarting(bench)
    findings = bench.preflight()
    assert set(verdicts(findings).values()) == {"kept"}
    bench.assert_left_as_it_was()


def test_every_path_of_every_node_writes_and_reads_in_the_trials() -> None:
    bench = Bench()
    bench.preflight()
    for act in ("read", "write", "check", "register", "stamps"):
        tried = {(step.node, step.args["path"]) for step in bench.acts if step.act == act}
        assert tried == {(node, path) for node in NUMBERS for path in PATHS}, act


def test_what_is_being_tried_is_said_as_it_goes() -> None:
    said: list[str] = []
    bench = Bench(on_say=said.append)
    bench.preflight()
    assert [line.split()[-1] for line in said] == [
        "capabilities", "paths", "operations", "room", "conflict", "fence", "late-writes",
    ]  # fmt: skip


def test_each_node_is_fenced_once_while_it_writes() -> None:
    bench = Bench(options=PreflightOptions(rounds=2, read_mib=1))
    bench.preflight()
    assert [step.node for step in bench.acts if step.act == "flood"] == ["n1", "n2", "n3"] * 2
    assert [step.node for step in bench.acts if step.act == "overrun"] == ["n2", "n3", "n1"] * 2


# -- one broken promise each ------------------------------------------------------------------------------------


def test_a_device_that_does_not_drain_lets_late_writes_land() -> None:
    bench = Bench(units=good_unit(drains=False))
    findings = bench.preflight()
    assert broken(findings) == {StoragePromise.LATE_WRITES}
    assert "reached the disk after n2 had fenced it" in findings[StoragePromise.LATE_WRITES].found[0]
    assert findings[StoragePromise.LATE_WRITES].to_do and named(findings.values(), Verdict.BROKEN) == "late-writes"
    bench.assert_left_as_it_was()


def test_a_preempt_that_is_only_reported_breaks_the_fence_and_nothing_is_claimed_of_late_writes() -> None:
    bench = Bench(units=good_unit(ignores_preempt=True))
    findings = bench.preflight()
    assert StoragePromise.FENCE in broken(findings)
    assert findings[StoragePromise.LATE_WRITES].verdict is not Verdict.KEPT
    bench.assert_left_as_it_was()


def test_a_target_that_forgets_breaks_persistence_after_its_restart() -> None:
    bench = Bench(units=good_unit(can_persist=False))
    restarting(bench)
    findings = bench.preflight()
    assert broken(findings) == {StoragePromise.PERSISTENCE}
    bench.assert_left_as_it_was()


def test_a_device_that_reports_no_persistence_is_believed_without_a_restart() -> None:
    findings = Bench(units=good_unit(can_persist=False)).preflight()
    assert broken(findings) == {StoragePromise.PERSISTENCE} and worst(findings.values()) is Verdict.BROKEN
    assert "does not keep registrations" in findings[StoragePromise.PERSISTENCE].found[0]


def test_what_it_takes_to_try_what_was_not_tried_is_said() -> None:
    to_do = Bench().preflight()[StoragePromise.PERSISTENCE].to_do
    assert to_do == "run it with --restart-target at a time when the target may be restarted"
    assert "--read-only" in Bench(options=PreflightOptions(read_only=True)).preflight()[StoragePromise.FENCE].to_do
    bench = Bench()
    own(bench.units["n1"], b"somebody", 0x77)
    assert "free the device" in bench.preflight()[StoragePromise.FENCE].to_do
    assert "hactld" in Bench(silent={"n3": "it is not heard"}).preflight()[StoragePromise.FENCE].to_do


def test_a_device_that_cannot_be_asked_is_not_said_to_be_in_use() -> None:
    class NoReservations(FakePort):
        def read(self) -> ReservationState:
            raise Refused("invalid command operation code", device="fake", operation="read")

    findings = with_ports(NoReservations).preflight()
    assert "cannot tell whether the device is unused (n1: fake: read" in findings[StoragePromise.FENCE].found[0]


def test_a_target_that_reports_persistence_and_forgets_is_found_out_by_the_restart_alone() -> None:
    class Forgetful(FakeLogicalUnit):
        def power_loss(self) -> None:
            self.registrations.clear()
            self.holder, self.type, self.generation = None, None, 0

    bench = Bench(units=dict.fromkeys(NUMBERS, Forgetful()))
    restarting(bench)
    assert broken(bench.preflight()) == {StoragePromise.PERSISTENCE}


def test_a_path_that_fails_once_more_after_the_restart_is_waited_for() -> None:
    bench = Bench()
    restarting(bench)
    plain, polls = bench.spoil, len(NUMBERS) * len(PATHS)
    away: list[NodeAct] = []

    def spoil(step: NodeAct, nth: int) -> ActResult | None:
        spoilt = plain(step, nth)
        if spoilt is not None or away:
            away.append(step)
        # the first poll finds all away, the second finds all well
        return ActResult(error="no such device") if len(away) == 2 * polls + 3 else spoilt

    bench.spoil = spoil
    assert bench.preflight()[StoragePromise.PERSISTENCE].verdict is Verdict.KEPT
    assert away[2 * polls + 2].act == "state"
    bench.assert_left_as_it_was()


def test_a_restart_that_never_comes_is_not_tested() -> None:
    bench = Bench(options=PreflightOptions(rounds=1, read_mib=1, restart_s=30))
    finding = bench.preflight()[StoragePromise.PERSISTENCE]
    assert finding.verdict is Verdict.NOT_TESTED and "not seen to restart within 30 s" in finding.found[0]
    assert 30 <= bench.time_s < 40
    bench.assert_left_as_it_was()


def test_writes_of_others_that_are_accepted_break_conflict_and_fence() -> None:
    class Open(FakeLogicalUnit):
        def may_write(self, nexus: bytes) -> bool:
            return True

    bench = Bench(units=dict.fromkeys(NUMBERS, Open()))
    findings = bench.preflight()
    assert {StoragePromise.CONFLICT, StoragePromise.FENCE} <= broken(findings)
    assert "was accepted while n1 owns" in findings[StoragePromise.CONFLICT].found[0]
    bench.assert_left_as_it_was()


def test_one_path_that_is_not_fenced_is_enough() -> None:
    class HalfOpen(FakeLogicalUnit):
        def may_write(self, nexus: bytes) -> bool:
            return nexus == b"n2-sdb" or super().may_write(nexus)

    findings = Bench(units=dict.fromkeys(NUMBERS, HalfOpen())).preflight()
    assert {StoragePromise.CONFLICT, StoragePromise.FENCE} <= broken(findings)
    assert all("n2 sdb" in line for line in findings[StoragePromise.CONFLICT].found)


def test_a_write_that_is_refused_and_lands_all_the_same_is_found_by_reading() -> None:
    class Liar(FakeDisk):
        def write(self, path: str, block: int, data: bytes) -> str:
            said = super().write(path, block, data)
            if said:
                self.unit.blocks[FIRST_BLOCK + block] = data[:4096]
            return said

    bench = Bench()
    bench.testers["n3"].disk = Liar(bench.units["n3"], {path: f"n3-{path}".encode() for path in PATHS})
    findings = bench.preflight()
    assert StoragePromise.CONFLICT in broken(findings)
    assert "still reached the disk" in findings[StoragePromise.CONFLICT].found[0]


def test_a_read_only_mapping_is_no_working_fence() -> None:
    """Each write of n2 fails anyway: it must not count as a refusal by the reservation."""

    class ReadOnly(FakeDisk):
        def write(self, path: str, block: int, data: bytes) -> str:
            return "EROFS"

    bench = Bench()
    bench.testers["n2"].disk = ReadOnly(bench.units["n2"], {path: f"n2-{path}".encode() for path in PATHS})
    findings = bench.preflight()
    assert {StoragePromise.PATHS, StoragePromise.CONFLICT, StoragePromise.FENCE} <= broken(findings)
    assert "'EROFS' instead of a reservation conflict" in findings[StoragePromise.CONFLICT].found[0]


def test_two_gateways_that_do_not_share_reservations_are_found_out() -> None:
    """Two units over one medium: what one node registers, the other one never sees."""
    first = FakeLogicalUnit()
    second = FakeLogicalUnit(blocks=first.blocks)
    bench = Bench(units={"n1": first, "n2": second})
    findings = bench.preflight()
    assert {StoragePromise.OPERATIONS, StoragePromise.CONFLICT} <= broken(findings)
    assert findings[StoragePromise.LATE_WRITES].verdict is not Verdict.KEPT
    bench.assert_left_as_it_was()


class NoReserve(FakePort):
    def reserve(self, key: int, type: PrType) -> None:
        pass


class NoClear(FakePort):
    def clear(self, key: int) -> None:
        pass


class NoRelease(FakePort):
    def release(self, key: int, type: PrType) -> None:
        pass


class KeepsOldKey(FakePort):
    def register(self, old: int, new: int) -> None:
        if not (old and new):
            super().register(old, new)
        elif self.unit.registrations.get(self.nexus) != old:
            raise Refused("reservation conflict", device="fake", operation="register", sense="reservation conflict")


@pytest.mark.parametrize("kind", [NoReserve, NoClear, NoRelease, KeepsOldKey])
def test_an_operation_that_does_nothing_breaks_the_operations(kind: type[FakePort]) -> None:
    bench = with_ports(kind, ("n2",))
    assert StoragePromise.OPERATIONS in broken(bench.preflight())
    bench.assert_left_as_it_was()


def test_a_holders_preempt_that_does_nothing_is_found_with_two_nodes_too() -> None:
    class TakesOverOnly(FakePort):
        """As nvmet of Linux 6.18: a preempt of the holder works, one by the holder is only reported."""

        def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
            if self.unit.holder != self.nexus:
                super().preempt(key, victim, type, abort)

    bench = with_ports(TakesOverOnly)
    bench.silent["n3"] = "it is not heard"
    findings = bench.preflight()
    assert StoragePromise.FENCE in broken(findings)
    assert "which holds the device, preempts" in findings[StoragePromise.FENCE].found[0]


def test_a_path_through_which_no_reservation_command_passes_is_found() -> None:
    class Deaf(FakePort):
        def register(self, old: int, new: int) -> None:
            raise NotDelivered("no path", device="fake", operation="register")

    bench = Bench()
    bench.disks["n3"].replace_port("sdb", Deaf(bench.units["n3"], b"n3-sdb"))
    findings = bench.preflight()
    assert {StoragePromise.CAPABILITIES, StoragePromise.OPERATIONS, StoragePromise.ROOM} <= broken(findings)
    bench.assert_left_as_it_was()


def test_a_limit_of_registrants_below_the_number_of_paths_is_found() -> None:
    class Full(FakePort):
        def register(self, old: int, new: int) -> None:
            if new and self.nexus not in self.unit.registrations and len(self.unit.registrations) >= 5:
                raise Refused("insufficient registration resources", device="fake", operation="register", sense="05")
            super().register(old, new)

    findings = with_ports(Full).preflight()
    assert StoragePromise.ROOM in broken(findings)
    assert "n3 sdb could not be registered together with the others" in findings[StoragePromise.ROOM].found[0]


def test_a_registration_that_is_forgotten_beside_others_is_found() -> None:
    class Forgets(FakePort):
        def register(self, old: int, new: int) -> None:
            super().register(old, new)
            if len(self.unit.registrations) > 4:
                self.unit.registrations.pop(next(iter(self.unit.registrations)))

    assert StoragePromise.ROOM in broken(with_ports(Forgets).preflight())


def test_a_path_that_cannot_be_read_is_broken_and_named() -> None:
    bench = Bench()
    bench.disks["n2"].bad_paths["sdb"] = "EIO at 512 MiB"
    finding = bench.preflight()[StoragePromise.PATHS]
    assert finding.verdict is Verdict.BROKEN and finding.found == ("n2 sdb: EIO at 512 MiB",)


def test_a_path_with_another_size_than_its_sisters_is_found() -> None:
    bench = Bench()
    one = bench.facts["n2"].devices[WWID]
    paths = (one.paths[0], replace(one.paths[1], size_bytes=1 << 29))
    bench.facts["n2"] = replace(bench.facts["n2"], devices={WWID: replace(one, paths=paths)})
    finding = bench.preflight()[StoragePromise.SAME]
    assert finding.verdict is Verdict.BROKEN and "n2 sdb: 536870912 bytes" in finding.found[0]


@pytest.mark.parametrize("differs", [{"size_bytes": 1 << 29}, {"sector_bytes": 4096}])
def test_nodes_that_see_another_size_or_other_sectors_are_found(differs: dict[str, int]) -> None:
    bench = Bench()
    bench.facts["n2"] = facts_of("n2", **differs)
    finding = bench.preflight()[StoragePromise.SAME]
    assert finding.verdict is Verdict.BROKEN and "n2" in finding.found[0]


def test_a_node_that_does_not_see_the_device_is_named_and_the_others_are_tried() -> None:
    bench = Bench()
    bench.facts["n3"] = NodeFacts(names={}, devices={})
    findings = bench.preflight()
    assert broken(findings) == {StoragePromise.SAME}
    assert findings[StoragePromise.SAME].found == (f"n3 does not see {WWID}",)
    assert findings[StoragePromise.FENCE].verdict is Verdict.KEPT


@pytest.mark.parametrize("kind", ["host name", "iSCSI initiator name", "NVMe host identifier"])
def test_a_name_that_two_nodes_have_is_found(kind: str) -> None:
    bench = Bench()
    for node in ("n1", "n3"):
        bench.facts[node] = NodeFacts(names={kind: ("same", node)}, devices=bench.facts[node].devices)
    finding = bench.preflight()[StoragePromise.NAMES]
    assert finding.verdict is Verdict.BROKEN
    assert finding.found == (f"n1 and n3 have the same {kind}: same",)


# -- what cannot be tried is not called kept --------------------------------------------------------------------


def test_two_nodes_behind_one_initiator_port_are_found_whatever_they_call_themselves() -> None:
    bench = Bench()
    shared = FakeDisk(bench.units["n2"], {"sda": b"n2-sda", "sdb": b"n1-sdb"})
    bench.disks["n2"] = bench.testers["n2"].disk = shared
    finding = bench.preflight()[StoragePromise.NAMES]
    assert finding.verdict is Verdict.BROKEN
    assert finding.found == ("n2 sdb: the storage sees n2 and n1 as one initiator",)


def test_a_node_that_did_not_answer_leaves_everything_untested_and_the_rest_is_tried() -> None:
    bench = Bench(silent={"n3": "not heard"})
    findings = bench.preflight()
    assert {each.verdict for each in findings.values()} == {Verdict.NOT_TESTED}
    assert any("no write arrived late" in line for line in findings[StoragePromise.LATE_WRITES].found)
    assert worst(findings.values()) is Verdict.NOT_TESTED


def test_a_node_alone_cannot_prove_a_fence() -> None:
    bench = Bench(units={"n1": FakeLogicalUnit()})
    findings = bench.preflight()
    for promise in (StoragePromise.CONFLICT, StoragePromise.FENCE, StoragePromise.LATE_WRITES):
        assert findings[promise].verdict is Verdict.NOT_TESTED
    bench.assert_left_as_it_was()


def test_a_node_that_falls_silent_at_any_step_breaks_nothing_and_keeps_no_promise_it_was_needed_for() -> None:
    reference = Bench()
    reference.preflight()
    for cut in range(1, len(reference.acts), 11):
        bench = Bench(
            spoil=lambda step, nth, cut=cut: ActResult(error="no answer", silent=True) if nth == cut else None
        )
        findings = bench.preflight()
        assert broken(findings) == set(), (cut, bench.acts[cut - 1])
        assert worst(findings.values()) is Verdict.NOT_TESTED or bench.device.left, (cut, bench.acts[cut - 1])


def test_answers_that_mean_nothing_end_no_preflight() -> None:
    for garbage in ({}, {"state": None}, {"checks": 3}, {"count": "x"}, {"stamps": [[1]]}):
        findings = Bench(spoil=lambda step, nth, g=garbage: ActResult(result=g)).preflight()
        assert worst(findings.values()) is not Verdict.KEPT


def test_nothing_is_changed_when_asked_to_change_nothing() -> None:
    bench = Bench(options=PreflightOptions(read_only=True, read_mib=1))
    findings = bench.preflight()
    assert {step.act for step in bench.acts} == {"capabilities", "probe", "read"}
    assert findings[StoragePromise.FENCE].verdict is Verdict.NOT_TESTED
    assert findings[StoragePromise.PATHS].verdict is Verdict.KEPT


# -- a device in use --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("epoch", [1, 9])
def test_an_owned_device_is_only_looked_at(epoch: int) -> None:
    bench = Bench()
    own(bench.units["n1"], b"n2-sda", Key(cluster_tag=TAG, node=2, epoch=epoch).value)
    before = bench.units["n1"].fingerprint()
    findings = bench.preflight()
    assert bench.units["n1"].fingerprint() == before
    assert {step.act for step in bench.acts} == {"capabilities", "probe", "read", "claim"}
    assert "not free for testing" in findings[StoragePromise.LATE_WRITES].found[0]
    assert worst(findings.values()) is Verdict.NOT_TESTED


def test_a_device_in_use_or_not_empty_on_any_node_is_only_looked_at() -> None:
    bench = Bench()
    bench.disks["n2"].hinders = "mounted on /srv"
    before = bench.units["n1"].fingerprint()
    finding = bench.preflight()[StoragePromise.OPERATIONS]
    assert finding.found == ("the device is not free for testing (n2: mounted on /srv)",)
    assert bench.units["n1"].fingerprint() == before


def test_keys_of_an_interrupted_preflight_do_not_stand_in_the_way() -> None:
    bench = Bench()
    own(bench.units["n1"], b"n2-sda", Key(cluster_tag=TAG, node=2, epoch=0).value)
    assert worst(bench.preflight().values()) is Verdict.KEPT
    bench.assert_left_as_it_was()


def test_somebody_who_takes_the_device_meanwhile_is_left_alone() -> None:
    reference = Bench()
    reference.preflight()
    stranger = Key(cluster_tag=TAG, node=3, epoch=7).value
    changing = next(nth for nth, step in enumerate(reference.acts, 1) if step.act == "overrun")
    bench = Bench()

    def take(step: NodeAct, nth: int) -> ActResult | None:
        if nth == changing - 5:
            own(bench.units["n1"], b"n3-sda", stranger)
            bench.taken = bench.units["n1"].fingerprint()
        return None

    bench.spoil = take
    bench.preflight()
    assert bench.units["n1"].fingerprint()[:3] == bench.taken[:3]
    assert bench.device.left


# -- what a node refuses, whoever asks --------------------------------------------------------------------------

ACTS = ("check", "register", "unregister", "reserve", "release", "clear", "flood", "overrun", "blank", "write")


@pytest.mark.parametrize("act", ACTS)
def test_an_act_on_a_device_that_was_not_claimed_is_refused(act: str) -> None:
    bench = Bench()
    before = bench.units["n1"].fingerprint()
    with pytest.raises(ActRefused):
        bench.testers["n1"].do(act, {"path": "sda", "block": "0", "round": "1"})
    assert bench.units["n1"].fingerprint() == before


@pytest.mark.parametrize(
    ("act", "args"),
    [
        ("preempt", {"victim": Key(cluster_tag=TAG, node=2, epoch=1).value}),
        ("preempt", {"victim": Key(cluster_tag=TAG + 1, node=2, epoch=0).value}),
        ("overrun", {"victim": 0, "round": "1"}),
        ("rekey", {"old": Key(cluster_tag=TAG, node=1, epoch=0).value, "new": 5}),
        ("preempt", {}),
        ("write", {"block": "256", "round": "1"}),
        ("write", {"block": "-1", "round": "1"}),
        ("write", {"block": "0", "round": "70000"}),
        ("read", {"mib": "99999999"}),
        ("state", {"path": "/dev/sdz"}),
        ("format", {}),
        ("__init__", {}),
    ],
)
def test_requests_of_other_nodes_that_break_a_rule_are_refused(act: str, args: dict[str, object]) -> None:
    bench = Bench()
    bench.testers["n1"].do("claim", {"path": "sda"})
    words = {"path": "sda", **{name: hex(v) if isinstance(v, int) else v for name, v in args.items()}}
    before = bench.units["n1"].fingerprint()
    with pytest.raises(ActRefused):
        bench.testers["n1"].do(act, words)
    assert bench.units["n1"].fingerprint() == before


def test_a_session_that_ends_in_the_middle_takes_back_its_registrations() -> None:
    bench = Bench()
    tester = bench.testers["n1"]
    tester.do("claim", {"path": "sda"})
    for path in PATHS:
        tester.do("register", {"path": path})
    tester.do("reserve", {"path": "sda"})
    assert tester.leave() == []
    bench.assert_left_as_it_was()


# -- small parts ------------------------------------------------------------------------------------------------


def test_stamps_show_node_and_round_and_torn_ones_are_recognised() -> None:
    one, two = stamped(node=1, round=3), stamped(node=2, round=4)
    assert count_stamps(one + two[:1024] + bytes(512)) == [(0, 0, 1), (1, 3, 8), (2, 4, 2)]
    torn = one[:100] + b"x" + one[101:512]
    assert count_stamps(torn) == [(-1, -1, 1)]
    assert only_stamps(one + bytes(4096)) and not only_stamps(one + torn)


def test_evidence_of_both_kinds_is_broken_and_none_is_not_tested() -> None:
    evidence = Evidence()
    evidence.good(StoragePromise.ROOM, "a")
    evidence.bad(StoragePromise.ROOM, "b")
    evidence.good(StoragePromise.SAME, "c")
    evidence.skipped(StoragePromise.SAME, "d")
    judged = {each.promise: each for each in evidence.findings()}
    assert judged[StoragePromise.ROOM].verdict is Verdict.BROKEN and judged[StoragePromise.ROOM].found == ("b",)
    assert judged[StoragePromise.SAME].verdict is Verdict.NOT_TESTED
    assert judged[StoragePromise.FENCE].verdict is Verdict.NOT_TESTED
    assert all(each.means and each.to_do for each in judged.values())
    untested = named(judged.values(), Verdict.NOT_TESTED).split(", ")
    assert untested[:2] == ["same-device", "unique-names"] and "room" not in untested


def test_a_device_that_cannot_abort_breaks_only_that_promise() -> None:
    bench = Bench(units=good_unit(can_abort=False))
    findings = bench.preflight()
    assert broken(findings) == {StoragePromise.ABORT}
    assert findings[StoragePromise.LATE_WRITES].verdict is findings[StoragePromise.FENCE].verdict is Verdict.KEPT
    bench.assert_left_as_it_was()


def test_without_abort_writes_that_outlast_the_wait_of_a_failover_are_late() -> None:
    bench = Bench(units=good_unit(can_abort=False))
    bench.spoil = lambda act, nth: bench.sleep(float(act.args["wait_s"])) if act.act == "flood-end" else None
    assert broken(bench.preflight()) == {StoragePromise.ABORT, StoragePromise.LATE_WRITES}


def test_a_standby_path_is_registered_but_neither_read_nor_written() -> None:
    bench = Bench()
    for node, facts in bench.facts.items():
        first, second = facts.devices[WWID].paths
        device = replace(facts.devices[WWID], paths=(replace(first, state="standby"), second))
        bench.facts[node] = replace(facts, devices={WWID: device})
    assert worst(bench.preflight().values()) is Verdict.KEPT
    on_standby = {act.act for act in bench.acts if act.args["path"] == PATHS[0]}
    assert "register" in on_standby and not on_standby & {"read", "write", "stamps", "overrun", "blank"}


def test_an_array_with_one_registration_for_all_ports_keeps_its_promises() -> None:
    bench = Bench()
    for node, unit in bench.units.items():
        bench.disks[node] = FakeDisk(unit, dict.fromkeys(PATHS, node.encode()))
        bench.testers[node] = DeviceTester(bench.disks[node], Key(cluster_tag=TAG, node=NUMBERS[node], epoch=0))
    assert worst(bench.preflight().values()) is Verdict.KEPT
    bench.assert_left_as_it_was()
