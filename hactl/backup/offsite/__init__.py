"""Copies of a volume at a second site, which is a volume of another cluster or an ordinary directory.

`site.py` has the steps of a copy, and `volume.py` and `directory.py` what differs between the two kinds of site.
"""

from __future__ import annotations

from hactl.backup.offsite.directory import DirectorySite
from hactl.backup.offsite.shell import SiteShell
from hactl.backup.offsite.volume import VolumeSite
from hactl.backup.programs import BackupPrograms


def second_site(programs: BackupPrograms, volume: str) -> DirectorySite | VolumeSite:
    kind = DirectorySite if programs.settings.directory else VolumeSite
    return kind(SiteShell(programs, volume))
