"""Runs on the primary: stops hactld at a certain moment of `hactl volume ARGS`."""

import os
import signal
import subprocess
import sys
import time
from functools import partial

sys.path.insert(0, "/usr/lib/hactl")
from fs.mount.mirror._bitmaps import read_direct
from fs.mount.thin.stored import find_catalog
from fs.shared import _dm

moment, uuid, *command = sys.argv[1:]
prefix = f"hactl_thin_{uuid.replace('-', '')[:16]}-"
MOMENTS = {
    "frozen": lambda: not _dm.status(f"{prefix}volume")[2],
    "unlisted": lambda: find_catalog(partial(read_direct, f"/dev/hactl/{uuid}-data")).unlisted,
    "converting": lambda: _dm.status(f"{prefix}meta"),
}
daemon = int(subprocess.check_output(["systemctl", "show", "--value", "--property=MainPID", "hactld"]))
running = subprocess.Popen(["hactl", "volume", *command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
while not MOMENTS[moment]():
    assert running.poll() is None, "the moment was missed"
    time.sleep(0.003)
os.kill(daemon, signal.SIGSTOP)
running.kill()
