"""Node watch: who is there, who leads, who may serve. Pure cores here; files that begin with `_` touch the world.

Other programs may import the names in `__all__` (docs/reference/compatibility.md). Each is loaded on first use.
"""

from importlib import import_module

_EXPORTS = {
    "config.cluster": "ClusterConfig ConfigError NodeConfig",
    "config.parser": "parse_config",
    "config.timing": "Timing TimingRow",
    "ipc.view": "NodeView View",
}
_MODULES = {name: module for module, names in _EXPORTS.items() for name in names.split()}
__all__ = list(_MODULES)


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
