"""The target's target_watch and the stamper, on LIO's own words and on an ordinary file as the disk."""

import ctypes
import itertools
import json
import os
import struct
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from hwlab.runner.feed import program
from hwlab.scripts import late_writer, seen_disk, stamps, target_watch

NONE = "No SPC-3 Reservation holder\n"
NEXUS = "iqn.2026-11.org.hactl:n1,i,0x00023d000001"
HELD = f"SPC-3 Reservation: iSCSI Initiator: {NEXUS}\n"
REGISTERED = (
    "SPC-3 PR Registrations:\n"
    f"iSCSI Node: {NEXUS} Key: 0xabcde00100000004 PRgen: 0x00000003\n"
    "iSCSI Node: iqn.2026-11.org.hactl:n2,i,0x00023d000002 Key: 0xabcde00200000005 PRgen: 0x00000004\n"
)


def target(folder: Path, disk: Path, registered: str = "None\n", held: str = NONE, kind: str = "No SPC") -> Path:
    device = folder / "iblock_0" / "lun0"
    (device / "pr").mkdir(parents=True, exist_ok=True)
    (device / "udev_path").write_text(f"{disk}\n")
    (device / "wwn").mkdir(exist_ok=True)
    (device / "wwn" / "vpd_unit_serial").write_text("T10 VPD Unit Serial Number: 5fa1c0de-0000\n")
    show(device, registered, held, kind)
    return device


def show(device: Path, registered: str, held: str, kind: str) -> None:
    (device / "pr" / "res_pr_registered_i_pts").write_text(registered)
    (device / "pr" / "res_holder").write_text(held)
    (device / "pr" / "res_pr_generation").write_text("0x00000004\n")
    (device / "pr" / "res_pr_type").write_text(f"SPC-3 Reservation Type: {kind}\n")


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    path = tmp_path / "disk"
    path.write_bytes(b"\0" * (4 << 20))
    return path


def events(capsys: pytest.CaptureFixture[str]) -> list[dict[str, object]]:
    return [json.loads(line) for line in capsys.readouterr().out.splitlines()]


def test_registrations_and_holder_are_read_from_the_targets_words(
    tmp_path: Path, disk: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    device = target(tmp_path, disk, REGISTERED, HELD, "Write Exclusive Access, Registrants Only")
    target_watch.Lun(target_watch.LioTable(str(device)), [1, 2], "r1").sample()
    state = events(capsys)[0]
    assert state["holder"] == 0xABCDE00100000004
    assert state["registrants"] == [0xABCDE00100000004, 0xABCDE00200000005]
    assert (state["type"], state["generation"]) == (5, 4)


def test_a_change_lies_between_two_samples_and_the_stamps_are_read_after_it(
    tmp_path: Path, disk: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    device = target(tmp_path, disk, REGISTERED, HELD, "Write Exclusive Access, Registrants Only")
    lun = target_watch.Lun(target_watch.LioTable(str(device)), [1, 2], "r1")
    lun.sample()
    lun.sample()
    writer = stamps.StampBlock(str(disk), "r1", 1, 0)
    for _ in range(3):
        assert not writer.write()["error"]
    show(device, "None\n", NONE, "No SPC")
    lun.sample()
    pr = [event for event in events(capsys) if event["t"] in ("pr", "stamps") and "device" in event]
    assert [event["t"] for event in pr] == ["pr", "stamps", "pr", "stamps"]
    assert pr[2]["since_ns"] < pr[2]["at_ns"] < pr[3]["at_ns"]  # type: ignore[operator]
    assert pr[2]["registrants"] == [] and pr[2]["holder"] is None
    assert pr[3]["rows"] == [{"node": 1, "n": 3}, {"node": 2, "n": 0}]


def write_label(disk: Path, epoch: int) -> None:
    with disk.open("r+b") as file:
        file.seek(target_watch.LABEL_OFFSETS[0] + target_watch.LABEL_HEADER_BYTES)
        file.write(json.dumps({"epoch": epoch}).encode())


def test_after_a_change_the_stamps_are_followed_until_the_label_names_a_new_epoch(
    tmp_path: Path, disk: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    device = target(tmp_path, disk, REGISTERED, HELD, "Write Exclusive Access, Registrants Only")
    write_label(disk, 4)
    lun = target_watch.Lun(target_watch.LioTable(str(device)), [1], "r1")
    lun.sample()
    show(device, "None\n", NONE, "No SPC")
    lun.sample()
    writer = stamps.StampBlock(str(disk), "r1", 1, 0)
    for epoch in (4, 5, 5):
        assert not writer.write()["error"]
        write_label(disk, epoch)
        lun.sample()
    seen = [event for event in events(capsys) if event["t"] == "stamps" and "device" in event][3:]
    rows = [(event["rows"][0]["n"], event["epoch_after"]) for event in seen]  # type: ignore[index]
    assert rows == [(1, 4), (2, 5), (2, 5)], "the new label may be newer than the stamps read before it: read again"


def test_without_a_change_the_target_watch_is_silent(
    tmp_path: Path, disk: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    lun = target_watch.Lun(target_watch.LioTable(str(target(tmp_path, disk))), [1], "r1")
    lun.sample()
    events(capsys)
    lun.sample()
    assert events(capsys) == []


def test_the_labels_epoch_is_found_whatever_its_checksum_looks_like(
    tmp_path: Path, disk: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    label = b"HACTL-LABEL".ljust(32, b"\0") + b"{\xff" * 16 + json.dumps({"epoch": 7, "owner": "n2", "x": 1}).encode()
    with disk.open("r+b") as file:
        file.seek(1 << 20)
        file.write(label)
    target_watch.Lun(target_watch.LioTable(str(target(tmp_path, disk))), [1], "r1").sample()
    assert [event["epoch"] for event in events(capsys) if event["t"] == "label"] == [7]


def test_the_newest_label_copy_counts(tmp_path: Path, disk: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lun = target_watch.Lun(target_watch.LioTable(str(target(tmp_path, disk))), [1], "r1")
    for copies in ((4, 5), (0, 0), (4, 4)):
        with disk.open("r+b") as file:
            for offset, epoch in zip(target_watch.LABEL_OFFSETS, copies, strict=True):
                file.seek(offset + target_watch.LABEL_HEADER_BYTES)
                file.write(json.dumps({"epoch": epoch}).encode() if epoch else bytes(64))
        lun.stamps(always=False)
    assert [event["epoch"] for event in events(capsys) if event["t"] == "label"] == [5, 4]


def test_stamps_count_up_in_the_nodes_own_block(disk: Path) -> None:
    first, second = (stamps.StampBlock(str(disk), "r1", number, 0) for number in (1, 2))
    first.write()
    first.write()
    second.write()
    data = disk.read_bytes()[stamps.STAMP_BASE :]
    assert target_watch.parse_stamp(data[4096:8192], "r1") == 2
    assert target_watch.parse_stamp(data[8192:12288], "r1") == 1
    assert target_watch.parse_stamp(data[:4096], "r1") == 0
    assert target_watch.parse_stamp(data[4096:8192], "r2") == 0, "a stamp of an earlier run counts as none"


def test_a_refused_stamp_is_reported_at_once_with_its_reason(disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stop, waits, write = threading.Event(), list[float](), os.pwritev

    def refuse_the_second(*arguments: Any) -> int:
        if waits:
            raise OSError(52, "Invalid exchange")
        return write(*arguments)

    monkeypatch.setattr("os.pwritev", refuse_the_second)
    monkeypatch.setattr(stop, "wait", waits.append)
    batches = stamps.StampBlock(str(disk), "r1", 1, 0).batches(stop, 0.01, 0.5, 1000)
    assert [(row["n"], row["error"]) for row in next(batches)] == [(1, ""), (2, "Invalid exchange")]
    stop.set()
    assert list(batches) == [[]] and waits == [0.01, 0.5]


def test_the_whole_disk_is_found_below_a_mounted_partition(tmp_path: Path) -> None:
    sysfs = tmp_path / "dev"
    sysfs.mkdir()
    part = tmp_path / "devices" / "sda" / "sda2"
    part.mkdir(parents=True)
    (part / "partition").write_text("2\n")
    (sysfs / "8:2").symlink_to(part)
    mounts = tmp_path / "mountinfo"
    mounts.write_text("36 25 8:2 / /srv/v1 rw shared:1 - ext4 /dev/sda2 rw\n")
    assert stamps.whole_disk("/srv/v1", str(mounts), str(sysfs)) == "/dev/sda"
    with pytest.raises(SystemExit, match="nothing is mounted at /srv/v2"):
        stamps.whole_disk("/srv/v2", str(mounts), str(sysfs))


def test_the_disk_below_a_partition_of_a_multipath_device_is_that_device(tmp_path: Path) -> None:
    """Its stamps would else go to the middle of the file system."""
    sysfs = tmp_path / "dev"
    sysfs.mkdir()
    head, part = tmp_path / "devices/dm-0", tmp_path / "devices/dm-2"
    for folder, uuid in ((head, "mpath-36001405"), (part, "part2-mpath-36001405")):
        (folder / "dm").mkdir(parents=True)
        (folder / "dm/uuid").write_text(uuid + "\n")
    (part / "slaves").mkdir()
    (part / "slaves/dm-0").symlink_to(head)
    (sysfs / "254:2").symlink_to(part)
    mounts = tmp_path / "mountinfo"
    mounts.write_text("36 25 254:2 / /srv/v1 rw shared:1 - ext4 /dev/mapper/36001405-part2 rw\n")
    assert stamps.whole_disk("/srv/v1", str(mounts), str(sysfs)) == "/dev/dm-0"


def test_writes_through_the_cache_are_synced_only_after_a_freeze(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    disk = tmp_path / "disk"
    disk.write_bytes(bytes(4 << 20))
    slot = stamps.StampBlock(str(disk), "r1", 16, 0)
    numbers = itertools.count(1)
    clock = iter([0, 10**7, 2 * 10**7, 5 * 10**9, 5 * 10**9 + 1])
    waits = iter([False, False, False, False, True])
    monkeypatch.setattr(late_writer.STOP, "wait", lambda timeout: next(waits))
    monkeypatch.setattr(late_writer.time, "monotonic_ns", lambda: next(clock, 6 * 10**9))
    monkeypatch.setattr(slot, "write", lambda: {"n": next(numbers), "submit_ns": 7, "done_ns": 8, "error": ""})
    monkeypatch.setattr(slot, "sync", lambda: "Input/output error")
    late_writer.cached(slot)
    told = [event for event in events(capsys) if event["t"] == "stamps"]
    assert len(told) == 1, "nothing is told, or synced, before the freeze"
    assert [(row["n"], row["error"]) for row in told[0]["rows"]] == [
        (1, "Input/output error"),
        (2, "Input/output error"),
    ]  # type: ignore[attr-defined]


def test_the_queue_of_an_nvme_disk_is_that_of_its_path(monkeypatch: pytest.MonkeyPatch) -> None:
    paths = {"/sys/class/block/nvme1c*n2": ["/sys/class/block/nvme1c3n2"]}
    monkeypatch.setattr(late_writer.glob, "glob", lambda pattern: paths.get(pattern, []))
    assert late_writer.places("/dev/nvme1n2") == (
        "/sys/class/block/nvme1c3n2/inflight",
        "/sys/class/block/nvme1c3n2/queue/nr_requests",
    )
    assert late_writer.places("/dev/nvme0n1")[0] == "/sys/class/block/nvme0n1/inflight", "without multipath"
    assert late_writer.places("/dev/sda")[1] == "/sys/class/block/sda/device/queue_depth"


def test_what_an_iscsi_socket_has_not_sent_is_counted() -> None:
    head = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"
    lines = (
        "   0: 0B024D0A:A1B2 0A024D0A:0CBC 01 00001000:00000000 01:00000014 00000000     0        0 1 1\n"
        "   1: 0B024D0A:A1B4 0A024D0A:0CBC 01 00000010:00000000 01:00000014 00000000     0        0 1 1\n"
        "   2: 0B024D0A:0016 0A024D0A:9999 01 00005000:00000000 01:00000014 00000000     0        0 1 1\n"
    )
    assert late_writer.unsent(head + lines) == 0x1010
    assert late_writer.unsent(head + lines.replace(":0CBC", ":1144")) == 0x1010, "NVMe over TCP, port 4420"


HOST_1, HOST_2 = "c689cb56615351c6b1d1b2c3fb0080da", "4639a38964e95c4db9cd6767c3bf1003"


def report(generation: int, kind: int, *entries: tuple[str, int, bool]) -> bytes:
    """An extended reservation report as nvmet makes it (controller id 0xffff); entries: host id, key, holder."""
    header = struct.pack("<IBHxxB", generation, kind, len(entries), 0).ljust(64, b"\0")
    packed = (
        struct.pack("<HB5xQ", 0xFFFF, int(holder), key) + bytes.fromhex(host).ljust(48, b"\0")
        for host, key, holder in entries
    )
    return (header + b"".join(packed)).ljust(4096, b"\0")


def test_an_nvme_report_is_told_in_the_words_of_scsi() -> None:
    data = report(7, 3, (HOST_1, 0xABCDE00100000001, True), (HOST_2, 0xABCDE00200000001, False))
    assert seen_disk.parse_report(data) == {
        "generation": 7,
        "type": 5,
        "holder": 0xABCDE00100000001,
        "registrants": [0xABCDE00100000001, 0xABCDE00200000001],
    }


def test_a_report_without_registrations_has_no_holder() -> None:
    told = seen_disk.parse_report(report(0, 0))
    assert (told["type"], told["holder"], told["registrants"]) == (0, None, [])


def test_a_report_that_counts_more_than_it_holds_gives_what_it_holds() -> None:
    cut = report(1, 3, (HOST_1, 1, True), (HOST_2, 2, False))[:128]
    assert seen_disk.parse_report(cut)["registrants"] == [1]


def test_what_a_disk_tells_of_its_reservations_is_what_its_target_has_in_its_tables(tmp_path: Path, disk: Path) -> None:
    ports = (b"\x45\0\0\x08iqn:n1\0\0", b"\x05\0\0\x04iqn\0")
    body = b"".join(
        struct.pack(">Q4xBB4xHI", key, flags, 0x05, 1, len(port)) + port
        for key, flags, port in zip((0xABCDE00100000004, 0xABCDE00200000005), (1, 0), ports, strict=True)
    )
    reply = struct.pack(">II", 4, len(body)) + body + b"what an earlier, longer reply left"
    told = seen_disk.parse_status(reply)
    device = target(tmp_path, disk, REGISTERED, HELD, "Write Exclusive Access, Registrants Only")
    table = target_watch.LioTable(str(device))
    table.read()
    assert told == {**table.describe(), "registrants": told["registrants"]}
    assert told["registrants"] == [0xABCDE00100000004, 0xABCDE00200000005]
    assert table.wwid == "naa.60014055fa1c0de00000000000000000"
    assert ctypes.sizeof(seen_disk.SgIo) == 88


def test_a_passthrough_command_has_the_kernels_size() -> None:
    assert seen_disk.PASSTHROUGH.size == 72


def test_the_target_watch_is_sent_with_all_that_it_needs() -> None:
    text = program(Path(target_watch.__file__))
    compile(text, "target_watch", "exec")
    assert "from hwlab" not in text and "class SeenDisk" in text


def test_a_freeze_just_after_a_sample_is_reported_as_soon_as_it_ends(tmp_path, monkeypatch):
    disk, clock, reports, stop = tmp_path / "disk", SimpleNamespace(ns=0), [], threading.Event()
    disk.write_bytes(bytes(4 << 20))
    target(tmp_path / "core", disk)

    def sleep(seconds):
        clock.ns += int(seconds * 1e9)
        if clock.ns > 48e9:
            stop.set()

    def report(kind, **fields):
        if kind == "pr":
            clock.ns += 45_000_000_000
        reports.append((fields.get("gap_ms", 0), clock.ns))

    monkeypatch.setattr(target_watch, "time", SimpleNamespace(monotonic_ns=lambda: clock.ns, sleep=sleep))
    monkeypatch.setattr(target_watch, "report", report)
    monkeypatch.setattr(target_watch, "stopped", lambda: stop)
    monkeypatch.setattr(target_watch, "run_first", lambda _: None)
    target_watch.main([1], [target_watch.LioTable(f"{tmp_path}/core/iblock_0/lun0").wwid], core=str(tmp_path / "core"))
    assert max(reports) == (45_010, 45_010_000_000)
