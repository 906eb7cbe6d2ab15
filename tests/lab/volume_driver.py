"""Runs in a guest: drives VolumeService by lines of JSON, as the daemon would.

In: {"do": "mount", "with": {...}} | {"do": "open"}. Out: {"ok": true, "ms": 12.3, "result": {...}}
or {"ok": false, "error": "Busy", "text": "..."}. The gate is held open by a process of its own that is handed
the descriptor and the bytes, and that lives on when this one is killed.
"""

import ctypes
import dataclasses
import fcntl
import json
import os
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from changing_client import runs

from fs._service import VolumeService
from fs.errors import FsError
from fs.kernel._device import is_free, whole_disk
from fs.kernel.record import Room
from fs.model import VolumeSpec

RENEWER = """
import os, struct, sys, time
fd, renew, flag = int(sys.argv[1]), bytes.fromhex(sys.argv[2]), sys.argv[3]
os.set_blocking(fd, True)
while True:
    if os.path.exists(flag):
        os.write(fd, renew)
        answer = os.read(fd, 4096)
        assert struct.unpack_from("=H", answer, 4)[0] == 2, answer
        assert struct.unpack_from("=i", answer, 16)[0] == 0, answer
        time.sleep(0.15)
    time.sleep(0.02)
"""


def observe(service: VolumeService) -> dict[str, object]:
    """What is there now, whoever made it. On the volume's worker thread."""
    return {
        "mounted": service.file_system.mounted().value,
        "damaged": service.file_system.damaged(),
        "device_free": is_free(service.spec.device),
        "tracking": service.nfs.tracker.state().value,
        "nfsd_threads": service.nfs.nfsd.threads(),
        "responder": bool(service.nfs.exports._channels),
        "address_left_s": service.address.left_s(),
    }


def step_of(service, name):
    """Finds a step in the service, or in the part that it belongs to."""
    name = "deactivate" if name == "unmount" else name
    return next(getattr(part, name) for part in (service, service.nfs, service.file_system) if hasattr(part, name))


def unwritten_pages(path: str) -> int:
    """Counts the file's pages that are dirty or under writeback, with cachestat(2)."""
    counts = (ctypes.c_uint64 * 5)()
    with open(path, "rb") as file:
        assert ctypes.CDLL(None).syscall(451, file.fileno(), (ctypes.c_uint64 * 2)(), counts, 0) == 0
    return int(counts[1] + counts[2])


def crash(service: VolumeService, path: str) -> str:
    """Drops all that is not on the disk, as a power loss does, and returns what the file contains after the replay."""
    top = os.open(service.file_system.path, os.O_RDONLY)
    fcntl.ioctl(top, 0x8004587D, struct.pack("=I", 2))  # shuts the file system down without writing its log
    os.close(top)
    for step in (service.remove_address, service.nfs.stop_nfsd, service.nfs.stop_tracking):
        step()
    service.file_system.deactivate(force=True)
    service.prepare()
    service.mount()
    return runs(Path(path).read_bytes())


class Renewer:
    """The process that holds the gate open while a flag file is there. Started in advance, as nodewatch is:
    an address that is added before its renewer runs may be gone again by then."""

    def __init__(self, service: VolumeService, worker: ThreadPoolExecutor, flag: Path) -> None:
        self._service, self._worker, self._flag = service, worker, flag
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        if self._process is not None:
            return
        gate = self._worker.submit(self._service.gate).result()
        words = [sys.executable, "-c", RENEWER, str(gate.fd), gate.renew.hex(), str(self._flag)]
        none = subprocess.DEVNULL
        self._process = subprocess.Popen(
            words, pass_fds=[gate.fd], start_new_session=True, stdin=none, stdout=none, stderr=none
        )

    def open(self) -> None:
        """Returns when the address is there."""
        self._flag.touch()
        while self._worker.submit(observe, self._service).result()["address_left_s"] is None:
            time.sleep(0.01)

    def shut(self) -> None:
        self._flag.unlink(missing_ok=True)


def main() -> None:
    room = Room((sys.argv[2],), 128 << 10, 1920 << 10)
    spec = VolumeSpec(**json.loads(sys.argv[1]), room=room)
    # hactld holds this lock from its first write of the label. Without it, udev removes and recreates the partitions
    # whenever sg_persist has closed the disk.
    fcntl.flock(os.open(whole_disk(spec.device), os.O_RDONLY), fcntl.LOCK_SH)
    service, worker = VolumeService(spec), ThreadPoolExecutor(max_workers=1)
    worker.submit(service.namespace.enter).result()
    renewer = Renewer(service, worker, Path(f"/run/renew-{spec.name}"))
    for line in sys.stdin:
        order = json.loads(line)
        began = time.monotonic()
        result = None
        try:
            match order["do"]:
                case "open":
                    renewer.open()
                case "shut":
                    renewer.shut()
                case "observe":
                    result = worker.submit(observe, service).result()
                case "unwritten_pages":
                    result = unwritten_pages(order["path"])
                case "crash":
                    result = worker.submit(crash, service, order["path"]).result()
                case method:
                    result = worker.submit(step_of(service, method), **order.get("with", {})).result()
            if order["do"] == "prepare":
                renewer.start()
            answer = {"ok": True, "result": dataclasses.asdict(result) if dataclasses.is_dataclass(result) else result}
        except FsError as error:
            answer = {"ok": False, "error": type(error).__name__, "text": str(error)}
        answer["ms"] = round((time.monotonic() - began) * 1000, 1)
        print(json.dumps(answer, default=repr), flush=True)
    os._exit(0)


main()
