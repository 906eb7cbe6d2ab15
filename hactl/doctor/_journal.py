"""Prints this host's part of `hactl report` as JSON: `python -m hactl.doctor._journal SINCE_UNIX_S`."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from hactl.config.settings import Paths, read_cluster, read_text
from hactl.errors import HaError

BYTES_MAX = 1 << 20
"""Of each journal. The newest lines are kept."""
LINES_MAX = 10_000
ANSWER_S = 6.0
JOURNALS = {
    "hactl.log": ("--unit=hactl*", "--unit=multipathd", "--unit=iscsid", "--unit=corosync"),
    "kernel.log": ("_TRANSPORT=kernel",),
}
REMOVED = "[removed]"


def collect(since_unix_s: int, config: Path = Paths.config) -> dict[str, str]:
    """Returns the text of each file. No secret is meant to be logged, but a fence agent may repeat its password."""
    files = {name: _journal(f"--since=@{since_unix_s}", *match) for name, match in JOURNALS.items()}
    files["hactl.toml"] = "".join(line for line in read_text(config).splitlines(True) if line.strip()[:1] != "#")
    for secret in _secrets(config):
        files = {name: text.replace(secret, REMOVED) for name, text in files.items()}
    return files


def _journal(*options: str) -> str:
    argv = ["journalctl", "--no-pager", "--output=short-iso-precise", f"--lines={LINES_MAX}", "--reverse", *options]
    try:
        done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=ANSWER_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"journalctl failed: {error}\n"
    lines = done.stdout[:BYTES_MAX].decode(errors="replace").splitlines()
    whole = lines[:-1] if len(done.stdout) > BYTES_MAX else lines
    return "".join(f"{line}\n" for line in reversed(whole))


def _secrets(config: Path) -> list[str]:
    cluster = read_cluster(config)
    found: list[str] = []
    agents = (*cluster.fencing.agents, *cluster.fencing.clients)
    for path in filter(None, (cluster.key_file, *(agent.secret_file for agent in agents))):
        with suppress(OSError):
            found += filter(None, map(str.strip, Path(path).read_text(errors="replace").splitlines()))
    return sorted(found, key=len, reverse=True)


if __name__ == "__main__":
    try:
        print(json.dumps(collect(int(sys.argv[1]))))
    except HaError as failure:
        sys.exit(str(failure))
