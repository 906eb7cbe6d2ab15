"""`hactl report`: one archive with what a support engineer needs to understand a problem."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from hactl.cli.client import Exit, fail, harmless, progress
from hactl.cli.show.history import Since
from hactl.cli.volume.export_list import listing
from hactl.doctor import _journal
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus
from hactl.storage_checks.relay import FACTS_S, JOURNALS, trial

COMMANDS = {
    "doctor.txt": "doctor",
    "status.txt": "status",
    "status.json": "status --json",
    "history.txt": "history",
    "history.json": "history --json",
    "keys.txt": "keys",
    "timing.txt": "timing",
}
COMMAND_S = 120.0
_AT_ONCE = 2
"""`doctor` mostly waits for the nodes, so the other commands run beside it."""


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path), required=False)
@click.option("--since", type=Since(), default="24h", show_default=True, help="Start of the journals.")
def report(file: Path | None, since: float) -> None:
    """Collect the state and journals of all nodes in one archive.

    The archive has the status, exports, history and reservation keys, the findings of `doctor`, and each reachable
    node's hactl.toml and journals. It has host names and addresses, but neither the cluster key nor the passwords of
    fence agents. FILE is hactl-report-TIME.tar.gz by default. If hactld is not running, only this node is included.

    Example: hactl report --since 2h
    """
    file = file or Path(f"hactl-report-{time.strftime('%Y%m%d-%H%M%S')}.tar.gz")
    if os.path.lexists(file):
        fail(f"{file} already exists; choose another name", Exit.USAGE)
    files, missing = _of_nodes(int(since / 1000))
    progress("the status, the history, the keys and the findings of `doctor`")
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        files |= zip(COMMANDS, pool.map(_output, COMMANDS.values()), strict=True)
    try:
        volumes = call(GetStatus()).volumes
    except HaError as error:
        volumes = ()
        missing.append(f"the exports are not included: {error}")
    for volume in volumes:
        try:
            files[f"{volume.name}.exports"] = f"{listing([volume])[1]}\n"
        except ValueError as error:
            missing.append(f"the exports of {volume.name} are not included: {error}")
    files["missing.txt"] = "".join(f"{line}\n" for line in missing)
    _write(file, files)
    for line in missing:
        click.echo(f"warning: {harmless(line)}", err=True)
    click.echo(f"wrote {file}")


def _of_nodes(since_unix_s: int) -> tuple[dict[str, str], list[str]]:
    """Returns the files, and what could not be collected."""
    files: dict[str, str] = {}
    try:
        nodes, missing = call(GetStatus()).nodes, []
    except HaError as error:
        files = {f"this-node/{name}": text for name, text in _journal.collect(since_unix_s).items()}
        return files, [f"the other nodes are not included: {error}"]
    missing += [f"{node.name} is not included, because it only votes" for node in nodes if node.votes_only]
    names, since = [node.name for node in nodes if not node.votes_only], {"since": str(since_unix_s)}
    progress(f"the journals of {', '.join(names)}")
    with ThreadPoolExecutor(len(names)) as pool:
        answers = {node: pool.submit(trial, "", node, JOURNALS, "", since, 2 * FACTS_S) for node in names}
    for node, answer in answers.items():
        try:
            found = answer.result()
            files |= {f"{node}/{name}": str(found.get(name, "")) for name in (*_journal.JOURNALS, "hactl.toml")}
        except HaError as error:
            missing.append(f"{node} is not included ({error})")
    return files, missing


def _output(words: str) -> str:
    """Returns the output, or the error message if there is none."""
    argv = [sys.executable, "-P", "-m", "hactl.cli.main", *words.split()]
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=COMMAND_S, check=False)
    except subprocess.TimeoutExpired:
        return f"`hactl {words}` did not finish within {COMMAND_S:g} s\n"
    return done.stdout or done.stderr


def _write(file: Path, files: Mapping[str, str]) -> None:
    """Only its owner may read the archive, as with the journal."""
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "wb") as opened, tarfile.open(fileobj=opened, mode="w:gz") as archive:
        for name, text in files.items():
            data, entry = harmless(text, keep="\n\t").encode(), tarfile.TarInfo(f"hactl-report/{name}")
            entry.size, entry.mtime = len(data), int(time.time())
            archive.addfile(entry, io.BytesIO(data))
