"""Two nodes with one initiator port or one NVMe host identifier, and namespaces that forget."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fencing.acquisition.acquire import acquire
from fencing.acquisition.handle import Handle, verify
from fencing.acquisition.nexus import describe_nexus, refuse_shared
from fencing.acquisition.ownership import Lost
from fencing.errors import SharedNexus
from fencing.label import Label
from fencing.model import Identity
from fencing.port import Lun
from fencing.testing.fake import FakeLogicalUnit, FakePort, fake_lun, seed_label
from fencing.testing.fake_nvme import FakeNamespace, FakeNvmePort, namespace_lun
from tests.fencing.conftest import at_once

CLUSTER = "5d0c9a52-0000-4000-8000-000000000001"
HOST = bytes(range(16))
OTHER = bytes(16 * [9])


@pytest.fixture
def unit(label: Callable[..., Label]) -> FakeNamespace:
    made = FakeNamespace(name="uuid.1")
    seed_label(made, label("uuid.1"))
    return made


def identity(node: int) -> Identity:
    return Identity(cluster_uuid=CLUSTER, node=node, node_name=f"n{node}")


def take(lun: Lun, node: int, floor: int = 0, intents: list[int] | None = None) -> Handle:
    intent = (intents if intents is not None else []).append
    return acquire([lun], identity(node), floor=floor, intent=intent, clock=lambda: 0.0, settle=at_once)


def test_nodes_with_hosts_of_their_own_take_over_from_each_other(unit: FakeNamespace) -> None:
    first = take(namespace_lun(unit, HOST), 1)
    second = take(namespace_lun(unit, OTHER), 2)
    third = take(namespace_lun(unit, HOST), 1)
    assert [first.epoch, second.epoch, third.epoch] == [1, 2, 3]
    assert isinstance(verify(first), Lost) and isinstance(verify(second), Lost)
    assert unit.state().exclusive_to(third.key.value)


def test_a_restarted_node_replaces_its_own_key_without_opening_the_device(unit: FakeNamespace) -> None:
    first = take(namespace_lun(unit, HOST), 1)
    types = []

    class Watched(FakeNvmePort):
        def read(self):  # type: ignore[no-untyped-def]
            types.append(self.unit.type)
            return super().read()

    lun = namespace_lun(unit, HOST)
    again = take(Lun(**{**{n: getattr(lun, n) for n in Lun.__slots__}, "port": Watched(unit, HOST)}), 1)
    assert again.epoch == first.epoch + 1 and None not in types


def test_a_node_with_the_owners_host_identifier_is_refused_with_both_named_and_changes_nothing(
    unit: FakeNamespace,
) -> None:
    owner = take(namespace_lun(unit, HOST), 1)
    before, intents = unit.fingerprint(), list[int]()
    with pytest.raises(SharedNexus, match=f"node 1 .*{HOST.hex()}.*hostid") as caught:
        take(namespace_lun(unit, HOST), 2, intents=intents)
    assert caught.value.node == 1 and unit.fingerprint() == before and intents == []
    assert not isinstance(verify(owner), Lost)


def test_force_does_not_help_a_node_with_the_owners_host_identifier(unit: FakeNamespace) -> None:
    take(namespace_lun(unit, HOST), 1)
    with pytest.raises(SharedNexus):
        acquire(
            [namespace_lun(unit, HOST)], identity(2), floor=0, intent=lambda epoch: None, clock=lambda: 0.0, force=True
        )


def test_a_node_with_the_same_initiator_that_registers_between_a_look_and_a_step_is_not_replaced(
    unit: FakeNamespace,
) -> None:
    """Both looked when nobody was registered. The device compares, so the second one's REGISTER is refused."""

    class Late(FakeNvmePort):
        reads = 0

        def read(self):  # type: ignore[no-untyped-def]
            state = super().read()
            self.reads += 1
            if self.reads == 2:  # after the survey: what the first step is decided from
                take(namespace_lun(self.unit, HOST), 1)
            return state

    lun = namespace_lun(unit, HOST)
    late = Lun(**{**{n: getattr(lun, n) for n in Lun.__slots__}, "port": Late(unit, HOST)})
    with pytest.raises(SharedNexus, match="node 1"):
        take(late, 2, floor=5)
    assert [key >> 32 & 0xFFF for key in unit.state().keys] == [1]


def test_a_device_that_forgot_everything_is_a_loss_and_is_fenced_with_a_new_epoch(unit: FakeNamespace) -> None:
    owner = take(namespace_lun(unit, HOST), 1)
    unit.power_loss()
    verdict = verify(owner)
    assert isinstance(verdict, Lost) and "lost its reservations" in verdict.reason
    write = unit.write(OTHER, 9, b"late")
    write.arrive()
    assert unit.in_flight == [write], "until somebody fences it again, the device is open"
    again = take(namespace_lun(unit, HOST), 1, floor=owner.epoch)
    assert again.epoch == owner.epoch + 1
    assert isinstance(verify(owner), Lost) and unit.state().exclusive_to(again.key.value)
    late = unit.write(OTHER, 9, b"later")
    late.arrive()
    assert late.state.value == "refused"


# -- SCSI: the device is asked -------------------------------------------------------------------------------

PORT = b"\0\1\x45\0\0\x34iqn.1993-08.org.debian:01:cloned,i,0x00023d000001\0\0"


@pytest.fixture
def disk(label: Callable[..., Label]) -> FakeLogicalUnit:
    made = FakeLogicalUnit(name="naa.1")
    seed_label(made, label("naa.1"))
    return made


def with_port(lun: Lun, port: object) -> Lun:
    return Lun(**{**{name: getattr(lun, name) for name in Lun.__slots__}, "port": port})


def test_a_second_node_behind_the_owners_port_is_refused_with_that_port_named(disk: FakeLogicalUnit) -> None:
    owner = take(fake_lun(disk, PORT), 1)
    before, intents = disk.registrations.copy(), list[int]()
    with pytest.raises(
        SharedNexus, match=r"node 1 .*iqn\.1993-08\.org\.debian:01:cloned,i,0x00023d000001 at target port 1"
    ):
        take(fake_lun(disk, PORT), 2, intents=intents)
    assert disk.registrations == before and intents == []
    assert not isinstance(verify(owner), Lost)


def test_a_node_that_comes_back_through_another_session_is_not_refused(disk: FakeLogicalUnit) -> None:
    first = take(fake_lun(disk, PORT), 1)
    again = take(fake_lun(disk, PORT.replace(b"3d000001", b"3d000002")), 1, floor=first.epoch)
    other = take(fake_lun(disk, PORT.replace(b"cloned", b"second")), 2)
    assert [first.epoch, again.epoch, other.epoch] == [1, 2, 3]


def test_a_second_node_that_acquires_between_the_survey_and_the_register_is_not_replaced(disk: FakeLogicalUnit) -> None:
    class Late(FakePort):
        reads = 0

        def read(self):  # type: ignore[no-untyped-def]
            state = super().read()
            self.reads += 1
            if self.reads == 2:
                take(fake_lun(disk, PORT), 1)
            return state

    lun = fake_lun(disk, PORT)
    with pytest.raises(SharedNexus, match="node 1"):
        take(with_port(lun, Late(disk, PORT)), 2, floor=5)
    assert [key >> 32 & 0xFFF for key in disk.state().keys] == [1]


def test_a_device_that_accepts_everything_shows_no_second_node(disk: FakeLogicalUnit) -> None:
    take(fake_lun(disk, PORT), 1)

    class Yes(FakePort):
        def register(self, old: int, new: int) -> None:
            pass

    refuse_shared(with_port(fake_lun(disk, b"n2"), Yes(disk, b"n2")), disk.state(), identity(2).key(0))


@pytest.mark.parametrize(
    ("nexus", "words"),
    [
        (PORT, "iSCSI iqn.1993-08.org.debian:01:cloned,i,0x00023d000001 at target port 1"),
        (
            b"\0\2" + bytes(8) + bytes.fromhex("2100001b32000001") + bytes(8),
            "FC port 21:00:00:1b:32:00:00:01 at target port 2",
        ),
        (
            b"\0\1\6" + bytes(3) + bytes.fromhex("5000c50000000001") + bytes(12),
            "SAS address 0x5000c50000000001 at target port 1",
        ),
        (HOST, f"NVMe host identifier {HOST.hex()}"),
        (b"", "an initiator that the device does not name"),
    ],
)
def test_a_registrants_nexus_is_described_in_the_terms_of_its_transport(nexus: bytes, words: str) -> None:
    assert describe_nexus(nexus) == words


@given(st.binary(max_size=300) | st.binary(max_size=260).map(lambda name: b"\0\1\5\0\0\0" + name))
def test_whatever_a_device_gives_as_a_nexus_is_described_in_one_printable_line(nexus: bytes) -> None:
    assert describe_nexus(nexus).isprintable()
