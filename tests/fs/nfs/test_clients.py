"""Who may reclaim, and who did."""

import pytest

from fs.model import GraceStatus
from fs.nfs import clients
from fs.nfs.clients import Client
from fs.nfs.tracking.recorded import Recorded
from fs.peers import NfsClient

INFO = """clientid: 0x13bf10636b01d2d5
address: "10.77.1.21:840"
status: confirmed
seconds from last renew: 0
name: "Linux NFSv4.2 c1"
minor version: 2
Implementation domain: "kernel.org"
callback state: UP
callback address: 10.77.1.21:0
"""
STATES = """\
- 0x01: { type: open, access: -w, deny: --, superblock: "fe:00:16", filename: "export/x", owner: "open id:" }
- 0x02: { type: lock, superblock: "fe:00:16", filename: "export/x", owner: "lock id:\\x00" }
"""


A, B = b"Linux NFSv4.2 a", b"b"
BOTH = {A: b"", B: b""}


def client(name: bytes, status: str = "confirmed", silent_s: int = 0) -> Client:
    return Client(
        entry="3",
        name=name,
        address="10.77.1.21",
        status=status,
        version="4.2",
        silent_s=silent_s,
        opens=1,
        locks=0,
    )


def status(done: set[bytes]) -> GraceStatus:
    """Clients a and b may reclaim and both are back."""
    recorded = Recorded(before=BOTH, done=dict.fromkeys(done, b""))
    return clients.status(True, recorded, [client(A), client(B)], {})


def test_client_is_read_from_the_kernels_text() -> None:
    assert clients.parse_client("3", INFO, STATES) == Client(
        client_id=0x13BF10636B01D2D5,
        entry="3",
        name=b"Linux NFSv4.2 c1",
        address="10.77.1.21",
        status="confirmed",
        version="4.2",
        silent_s=0,
        opens=1,
        locks=1,
    )


def test_superblock_is_not_counted_as_a_lock() -> None:
    found = clients.parse_client("3", INFO, STATES.splitlines()[0])
    assert (found.opens, found.locks) == (1, 0)


def test_address_of_ipv6_is_without_brackets_and_port() -> None:
    info = INFO.replace("10.77.1.21:840", "[2001:db8::21]:840")
    assert clients.parse_client("3", info, "").address == "2001:db8::21"


def test_escaped_name_is_the_name_of_the_database() -> None:
    info = 'name: "a b\\x5c040\\x22\\x5cx41\\x00"\nstatus: unconfirmed\n'
    found = clients.parse_client("3", info, "")
    assert found.name == b'a b\\040"\\x41\0'
    assert not found.confirmed


def test_a_live_client_with_a_non_ascii_name_is_not_awaited() -> None:
    live = clients.parse_client("3", INFO.replace("c1", "b\\xc3\\xbcro"), "")
    recorded = Recorded(before={"Linux NFSv4.2 büro".encode(): b""}, done={})
    assert clients.status(True, recorded, [live], {}).awaited == ()
    assert [(row.name, row.state) for row in clients.rows(True, recorded, [live], {})] == [("büro", "reclaiming")]


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        (b"Linux NFSv4.2 a\x1b[2Jb/id", r"a\x1b[2Jb"),
        (b"a\nb\r\x7f\xff", r"a\nb\r\x7f\xff"),
        ("a\x9bb\u202e".encode(), r"a\x9bb\u202e"),
    ],
)
def test_control_characters_in_a_name_are_escaped(name: bytes, shown: str) -> None:
    recorded = Recorded(before={name: b""}, done={})
    assert clients.status(True, recorded, [], {}).awaited == (shown,)
    [row] = clients.rows(True, recorded, [], {})
    assert (row.name, row.id.encode("latin-1")) == (shown, name)


def test_info_without_a_name_is_refused() -> None:
    with pytest.raises(ValueError, match="no name"):
        clients.parse_client("3", "status: confirmed\n", "")


def test_only_a_client_that_said_that_it_is_done_has_reclaimed() -> None:
    found = status(done={A})
    assert (found.known, found.returned, found.reclaimed, found.states) == (2, 2, 1, 2)
    assert status(done={A, B}).reclaimed == 2


def test_unconfirmed_client_is_awaited_under_the_name_and_address_that_it_had() -> None:
    recorded, before = Recorded(before=BOTH, done={}), {A: NfsClient("10.77.1.21", 5, 2)}
    found = clients.status(True, recorded, [client(A, "unconfirmed"), client(B)], before)
    assert (found.returned, found.awaited, found.states_before) == (1, ("a (10.77.1.21)",), 7)


def test_unreadable_database_knows_nobody() -> None:
    found = clients.status(True, None, [client(A)], {})
    assert (found.known, found.returned) == (0, 0)


def test_client_that_is_new_in_this_epoch_does_not_count_as_reclaimed() -> None:
    found = status(done={A, b"new"})
    assert (found.known, found.reclaimed) == (2, 1)


def test_each_client_is_listed_once_with_its_state() -> None:
    names = [b"active", b"idle", b"gone", b"reclaiming", b"awaited"]
    recorded = Recorded(before=dict.fromkeys(names, b""), done=dict.fromkeys(names[:3], b""))
    present = [
        client(b"active"),
        client(b"idle", silent_s=5),
        client(b"gone", "courtesy", silent_s=90),
        client(b"reclaiming"),
        client(b"awaited", "unconfirmed"),
    ]
    rows = clients.rows(True, recorded, present, {b"awaited": NfsClient("10.77.1.9", 50, 2)})
    assert {row.name: row.state for row in rows} == {
        "active": "active",
        "idle": "idle",
        "gone": "expired",
        "reclaiming": "reclaiming",
        "awaited": "awaited",
    }
    [awaited] = [row for row in rows if row.name == "awaited"]
    assert (awaited.address, awaited.opens, awaited.locks) == ("10.77.1.9", 50, 2)


def test_nobody_is_awaited_outside_of_grace() -> None:
    rows = clients.rows(False, Recorded(done=BOTH), [client(A)], {B: NfsClient("10.77.1.9", 1, 1)})
    assert [(row.name, row.state) for row in rows] == [("a", "active")]
