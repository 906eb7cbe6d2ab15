"""Asks every node for `hactl status --check` while the client is stalled, and at no other time."""

import threading
from collections.abc import Callable
from functools import partial

from hwlab.checker import clocks
from hwlab.checker.history import StatusCheck, StatusLog
from hwlab.errors import LabError
from hwlab.image.package import MODULES_DIR
from hwlab.machines.protocols import Stage
from hwlab.runner.feed import PROBES, Feed, run_script

ASK_AFTER_MS = 3000.0
"""An ordinary failover has ended by then, so it is measured without any request."""
PAUSE_S = 0.5
ANSWER_S = 5.0


class StatusWatch:
    """One process on each node (probes/commands.py), and one thread for each that asks it."""

    def __init__(self, stage: Stage, stalled_ms: Callable[[], float]) -> None:
        """Starts the processes without waiting for them. `stalled_ms` returns how long the client has been waiting."""
        self._stage, self._stalled_ms = stage, stalled_ms
        self._checks: list[StatusCheck] = []
        self._ended = threading.Event()
        self._outdated: set[str] = set()
        self.absent: frozenset[str] = frozenset()
        """Nodes that are off or frozen. A connection attempt would hold the host's ssh lock and delay the drill."""
        self._feeds = {node: self._start(node) for node in stage.nodes.values()}

    def _start(self, node: str) -> Feed:
        return run_script(partial(self._stage.stream, node), PROBES / "commands.py", modules=MODULES_DIR)

    def begin(self, deadline_s: float) -> None:
        """Wait for the processes, and watch from now on. LabError if one does not start."""
        for node, feed in self._feeds.items():
            if feed.next("started", deadline_s) is None:
                raise LabError(f"the command probe on {node} did not start: {feed.complaint or 'no answer'}")
        for node in self._feeds:
            threading.Thread(target=self._watch, args=(node,), daemon=True).start()

    def renew(self, node: str) -> None:
        """The node has booted or has another release of hactl, so its next check needs a new process."""
        self._outdated.add(node)

    def _watch(self, node: str) -> None:
        while not self._ended.wait(PAUSE_S):
            if self._stalled_ms() > ASK_AFTER_MS:
                self._checks.append(self._check(node))
        self._feeds[node].close(0.0)

    def _check(self, node: str) -> StatusCheck:
        submit_ms, answer = clocks.now_ms(), None
        if node in self.absent:
            return StatusCheck(node=node, submit_ms=submit_ms, done_ms=submit_ms)
        try:
            if node in self._outdated or self._feeds[node].ended:
                self._outdated.discard(node)
                self._feeds[node].close(0.0)
                self._feeds[node] = self._start(node)
            feed = self._feeds[node]
            if feed.next("started", ANSWER_S):
                submit_ms = clocks.now_ms()
                answer = feed.ask("status --check", "checked", ANSWER_S)
                if answer is None:
                    self._outdated.add(node)  # A late answer must not be taken for that of the next request.
        except LabError:
            self._outdated.add(node)
        if answer is None:
            return StatusCheck(node=node, submit_ms=submit_ms, done_ms=clocks.now_ms())
        done_ms, status = answer["received_ms"], answer["status"]
        return StatusCheck(node=node, submit_ms=submit_ms, done_ms=done_ms, status=status, output=answer["output"])

    def end(self) -> StatusLog:
        """Stop asking, and return what the nodes answered."""
        self._ended.set()
        volume, client = self._stage.share.volume, self._stage.client
        return StatusLog(volume=volume, client=client, checks=tuple(self._checks), ended_ms=clocks.now_ms())

    def close(self) -> None:
        self._ended.set()
        for feed in self._feeds.values():
            feed.close(0.0)
