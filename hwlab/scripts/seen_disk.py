"""What a disk tells of its reservations to a host that sees it and never registers. Standard library only: runs there.

For storage that nobody can log in to; and for nvmet and tgt, which show nothing of their reservations: such a target is
connected to itself under a name of its own (hwlab/guest/nvmet.py and tgt.py). A disk answers at once also while a
preempt-and-abort waits for writes in flight. Every command here is one that reads.
"""

import ctypes
import fcntl
import glob
import os
import re
import struct
import time

APPEARS_S = 10.0
NVMET = "/run/hwlab/nvmet"
TGT = "/run/hwlab/tgt"

SG_IO = 0x2285
SG_READ = -3
READ_KEYS, READ_RESERVATION, READ_FULL_STATUS = 0, 1, 3
"""Service actions of PERSISTENT RESERVE IN, the command 5Eh."""
TIMEOUT_MS = 10_000
# Of the reply: generation and length; of each registration: key, flags, scope and type, length of what names the port.
STATUS_HEAD = struct.Struct(">II")
STATUS_ENTRY = struct.Struct(">Q4xBB6xI")

NVME_IOCTL_ID = 0x4E40
NVME_IOCTL_IO_CMD = 0xC0484E43
PASSTHROUGH = struct.Struct("=B3xI16xQ4xIII24x")
"""`struct nvme_passthru_cmd` of linux/nvme_ioctl.h: opcode, nsid, addr, data_len, cdw10, cdw11; the rest is 0."""
RESERVATION_REPORT = 0x0E
EXTENDED = 1
# Generation, type and number of registrations; of each, from byte 64 on in steps of 64: status and key.
REPORT_HEAD = struct.Struct("<IBH")
REPORT_ENTRY = struct.Struct("<2xB5xQ")
REPORT_STEP = 64
# The checker uses SCSI's codes: write exclusive 1, exclusive access 3, registrants only 5 and 6, all registrants 7, 8.
SCSI_TYPES = {1: 1, 2: 3, 3: 5, 4: 6, 5: 7, 6: 8}

REPLY_BYTES = 8192
HOLDS = 1


class SgIo(ctypes.Structure):
    """`struct sg_io_hdr` of scsi/sg.h."""

    _fields_ = [
        ("interface_id", ctypes.c_int), ("dxfer_direction", ctypes.c_int), ("cmd_len", ctypes.c_ubyte),
        ("mx_sb_len", ctypes.c_ubyte), ("iovec_count", ctypes.c_ushort), ("dxfer_len", ctypes.c_uint),
        ("dxferp", ctypes.c_void_p), ("cmdp", ctypes.c_void_p), ("sbp", ctypes.c_void_p), ("timeout", ctypes.c_uint),
        ("flags", ctypes.c_uint), ("pack_id", ctypes.c_int), ("usr_ptr", ctypes.c_void_p), ("status", ctypes.c_ubyte),
        ("masked_status", ctypes.c_ubyte), ("msg_status", ctypes.c_ubyte), ("sb_len_wr", ctypes.c_ubyte),
        ("host_status", ctypes.c_ushort), ("driver_status", ctypes.c_ushort), ("resid", ctypes.c_int),
        ("duration", ctypes.c_uint), ("info", ctypes.c_uint),
    ]  # fmt: skip


def lio_wwid(serial: str) -> str:
    """Of a unit of LIO: NAA 6, the company id 001405, then 25 hexadecimal digits of its serial number."""
    digits = re.sub(r"[^0-9a-f]", "", serial.lower())
    return f"naa.6001405{digits[:25].ljust(25, '0')}"


def parse_status(data: bytes) -> "dict[str, object]":
    """Fields of a `pr` event (target_watch.py) from a SCSI disk's reply to READ FULL STATUS."""
    generation, length = STATUS_HEAD.unpack_from(data)
    at, end = STATUS_HEAD.size, min(STATUS_HEAD.size + length, len(data))
    kind, holder, registrants = 0, None, []
    while at + STATUS_ENTRY.size <= end:
        key, flags, scope_and_type, port_bytes = STATUS_ENTRY.unpack_from(data, at)
        registrants.append(key)
        if flags & HOLDS:
            kind, holder = scope_and_type & 0xF, key
        at += STATUS_ENTRY.size + port_bytes
    return {"generation": generation, "type": kind, "holder": holder, "registrants": registrants}


def parse_report(data: bytes) -> "dict[str, object]":
    """The same from an extended reservation report of a namespace."""
    generation, kind, count = REPORT_HEAD.unpack_from(data)
    holder, registrants = None, []
    for number in range(1, 1 + min(count, len(data) // REPORT_STEP - 1)):
        status, key = REPORT_ENTRY.unpack_from(data, number * REPORT_STEP)
        registrants.append(key)
        if status & HOLDS:
            holder = key
    return {"generation": generation, "type": SCSI_TYPES.get(kind, 0), "holder": holder, "registrants": registrants}


class SeenDisk:
    """A disk of this host, by its WWID. `backing`: where its contents are read."""

    def __init__(self, wwid: str, backing: str = "") -> None:
        device = _device(wwid)
        self.wwid = wwid
        self.name = f"nvmet/{wwid}" if backing else wwid
        self.backing = backing or device
        self._nvme = os.path.basename(device).startswith("nvme")
        self.interval_ms = 25.0 if self._nvme else 10.0
        self._fd = os.open(device, os.O_RDONLY)
        self._reply = ctypes.create_string_buffer(REPLY_BYTES)

    def read(self) -> "tuple[bytes, ...]":
        """The state, to be compared with the one before: without the generation, which alone is no change."""
        return (self._ask(READ_FULL_STATUS)[4:],)

    def _ask(self, action: int) -> bytes:
        status = self._report() if self._nvme else self._reserve_in(action)
        if status:
            raise OSError(f"{self.wwid}: the command that reads its reservations ended with status 0x{status:x}")
        return self._reply.raw

    def describe(self) -> "dict[str, object]":
        """The state that was read last, as fields of a `pr` event."""
        return (parse_report if self._nvme else parse_status)(self._reply.raw)

    def _reserve_in(self, action: int) -> int:
        cdb = ctypes.create_string_buffer(struct.pack(">BB5xHx", 0x5E, action, REPLY_BYTES), 10)
        command = SgIo(
            interface_id=ord("S"), dxfer_direction=SG_READ, cmd_len=10, dxfer_len=REPLY_BYTES, timeout=TIMEOUT_MS,
            dxferp=ctypes.addressof(self._reply), cmdp=ctypes.addressof(cdb),
        )  # fmt: skip
        fcntl.ioctl(self._fd, SG_IO, command)
        return int(command.status | command.host_status << 8 | command.driver_status << 24)

    def _report(self) -> int:
        nsid = fcntl.ioctl(self._fd, NVME_IOCTL_ID)
        address, dwords = ctypes.addressof(self._reply), REPLY_BYTES // 4 - 1
        command = PASSTHROUGH.pack(RESERVATION_REPORT, nsid, address, REPLY_BYTES, dwords, EXTENDED)
        # Only with a buffer that may change does Python return the status.
        status: int = fcntl.ioctl(self._fd, NVME_IOCTL_IO_CMD, bytearray(command))
        return status


class KeysOnlyDisk(SeenDisk):
    """A disk without READ FULL STATUS."""

    def __init__(self, wwid: str, backing: str) -> None:
        super().__init__(wwid, backing)
        self.name, self.interval_ms = f"tgt/{wwid}", 25.0
        self._lists = b"", b""

    def read(self) -> "tuple[bytes, ...]":
        while True:
            self._lists = keys, reservation = self._list(READ_KEYS), self._list(READ_RESERVATION)
            if keys[:4] == reservation[:4]:  # They are of one generation.
                return keys[4:], reservation[4:]

    def describe(self) -> "dict[str, object]":
        keys, reservation = (each[STATUS_HEAD.size :] for each in self._lists)
        return {
            "generation": STATUS_HEAD.unpack_from(self._lists[0])[0],
            "type": reservation[13] & 0xF if reservation else 0,
            "holder": int.from_bytes(reservation[:8], "big") or None,
            "registrants": [key for (key,) in struct.iter_unpack(">Q", keys)],
        }

    def _list(self, action: int) -> bytes:
        data = self._ask(action)
        return data[: STATUS_HEAD.size + STATUS_HEAD.unpack_from(data)[1]]


def tgt_disks() -> "list[SeenDisk]":
    return [KeysOnlyDisk(os.path.basename(link), os.readlink(link)) for link in sorted(glob.glob(f"{TGT}/*"))]


def nvmet_disks() -> "list[SeenDisk]":
    """The namespaces of this host's own target, with the devices behind them."""
    folders = sorted(glob.glob(f"{NVMET}/*"))
    return [SeenDisk("uuid." + _text(f"{each}/device_uuid"), _text(f"{each}/device_path")) for each in folders]


def _text(path: str) -> str:
    with open(path) as file:
        return file.read().strip()


def _device(wwid: str) -> str:
    """That of a target connected to itself is there soon after that. A single path of an NVMe disk has none."""
    end = time.monotonic() + APPEARS_S
    while True:
        for path in (*glob.glob("/sys/block/*/device/wwid"), *glob.glob("/sys/block/*/wwid")):
            device = "/dev/" + path.split("/")[3]
            if _text(path) == wwid and os.path.exists(device):
                return device
        if time.monotonic() > end:
            raise SystemExit(f"this host neither exports {wwid} nor sees it")
        time.sleep(0.1)
