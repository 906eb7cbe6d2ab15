"""The configuration on this node's disk: hactl.toml, the key file, and the changes that led to each version.

They are written in an order that leaves a node that starts, whenever it crashes: first the key file (an additional key
does no harm), then the change, then hactl.toml, which alone says which version this node has.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import AoT, Table

from fs.shared._atomic_file import write_atomic
from hactl.config.editable import edit_settings
from hactl.config.settings import Config, read_text
from hactl.errors import ConfigFileError
from nodewatch.config import keyring
from nodewatch.config.cluster import Addresses, ClusterConfig, ConfigError, NodeConfig
from nodewatch.config.parser import ADDRESSES_NEXT, parse_config
from nodewatch.consensus.membership import Change, ChangeRefused, change_from

CHANGES_KEPT = 64
_KEYS_MODE, _TEXT_MODE = 0o600, 0o644


class ConfigFile:
    """`config`: what hactl.toml means, with the changes made since the start."""

    def __init__(self, config: Config, path: Path, stable: Path) -> None:
        self.config = config
        self._path = path
        self._changes_path = stable / "changes.json"
        self.changes = self._load()
        """By the version that each led to."""

    @property
    def cluster(self) -> ClusterConfig:
        return self.config.cluster

    def next(self, change: Change) -> ClusterConfig:
        """The configuration after the change. Raises ConfigFileError; changes nothing."""
        return changed(read_text(self._path), change)[1]

    def make(self, change: Change) -> None:
        """Durable when this returns. Raises ConfigFileError or OSError, and then the old version is still in force. The
        keys that the change names must be in the key file."""
        text, cluster = changed(read_text(self._path), change)
        keyring.choose(self.keys(), cluster.keys)
        kept = sorted({**self.changes, change.version: change}.items())[-CHANGES_KEPT:]
        write_atomic(self._changes_path, json.dumps([each.to_plain() for _, each in kept]), stable=True)
        write_atomic(self._path.resolve(), text, stable=True, mode=_TEXT_MODE)
        self.changes = dict(kept)
        self.config = replace(self.config, cluster=cluster)

    def _load(self) -> dict[int, Change]:
        """Empty if the file is corrupt: it only helps nodes that were away."""
        try:
            found = [change_from(plain) for plain in json.loads(self._changes_path.read_text())]
        except (OSError, ValueError, TypeError, ChangeRefused):
            return {}
        return {change.version: change for change in found}

    # -- keys ----------------------------------------------------------------------------------------------------

    def keys(self) -> tuple[bytes, ...]:
        """All keys of the key file. Raises ConfigFileError."""
        try:
            return keyring.parse(Path(self.cluster.key_file).read_text())
        except (OSError, UnicodeDecodeError, keyring.BadKeys) as wrong:
            raise ConfigFileError(f"{self.cluster.key_file}: {wrong}") from wrong

    def counting_keys(self) -> tuple[bytes, ...]:
        """Those that are in force; nodes encrypt with the first one. Raises BadKeys if one is missing."""
        return keyring.choose(self.keys(), self.cluster.keys)

    def secret_for(self, change: Change) -> str:
        """The newest key that a change names, in hex; "" if it names none that is here."""
        found = [key.hex() for key in self.keys() if keyring.key_id(key) in change.keys]
        return found[-1] if found else ""

    def add_key(self, key: bytes) -> None:
        """Behind those in force, in place of any other. Durable when this returns."""
        counting = self.counting_keys()
        if key not in counting:
            self._write_keys((*[each for each in self.keys() if each in counting], key))

    def drop_keys(self) -> None:
        """Remove those that are not in force any more. Durable when this returns."""
        in_force = self.counting_keys()
        self._write_keys(key for key in self.keys() if key in in_force)

    def _write_keys(self, keys: Iterable[bytes]) -> None:
        path = Path(os.path.realpath(self.cluster.key_file))
        write_atomic(path, keyring.to_text(tuple(keys)), stable=True, mode=_KEYS_MODE)


# Editing hactl.toml. Comments, order and what belongs to this host alone stay as they are: tomlkit keeps the text.
# Only `nodewatch.config.parser` decides what it means.

_CLUSTER = re.compile(r"^[ \t]*\[[ \t]*cluster[ \t]*\][^\n]*", re.MULTILINE)
_VERSION = re.compile(r"^[ \t]*\"?version\"?[ \t]*=[^\n]*", re.MULTILINE)


def changed(text: str, change: Change) -> tuple[str, ClusterConfig]:
    """The new text, and what it means. Raises ConfigFileError if the change does not fit the text, or the new text does
    not mean what the change says."""
    try:
        before = parse_config(text)
        wanted = change.applied(before)
        edited = _edited(text, before, change)
        found = parse_config(edited)
    except (ConfigError, ChangeRefused, TOMLKitError, ValueError) as wrong:
        raise ConfigFileError(
            f"the change to version {change.version} does not apply to this node's hactl.toml: {wrong}"
        ) from wrong
    if (found.digest() != wanted.digest()) if change.settings else (found != wanted):
        raise ConfigFileError(f"the change to version {change.version} would give a different hactl.toml on this node")
    return edited, found


def _edited(text: str, before: ClusterConfig, change: Change) -> str:
    document = tomlkit.parse(_with_places(text, ("version", "previous", *(["keys"] if change.keys else []))))
    cluster: Any = document["cluster"]
    cluster["version"] = change.version
    cluster["previous"] = change.previous
    if change.keys:
        cluster["keys"] = list(change.keys)
    if change.timing:
        _set_timing(document, dict(change.timing))
    if change.addresses and before.link_change is None:
        document[ADDRESSES_NEXT] = {name: list(addresses) for name, addresses in change.addresses.items()}
    elif change.addresses:
        return readdressed(tomlkit.dumps(document), change.addresses)
    edit_settings(document, change.settings)
    if not (change.add or change.remove):
        return tomlkit.dumps(document)
    nodes = document["node"]
    if not isinstance(nodes, AoT):
        raise ConfigFileError("nodes must be written as [[node]] sections to be changed while the cluster runs")
    if change.add is not None:
        nodes.append(node_table(change.add))
    if change.remove:
        names = [node.number for node in before.nodes]
        del nodes[(index := names.index(change.remove))]
        edit_settings(document, {f"fencing.agent.{before.nodes[index].name}": "null"})
    return tomlkit.dumps(document)


def readdressed(text: str, addresses: Addresses) -> str:
    document: Any = tomlkit.parse(text)
    document.pop(ADDRESSES_NEXT, None)
    for node in document["node"]:
        own = list(addresses[node["name"]])
        if "address" in node and len(own) == 1:
            node["address"] = own[0]
        else:
            node["addresses"] = own
            node.pop("address", None)
    return tomlkit.dumps(document)


def _set_timing(document: Any, values: dict[str, int]) -> None:
    """The first step adds [timing_next], and the second one moves its values to [timing]."""
    section = "timing_next" if document.pop("timing_next", None) is None else "timing"
    if section not in document:
        document[section] = tomlkit.table()
    document[section].update(values)


def _with_places(text: str, names: tuple[str, ...]) -> str:
    """Adds a line for each name that [cluster] lacks, behind `version` or the heading. tomlkit itself would append it,
    below a comment that belongs to the next section."""
    cluster: Any = tomlkit.parse(text)["cluster"]
    missing = [name for name in names if name not in cluster]
    lines = "".join(f"\n{name} = 0" for name in missing)
    behind = _CLUSTER if "version" in missing else _VERSION
    return behind.sub(lambda found: found.group(0) + lines, text, count=1)


def node_table(node: NodeConfig) -> Table:
    table = tomlkit.table()
    table["name"] = node.name
    table["number"] = node.number
    if node.further:
        table["addresses"] = list(node.addresses)
    else:
        table["address"] = node.address
    if node.votes_only:
        table["votes_only"] = True
    if not node.voter:
        table["voter"] = False
    if node.domain:
        table["domain"] = node.domain
    table.add(tomlkit.nl())
    return table


def for_node(text: str, name: str) -> str:
    """The file for another host: if it says which node the host is (`this`), with that name."""
    document = tomlkit.parse(text)
    cluster: Any = document["cluster"]
    if "this" in cluster:
        cluster["this"] = name
    return tomlkit.dumps(document)


def write_file(path: Path, content: str | bytes, mode: int = _TEXT_MODE) -> None:
    """Writes a configuration file atomically and durably."""
    try:
        write_atomic(path, content, stable=True, mode=mode)
    except OSError as error:
        raise ConfigFileError(f"{path}: {error.strerror}") from error
