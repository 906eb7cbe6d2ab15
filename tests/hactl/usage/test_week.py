"""The file with a week of one volume's load."""

import hashlib
import os
import zlib

import pytest

from hactl.errors import RequestRefused
from hactl.usage import week
from hactl.usage.requests import WEEK_MINUTES
from hactl.usage.tally import Tally

NOW = 29_990_000
"""A minute of Unix time."""


def tally(minute, **clients):
    return Tally(unix_s=minute * 60 + 10, seconds=20, total=(0, 1, 0), clients=clients)


def test_a_minute_adds_up_and_stays_for_a_week(tmp_path):
    path = tmp_path / "load/v"
    for minute in (NOW, NOW, NOW + 1, NOW + 60, NOW + WEEK_MINUTES - 1):
        week.add(path, tally(minute, **{f"c{minute - NOW}": (0, 1, 0)}))
    assert week.read(path, NOW, NOW, 1)[NOW].clients == {"c0": (0, 2, 0)}
    assert {at - NOW: each.seconds for at, each in week.read(path, NOW, NOW + 60, 30).items()} == {0: 60, 60: 20}
    week.add(path, tally(NOW + WEEK_MINUTES))
    assert week.read(path, NOW, NOW, 1) == {}
    assert [each.seconds for each in week.read(path, NOW + WEEK_MINUTES, NOW + WEEK_MINUTES, 1).values()] == [20]
    assert week.read(path, NOW + WEEK_MINUTES + 1, NOW + WEEK_MINUTES + 1, 1) == {}


def test_no_number_of_clients_and_no_name_makes_the_file_larger(tmp_path):
    def noise(number):
        return hashlib.sha256(str(number).encode()).hexdigest()

    clients = {f"fd00::{noise(number)[:4]}:{number}": (0, number, 0) for number in range(1000)}
    exports = {f"/{noise(number)}": (0, number, 0) for number in range(300)}
    last = NOW - NOW % WEEK_MINUTES - 1
    names = {address: noise(address) for address in clients}
    week.add(tmp_path / "v", Tally(unix_s=last * 60, seconds=20, clients=clients, exports=exports, names=names))
    assert (tmp_path / "v").stat().st_size == WEEK_MINUTES * week.SLOT_BYTES < 5 << 20
    found = week.read(tmp_path / "v", last, last, 1)[last]
    assert [flow[1] for flow in found.clients.values()][:3] == [999, 998, 997]


def test_a_damaged_slot_is_a_gap_and_can_be_written_again(tmp_path):
    for minute in range(NOW, NOW + 3):
        week.add(path := tmp_path / "v", tally(minute))
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), b"torn", NOW % WEEK_MINUTES * 512 + 20)
        os.pwrite(file.fileno(), zlib.compress(b'{"unix_s": "text"}'), (NOW + 1) % WEEK_MINUTES * 512)
    assert [*week.read(path, NOW, NOW + 2, 1)] == [NOW + 2]
    week.add(path, tally(NOW))
    assert [*week.read(path, NOW, NOW + 2, 1)] == [NOW, NOW + 2]


def test_a_stored_slot_keeps_its_meaning_and_may_have_newer_fields(tmp_path):
    slot = b'{"unix_s":70,"seconds":60,"total":[1,2,3],"disk":[4,5,6,7],"clients":{"a":[1,2,3]},"newer":1}'
    (tmp_path / "v").write_bytes(bytes(512) + zlib.compress(slot))
    wanted = Tally(unix_s=70, seconds=60, total=(1, 2, 3), disk=(4, 5, 6, 7), clients={"a": (1, 2, 3)})
    assert week.read(tmp_path / "v", 0, 5, 1) == {1: wanted}


def test_the_file_of_a_removed_volume_goes_after_a_week(tmp_path):
    for name, days in (("old", 8), ("new", 6)):
        week.add(tmp_path / name, tally(NOW))
        os.utime(tmp_path / name, (0, NOW * 60 - days * 86_400))
    week.remove_outdated(tmp_path, NOW * 60)
    assert os.listdir(tmp_path) == ["new"]
    assert week.read(tmp_path / "old", NOW, NOW, 1) == {}


@pytest.mark.parametrize("uuid", ["", "..", "../x", "a\n"])
def test_only_a_uuid_names_a_file(tmp_path, uuid):
    with pytest.raises(RequestRefused):
        week.path_of(tmp_path, uuid)
