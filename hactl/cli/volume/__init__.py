"""`hactl volume` and its commands."""

from hactl.backup.commands import backup
from hactl.cli.client import CommandGroup
from hactl.cli.volume import (
    adopt,
    change,
    create,
    imports,
    luns,
    mirror,
    recover,
    sick_legs,
    start_stop,
    stopped,
    survey,
)
from hactl.snapshots.commands.group import snapshot

volume = CommandGroup(
    "volume",
    help="Create, move, change and remove volumes.",
    commands=[
        create.volume_add,
        survey.volume_survey,
        adopt.volume_adopt,
        imports.volume_import,
        change.volume_list,
        change.volume_show,
        change.volume_move,
        change.volume_set,
        change.volume_rename,
        start_stop.volume_stop,
        start_stop.volume_record_stop,
        start_stop.volume_start,
        stopped.volume_check,
        stopped.volume_remove,
        stopped.accept_restore,
        stopped.reset_handles,
        luns.volume_grow,
        luns.volume_replace_lun,
        luns.volume_test_luns,
        luns.volume_cancel_change,
        mirror.volume_add_leg,
        mirror.volume_remove_leg,
        mirror.volume_set_mirror,
        mirror.volume_compare,
        sick_legs.volume_retry_leg,
        sick_legs.volume_zero_unreadable,
        recover.volume_recover,
        recover.volume_force,
        snapshot,
        backup,
    ],
)
