"""No thread of node watch can keep the heartbeats waiting for a busy CPU."""

import os
import re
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


def test_code_that_has_not_run_yet_is_locked_in_memory():
    program = "from nodewatch._host import lock_code; lock_code(); print(open('/proc/self/smaps').read())"
    if os.geteuid():
        pytest.skip("only root may lock so much memory")
    smaps = subprocess.check_output([sys.executable, "-c", program], timeout=60, text=True)
    code = re.findall(r" r-xp .* /\S+\nSize: +(\d+) kB\n(?:.*\n)*?Rss: +(\d+) kB\n(?:.*\n)*?VmFlags:(.*)", smaps)
    assert code and all(size == resident and " lo " in flags for size, resident, flags in code)
