"""hactl.toml, as parsed by `nodewatch.config.parser`, and which of its nodes this host is."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from fencing.model import Identity
from hactl.errors import ConfigFileError
from nodewatch.config._identity import this_node
from nodewatch.config.cluster import ClusterConfig, ConfigError
from nodewatch.config.parser import parse_config
from nodewatch.config.rules import split_endpoint
from nodewatch.config.text import BYTES_MAX, BadText, decoded


@dataclass(frozen=True, kw_only=True)
class Paths:
    config: Path = Path("/etc/hactl/hactl.toml")
    stable: Path = Path("/var/lib/hactl")
    boot: Path = Path("/run/hactl")


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The cluster's configuration and this node's place in it."""

    cluster: ClusterConfig
    me: str
    number: int

    @property
    def identity(self) -> Identity:
        return Identity(cluster_uuid=self.cluster.uuid, node=self.number, node_name=self.me)

    @property
    def metrics_address(self) -> tuple[str, int] | None:
        """Where to listen for scrapes, or None for nowhere."""
        if self.cluster.metrics_listen is None:
            return None
        address, port = split_endpoint(self.cluster.metrics_listen)
        own = next(node.address for node in self.cluster.nodes if node.name == self.me)
        return address or own, port

    @property
    def numbers(self) -> dict[str, int]:
        return {node.name: node.number for node in self.cluster.nodes}

    @property
    def domains(self) -> dict[str, str]:
        return {node.name: node.domain for node in self.cluster.nodes}

    @property
    def votes_only(self) -> frozenset[str]:
        """Nodes that only vote: they run node watch alone, and have no disks."""
        return frozenset(node.name for node in self.cluster.nodes if node.votes_only)


def read_text(path: Path) -> str:
    """Returns the text of hactl.toml. Raises ConfigFileError."""
    try:
        with path.open("rb") as file:
            return decoded(file.read(BYTES_MAX + 1))
    except OSError as missing:
        raise ConfigFileError(
            f"{path}: {missing.strerror}. Create it with `hactl init` on one node and copy it to the others"
        ) from missing
    except BadText as wrong:
        raise ConfigFileError(f"{path}: {wrong}") from wrong


def read_cluster(path: Path) -> ClusterConfig:
    """Read and check the whole file. Raises ConfigFileError with the file, the place and what to do."""
    try:
        return parse_config(read_text(path))
    except ConfigError as wrong:
        raise ConfigFileError(f"{path}: {wrong}") from wrong


def load(path: Path, stable: Path = Paths.stable) -> Config:
    """As `read_cluster`; also refuses a host that is no node."""
    cluster = read_cluster(path)
    try:
        me = this_node(cluster, stable)
    except ConfigError as wrong:
        raise ConfigFileError(f"{path}: {wrong}") from wrong
    return Config(cluster=cluster, me=me.name, number=me.number)
