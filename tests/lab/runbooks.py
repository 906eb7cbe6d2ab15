"""Runs the commands in the console blocks of docs/runbooks on a healthy cluster of the default topology."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from hwlab.machines.protocols import Host
from tests.markdown import Page

RUNBOOKS = Path(__file__).parents[2] / "docs/runbooks"
ON_A_CLIENT = re.compile(r"/mnt/v1|192\.0\.2\.50|hactl-probe")
BROKEN = re.compile(r"Traceback|^usage:|(unrecognized|invalid|unknown) option|not found", re.IGNORECASE | re.MULTILINE)


@dataclass(frozen=True)
class Outcome:
    status: int = 0
    words: str = ""


REFUSALS: dict[str, Outcome] = {
    "hactl export set v1 /home --quota 600G": Outcome(1, "/home is not exported"),
    "hactl volume quota v1 alice 30G": Outcome(2, "knows no user 'alice'"),
    "hactl volume backup restic v1 rebuild-index": Outcome(1, "has no restic destination"),
    "hactl volume backup run v1 restic": Outcome(1, "has no restic destination"),
    "hactl volume compare v1": Outcome(1, "has no legs to compare"),
    "hactl volume snapshot list v1": Outcome(1, "snapshots need LVM"),
    "hactl witness show": Outcome(2, "no quorum witness is configured"),
    "journalctl -b -1 -n 50": Outcome(0, "no persistent journal"),
    "journalctl -k --since -1h | grep -E ' md[0-9:/]|I/O error'": Outcome(1),
    "journalctl -t hactld -g fault=": Outcome(1, "No entries"),
    "multipath -ll": Outcome(1, "multipath kernel driver not loaded"),
}
"""The commands that need something which this cluster does not have, such as a fault, a mirror or a witness."""


def commands() -> list[str]:
    """Returns each command once, although several runbooks may have it."""
    pages = [Page.read(path) for path in sorted(RUNBOOKS.glob("*.md"))]
    return list(dict.fromkeys(code.text for page in pages for code in page.code() if not code.inline))


def surprise(command: str, primary: Host, client: Host) -> str | None:
    """Runs the command, and describes its result unless that is the expected one."""
    host = client if ON_A_CLIENT.search(command) else primary
    script = "exec 2>&1; " + command.replace("192.0.2.", "10.77.1.")
    result = host.command.run(["bash", "-o", "pipefail", "-c", script], timeout_s=120, check=False)
    transcript = f"{host.name}$ {command}\n{result.text}\nexit code {result.status}"
    print(transcript)
    expected = REFUSALS.get(command, Outcome())
    if result.status != expected.status or expected.words not in result.text or BROKEN.search(result.text):
        return transcript
    return None
