"""Runs the commands of an administrator. Each runs in a thread, so that the judge keeps watching meanwhile."""

import json
import threading
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

from hwlab.cluster.commands import query
from hwlab.errors import LabError
from hwlab.machines.protocols import Host, PowerState
from hwlab.machines.ssh import SSH_FAILED, Completed
from hwlab.paths import LogFunction

COMMAND_S = 900.0
STATUS_S = 20.0


class Admin:
    def __init__(self, nodes: Sequence[Host], volume: str, log: LogFunction) -> None:
        self._nodes, self._volume, self._log = nodes, volume, log
        self._status: Future[Completed] | None = None

    def start(self, command: str, *arguments: str) -> Future[Completed]:
        """Starts `hactl volume COMMAND`. It may fail, because the faults also hit commands."""
        words = ["volume", *command.split(), self._volume, *arguments]
        self._log(f"hactl {' '.join(words)}")

        def report(future: Future[Completed]) -> None:
            result = future.result()
            last_line = (result.stdout + result.stderr).decode(errors="replace").strip().splitlines()[-2:]
            self._log(f"hactl volume {command} ended with {result.status}: {' '.join(last_line)}")

        future = self._start(words, COMMAND_S)
        future.add_done_callback(report)
        return future

    def news(self) -> dict[str, Any]:
        """Returns the volume's status if a new one has arrived since the last call, and otherwise asks for one."""
        if self._status is None:
            self._status = self._start(["status", "--json"], STATUS_S)
        if not self._status.done():
            return {}
        result, self._status = self._status.result(), None
        volumes: list[dict[str, Any]] = json.loads(result.stdout)["volumes"] if result.status == 0 else []
        return volumes[0] if volumes else {}

    def forget_news(self) -> None:
        self._status = None

    def _start(self, words: Sequence[str], timeout_s: float) -> Future[Completed]:
        """The last node has the least to do."""
        future: Future[Completed] = Future()
        node = next((node for node in reversed(self._nodes) if node.power.state() is PowerState.ON), self._nodes[-1])

        def run() -> None:
            try:
                future.set_result(query(node, words, timeout_s))
            except (LabError, OSError) as error:
                future.set_result(Completed(status=SSH_FAILED, stdout=b"", stderr=str(error).encode()))

        threading.Thread(target=run, daemon=True).start()
        return future
