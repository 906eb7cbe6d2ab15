"""Finds the disks of a stopped volume for a command."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from hactl.cli.options import say
from hactl.config.settings import load
from hactl.protocol.client import call
from hactl.protocol.volumes import GetStopState, StopState

if TYPE_CHECKING:
    from hactl.volume.offline.stopped import StoppedVolume

NOT_SERVED = "it is stopped, so no client waits"


def stop_state(name: str) -> StopState:
    return call(GetStopState(volume=name))


def find_stopped(name: str, config: Path, *, force: bool = False) -> StoppedVolume:
    """Fails if the volume is not stopped, or if this node sees none of its disks."""
    from hactl.volume.offline.stopped import StoppedVolume  # A command on a served volume is faster without it.

    return StoppedVolume.find(name, load(config), partial(stop_state, name), say, force=force)
