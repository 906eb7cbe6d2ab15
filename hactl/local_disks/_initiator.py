"""Logs in to shared disks with open-iscsi. It touches only sessions and node records with hactl's target names.
Functions raise HaError or OSError."""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from fencing.devices._partitions import missing_tool, run_tool
from fs.shared._atomic_file import write_atomic
from fs.shared._libc import read_text, try_read_text
from hactl.config.local_disks import PORT
from hactl.errors import HaError
from hactl.local_disks import plan
from hactl.local_disks.plan import TARGET_PREFIX, Login, target_of
from hactl.volume.storage._iscsid import SESSIONS, reset_connections

CONNECTIONS = "/sys/class/iscsi_connection"
RECORDS = (Path("/etc/iscsi/nodes"), Path("/var/lib/iscsi/nodes"))
"""Which of them open-iscsi uses depends on the distribution."""
MODULES = ("iscsi_tcp", "sd_mod")


@dataclass(frozen=True, slots=True, kw_only=True)
class IscsiSession:
    number: str
    working: bool
    address: str
    """The address to which it connects and reconnects. It is empty during a login."""
    port: str
    """The local TCP port, which distinguishes the successive connections of a session. It is empty between them."""
    device: str | None
    has_capacity: bool
    """The kernel sets the size of a disk to 0 if it happens to ask for it while the connection is down."""
    secret: str = field(repr=False)
    target_secret: str = field(repr=False)


def sessions(known: Mapping[str, IscsiSession] | None = None) -> dict[str, IscsiSession]:
    """Returns hactl's sessions by WWID. It waits for no target. A `known` one is not read again while it has the same
    connection and its disk."""
    found = {wwid: session for wwid, session in (known or {}).items() if _is_unchanged(wwid, session)}
    unchanged = {f"{SESSIONS}/session{session.number}" for session in found.values()}
    for session in sorted(set(_entries([str(SESSIONS)], "session")) - unchanged):
        with suppress(OSError):  # The session is being created or removed.
            if (target := _attribute(session, "targetname")).startswith(TARGET_PREFIX):
                units = _entries(_entries([f"{session}/device"], "target"))
                disk = next(_entries(f"{unit}/block" for unit in units), None)
                found[plan.wwid_of(target)] = IscsiSession(
                    number=session.rpartition("session")[2],
                    working=_attribute(session, "state") == "LOGGED_IN",
                    address=_of_connection(session, "persistent_address"),
                    port=_of_connection(session, "local_port"),
                    device=f"/dev/{os.path.basename(disk)}" if disk else None,
                    has_capacity=disk is not None and _attribute(disk, "size") != "0",
                    secret=_attribute(session, "password"),
                    target_secret=_attribute(session, "password_in"),
                )
    return found


def _is_unchanged(wwid: str, session: IscsiSession) -> bool:
    if not (session.working and session.has_capacity and session.port and connections([session]) == [session.port]):
        return False
    disk = f"/sys/block/{os.path.basename(session.device or '')}"
    return try_read_text(f"{disk}/device/wwid").strip() == wwid and try_read_text(f"{disk}/size") not in ("", "0\n")


def connections(known: Iterable[IscsiSession]) -> list[str]:
    """Returns the present `port` of each session, at a small part of the cost of `sessions`."""
    return [try_read_text(f"{CONNECTIONS}/connection{session.number}:0/local_port").strip() for session in known]


def _entries(directories: Iterable[str], prefix: str = "") -> Iterator[str]:
    """hactld lists the sessions every few seconds, and `Path.glob` costs several times as much."""
    for directory in directories:
        with suppress(FileNotFoundError, NotADirectoryError):
            yield from (f"{directory}/{name}" for name in sorted(os.listdir(directory)) if name.startswith(prefix))


def _attribute(directory: str, name: str) -> str:
    return read_text(f"{directory}/{name}").strip()


def _of_connection(session: str, name: str) -> str:
    with suppress(OSError):  # It is not connected.
        connections = _entries([f"{session}/device"], "connection")
        for connection in _entries(f"{device}/iscsi_connection" for device in connections):
            return _attribute(connection, name)
    return ""


def require_prerequisites() -> None:
    if missing_tool("iscsiadm"):
        raise HaError("iscsiadm is not installed; install open-iscsi")
    run_tool(["modprobe", "--all", *MODULES])


def log_in(login: Login) -> None:
    require_prerequisites()
    target = target_of(login.wwid)
    node = [
        "iscsiadm",
        "--mode",
        "node",
        "--targetname",
        target,
        "--portal",
        f"{plan.bracketed(login.address)}:{PORT},1",
    ]
    forget(login.wwid)
    run_tool([*node, "--op", "new"])
    if not update_record(login):
        raise HaError(f"iscsiadm keeps its node records neither in {' nor in '.join(map(str, RECORDS))}")
    run_tool([*node, "--login"])


def update_record(login: Login) -> bool:
    """Returns whether there is a node record. It is written directly, because other users can read the arguments of
    iscsiadm. A session keeps its secrets regardless, even when iscsid restarts."""
    records = [path for root in RECORDS for path in (root / target_of(login.wwid)).glob("*/*")]
    for path in records:
        if (text := plan.edited_record(path.read_text(), plan.session_settings(login))) != path.read_text():
            write_atomic(path, text, stable=True, mode=0o600)
    return bool(records)


def rescan(session: IscsiSession) -> None:
    """Finds the session's disk, and reads its size and its cache mode again."""
    run_tool(["iscsiadm", "--mode", "session", "--sid", session.number, "--rescan"])


def log_out(wwid: str, session: IscsiSession) -> None:
    run_tool(["iscsiadm", "--mode", "session", "--sid", session.number, "--logout"])
    forget(wwid)


def forget(wwid: str) -> None:
    for root in RECORDS:
        shutil.rmtree(root / target_of(wwid), ignore_errors=True)


def recorded() -> set[str]:
    return {plan.wwid_of(path.name) for root in RECORDS for path in root.glob(f"{TARGET_PREFIX}*")}


def break_connections(addresses: Collection[str]) -> None:
    """Resets hactl's connections to these addresses. Their commands fail at once."""
    reset_connections(lambda connection: connection.getpeername()[:2] in [(address, PORT) for address in addresses])
