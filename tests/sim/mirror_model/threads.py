"""Threads in virtual time. Each stops before every command, and the seed decides which one continues."""

import math
from random import Random

from greenlet import getcurrent, greenlet

STEP_S = 0.005


def pause():
    getcurrent().parent.switch()


def current_node():
    return getcurrent().node


class Scheduler:
    def __init__(self, seed):
        self.random, self.now_s = Random(seed), 0.0
        self._main = getcurrent()
        self._due_s = {}
        """When each thread may continue. A frozen hactld delays only the threads of its `daemon` group."""
        self._awaited, self._end_s = (), 0.0

    def start(self, node, group, run):
        group[:] = [thread for thread in group if not thread.dead]
        group.append(thread := greenlet(run, self._main))
        thread.node, thread.can_freeze = node, group is node.daemon
        self._schedule(thread, 0.0)
        return thread

    def kill(self, group):
        while group:
            (thread := group.pop()).throw()
            self._due_s.pop(thread, None)

    def sleep(self, seconds=math.inf):
        """Returns early after `wake`."""
        self._schedule(getcurrent(), self.now_s + seconds)
        pause()

    def wake(self, thread):
        if thread in self._due_s:
            self._schedule(thread, 0.0)

    def _schedule(self, thread, at_s):
        thread.at_s = at_s
        self._due_s[thread] = max(at_s, thread.node.frozen_s) if thread.can_freeze else at_s

    def run(self, seconds, until=()):
        """Returns True early if one of the moments in `until` is reached."""
        self._awaited, self._end_s, due = until, self.now_s + seconds, self._due_s
        for thread in due:
            self._schedule(thread, thread.at_s)
        while self.now_s < self._end_s:
            self.now_s = now_s = max(self.now_s + STEP_S, min(self._end_s, min(due.values(), default=math.inf)))
            if ready := [thread for thread, due_s in due.items() if due_s <= now_s]:
                (thread := ready[int(self.random.random() * len(ready))]).switch()
                if thread.dead:
                    del due[thread]
        return self._end_s < 0

    def reach(self, moment):
        """Ends a `run` that waits for this moment, so that the next fault meets it."""
        if moment in self._awaited:
            self._end_s = -1.0


class Lock:
    """It is handed to the thread that has waited longest."""

    def __init__(self, world):
        self._world, self._queue = world, []

    def __enter__(self):
        self._queue.append(thread := getcurrent())
        try:
            while self._queue[0] is not thread:
                self._world.sleep()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_):
        self._queue.remove(getcurrent())
        if self._queue:
            self._world.wake(self._queue[0])
