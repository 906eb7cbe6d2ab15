"""No thread of node watch can keep the heartbeats waiting for a busy CPU."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import os, threading
from nodewatch._host import enable_realtime
from nodewatch.consensus._stable import StableWriter

StableWriter(None, -1, print)
enable_realtime()
print(*(os.sched_getscheduler(thread.native_id) for thread in threading.enumerate()))
"""


def test_the_thread_that_writes_the_votes_has_real_time_priority_too():
    main, writer = map(int, subprocess.check_output([sys.executable, "-c", PROGRAM], timeout=60).split())
    if main != os.SCHED_RR:
        pytest.skip("this machine refuses real-time scheduling")
    assert writer == os.SCHED_RR
