"""Chooses the parent: the interface of a host that carries a floating IP (pure)."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from fs.model import Interface


def names_on(node: str, setting: Iterable[str]) -> tuple[str, ...]:
    """Returns the interfaces that a volume may use on this node, or nothing if it may use any.

    An entry of `setting` is NAME or NODE=NAME. A node that has entries of its own ignores the general ones."""
    entries = [entry.rpartition("=") for entry in setting]
    own, general = (tuple(name for owner, _, name in entries if owner == wanted) for wanted in (node, ""))
    return own or general


def best_parents(floating: Interface, usable: Mapping[str, Iterable[Interface]], names: Collection[str]) -> list[str]:
    """Returns the interfaces that suit best. The first one is used, and any further one makes that choice ambiguous.

    `usable` has the addresses of each interface that can carry a link. An address whose own prefix does not cover the
    floating IP, such as the /32 of another service, counts only if there is no other."""
    near = [
        (name, floating.ip in own.network)
        for name, addresses in usable.items()
        for own in addresses
        if own.ip in floating.network and own.ip != floating.ip and (name in names or not names)
    ]
    return list(dict.fromkeys([name for name, covers in near if covers] or [name for name, _ in near]))


def ambiguity(floating: Interface, parents: Collection[str]) -> str:
    return f"the interfaces {' and '.join(parents)} are in {floating.network}, and the volume uses the first one"
