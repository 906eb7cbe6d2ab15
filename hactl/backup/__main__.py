"""`/usr/lib/hactl/backup restic|offsite VOLUME`: one run on the primary. It exits with 0 if no problem remains.

hactld starts its systemd unit, and stops that when the volume begins to leave the node.
"""

from __future__ import annotations

import os
import signal
import sys
import time
import uuid
from dataclasses import replace
from typing import NoReturn

from hactl.backup.description import describe
from hactl.backup.destination import Destination
from hactl.backup.offsite import second_site
from hactl.backup.outcomes import OutcomeStore
from hactl.backup.problems import summary
from hactl.backup.programs import BackupPrograms, Interrupted
from hactl.backup.progress import SRV, Progress, RunRecord
from hactl.backup.requests import KINDS, RESTIC, BackupRun, GetBackupSettings, GetLineage
from hactl.backup.restic import ResticRepository
from hactl.backup.run import BackupJob
from hactl.backup.settings import BackupSettings
from hactl.backup.source import BackupSource, name_this_boot
from hactl.backup.steps import Outcomes
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def back_up(kind: str, volume: str, progress: Progress) -> Outcomes:
    """Raises HaError or OSError if no step could begin."""
    state = call(GetStatus())
    served = next((each for each in state.volumes if each.name == volume and each.server == state.me), None)
    if served is None or not os.path.ismount(SRV / volume):
        raise HaError(f"volume {volume} has left this node")
    if (stored := call(GetBackupSettings(volume=volume)).get(kind)) is None:
        raise HaError(f"volume {volume} has no {kind} destination; see `hactl volume backup set-{kind} --help`")
    store = OutcomeStore.of(volume, served.uuid, kind, served.epoch)
    programs = BackupPrograms.of(settings := BackupSettings.decode(stored), progress=progress)
    exports = [sys.executable, "-P", "-m", "hactl.cli.main", "export", "list", volume]
    source = BackupSource(
        node=state.me,
        volume=volume,
        classic_keep=settings.classic_keep if served.snapshot_schedule is None else None,
        describe=lambda files: describe(volume, files, progress.advance),
        exports=lambda: programs.run(exports, capture=True),
        lineage=call(GetLineage(volume=volume)).lineage,
        progress=progress,
    )
    if kind == RESTIC:
        name_this_boot()
        destination: Destination = ResticRepository(programs=programs, volume=volume, markers=store.markers)
    else:
        destination = second_site(programs, volume)
    return BackupJob(kind=kind, programs=programs, store=store, source=source, destination=destination).run()


def _interrupt(number: int, frame: object) -> NoReturn:
    for each in _SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted


def main(kind: str, volume: str) -> int:
    record, run = RunRecord(volume, kind), BackupRun(ident=uuid.uuid4().hex, began_unix_s=int(time.time()))
    if record.process() != os.getpid():  # hactld could not end it, so its mount would keep the volume's disks in use.
        sys.exit(f"only {record.unit} may run this program; use `hactl volume backup run {volume} {kind}`")

    def publish(step: str, text: str) -> None:
        record.write(replace(run, running=True, step=step, progress=text, progress_unix_s=int(time.time())))

    for number in _SIGNALS:
        signal.signal(number, _interrupt)
    try:
        publish("", "")
        run = summary(run, back_up(kind, volume, Progress(publish=publish)))
    except (HaError, OSError) as error:
        run = replace(run, error=str(error))
    except Interrupted:
        run = replace(run, error="the run was stopped, or the volume has left this node")
    record.write(run)
    print(run.error or run.warning or f"the {kind} run of volume {volume} is complete", file=sys.stderr)
    return 1 if run.error else 0


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in KINDS or not sys.argv[2].replace("-", "").isalnum():
        sys.exit("usage: backup restic|offsite VOLUME")
    sys.exit(main(*sys.argv[1:]))
