"""`/usr/lib/hactl/backup restic|offsite VOLUME`: one run on the primary. It exits with 0 only after a complete copy.

hactld starts its systemd unit, and stops that when the volume begins to leave the node.
"""

from __future__ import annotations

import fcntl
import os
import signal
import sys
import time
import uuid
from contextlib import suppress
from dataclasses import replace
from typing import NoReturn

from fs.mount.snapshots import made_unix_s
from hactl.backup.offsite import DirectorySite, VolumeSite
from hactl.backup.programs import BackupPrograms, Interrupted
from hactl.backup.progress import RUN, SRV, UNFINISHED, BackupMarkers, RunRecord
from hactl.backup.requests import KINDS, RESTIC, BackupRun, GetBackupSettings
from hactl.backup.restic import ResticRepository
from hactl.backup.settings import BackupSettings
from hactl.backup.source import BackupSource, name_this_boot
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def _destination(programs: BackupPrograms, kind: str, volume: str) -> ResticRepository | VolumeSite | DirectorySite:
    if kind == RESTIC:
        programs.settings.refuse_clear_password(volume)
        name_this_boot()
        return ResticRepository(programs=programs, volume=volume, markers=BackupMarkers(SRV / volume, kind))
    settings = programs.settings
    exports = programs.run([sys.executable, "-P", "-m", "hactl.cli.main", "export", "list", volume], capture=True)
    home = settings.directory or f"/srv/{settings.target_volume or volume}"
    site = DirectorySite if settings.directory else VolumeSite
    return site(programs=programs, volume=volume, home=home, exports=exports)


def back_up(kind: str, volume: str) -> str:
    """Returns a warning, or "". Raises HaError or OSError."""
    state, markers = call(GetStatus()), BackupMarkers(SRV / volume, kind)
    served = next((each for each in state.volumes if each.name == volume and each.server == state.me), None)
    if served is None or not os.path.ismount(markers.root):
        raise HaError(f"volume {volume} has left this node")
    if (stored := call(GetBackupSettings(volume=volume)).get(kind)) is None:
        raise HaError(f"volume {volume} has no {kind} destination; see `hactl volume backup set-{kind} --help`")
    with suppress(OSError):  # A volume without a free inode must get its backup too.
        markers.record_success(markers.last_success_unix_s())  # The first run thus makes the job known to the status.
        markers.set(UNFINISHED, time.time())
    settings = BackupSettings.decode(stored)
    os.environ["TZ"] = "UTC"  # restic keeps one backup for each local day, and nodes may differ in their zones.
    keep = settings.classic_keep if served.snapshot_schedule is None else None
    source = BackupSource(node=state.me, volume=volume, classic_keep=keep)
    source.remove_own()
    destination = _destination(BackupPrograms.of(settings), kind, volume)
    destination.open()
    try:
        name, refusal = source.take(markers.last_success_unix_s())
        with source.mounted(name) as files:
            destination.copy(files, name)
        source.keep(name)
    finally:
        with suppress(HaError, OSError):  # The next run tries again.
            source.remove_own()
    warning = destination.maintain()
    if call(GetBackupSettings(volume=volume)).get(kind) != stored:
        return "the settings have changed during the run, so it does not count"
    markers.record_success(made_unix_s(name) if refusal else time.time())
    markers.remove(UNFINISHED)
    return f"the earlier snapshot {name} was copied, because there is no new one: {refusal}" if refusal else warning


def _interrupt(number: int, frame: object) -> NoReturn:
    for each in _SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted


def main(kind: str, volume: str) -> int:
    record, run = RunRecord(volume, kind), BackupRun(ident=uuid.uuid4().hex)
    if record.process() != os.getpid():  # hactld could not end it, so its mount would keep the volume's disks in use.
        sys.exit(f"only {record.unit} may run this program; use `hactl volume backup run {volume} {kind}`")
    with open(RUN / f"backup-{volume}.lock", "a") as turn:
        for number in _SIGNALS:
            signal.signal(number, _interrupt)
        try:
            record.write(replace(run, running=True))
            fcntl.flock(turn, fcntl.LOCK_EX)  # The runs of a volume take turns, so each may clean up after the others.
            run = replace(run, warning=back_up(kind, volume))
        except (HaError, OSError) as error:
            run = replace(run, error=str(error))
        except Interrupted:
            run = replace(run, error="the run was stopped, or the volume has left this node")
        record.write(run)
    print(run.error or run.warning or f"the copy of volume {volume} is complete", file=sys.stderr)
    return 1 if run.error else 0


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in KINDS or not sys.argv[2].replace("-", "").isalnum():
        sys.exit("usage: backup restic|offsite VOLUME")
    sys.exit(main(*sys.argv[1:]))
