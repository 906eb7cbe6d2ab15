"""A volume's file system, NFS server and floating IP. `fs._service.VolumeService` orders the steps of serving it.

Other programs may import the names in `__all__` (docs/reference/compatibility.md). Each is loaded on first use.
"""

from importlib import import_module

_EXPORTS = {
    "errors": "Busy FsError NotPossible OutcomeUnknown",
    "model": "Gate GraceStatus Mounted Tracking VolumeSpec",
}
_RENAMED = {"Gate": "GateMessages", "OutcomeUnknown": "NotConfirmed"}
_MODULES = {name: module for module, names in _EXPORTS.items() for name in names.split()}
__all__ = list(_MODULES)


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), _RENAMED.get(name, name))
