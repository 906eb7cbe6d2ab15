"""Fencing: the disk decides who may write. Pure names only; the edges are in modules with a leading underscore.

Other programs may import the names in `__all__` (docs/reference/compatibility.md). Each is loaded on first use.
"""

from importlib import import_module

_EXPORTS = {
    "acquisition.acquire": "acquire stamp",
    "acquisition.handle": "Good Handle adopt update_label verify",
    "acquisition.ownership": "Lost",
    "acquisition.standalone": "Released fence release",
    "acquisition.timing": "Timing",
    "errors": "DeviceBusy FencingError ForeignOwner FormatFailed FormatRefused Garbled InvariantBroken LabelError "
    "LostRace NoEffect NotDelivered OutcomeUnknown PortError Refused SharedNexus",
    "label": "FoundLabel Label",
    "model": "OUR_TYPE Capabilities Identity Key PrType Registrant ReservationState cluster_tag show_key",
    "port": "LabelStore Lun ReservationPort",
    "preflight.device_check": "CheckResult check_device probe_pr_out",
}
_RENAMED = {"Timing": "StepTime"}
"""Inside the product, `Timing` is the name of node watch's settings."""
_MODULES = {name: module for module, names in _EXPORTS.items() for name in names.split()}
__all__ = list(_MODULES)


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), _RENAMED.get(name, name))
