"""The facts of this host, printed as JSON: `python -m hactl.doctor._host`.

A process of its own, since a disk that does not answer may hold it for ever; whoever waits for it then gives up.
"""

from __future__ import annotations

import json
import os
import platform
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import asdict, replace
from importlib.util import find_spec
from pathlib import Path

from fencing.devices import _sgpt
from fencing.devices._device_mapper import SYS_BLOCK, is_multipath, paths_of
from fencing.devices._discover import disks, look_at
from fencing.devices._partitions import missing_tool
from fencing.errors import FencingError, LabelError, LabelProblem
from fencing.label import Disk, Label
from fencing.preflight._facts import node_facts
from hactl import __version__
from hactl.config.installation import WheelInstallation
from hactl.config.settings import Paths, read_cluster
from hactl.doctor import packages
from hactl.doctor.rules import OPTIONAL_MODULES, PARSER_ID, DiskFacts, HostFacts
from hactl.errors import HaError
from hactl.local_disks import _initiator, _target
from hactl.protocol.client import call
from hactl.protocol.node_details import GetNodes
from hactl.volume.storage.io_timeouts import FOREVER_S, queueing_s
from hactl.volume.storage.kinds import kind_of
from hactl.volume.storage.sets import adopted_luns, is_backing
from nodewatch.config.cluster import BUILTIN, IPVLAN, ClusterConfig
from nodewatch.config.timing import Timing
from nodewatch.lease import _filter

STATE = Path("/var/lib/hactl")
NSM_USE_HOSTNAMES = Path("/proc/sys/fs/nfs/nsm_use_hostnames")
DISK_S = 5.0
PING = ("ping", "-c", "1", "-W", "1")
SILENCE_MS = 3000


def collect() -> HostFacts:
    state_mb, state_problem = _state_directory()
    read = _read_disks()
    guest = _cluster_of_guest()
    return HostFacts(
        version=__version__,
        kernel=os.uname().release,
        missing_modules=tuple(name for name in (_link_kind(), "nfsd", *OPTIONAL_MODULES) if not _has_module(name)),
        missing_programs=tuple(_missing_software()),
        networks=_networks(),
        clock=_text("/sys/devices/system/clocksource/clocksource0/current_clocksource"),
        state_mb=state_mb,
        state_problem=state_problem,
        # Debian starts one on every host with the programs that hactl needs: no matter while it exports nothing.
        nfs_threads=int(_text("/proc/fs/nfsd/threads") or 0) if _text("/var/lib/nfs/etab") else 0,
        names=_names(),
        iscsi_stall_s=max((each for disk, _ in read for each in _iscsi_stalls_s(disk)), default=None),
        queueing=_queueing(),
        nvme_policies=tuple(
            _text(path / "iopolicy")
            for path in Path("/sys/class/nvme-subsystem").glob("*")
            if len(list(path.glob("nvme*[0-9]"))) > 1
        ),
        silent_links=tuple((node, address) for node, address in _unheard() if _output(*PING, address)),
        disks=_disks(read),
        gate_refusal=_filter.refused(),
        nsm_use_hostnames=_text(NSM_USE_HOSTNAMES) not in ("", "0"),
        target_lacks=_lacks("python3-rtslib-fb", find_spec("rtslib_fb") is not None, _target.MODULES),
        initiator_lacks=_lacks("open-iscsi", not missing_tool("iscsiadm"), _initiator.MODULES),
        parser_account=_parser_account(),
        watchdog_in_guest=guest is not None and guest.watchdog_fences,
        physical_timing_in_guest=guest is not None
        and guest.engine == BUILTIN
        and guest.timing.overdue_ms <= Timing().overdue_ms,
    )


def _parser_account() -> str:
    """getent has a time limit here, whereas a lookup in this process could wait for a name service."""
    return "".join(_output("getent", table, str(PARSER_ID)) for table in ("passwd", "group")).partition(":")[0]


def _cluster_of_guest() -> ClusterConfig | None:
    """Returns nothing on a physical host, and before the cluster exists."""
    try:
        return read_cluster(Paths.config) if _output("systemd-detect-virt", "--vm") else None
    except HaError:
        return None


def _missing_software() -> Iterator[str]:
    missing = [name for name in packages.PROGRAMS if shutil.which(name, path=f"{os.defpath}:/usr/sbin:/sbin") is None]
    try:
        _sgpt.find_library()
    except FileNotFoundError:
        missing.append(packages.LIBSGUTILS)
    try:
        os_release = platform.freedesktop_os_release()
    except OSError:
        os_release = {}
    yield from (packages.with_remedy(name, os_release) for name in missing)
    if (wheel := WheelInstallation.find()) and Paths.config.exists() and wheel.outdated():
        yield packages.UNITS


def _lacks(package: str, installed: bool, modules: tuple[str, ...]) -> tuple[str, ...]:
    missing = (f"the kernel module {name}" for name in modules if not _has_module(name))
    return (*[package] * (not installed), *missing)


def _link_kind() -> str:
    """A host without a configuration needs the kind that a new cluster gets."""
    try:
        return read_cluster(Paths.config).floating_ip_link
    except HaError:
        return IPVLAN


def _text(path: Path | str) -> str:
    """ "" if there is no such file."""
    try:
        return Path(path).read_text(errors="replace").strip()
    except OSError:
        return ""


def _output(*argv: str) -> str:
    """Of a program that succeeds; else ""."""
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=DISK_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout if done.returncode == 0 else ""


def _has_module(name: str) -> bool:
    """Loaded, built in, or to be had."""
    if Path(f"/sys/module/{name}").exists():
        return True
    try:
        return subprocess.run(["modprobe", "--dry-run", "--quiet", name], check=False).returncode == 0
    except OSError:
        return False


def _networks() -> tuple[str, ...]:
    links = json.loads(_output("ip", "-json", "address", "show", "up") or "[]")
    each = [address for link in links for address in link.get("addr_info", []) if link.get("ifname") != "lo"]
    return tuple(f"{address['local']}/{address['prefixlen']}" for address in each)


def _state_directory() -> tuple[int, str]:
    """Megabytes left, and why it takes no writes."""
    # systemd creates the directory when a daemon first starts. Until then, its parent must be writable.
    directory = STATE if os.path.lexists(STATE) else STATE.parent
    try:
        with tempfile.TemporaryFile(buffering=0, prefix=".doctor-", dir=directory) as probe:
            probe.write(bytes(4096))
        return shutil.disk_usage(directory).free >> 20, ""
    except OSError as wrong:
        return 0, wrong.strerror or str(wrong)


def _names() -> dict[str, tuple[str, ...]]:
    """Those in use; else those that the host will use."""
    names = {kind: values for kind, values in node_facts([]).names.items() if values}
    for line in _text("/etc/iscsi/initiatorname.iscsi").splitlines():
        if line.startswith("InitiatorName="):
            names.setdefault("iSCSI initiator name", (line.partition("=")[2].strip(),))
    if ident := _text("/etc/nvme/hostid"):
        names.setdefault("NVMe host identifier", (ident,))
    return names


def _iscsi_stalls_s(disk: Disk) -> Iterator[int]:
    """Yields how long I/O waits for each iSCSI path of the disk, before it uses another path or the other leg of a
    mirror. A disk that has neither should wait."""
    name = os.path.basename(disk.device)
    leg, multipath = isinstance(disk.label, Label) and not kind_of(disk.label).waits_for_luns, is_multipath(name)
    queued_s = queueing_s([disk.device])[disk.device] if leg and multipath else 0
    for path in paths_of(name) if multipath else [name] if leg else []:
        for session in (part for part in (SYS_BLOCK / path / "device").resolve().parts if part.startswith("session")):
            connections = (SYS_BLOCK.parent / "iscsi_connection").glob(f"connection{session[7:]}:*")
            files = [each / timeout for each in connections for timeout in ("ping_tmo", "recv_tmo")]
            if "0" in map(_text, files):  # Without pings, only a command's timeout reveals a lost path.
                files = [SYS_BLOCK / path / "device/timeout"]
            texts = map(_text, [*files, SYS_BLOCK.parent / "iscsi_session" / session / "recovery_tmo"])
            yield queued_s + sum(int(text) for text in texts if text.isdigit())


def _queueing() -> tuple[str, ...]:
    """The kernel queues for any `no_path_retry` but `fail`. Only multipathd knows whether it will end that."""
    lines = _output("dmsetup", "table", "--target", "multipath").splitlines()
    names = [line.partition(":")[0] for line in lines if "queue_if_no_path" in line]
    found = queueing_s(f"/dev/mapper/{name}" for name in names)
    return tuple(name for name in names if not 0 < found[f"/dev/mapper/{name}"] < FOREVER_S)


def _unheard() -> list[tuple[str, str]]:
    """(node, address) of heartbeat links that are silent for SILENCE_MS, by this host's daemons; none if they do not
    run."""
    try:
        nodes = call(GetNodes(), DISK_S)
    except HaError:
        return []
    links = [(node.name, link) for node in nodes if node.name != node.seen_from for link in node.links]
    return [
        (name, link.address) for name, link in links if link.heard_ms_ago is None or link.heard_ms_ago >= SILENCE_MS
    ]


def _read_disks() -> list[tuple[Disk, str]]:
    """A disk that does not answer in time is listed without contents."""
    listed = disks()
    pool = ThreadPoolExecutor(max(1, len(listed)))
    asked = [pool.submit(_disk, disk.device) for disk in listed]
    wait(asked, timeout=DISK_S)
    return [
        answer.result()
        if answer.done() and answer.exception() is None
        else (replace(disk, problem=disk.problem or "it does not answer"), "")
        for disk, answer in zip(listed, asked, strict=True)
    ]


def _disks(read: list[tuple[Disk, str]]) -> tuple[DiskFacts, ...]:
    adopted = adopted_luns(disk for disk, _ in read)
    return tuple(_disk_facts(disk, contents, adopted.get(disk.wwid)) for disk, contents in read if not is_backing(disk))


def _disk(device: str) -> tuple[Disk, str]:
    """The disk, and what is on it. Another server's data usually looks like a damaged label."""
    disk = look_at(device)
    if isinstance(disk.label, Label):
        return disk, f"volume {disk.label.volume}"
    if isinstance(disk.label, LabelError) and disk.label.problem is LabelProblem.DAMAGED:
        return disk, _foreign(device) or "unknown data"
    return disk, _foreign(device) if disk.label is None else ""


def _disk_facts(disk: Disk, contents: str, adopted_by: str | None) -> DiskFacts:
    problem = str(disk.label) if isinstance(disk.label, FencingError) else disk.problem
    if adopted_by:
        contents, problem = f"volume {adopted_by}", "" if contents else problem
    seen = DiskFacts(device=disk.device, wwid=disk.wwid, size_bytes=disk.size_bytes, contents=contents, problem=problem)
    return replace(seen, is_volume=bool(adopted_by) or isinstance(disk.label, Label))


def _foreign(device: str) -> str:
    """What somebody else wrote there, by its signature."""
    pairs = dict(
        line.partition("=")[::2] for line in _output("blkid", "-p", "-o", "export", device).splitlines() if "=" in line
    )
    kind = pairs.get("TYPE") or (f"a partition table ({pairs['PTTYPE']})" if "PTTYPE" in pairs else "")
    return f"{kind} {pairs['LABEL']!r}" if kind and "LABEL" in pairs else kind


def main() -> None:
    print(json.dumps(asdict(collect())), flush=True)
    os._exit(0)  # a thread may wait for a disk for ever


if __name__ == "__main__":
    main()
