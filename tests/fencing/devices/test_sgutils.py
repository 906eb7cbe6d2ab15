import ctypes
import errno
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from fencing.devices import scsi
from fencing.devices._sgpt import TRANSPORT_ERROR
from fencing.devices._sgutils import ATTENTIONS_MAX, SgPort
from fencing.errors import Garbled, NotDelivered, OutcomeUnknown, PortError, Refused
from fencing.model import OUR_TYPE

CONFLICT, ATTENTION = 24, 6


def registrant(key: int, *, holder: bool = False, name: bytes = b"iqn.x:n1") -> bytes:
    return struct.pack(">Q4xBB4xHI", key, int(holder), 5 if holder else 0, 1, len(name)) + name


def listed(*bodies: bytes, generation: int = 7) -> bytes:
    body = b"".join(bodies)
    return struct.pack(">II", generation, len(body)) + body


class Library:
    """libsgutils2 that answers from a list, and keeps what it was asked."""

    def __init__(self, *answers: int | bytes | OSError) -> None:
        self.answers = list(answers)
        self.asked: list[tuple[int, ...]] = []
        self.parameters = b""

    def receive(self, fd: int, cdb: bytes, buffer: Any, length: int) -> int:
        assert cdb[0] == 0x5E and len(cdb) == 10
        self.asked.append((cdb[1], int.from_bytes(cdb[7:9], "big")))
        answer = self._next()
        if isinstance(answer, int):
            return answer
        ctypes.memmove(buffer, answer, min(len(answer), length))
        return 0

    def send(self, fd: int, cdb: bytes, buffer: Any, length: int) -> int:
        assert cdb[0] == 0x5F and len(cdb) == 10 and int.from_bytes(cdb[5:9], "big") == length
        self.asked.append((cdb[1], cdb[2] >> 4, cdb[2] & 0xF))
        self.parameters = buffer.raw[:length]
        answer = self._next()
        assert isinstance(answer, int)
        return answer

    def _next(self) -> int | bytes:
        answer = self.answers.pop(0)
        if isinstance(answer, OSError):
            raise answer
        return answer


@pytest.fixture
def port(tmp_path: Path) -> Iterator[Callable[..., SgPort]]:
    device = tmp_path / "sda"
    device.touch()
    made: list[SgPort] = []

    def make(*answers: int | bytes | OSError) -> SgPort:
        made.append(SgPort(str(device), Library(*answers)))
        return made[-1]

    yield make
    for each in made:
        each.close()


def library_of(port: SgPort) -> Library:
    library = port._commands
    assert isinstance(library, Library)
    return library


def test_a_unit_attention_is_answered_by_asking_again(port) -> None:
    made = port(ATTENTION, 0)
    made.register(0, 0x11)
    assert library_of(made).asked == [(scsi.OUT_REGISTER, 0, 1)] * 2


def test_a_device_that_only_gives_unit_attentions_did_not_get_the_command(port) -> None:
    made = port(*[ATTENTION] * (ATTENTIONS_MAX + 1))
    with pytest.raises(NotDelivered, match="unit attention"):
        made.register(0, 0x11)


def test_register_asks_for_persistence_and_others_do_not(port) -> None:
    made = port(0, 0)
    made.register(0x22, 0x11)
    assert library_of(made).parameters == scsi.out_parameters(0x22, 0x11, aptpl=True)
    made.preempt(0x11, 0x33, OUR_TYPE)
    assert library_of(made).parameters == scsi.out_parameters(0x11, 0x33)


ILLEGAL = 5


def capabilities(*, persists: bool) -> bytes:
    return struct.pack(">HBBH2x", 8, persists, 0, 0)


def test_a_device_that_lacks_aptpl_is_registered_without_it_from_then_on(port) -> None:
    made = port(ILLEGAL, capabilities(persists=False), 0, 0)
    for old, new in ((0, 0x11), (0x11, 0x22)):
        made.register(old, new)
        assert library_of(made).parameters == scsi.out_parameters(old, new, aptpl=False)
    assert not library_of(made).answers


@pytest.mark.parametrize("answer", [capabilities(persists=True), ILLEGAL])
def test_no_other_refusal_switches_persistence_off(port, answer) -> None:
    made = port(ILLEGAL, answer, 0)
    with pytest.raises(Refused):
        made.register(0, 0x11)
    made.register(0, 0x11)
    assert library_of(made).parameters == scsi.out_parameters(0, 0x11, aptpl=True)


def test_a_registration_is_confirmed_only_after_an_error_and_not_at_every_check(port, monkeypatch) -> None:
    kernel = {"errors": "0x1", "now_s": 0.0}
    monkeypatch.setattr("fencing.devices._sgutils.attribute", lambda name, path: kernel["errors"])
    monkeypatch.setattr("fencing.devices._sgutils.time", SimpleNamespace(monotonic=lambda: kernel["now_s"]))
    made = port(0, 0, CONFLICT)
    made.register(0, 0x11)
    seen = []
    for errors, now_s in (("0x1", 1.0), ("0x2", 2.0), ("0x3", 3.0), ("0x3", 12.5)):
        kernel.update(errors=errors, now_s=now_s)
        seen.append((made.confirm(0x11), len(library_of(made).asked)))
    assert seen == [(True, 1), (True, 2), (True, 2), (False, 3)]


@pytest.mark.parametrize(("answer", "registered"), [(CONFLICT, True), (0, False)])
def test_lio_confirms_a_registration_without_changing_it(port, monkeypatch, answer, registered) -> None:
    monkeypatch.setattr("fencing.devices._sgutils.attribute", lambda name, path: "naa.6001405abc")
    monkeypatch.setattr(SgPort, "on_standby", lambda self: False)
    made = port(answer)
    assert made.confirm(0x11) is registered
    assert library_of(made).parameters == scsi.out_parameters(0, 0, aptpl=True)


def test_a_new_login_to_tgt_is_noticed_although_the_wwid_looks_like_one_of_lio(monkeypatch) -> None:
    kernel = {"device/wwid": "naa.6001405abc", "device/ioerr_cnt": "0x1"}
    monkeypatch.setattr("fencing.devices._sgutils.attribute", lambda name, path: kernel[path])
    monkeypatch.setattr("fencing.devices._sgutils._is_iscsi", lambda name: True)
    monkeypatch.setattr(SgPort, "on_standby", lambda self: False)
    made = SgPort("/dev/null", Library(0, 9, listed(struct.pack(">Q", 0x11)), listed(), 0), only_path=True)
    made.register(0, 0x11)
    assert made.read().keys == (0x11,) and made.confirm(0x11)
    kernel["device/ioerr_cnt"] = "0x2"
    assert not made.confirm(0x11)
    made.close()


def test_each_call_has_its_service_action(port) -> None:
    made = port(*[0] * 8)
    made.register(1, 2)
    made.reserve(1, OUR_TYPE)
    made.release(1, OUR_TYPE)
    made.clear(1)
    made.preempt(1, 2, OUR_TYPE, abort=False)
    made.preempt(1, 2, OUR_TYPE, abort=True)
    assert [asked[0] for asked in library_of(made).asked] == [0, 1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    ("category", "kind"),
    [
        (CONFLICT, Refused),
        (5, Refused),
        (9, Refused),
        (19, Refused),
        (12, NotDelivered),
        (13, NotDelivered),
        (16, OutcomeUnknown),
        (20, OutcomeUnknown),
        (26, NotDelivered),
        (27, NotDelivered),
        (2, OutcomeUnknown),
        (11, OutcomeUnknown),
        (33, OutcomeUnknown),
        (TRANSPORT_ERROR, OutcomeUnknown),
        (99, OutcomeUnknown),
        (-1, OutcomeUnknown),
        (OSError(errno.ENODEV, "gone"), NotDelivered),
        (OSError(errno.EIO, "I/O error"), OutcomeUnknown),
    ],
)
def test_what_a_failure_means_for_a_change(port, category: int | OSError, kind: type[PortError]) -> None:
    with pytest.raises(kind) as caught:
        port(category).preempt(0x11, 0x22, OUR_TYPE)
    assert type(caught.value) is kind
    assert caught.value.own_key == 0x11 and caught.value.operation == "preempt"


@pytest.mark.parametrize("category", [2, 11, 33, 99, -1, OSError(errno.EIO, "I/O error"), TRANSPORT_ERROR])
def test_a_read_that_failed_changed_nothing(port, category: int | OSError) -> None:
    with pytest.raises(NotDelivered):
        port(category).read()


def test_an_error_has_the_generation_that_was_read_before(port) -> None:
    made = port(listed(), CONFLICT)
    made.read()
    with pytest.raises(Refused, match="generation was 7") as caught:
        made.reserve(0x11, OUR_TYPE)
    assert caught.value.generation == 7 and caught.value.conflict


def test_full_status_is_one_command(port) -> None:
    made = port(listed(registrant(1, holder=True), registrant(2)))
    state = made.read()
    assert (state.keys, state.holders) == ((1, 2), (1,))
    assert len(library_of(made).asked) == 1


def test_a_list_that_nearly_fills_the_buffer_is_asked_for_again(port) -> None:
    """LIO counts only the descriptors that found room, so a full buffer says nothing about the rest."""
    many = [registrant(key, name=b"iqn.2026-11.org.hactl:n" + bytes(40)) for key in range(1, 41)]
    made = port(listed(*many[:21]), listed(*many))
    assert len(made.read().registrants) == 40
    lengths = [asked[1] for asked in library_of(made).asked]
    assert lengths == sorted(set(lengths)) and len(lengths) >= 2


def test_a_list_without_an_end_is_garbage(port) -> None:
    made = port(*[struct.pack(">II", 1, 0x7FFFFFFF)] * 10)
    with pytest.raises(Garbled, match="longer than can be requested"):
        made.read()


@pytest.mark.parametrize("answer", [listed(b"\xff" * 47), listed(registrant(0)), b"\xff" * 4096])
def test_garbage_is_an_error_of_the_port(port, answer: bytes) -> None:
    with pytest.raises(Garbled, match="vendor"):
        port(*[answer] * 10).read()


@pytest.mark.parametrize("read", [SgPort.read, SgPort.capabilities])
def test_success_without_data_is_not_a_device_that_nobody_is_registered_with(
    port, read: Callable[[SgPort], object]
) -> None:
    with pytest.raises(Garbled, match="no data"):
        read(port(*[b""] * 4))


def test_a_device_without_full_status_is_asked_for_keys_and_reservation(port) -> None:
    keys, reservation = struct.pack(">QQ", 1, 2), struct.pack(">Q4xxB2x", 2, 5)
    made = port(9, listed(keys), listed(reservation), listed(keys), listed(reservation))
    for _ in range(2):
        state = made.read()
        assert (state.keys, state.holders, state.type) == ((1, 2), (2,), OUR_TYPE)
    assert [asked[0] for asked in library_of(made).asked] == [3, 0, 1, 0, 1]


def test_keys_and_reservation_of_two_generations_are_read_again(port) -> None:
    key, reservation = struct.pack(">Q", 1), struct.pack(">Q4xxB2x", 1, 5)
    made = port(
        5,
        listed(key, generation=1),
        listed(reservation, generation=2),
        listed(key, generation=2),
        listed(reservation, generation=2),
    )
    assert made.read().generation == 2


def test_a_closed_port_sends_nothing(port) -> None:
    made = port()
    made.close()
    made.close()
    with pytest.raises(NotDelivered):
        made.read()
    with pytest.raises(NotDelivered):
        made.register(0, 1)
