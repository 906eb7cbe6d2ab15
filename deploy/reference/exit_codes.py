"""The exit codes of the installed programs."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from importlib import import_module

from deploy.reference.text import document, require_described, table, wrap
from hactl.api import exporter
from hactl.daemon.process import NOT_NEEDED
from hactl.errors import Exit
from hwlab.cli import ExitStatus
from nodewatch.__main__ import EXIT_REFUSED

HACTL = {
    "OK": "The command succeeded.",
    "REFUSED": "The command was refused or failed. The message gives the reason.",
    "USAGE": "The command line, a file or a permission is wrong. Nothing was changed.",
    "UNKNOWN": "The command started, but its outcome is unknown. Run `hactl status` before you repeat it.",
    "UNREACHABLE": "`hactld` on this node is not running or cannot be reached.",
    "DEGRADED": "A check found a problem.",
}
SPECIAL = (
    ("status --check", Exit.DEGRADED, "The status lists something as wrong."),
    ("status --warnings", Exit.DEGRADED, "The status lists something as wrong, or has a warning."),
    ("doctor", Exit.DEGRADED, "There is an error or a warning. Notes do not count."),
    ("check", Exit.DEGRADED, "The disk failed a check."),
    ("preflight", Exit.DEGRADED, "The storage does not meet a requirement."),
    ("volume check", Exit.DEGRADED, "The file system is damaged and was not repaired."),
    ("volume compare", Exit.DEGRADED, "The legs of the mirror differ."),
    ("volume remove --wipe", Exit.DEGRADED, "A disk was not erased."),
    ("upgrade --check", Exit.DEGRADED, "The cluster cannot spare one of its nodes."),
    ("preflight", Exit.UNKNOWN, "A requirement other than the optional `persistence` could not be tested."),
    ("fence", Exit.UNKNOWN, "The fencing level given with `--level` is not confirmed yet."),
    ("init", Exit.UNKNOWN, "The setup over ssh did not complete."),
    ("key rotate", Exit.UNKNOWN, "The rotation timed out, and continues in the background."),
    ("node add", Exit.UNKNOWN, "The change timed out, and continues in the background. Also `remove` and `replace`."),
    ("node drain", Exit.UNKNOWN, "The node still has volumes, or one needs its local disk. It stays drained."),
    ("upgrade", Exit.UNKNOWN, "The upgrade stopped. Repeat the command to continue."),
    ("events", Exit.REFUSED, "The cursor is no longer in the history."),
)
PLUGIN = """With `nagios`, the code is 0 if nothing is wrong, 1 for warnings, 2 for a critical problem, and 3 if
`hactld` does not answer. With `checkmk`, that number begins the output, and the code is 0."""
HWLAB = {
    "OK": "The command succeeded. A drill is valid: every rule held in every run.",
    "FAILED": "The command failed. A drill is invalid: a rule was broken.",
    "CANNOT": "The command or drill could not start.",
    "LOST": "The lab broke, or something could not be observed. The verdict of a drill is unknown.",
}


def _codes(codes: type[IntEnum], meanings: Mapping[str, str]) -> str:
    require_described(f"exit_codes.py, {codes.__name__}", codes.__members__, meanings)
    return table(["Code", "Meaning"], [(str(code.value), meanings[code.name]) for code in codes])


def page() -> str:
    lock = import_module("hactl.clerk.lock")
    special = [(f"`hactl {command}`", str(code.value), meaning) for command, code, meaning in SPECIAL]
    locking = [
        (str(lock.NOT_FREE), "The lock did not become free within `--timeout`."),
        (str(lock.LOST), "The lock was lost, and the command was stopped."),
    ]
    daemons = [
        ("`hactld`", str(Exit.USAGE.value), "The configuration is invalid."),
        ("`hactld`", str(NOT_NEEDED), "The node has `votes_only` set, and does not need `hactld`."),
        ("`hactl-nodewatch`", str(EXIT_REFUSED), "It cannot start. The journal gives the reason."),
        ("`hactl-metrics`", str(exporter.NOT_NEEDED), "`hactl.toml` has no `listen` in `[metrics]`."),
    ]
    blocks = [
        "## hactl",
        _codes(Exit, HACTL),
        "For some commands, a code has a more specific meaning:",
        table(["Command", "Code", "Meaning"], special),
        "## hactl status --plugin",
        wrap(PLUGIN),
        "## hactl lock",
        "`hactl lock` and `hactl-clerk lock` return the exit code of the command that they run, or one of these:",
        table(["Code", "Meaning"], locking),
        "## Daemons",
        table(["Daemon", "Code", "Meaning"], daemons),
        "## hwlab",
        _codes(ExitStatus, HWLAB),
        wrap("`hwlab exec` returns the exit code of the remote command instead."),
    ]
    return document("Exit codes", blocks)
