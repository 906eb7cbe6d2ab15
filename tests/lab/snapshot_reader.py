"""Runs on a client: copies a directory of a snapshot again and again, and reads a file that it keeps open.

It prints a line after the first round, and its result when its standard input ends."""

import json
import mmap
import os
import select
import subprocess
import sys
import time
from pathlib import Path

source, expected = sys.argv[1:]
copy, restored = f"/run/copy-{os.getpid()}", f"/mnt/v1/restored-{os.getpid()}"
os.chdir(source)
held, buffer = os.open("large", os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, 1 << 20)
errors, rounds, longest_s = [], 0, 0.0
while not (rounds and select.select([sys.stdin], [], [], 0.05)[0]):
    began_s = time.monotonic()
    try:
        if buffer[: os.preadv(held, [buffer], 0)] != Path(expected, "large").read_bytes():
            errors.append("the open file has other contents")
    except OSError as error:
        errors.append(f"the open file: {error}")
    script = f'echo 3 >/proc/sys/vm/drop_caches; cp -a "$1" {copy} && diff -r {copy} {expected}; rm -r {copy}'
    script += f'; cp "$1/large" {restored} && cmp {restored} {expected}/large'  # NFSv4.2 copies on the server.
    done = subprocess.run(["sh", "-c", script, "-", (".", source)[rounds % 2]], capture_output=True, text=True)
    errors += (done.stdout + done.stderr).splitlines()
    rounds, longest_s = rounds + 1, max(longest_s, time.monotonic() - began_s)
    if rounds == 1:
        print("started", flush=True)
print(json.dumps({"rounds": rounds, "longest_ms": round(longest_s * 1000), "errors": errors[:10]}))
