"""Finds what would keep each volume of this node busy in a planned move. Reading /proc can block."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from fs._units import Units
from fs.kernel import _device, mountinfo
from fs.kernel.mountinfo import Mount
from fs.mount._mount import SRV
from fs.nfs._nfsd import RUN

PROC = Path("/proc")
LISTED_MAX = 10
_OWN_UNITS = ("hactld.service",)


def collect() -> dict[str, list[str]]:
    """Maps each mounted volume to its blockers."""
    mounts, units_of, found = _device.mounts(), _units_by_process(), {}
    for name in sorted(path.name for path in RUN.glob("*")):
        if volume := mountinfo.at(mounts, str(SRV / name)) or mountinfo.at(mounts, str(SRV / name / "export")):
            units = {*Units(name).wanted(), *_OWN_UNITS}
            staying = [process for process, own in units_of.items() if not units & own]  # hactl stops the others.
            blockers = [*_mounts(mounts, volume, units), *_processes(mounts, volume, staying), *_kernel_users(volume)]
            more = len(blockers) - LISTED_MAX
            found[name] = blockers[:LISTED_MAX] + ([f"{more} more"] if more > 0 else [])
    return found


def _units_by_process() -> dict[Path, set[str]]:
    found = {}
    for process in _device.programs(PROC):
        with contextlib.suppress(OSError):  # the process has exited
            found[process] = set(_text(process / "cgroup").replace("\n", "/").split("/"))
    return found


def _mounts(mounts: tuple[Mount, ...], volume: Mount, units: set[str]) -> Iterator[str]:
    for mount in mountinfo.local_blockers(mounts, volume):
        unit = mount.path.strip("/").replace("-", r"\x2d").replace("/", "-") + ".mount"
        if unit not in units and mount.source != "hactl" and not mount.path.startswith(f"{RUN}/"):
            yield f"the mount on {mount.path}"


def _processes(mounts: tuple[Mount, ...], volume: Mount, processes: list[Path]) -> Iterator[str]:
    users = _device.users_of(volume.source, Path(volume.path), mounts=False, among=processes)
    mount_point = mountinfo.covered(mounts, volume)
    namespaces = {(PROC / "self/ns/mnt").stat().st_ino}
    for process in processes:
        with contextlib.suppress(OSError):  # the process has exited
            program = _text(process / "comm").strip()
            if int(process.name) in users:
                yield users[int(process.name)]
            elif mapped := _mapped_file(process, volume.device):
                yield f"{program}[{process.name}] (has {mapped} mapped)"
            if (namespace := (process / "ns/mnt").stat().st_ino) not in namespaces:
                foreign = mountinfo.parse(_text(process / "mountinfo"))
                namespaces.add(namespace)
                for mount in mountinfo.foreign_blockers(foreign, volume.device, mount_point):
                    if not mount.path.startswith(f"{RUN}/"):  # A copy of the export tree goes with the original.
                        yield f"{program}[{process.name}] (has it mounted on {mount.path} in its own mount namespace)"


def _mapped_file(process: Path, device: str) -> str | None:
    wanted = ":".join(f"{int(number):02x}" for number in device.split(":"))
    mappings = (line.split(maxsplit=5) for line in _text(process / "maps").splitlines())
    return next((words[-1] for words in mappings if words[3:4] == [wanted]), None)


def _kernel_users(volume: Mount) -> Iterator[str]:
    for backing in sorted(Path("/sys/block").glob("loop*/loop/backing_file")):
        with contextlib.suppress(OSError):  # the loop device was detached
            if (file := _text(backing).strip()).startswith(f"{volume.path}/"):
                yield f"the loop device {backing.parents[1].name} on {file}"
    with contextlib.suppress(FileNotFoundError):  # the kernel has no swap support
        for line in _text(PROC / "swaps").splitlines():
            if line.startswith(f"{volume.path}/"):
                yield f"the swap file {line.split()[0]}"


def _text(path: Path) -> str:
    return path.read_text(errors="replace")
