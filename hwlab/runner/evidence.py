"""What is kept of a run that was not valid, to find out why: its history, and the logs of all hosts."""

import json
from dataclasses import asdict
from pathlib import Path

from hwlab.checker.history import RunHistory
from hwlab.cluster.faults import DAEMON, NODEWATCH
from hwlab.errors import LabError
from hwlab.machines.protocols import Stage
from hwlab.paths import LogFunction
from hwlab.runner.observers import LOGS

WAITING = """for task in $(grep -ls '^State:.D' /proc/[0-9]*/task/*/status); do
    grep -E '^(Name|Pid|Uid):' $task; cat ${task%status}stack
done"""
"""Lists the threads that sleep uninterruptibly, as those that wait for NFS or for a disk do."""
ON_NODE = {
    "status.txt": "hactl status; hactl history; hactl timing",
    "takeovers.json": "hactl history --json",
    "journal.txt": f"journalctl --no-pager --output=short-precise --unit={DAEMON} --unit={NODEWATCH}",
    "kernel.txt": "dmesg",
    "recorder.txt": "cat /run/hactl/nfs/*/hactl-recorder.log",
    "waiting.txt": WAITING,
}
ON_TARGET = {
    "reservations.txt": "grep -r . /sys/kernel/config/target/core/*/*/pr /etc/target/pr 2>/dev/null",
    "kernel.txt": "dmesg",
}
ON_CLIENT = {"kernel.txt": "dmesg", "waiting.txt": WAITING, "logs.tar": f"tar -c -C {LOGS} --exclude='./*/*' ."}


def collect(stage: Stage, history: RunHistory | None, folder: Path, log: LogFunction) -> None:
    """Into `folder`: history.json, and of each host its console, journal and kernel log."""
    log(f"collecting journals, kernel logs and the target's tables into {folder}")
    folder.mkdir(parents=True, exist_ok=True)
    if history is not None:
        (folder / "history.json").write_text(json.dumps(asdict(history), default=str))
    wanted = dict.fromkeys(stage.nodes.values(), ON_NODE) | {stage.client: ON_CLIENT}
    wanted[stage.target] = wanted.get(stage.target, {}) | ON_TARGET
    for host, scripts in wanted.items():
        (folder / f"{host}-console.txt").write_text(stage.console(host))
        for name, script in scripts.items():
            try:
                found = stage.exec(host, ["sh", "-c", script], timeout_s=120).stdout
            except LabError as error:
                found = f"{error}\n".encode()
            (folder / f"{host}-{name}").write_bytes(found)
