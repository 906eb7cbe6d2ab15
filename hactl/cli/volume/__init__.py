"""`hactl volume` and its commands."""

from hactl.cli.client import CommandGroup

volume = CommandGroup(
    "volume",
    help="Create, move, change and remove volumes.",
    modules={
        "hactl.cli.volume.show": "list show",
        "hactl.cli.volume.create": "add",
        "hactl.cli.volume.survey": "survey",
        "hactl.cli.volume.adopt": "adopt",
        "hactl.cli.volume.imports": "import",
        "hactl.cli.volume.change": "move set rename",
        "hactl.cli.volume.start_stop": "start stop record-stop",
        "hactl.cli.volume.stopped": "check remove accept-restore reset-handles",
        "hactl.cli.volume.luns": "grow replace-lun test-luns cancel-change",
        "hactl.cli.volume.mirror": "add-leg remove-leg set-mirror compare",
        "hactl.cli.volume.sick_legs": "retry-leg zero-unreadable",
        "hactl.cli.volume.recover": "recover force",
        "hactl.usage.commands": "usage quota",
        "hactl.snapshots.commands.group": "snapshot",
        "hactl.backup.commands": "backup",
    },
)
