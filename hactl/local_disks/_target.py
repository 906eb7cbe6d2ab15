"""Exports disks with LIO. It touches only targets and backstores with hactl's names. Functions raise HaError or
OSError, and those that change something may wait for a disk."""

from __future__ import annotations

import os
import re
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from fencing.devices._partitions import run_tool
from hactl.config.local_disks import PORT, serial_of
from hactl.errors import HaError
from hactl.local_disks._mapping_watch import MappingWatch
from hactl.local_disks.plan import (
    TARGET_PREFIX,
    DiskTarget,
    TargetState,
    portals_of,
    store_of,
    target_of,
    wwid_of,
)

TARGETS = Path("/sys/kernel/config/target/iscsi")
MODULES = ("target_core_mod", "target_core_iblock", "target_core_file", "iscsi_target_mod")
_DEPTHS = ("128", "127")
_PARAMETERS = {"InitialR2T": "No", "FirstBurstLength": "262144", "DefaultTime2Wait": "0", "AuthMethod": "CHAP"}
_NO_RESERVATIONS = "No Registrations or Reservations\n"
_DEVICE_NUMBER = re.compile(r"Major: (\d+) Minor: (\d+)")
_OPTIMAL_BYTES = 1 << 20
"""By default, LIO calls the largest possible transfer the optimal one, and initiators read twice that much ahead."""
_CLOSING_S, _POLL_S, _POLL_MAX_S = 8.0, 0.005, 0.25
_DATA_OUT_S = 60
"""LIO ends a connection if the data of a write takes longer. The thread that receives the data also submits writes, so
a busy disk can exceed the default of 3 s."""


def exported() -> dict[str, TargetState]:
    """Returns the state of each target by WWID."""
    return {wwid_of(target.name): _state(target) for target in TARGETS.glob(f"{TARGET_PREFIX}*")}


def _state(target: Path) -> TargetState:
    group = target / "tpgt_1"
    with suppress(FileNotFoundError):  # It is being created or removed.
        if (group / "enable").read_text().strip() == "1":
            return TargetState(
                number=target.stat().st_ino,
                mappings={mapping.parent.name: _link_number(mapping) for mapping in group.glob("acls/*/lun_0")},
                portals=frozenset(portal.rpartition(":")[0] for portal in os.listdir(group / "np")),
            )
    return TargetState()


def _link_number(mapping: Path) -> int:
    """A mapped LUN links to the LUN, which links to the backstore. Either link can be deleted alone."""
    links = _links(mapping)
    usable = links and _links(links[0]) and (mapping / "write_protect").read_text().strip() == "0"
    return links[0].lstat().st_ino if usable else 0


def _links(directory: Path) -> list[Path]:
    with os.scandir(directory) as entries:
        return [Path(entry) for entry in entries if entry.is_symlink()]


@contextmanager
def _lio() -> Iterator[Any]:
    """Yields rtslib, which only hosts with local disks need."""
    try:
        import rtslib_fb
    except ImportError as error:
        raise HaError("rtslib is not installed; install python3-rtslib-fb") from error
    run_tool(["modprobe", "--all", *MODULES])
    os.makedirs(rtslib_fb.RTSRoot._preferred_dbroot, exist_ok=True)
    try:
        with warnings.catch_warnings(action="ignore"):  # The host's own targets may have chosen another directory.
            rtslib_fb.RTSRoot().invalidate_caches()  # Another process may have added or removed backstores.
            yield rtslib_fb
    except rtslib_fb.RTSLibError as error:
        raise HaError(f"LIO: {error}") from error


def require_prerequisites() -> None:
    with _lio() as rtslib:
        _reservations_directory(rtslib)


def export(wanted: DiskTarget, locate: Callable[[], str], watch: MappingWatch) -> None:
    """Creates what is missing. Logins are enabled last, because LIO enforces a restored reservation only once the ACL
    of its holder exists."""
    with _lio() as rtslib:
        store = _store(rtslib, wanted.wwid) or _make_store(rtslib, wanted.wwid, locate())
        group = rtslib.TPG(rtslib.Target(rtslib.FabricModule("iscsi"), target_of(wanted.wwid)), 1)
        lun = next(iter(group.luns), None) or rtslib.LUN(group, 0, store)
        for name, value in (("authentication", "1"), ("generate_node_acls", "0"), ("demo_mode_discovery", "0")):
            group.set_attribute(name, value)
        for name, value in _PARAMETERS.items():
            group.set_parameter(name, value)
        for acl in list(group.node_acls):
            if acl.node_wwn not in [each.initiator for each in wanted.admitted]:
                watch.forget(Path(acl.path))
                acl.delete()
        for admitted in wanted.admitted:
            acl = rtslib.NodeACL(group, admitted.initiator)
            acl.chap_userid, acl.chap_password = admitted.initiator, admitted.secret
            acl.chap_mutual_userid, acl.chap_mutual_password = target_of(wanted.wwid), admitted.target_secret
            acl.set_attribute("dataout_timeout", str(_DATA_OUT_S))
            if not list(acl.mapped_luns):
                rtslib.MappedLUN(acl, 0, lun)
            watch.add(Path(acl.path, "lun_0"))
        addresses = portals_of(wanted)
        for portal in list(group.network_portals):
            if portal.ip_address not in addresses:
                portal.delete()
        for address in sorted(addresses):
            rtslib.NetworkPortal(group, address, PORT)
        if not group.enable:
            # LIO offers FUA but ignores it if the device has none. Without the offer, initiators flush instead.
            store.set_attribute("emulate_fua_write", "0")
            group.enable = True


def remove_remains(wwid: str) -> None:
    """Removes an incomplete target and its backstore. The saved reservations stay."""
    with _lio() as rtslib:
        _delete(rtslib, wwid)


def remove_impostor(wwid: str, locate: Callable[[], str]) -> bool:
    """Removes the target unless it is known to export the right device, and returns whether it did. A configuration
    that targetcli saved opens whichever device has the old name. The reservations stay."""
    with _lio() as rtslib:
        if (store := _store(rtslib, wwid)) is None:
            return False
        try:
            genuine = _has_opened(store, locate())
        except HaError:  # `export` reports why the device is not found.
            genuine = False
        if not genuine:
            _delete(rtslib, wwid)
        return not genuine


def _has_opened(store: Any, path: str) -> bool:
    if number := _DEVICE_NUMBER.search(Path(store.path, "info").read_text()):
        return os.stat(path).st_rdev == os.makedev(int(number[1]), int(number[2]))
    return bool(store.udev_path == path)


def _store(rtslib: Any, wwid: str) -> Any:
    return next((store for store in rtslib.RTSRoot().storage_objects if store.name == store_of(wwid)), None)


def _reservations_directory(rtslib: Any) -> Path:
    directory = Path(rtslib.RTSRoot().dbroot) / "pr"
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def _reservations_file(rtslib: Any, wwid: str) -> Path:
    return _reservations_directory(rtslib) / f"aptpl_{serial_of(wwid)}"


def saved_registrants(wwid: str) -> set[str]:
    """Returns the initiators whose registrations a new backstore would load."""
    with _lio() as rtslib:
        saved = _reservations_file(rtslib, wwid)
        return set(re.findall(r"initiator_node=(\S+)", saved.read_text())) if saved.exists() else set()


def _make_store(rtslib: Any, wwid: str, path: str) -> Any:
    """LIO never flushes the file in which it saves reservations, so that file is made synchronous."""
    saved = _reservations_file(rtslib, wwid)
    if not saved.exists() or not saved.read_text().strip():
        saved.write_text(_NO_RESERVATIONS)
    run_tool(["chattr", "+S", str(saved)])
    run_tool(["sync", str(saved), str(saved.parent), str(saved.parent.parent)])
    if os.path.isfile(path):
        store = rtslib.FileIOStorageObject(store_of(wwid), path, os.path.getsize(path), wwn=serial_of(wwid))
    else:
        store = rtslib.BlockStorageObject(store_of(wwid), path, wwn=serial_of(wwid))
    sectors = min(_OPTIMAL_BYTES // int(store.get_attribute("block_size")), int(store.get_attribute("hw_max_sectors")))
    store.set_attribute("optimal_sectors", str(sectors))  # LIO refuses this once the backstore has a LUN.
    return store


def _delete(rtslib: Any, wwid: str) -> None:
    if (TARGETS / target_of(wwid)).exists():
        rtslib.Target(rtslib.FabricModule("iscsi"), target_of(wwid)).delete()
    if (store := _store(rtslib, wwid)) is not None:
        store.delete()


def remove(wwid: str) -> None:
    """Also forgets its reservations."""
    with _lio() as rtslib:
        _delete(rtslib, wwid)
        _reservations_file(rtslib, wwid).unlink(missing_ok=True)


def device_of(wwid: str) -> str | None:
    """Returns the block device that the target has opened, "" if that has left the host, and None if there is none."""
    for info in (TARGETS / target_of(wwid)).glob("tpgt_1/lun/lun_0/*/info"):
        if number := _DEVICE_NUMBER.search(info.read_text()):
            device = Path(f"/sys/dev/block/{number[1]}:{number[2]}")
            if (device / "dm").exists():
                return f"/dev/mapper/{(device / 'dm/name').read_text().strip()}"
            return f"/dev/{device.resolve().name}" if device.exists() else ""
    return None


def await_closed_sessions(wwid: str, within_s: float = _CLOSING_S) -> None:
    """Raises HaError if a session that has lost its connection still has commands at the disk.

    LIO lets other sessions write meanwhile, and a PREEMPT AND ABORT skips these commands. It counts the session
    until they have ended."""
    target, until_s = TARGETS / target_of(wwid), time.monotonic() + within_s
    counter, pause_s = target / "fabric_statistics/iscsi_instance/sessions", _POLL_S
    while True:
        before = int(counter.read_text())
        live = sum("TARG_CONN_STATE_LOGGED_IN" in info.read_text() for info in target.glob("tpgt_1/acls/*/info"))
        if before == live == int(counter.read_text()):
            return
        if time.monotonic() >= until_s:
            raise HaError("the disk has not completed the commands of an earlier connection")
        time.sleep(pause_s)
        pause_s = min(pause_s * 1.5, _POLL_MAX_S)  # A disk can hang for hours, and a slow host needs its CPU.


def disable(wwid: str) -> None:
    """Closes all connections, and accepts no new ones. The reservations stay."""
    (TARGETS / target_of(wwid) / "tpgt_1/enable").write_text("0")


def disconnect(initiator: str) -> None:
    """Ends the sessions of this initiator, and returns when their commands have ended. A PREEMPT AND ABORT would
    otherwise wait for a dead node to acknowledge each aborted command. LIO does this when the queue depth changes."""
    for depth in TARGETS.glob(f"{TARGET_PREFIX}*/tpgt_1/acls/{initiator}/cmdsn_depth"):
        with suppress(FileNotFoundError):  # The target is being removed.
            depth.write_text(_DEPTHS[depth.read_text().strip() == _DEPTHS[0]])
