"""Runs on the client: `paced_clients.py STREAM CREATE STAT` keeps the three mounts busy, each in its own way.

For each line of two Unix times on its input, it prints how many operations each has done between them.
"""

import ctypes
import json
import mmap
import os
import sys
import threading
import time
from itertools import count

BLOCK_BYTES, FILE_BYTES = 256 << 10, 4096
AT_FDCWD, AT_STATX_FORCE_SYNC, STATX_BASIC_STATS = -100, 0x2000, 0x7FF
streams, creates, stats = sys.argv[1:]
block, done = mmap.mmap(-1, BLOCK_BYTES), {}
file = os.open(f"{streams}/stream", os.O_WRONLY | os.O_CREAT | os.O_DIRECT)


def stream(number):
    os.pwrite(file, block, number % 64 * BLOCK_BYTES)


def create(number):
    with open(f"{creates}/{os.getpid()}-{number}", "xb") as small:
        small.write(bytes(FILE_BYTES))


def stat(number):
    answer = ctypes.create_string_buffer(256)
    assert ctypes.CDLL(None).statx(AT_FDCWD, stats.encode(), AT_STATX_FORCE_SYNC, STATX_BASIC_STATS, answer) == 0


def repeat(work, per_s):
    for number in count():
        due_s = time.monotonic() + 1 / per_s
        work(number)
        done[work.__name__].append(time.time())
        time.sleep(max(0, due_s - time.monotonic()))


for work, per_s in ((stream, 16), (create, 16), (stat, 100)):
    done[work.__name__] = []
    threading.Thread(target=repeat, args=(work, per_s), daemon=True).start()
for start_s, end_s in (map(float, line.split()) for line in sys.stdin):
    print(json.dumps({kind: sum(start_s <= at_s < end_s for at_s in ends) for kind, ends in done.items()}), flush=True)
os._exit(0)
