"""`hactl config check`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import click

from hactl.cli.client import Exit
from hactl.cli.options import json_option
from hactl.cli.output import show
from hactl.config import review
from hactl.config.settings import Paths, read_cluster
from hactl.errors import HaError
from hactl.protocol.client import exchange
from nodewatch._key_file import read_keys
from nodewatch.config.cluster import ClusterConfig, StartError


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigVerdict:
    problems: tuple[str, ...]
    notes: tuple[str, ...]
    digest: str


@click.command("check")
@click.argument("file", type=click.Path(path_type=Path), default=Paths.config)
@json_option
def config_check(file: Path, json_wanted: bool) -> None:
    """Check a configuration file without applying it.

    FILE is /etc/hactl/hactl.toml by default. The exit code is 2 if the daemons would refuse the file, and 5 if it has
    another mistake or its key file cannot be used.

    Example: hactl config check /root/new.toml
    """
    cluster = read_cluster(file)
    problems, notes, digest = [*review.mistakes(cluster), *_key_problem(cluster)], cluster.warnings(), cluster.digest()
    with suppress(HaError):  # The types of the status are slow to import, and only one field is needed.
        if any(status["config"]["digest"] != digest.hex() for status in exchange("status", {}, 2.0)):
            notes.append("it differs from the running configuration in a setting that must match on all nodes")
    lines = [*(f"problem: {text}" for text in problems), *(f"note: {text}" for text in notes)]
    verdict = ConfigVerdict(problems=tuple(problems), notes=tuple(notes), digest=digest.hex())
    show(verdict, "\n".join(lines if problems else [*lines, f"{file} is valid."]), json_wanted)
    if problems:
        raise SystemExit(int(Exit.DEGRADED))


def _key_problem(cluster: ClusterConfig) -> Iterator[str]:
    try:
        read_keys(cluster.key_file, cluster.keys)
    except StartError as error:
        yield str(error)
