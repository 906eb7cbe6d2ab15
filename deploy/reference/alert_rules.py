"""The conditions of those alert rules that follow from the checks of `hactl status`. The rest of the file is kept."""

from __future__ import annotations

import re

from deploy.reference.text import TOP
from hactl.api.status.orders import MAINTENANCE
from hactl.backup import problems as backup
from hactl.problems.kinds import ProblemKind
from hactl.snapshots import problems as snapshots
from hactl.usage import problems as usage
from hactl.volume.problems.reported import FILE_SYSTEM_ERRORS

PATH = "deploy/prometheus/hactl.rules.yml"
MARK = "# `make reference` generates this condition."
_BACKUP_AGE = "time() - max by (cluster, volume, kind) (hactl_volume_backup_success_seconds)"


def _present(kind: ProblemKind, labels: str = "cluster, volume") -> dict[str, str]:
    return {kind.page: f'max by ({labels}) (hactl_problem_since_seconds{{code="{kind.code}"}})'}


CONDITIONS = {
    # These alerts mean the same as a problem.
    **_present(MAINTENANCE, "cluster"),
    **_present(FILE_SYSTEM_ERRORS),
    **_present(snapshots.SNAPSHOT_OLD),
    **_present(usage.QUOTA_LOW),
    # These share only its limits, because they have further labels, or fire while another problem hides it.
    usage.VOLUME_FULL.page: (
        f"min by (cluster, volume) (hactl_volume_free_bytes / hactl_volume_size_bytes) < {usage.LOW_PERCENT / 100} "
        f"or min by (cluster, volume) (hactl_volume_files_free) < {usage.LOW_FILES} "
        f"or min by (cluster, volume) (hactl_volume_files_free / hactl_volume_files) < {usage.LOW_PERCENT / 100}"
    ),
    snapshots.SNAPSHOTS_EVICTED.page: (
        f"time() - max by (cluster, volume) (hactl_volume_snapshot_evicted_seconds) < {snapshots.DAY_S}"
    ),
    backup.BACKUP_OLD.page: (
        f"{_BACKUP_AGE} > {backup.OLD_S}"
        f" unless {_BACKUP_AGE} <= max by (cluster, volume, kind) (hactl_volume_backup_limit_seconds)"
    ),
}


def rules() -> str:
    text = (TOP / PATH).read_text()
    for alert, condition in CONDITIONS.items():
        text, count = re.subn(rf"(- alert: {alert}\n +{re.escape(MARK)}\n +expr: ).*", rf"\g<1>{condition}", text)
        if count != 1:
            raise LookupError(f"{PATH}: {alert} must begin with the line {MARK!r} and a condition on one line")
    return text
