"""Keeps hactld from loading the parts of a library that it never uses."""

from __future__ import annotations

import importlib.util
import sys
from typing import Any


def defer_initialization(package: str) -> None:
    """Lets the submodules of a package be imported without its `__init__`, which runs when a name of its own is needed.

    That of pyroute2 imports a database, a console and every netlink family, which is a seventh of hactld's memory."""
    spec = importlib.util.find_spec(package)
    if spec is None or (loader := spec.loader) is None or package in sys.modules:
        return
    module = sys.modules[package] = importlib.util.module_from_spec(spec)

    def initialize(name: str) -> Any:
        if name.startswith("__") or importlib.util.find_spec(f"{package}.{name}"):
            raise AttributeError(name)  # `from PACKAGE import NAME` then imports the submodule.
        del vars(module)["__getattr__"]
        loader.exec_module(module)
        return getattr(module, name)

    vars(module)["__getattr__"] = initialize
