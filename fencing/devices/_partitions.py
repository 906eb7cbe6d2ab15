"""What is on a whole disk, and its partitions. sfdisk, wipefs and kpartx are run here."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import struct
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from fencing.devices import _device_mapper
from fencing.devices._disk import LABEL_AREA_END, MIB, RawDisk, size_bytes, wwid

# All positions are in sectors: sfdisk aligns other ones, and those that it chooses, to the disk's optimal I/O size.
_LABEL_PARTITION = """\
label: gpt
first-lba: {first}
start={first}, size={size}, type=8DA63339-0007-60C0-C436-083AC8230908, name="hactl-label"
"""
_DATA_PARTITION = 'start={first}, size={size}, type=0FC63DAF-8483-4772-8E79-3D69D8477DE4, name="hactl-data"\n'
_SFDISK = ("sfdisk", "--quiet", "--wipe", "always", "--wipe-partitions", "always")
_SFDISK_IN_USE = ("sfdisk", "--quiet", "--force", "--no-reread", "--no-tell-kernel", "--wipe-partitions", "never")
_KPARTX = ("kpartx", "-u", "-p", "-part")
"""The delimiter of the distributions' udev rules, so that both make the same names."""
_GPT_ENTRIES_BYTES = 128 * 128
"""The entries follow the header in sector 1. A copy of both is at the end of the disk."""
_SECOND_ENTRY = struct.Struct("<128x32xQQ")
"""The first and the last sector of partition 2, from the start of the entries."""
_APPEAR_S = 20.0
_POLL_S = 0.02
_OUTPUT_CHARS_MAX = 300


def partition_disk(device: str, *, with_data: bool, at_least: int = 0) -> None:
    """Wipe a disk, and make the partition of the label and, `with_data`, one that takes the rest. That one ends at a
    whole MiB, unless it needs more to have `at_least` bytes. OSError if that fails."""
    path = os.path.realpath(device)
    name = os.path.basename(path)
    wipe(path)
    table = _table(sector_bytes(path), max(room_bytes(path) & -MIB, at_least) if with_data else None)
    mapped = _device_mapper.is_multipath(name)
    quiet = ["--no-reread", "--no-tell-kernel"] if mapped else []
    run_tool([*_SFDISK, *quiet, path], stdin=table)
    if mapped:
        _map_partitions(name)
    if with_data:
        data = partition(path, 2)
        _wait_for(data)
        # an earlier volume's file system began at the same place
        wipe(data)


def restore_partitions(device: str, at_least: int) -> None:
    """Writes the partition table again if it is lost, and has the kernel read it. The data partition gets `at_least`
    bytes or more. Nothing inside the partitions is written. OSError if that fails."""
    path = os.path.realpath(device)
    if not _table_data_bytes(path):
        run_tool(["blockdev", "--flushbufs", path])
        run_tool([*_SFDISK_IN_USE, "--wipe", "never", path], stdin=_table(sector_bytes(path), room_bytes(path)))
    extend_data(path, at_least)


def _table(sector: int, data: int | None) -> str:
    table = _LABEL_PARTITION.format(first=MIB // sector, size=(LABEL_AREA_END - MIB) // sector)
    if data is not None:
        table += _DATA_PARTITION.format(first=LABEL_AREA_END // sector, size=-(-data // sector))
    return table


def sector_bytes(device: str) -> int:
    return int(_device_mapper.read_attribute(os.path.basename(os.path.realpath(device)), "queue/logical_block_size"))


def data_bytes(device: str) -> int:
    """Of its data partition, in whole blocks of a file system."""
    return size_bytes(partition(device, 2)) & -4096


def room_bytes(device: str, disk_bytes: int = 0) -> int:
    """The size of the largest data partition that fits on the disk, or on one like it with `disk_bytes`."""
    return (disk_bytes or size_bytes(device)) - LABEL_AREA_END - _GPT_ENTRIES_BYTES - sector_bytes(device)


def bytes_for(data: int) -> int:
    """How large a disk must be for a data partition of that size which ends at a whole MiB."""
    return LABEL_AREA_END + (data // MIB + 1) * MIB


def grow_data(device: str) -> None:
    """Ask a disk for its size, and have its data partition take all that it got since it was made. It may be in use."""
    ask_for_size(device)
    extend_data(device, room_bytes(device) & -MIB)


def extend_data(device: str, at_least: int) -> None:
    """Make the data partition that large, if it is smaller. It may be in use. OSError if the disk is too small."""
    path = os.path.realpath(device)
    on_disk = _table_data_bytes(path)
    if on_disk < at_least:
        if (missing := at_least - room_bytes(path)) > 0:
            raise OSError(f"{device} is {missing} bytes too small for the volume's data: enlarge it on the storage")
        run_tool(["blockdev", "--flushbufs", path])
        run_tool([*_SFDISK_IN_USE, "--partno", "2", path], stdin=f", {-(-at_least // sector_bytes(path))}\n")
        on_disk = _table_data_bytes(path)
        if on_disk < at_least:
            raise OSError(f"sfdisk created the data partition of {device} with {on_disk} bytes instead of {at_least}")
    if known_data_bytes(path) != on_disk:
        _reread_data(path)


def follow_growth(device: str, recorded: int) -> None:
    """Have the kernel see what another node did to the partitions. `recorded`: the disk's bytes by its label."""
    if not recorded:
        return
    on_disk = _table_data_bytes(device)
    needed = max(recorded, LABEL_AREA_END + on_disk)
    if size_bytes(device) < needed:
        ask_for_size(device)
    if on_disk and size_bytes(device) >= needed and known_data_bytes(device) != on_disk:
        _reread_data(device)


def ask_for_size(device: str) -> None:
    """The kernel asks a SCSI disk once, and NVMe reports a new size by itself."""
    name = os.path.basename(os.path.realpath(device))
    mapped = _device_mapper.is_multipath(name)
    for path in _device_mapper.paths_of(name) if mapped else [name]:
        rescan = _device_mapper.SYS_BLOCK / path / "device/rescan"
        if rescan.exists():
            rescan.write_text("1")
    if mapped:
        run_tool(["multipathd", "resize", "map", _device_mapper.dm_name(name)])
        with contextlib.suppress(OSError):
            # udev maps the partitions anew after that; two at a time get in each other's way.
            run_tool(["udevadm", "settle", "--timeout", "5"])


def known_data_bytes(device: str) -> int:
    """The size of the data partition as the kernel knows it; 0 unless it knows both partitions. No disk I/O."""
    label, data = partition(device, 1), partition(device, 2)
    return size_bytes(data) if os.path.exists(label) and os.path.exists(data) else 0


def _table_data_bytes(device: str) -> int:
    """The size of the data partition in the table on the disk; 0 if there is none. It takes one read."""
    sector = sector_bytes(device)
    with contextlib.closing(RawDisk(device, wwid(device))) as disk:
        entries = disk.read_at(2 * sector, sector)
    first, last = _SECOND_ENTRY.unpack(entries[: _SECOND_ENTRY.size].ljust(_SECOND_ENTRY.size, b"\0"))
    return int(last + 1 - first) * sector if first * sector == LABEL_AREA_END and last >= first else 0


def _reread_data(device: str) -> None:
    """From the disk: what this node read of it before another one changed it may still be in its cache."""
    path = os.path.realpath(device)
    run_tool(["blockdev", "--flushbufs", path])
    if _device_mapper.is_multipath(os.path.basename(path)):
        _map_partitions(os.path.basename(path))
    else:
        run_tool(["partx", "--update", "--nr", "1:2", path])


def wipe(device: str) -> None:
    """Remove what says that a disk or partition has a partition table or file system. OSError if that fails."""
    run_tool(["wipefs", "--quiet", "--all", "--force", device])


def blank(device: str) -> None:
    """Afterwards `contents` finds nothing. What hactl has in the label's area goes last."""
    path = os.path.realpath(device)
    wipe(path)  # also what is at the end of the disk
    with open(path, "r+b", buffering=0) as disk:
        for start, end in ((LABEL_AREA_END, LABEL_AREA_END + MIB), (0, LABEL_AREA_END)):
            disk.seek(start)
            disk.write(bytes(end - start))
            os.fsync(disk.fileno())


def partition(device: str, number: int) -> str:
    """The path of a partition. Of a multipath device it is made if the kernel does not have it yet."""
    path = os.path.realpath(device)
    name = os.path.basename(path)
    if _device_mapper.is_multipath(name):
        if number not in _device_mapper.partitions_of(name):
            with contextlib.suppress(OSError):  # whoever opens the partition finds that there is none
                _map_partitions(name)
        return _device_mapper.partition_path(name, number)
    return f"{path}p{number}" if path[-1].isdigit() else f"{path}{number}"


def contents(device: str) -> list[str]:
    """What is on a disk: the signatures that wipefs knows, or other data. Empty if there is nothing."""
    path = os.path.realpath(device)
    name = os.path.basename(path)
    found = _signatures(path)
    parts = [part.parent.name for part in Path("/sys/class/block").glob(f"{name}/*/partition")]
    for part in sorted([*parts, *_device_mapper.partitions_of(name).values()]):
        found += [f"{kind} on {part}" for kind in _signatures(f"/dev/{part}")]
    if not found:
        first = _first_data(path)
        found += [] if first is None else [f"unknown data at byte {first}"]
    return found


def missing_tool(*tools: str) -> str:
    """The first of these programs that is not installed, "" if all are."""
    return next((tool for tool in tools if shutil.which(tool, path=_search_path()) is None), "")


def run_tool(command: Sequence[str], stdin: str = "") -> str:
    """Run a program and return its output. OSError with its error message if it fails."""
    environment = {**os.environ, "PATH": _search_path(), "LC_ALL": "C"}
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, env=environment)
    if done.returncode:
        output = (done.stderr or done.stdout).strip()[-_OUTPUT_CHARS_MAX:]
        raise OSError(f"{command[0]} failed ({done.returncode}): {output}")
    return done.stdout


def _search_path() -> str:
    """These programs are not in every PATH."""
    return os.environ.get("PATH", "") + ":/usr/sbin:/sbin"


def _map_partitions(name: str) -> None:
    """The kernel does not read the partition table of a dm device: kpartx maps each partition."""
    run_tool([*_KPARTX, f"/dev/mapper/{_device_mapper.dm_name(name)}"])


def _wait_for(path: str) -> None:
    deadline = time.monotonic() + _APPEAR_S
    while not os.path.exists(path):
        if time.monotonic() > deadline:
            raise OSError(f"{path} did not appear within {_APPEAR_S:.0f} s of partitioning")
        time.sleep(_POLL_S)


def _signatures(path: str) -> list[str]:
    """On the disk: this node may have cached what it read before another one changed it."""
    if Path(path).is_block_device():
        run_tool(["blockdev", "--flushbufs", path])
    output = run_tool(["wipefs", "--no-act", "--json", path])
    kinds: dict[str, None] = {}
    for each in json.loads(output)["signatures"] if output.strip() else []:
        label = f' "{each["label"]}"' if each.get("label") else ""
        kinds[f"{each['type']}{label}"] = None
    return list(kinds)


def _first_data(path: str) -> int | None:
    """The first byte that is not zero, where partition tables, labels and file systems begin."""
    with open(path, "rb", buffering=0) as disk:
        for offset in range(0, LABEL_AREA_END + MIB, MIB):
            block = disk.read(MIB)
            if rest := block.lstrip(b"\0"):
                return offset + len(block) - len(rest)
    return None
