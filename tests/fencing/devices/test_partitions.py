"""The size of data partitions, and which LUNs may join a volume. tests/lab/test_sets.py has the real sfdisk."""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest

from fencing import _format, _joining
from fencing._joining import refuse_misfit
from fencing.devices import _partitions
from fencing.devices._disk import LABEL_AREA_END, MIB
from fencing.devices._partitions import extend_data, follow_growth, grow_data, partition_disk
from fencing.errors import FormatRefused
from tests.fencing.conftest import label_for

SMALL, LARGE = 1024 * MIB, 2048 * MIB
TO_THE_END = LARGE - LABEL_AREA_END - 33 * 512
"""An earlier release grew a partition to the last usable sector."""
A, B = "/dev/sdya", "/dev/sdyb"


@dataclass
class Host:
    """`sizes`: what the kernel knows. `tables`: the size of each data partition on its disk. Its sfdisk aligns a
    partition without a size to 16 MiB, as the real one does on a LUN with that optimal I/O size."""

    sizes: dict[str, int] = field(default_factory=dict)
    tables: dict[str, int] = field(default_factory=dict)
    sectors: dict[str, int] = field(default_factory=dict)
    enlarged: dict[str, int] = field(default_factory=dict)
    tools: list[str] = field(default_factory=list)

    def attach(self, disk: str, size: int, data: int = 0, sector: int = 512) -> None:
        self.sizes[disk], self.tables[disk], self.sectors[disk] = size, data, sector
        self._reread(disk)

    def _reread(self, disk: str) -> None:
        if self.tables[disk]:
            self.sizes |= {f"{disk}1": 3 * MIB, f"{disk}2": self.tables[disk]}

    def run_tool(self, command: list[str], stdin: str = "") -> str:
        self.tools.append(command[0])
        disk = command[-1]
        if command[0] == "sfdisk":
            given = re.search(r"(?:size=|^, )(\d+)\b", stdin.splitlines()[-1])
            aligned = ((self.sizes[disk] - MIB) & -(16 * MIB)) - LABEL_AREA_END
            self.tables[disk] = int(given[1]) * self.sectors[disk] if given else aligned
        if command[0] == "partx" or (command[0] == "sfdisk" and "--no-reread" not in command):
            self._reread(disk)
        return ""

    def raw_disk(self, disk: str, wwid: str) -> SimpleNamespace:
        first, count = LABEL_AREA_END // self.sectors[disk], self.tables[disk] // self.sectors[disk]
        entries = bytes(128 + 32) + struct.pack("<QQ", first, first + count - 1) if count else b""
        return SimpleNamespace(read_at=lambda offset, length: entries.ljust(length, b"\0"), close=lambda: None)


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host()
    monkeypatch.setattr(_partitions, "ask_for_size", lambda device: host.sizes.update(host.enlarged))
    monkeypatch.setattr(_joining, "ask_for_size", _partitions.ask_for_size)
    monkeypatch.setattr(_partitions, "run_tool", host.run_tool)
    monkeypatch.setattr(_partitions, "RawDisk", host.raw_disk)
    monkeypatch.setattr(_partitions, "wwid", str)
    monkeypatch.setattr(_partitions.os.path, "exists", lambda path: path in host.sizes)
    for module in (_partitions, _joining):
        monkeypatch.setattr(module, "size_bytes", lambda device: host.sizes[device])
        monkeypatch.setattr(module, "sector_bytes", lambda device: host.sectors[device])
    return host


@pytest.mark.parametrize("sector", [512, 4096])
def test_the_size_of_a_new_partition_does_not_depend_on_the_grain(host: Host, sector: int) -> None:
    host.attach(A, LARGE, sector=sector)
    partition_disk(A, with_data=True)
    assert host.tables[A] == LARGE - LABEL_AREA_END - MIB


@pytest.mark.parametrize("stack", ["", "lvm", "md"])
def test_a_lun_of_equal_size_gets_a_partition_as_large_as_a_grown_one(host: Host, stack: str) -> None:
    host.attach(A, LARGE, TO_THE_END)
    host.attach(B, LARGE)
    needed = refuse_misfit(B, replace(label_for("naa.1"), stack=stack), {"naa.1": A}, "naa.1")
    partition_disk(B, with_data=True, at_least=needed)
    assert host.tables[B] >= TO_THE_END & -4096 and (not stack or host.tables[B] == TO_THE_END)


@pytest.mark.parametrize(
    ("stack", "own", "size", "sector", "why"),
    [
        *((stack, 512, 2 * LARGE, 4096, "sector size is 4096") for stack in ("", "lvm", "md")),
        *((stack, 4096, 2 * LARGE, 512, "sector size is 512") for stack in ("", "lvm")),
        *((stack, 512, LARGE - 8192, 512, "too small") for stack in ("", "lvm", "md")),
    ],
)
def test_a_lun_that_does_not_fit_is_refused(host: Host, stack: str, own: int, size: int, sector: int, why: str) -> None:
    host.attach(A, LARGE, TO_THE_END, own)
    host.attach(B, size, sector=sector)
    with pytest.raises(FormatRefused, match=why):
        refuse_misfit(B, replace(label_for("naa.1"), stack=stack), {"naa.1": A}, "naa.1")
    assert host.tools == []


def test_a_lun_fits_once_it_was_enlarged_on_the_storage(host):
    host.attach(A, LARGE, TO_THE_END)
    host.attach(B, SMALL)
    host.enlarged[B] = LARGE
    assert refuse_misfit(B, replace(label_for("naa.1"), stack="md"), {"naa.1": A}, "naa.1") == TO_THE_END


def test_md_needs_no_more_than_the_lost_member_had(host: Host) -> None:
    host.attach(A, LARGE, TO_THE_END)
    host.attach(B, SMALL)
    label = replace(label_for("naa.1", "naa.2"), stack="md", sizes=(LARGE, SMALL))
    assert refuse_misfit(B, label, {"naa.1": A}, "naa.2") == TO_THE_END - (LARGE - SMALL)


def test_the_partition_takes_what_the_disk_got_and_nothing_is_written_twice(host: Host) -> None:
    host.attach(A, SMALL, SMALL - 5 * MIB)
    host.enlarged[A] = LARGE
    for _ in range(2):
        grow_data(A)
    assert host.tools.count("sfdisk") == host.tools.count("partx") == 1
    assert host.sizes[f"{A}2"] == LARGE - 5 * MIB


def test_a_partition_never_shrinks_and_never_covers_the_backup_table(host: Host) -> None:
    host.attach(A, LARGE, TO_THE_END)
    grow_data(A)
    with pytest.raises(OSError, match="512 bytes too small"):
        extend_data(A, TO_THE_END + 512)
    assert host.tools == []


def test_another_node_follows_a_disk_that_grew(host: Host) -> None:
    host.attach(A, SMALL, SMALL - 5 * MIB)
    host.enlarged[A], host.tables[A] = LARGE, LARGE - 5 * MIB
    for _ in range(2):
        follow_growth(A, LARGE)
    assert host.tools == ["blockdev", "partx"] and host.sizes[f"{A}2"] == LARGE - 5 * MIB


def test_another_node_follows_a_partition_that_was_extended_a_little(host: Host) -> None:
    host.attach(A, LARGE, LARGE - 5 * MIB)
    host.tables[A] = TO_THE_END
    follow_growth(A, LARGE)
    assert host.sizes[f"{A}2"] == TO_THE_END


def test_no_tool_runs_for_a_partition_that_ends_at_a_large_grain(host: Host) -> None:
    host.attach(A, LARGE, LARGE - 20 * MIB)
    follow_growth(A, LARGE)
    assert host.tools == []


@pytest.mark.parametrize("missing", [f"{A}1", f"{A}2"])
def test_a_node_that_did_not_make_the_partitions_learns_of_both(host: Host, missing: str) -> None:
    host.attach(A, SMALL, SMALL - 5 * MIB)
    del host.sizes[missing]
    follow_growth(A, SMALL)
    assert host.tools == ["blockdev", "partx"]


def test_a_disk_that_cannot_be_read_is_refused_by_name(monkeypatch):
    def unreadable(device):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(_format, "size_bytes", lambda device: LARGE)
    monkeypatch.setattr(_format, "contents", unreadable)
    with pytest.raises(FormatRefused, match=f"{A}.*cannot be read.*Input/output error"):
        _format.refuse_full(A, None, SMALL, force=True)
