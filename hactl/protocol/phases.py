"""The names of a volume's phases, as reports, the status and the history spell them."""

from enum import StrEnum


class VolumePhase(StrEnum):
    STANDBY = "standby"
    LISTENING = "listening"
    ADOPTING = "adopting"
    ACQUIRING = "acquiring"
    MOUNTING = "mounting"
    EXPORTING = "exporting"
    WAITING = "waiting"
    """For the end of the old lease, or for the client network; everything else is ready."""
    VERIFYING = "verifying"
    OPENING = "opening"
    RECLAIMING = "reclaiming"
    """Clients present the opens and locks that they had."""
    SERVING = "serving"
    SUSPENDED = "suspended"
    REPAIRING = "repairing"
    LEAVING = "leaving"
    STUCK = "stuck"
    """An attempt to leave failed; it is repeated."""
