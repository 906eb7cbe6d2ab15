"""The kernel's notice of a changed interface, in a network namespace of its own."""

import subprocess
import sys

import pytest

SCRIPT = """
import asyncio, subprocess
from fs.address._link_events import watch_links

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
