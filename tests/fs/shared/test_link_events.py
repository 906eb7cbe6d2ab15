"""The kernel's notice of a changed interface, in a network namespace of its own."""

import subprocess
import sys

import pytest

SCRIPT = """
import asyncio, subprocess
from fs.shared._link_events import watch_links

async def main():
    changed = asyncio.Event()
    watching = asyncio.create_task(watch_links(changed.set))
    await asyncio.sleep(0)
    for state in ("up", "down"):
        changed.clear()
        subprocess.run(["ip", "link", "set", "lo", state], check=True)
        await changed.wait()
        print(state)

asyncio.run(main())
"""
UNSHARE = ["unshare", "--map-root-user", "--net"]


def test_each_change_of_an_interface_is_noticed():
    if subprocess.run([*UNSHARE, "ip", "link"], capture_output=True, check=False).returncode:
        pytest.skip("this user cannot create a network namespace")
    done = subprocess.run([*UNSHARE, sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["up", "down"], done.stderr


EVENTS = """
import os, socket
from fs.shared import _link_events as events
from fs.kernel._device import mounts

watch = events.NetworkEvents(events.LINKS | events.ADDRESSES_AND_ROUTES[4] | events.RULES[4])
assert watch.changed()
for words in ("link set lo up", "addr add 192.0.2.1/24 dev lo", "route add 10.0.0.0/8 dev lo", "rule add prohibit"):
    assert not watch.changed() and not os.system(f"ip {words}") and watch.changed(), words
before = mounts()
assert mounts() is before and not os.system("mount -t tmpfs new /tmp") and mounts()[-1].source == "new"
assert not os.system("mount -o remount,ro /tmp") and "ro" in mounts()[-1].options
"""


def test_the_network_and_the_mounts_are_read_again_after_each_change():
    if subprocess.run([*UNSHARE, "--mount", "ip", "link"], capture_output=True, check=False).returncode:
        pytest.skip("this user cannot create namespaces")
    done = subprocess.run([*UNSHARE, "--mount", sys.executable, "-c", EVENTS], capture_output=True, timeout=60)
    assert done.returncode == 0, done.stderr
