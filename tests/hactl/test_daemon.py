"""How hactld ends."""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from hactl.daemon.process import NOT_NEEDED, main
from hactl.errors import HaError
from tests.hactl.api.examples import unstarted_hactld

UNIT = Path(__file__).parents[2] / "deploy" / "systemd" / "hactld.service"

CONFIG = """
[cluster]
name = "demo"
uuid = "0b6cf1c1-52a5-4a4f-8df0-5ad0a1a3e2b7"
key_file = "{key}"

[[node]]
name = "n1"
number = 1
address = "10.0.0.1"

[[node]]
name = "n2"
number = 2
address = "10.0.0.2"

[[node]]
name = "n3"
number = 3
address = "10.0.0.3"
votes_only = true
"""


def test_on_a_node_that_only_votes_hactld_ends_and_systemd_leaves_it_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    key, config = tmp_path / "key", tmp_path / "hactl.toml"
    key.write_text("1" * 64 + "\n")
    key.chmod(0o600)
    config.write_text(CONFIG.format(key=key))
    monkeypatch.setattr("sys.argv", ["hactld", "--config", str(config)])
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="n3"))
    with pytest.raises(SystemExit) as ended:
        main()
    assert ended.value.code == NOT_NEEDED
    assert "only votes" in capsys.readouterr().err
    lines = UNIT.read_text().splitlines()
    assert {f"SuccessExitStatus={NOT_NEEDED}", f"RestartPreventExitStatus={NOT_NEEDED}"} <= set(lines)


def test_a_thread_that_a_silent_disk_holds_does_not_keep_hactld_from_ending() -> None:
    """Python waits for its threads before it ends; node watch shuts the addresses when no hactld comes back."""
    program = """
import asyncio, threading
from concurrent.futures import ThreadPoolExecutor
from hactl.daemon.process import run_process

async def run():
    asyncio.get_running_loop().run_in_executor(ThreadPoolExecutor(1), threading.Event().wait)
    asyncio.get_running_loop().run_in_executor(None, threading.Event().wait)
    await asyncio.sleep(0.01)

asyncio.run(run_process(run))
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=60, check=False).returncode == 0


def test_a_process_that_cannot_end_keeps_no_connection_and_no_port() -> None:
    program = """
import socket, sys
from hactl.daemon.process import close_sockets

here, there = socket.socketpair()
file = open("/dev/null")
close_sockets()
file.fileno(), file.read()
try:
    here.getpeername()
except OSError:
    sys.exit(7)
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=60, check=False).returncode == 7


def journal_fields(entry: bytes) -> dict[str, str]:
    fields = {}
    while entry:
        name, _, rest = entry.partition(b"\n")
        [length] = struct.unpack_from("<Q", rest)
        fields[name.decode()], entry = rest[8 : 8 + length].decode(), rest[9 + length :]
    return fields


def test_warnings_of_fs_reach_the_journal_with_priority_and_volume_and_never_block(tmp_path: Path) -> None:
    """Nobody reads the journal's socket while hactld runs, so its queue fills up."""
    program = """
import logging, os, sys
from types import SimpleNamespace
from fs.kernel.threads._background import BackgroundThread
from hactl.daemon import process as daemon
from nodewatch import _host

async def run(self):
    logging.getLogger("fs.nfs.exports._exportd").info("volume=%s routine request", "v0")
    logging.getLogger("fs.address._defence").warning("volume=%s another host claims its address", "v1")
    background = BackgroundThread("v2")
    background.soon(lambda: 1 / 0)
    background.close()
    for _ in range(5000):
        logging.getLogger("fs.address._defence").warning("volume=%s again", "v1")

_host.JOURNAL = sys.argv.pop()
os.environ["JOURNAL_STREAM"] = f"{os.fstat(2).st_dev}:{os.fstat(2).st_ino}"
daemon.load = lambda path, stable: SimpleNamespace(me="n1", votes_only=())
daemon.DaemonParts, daemon.Hactld.run = lambda *parts: SimpleNamespace(node=None), run
daemon.main()
"""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as journal:
        journal.bind(path := str(tmp_path / "journal"))
        subprocess.run([sys.executable, "-c", program, path], timeout=120, check=True)
        warning, error = (journal_fields(journal.recv(65536, socket.MSG_DONTWAIT)) for _ in range(2))
    assert warning == {
        "MESSAGE": "volume=v1 another host claims its address",
        "PRIORITY": "4",
        "SYSLOG_IDENTIFIER": "hactld",
        "VOLUME": "v1",
    }
    assert (error["PRIORITY"], error["VOLUME"]) == ("3", "v2") and "ZeroDivisionError" in error["MESSAGE"]


def test_threads_that_wait_for_the_interpreter_lock_rarely_wake_up():
    program = """
import ctypes, resource, threading, time
from types import SimpleNamespace
from hactl.daemon import process as daemon

async def run(self):
    go = threading.Event()
    for _ in range(50):
        threading.Thread(target=go.wait).start()
    began_s, before = time.monotonic(), resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
    go.set()
    ctypes.PyDLL(None).sleep(1)  # It keeps the lock, as a thread does that has lost its CPU.
    print((resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw - before) / 50 / (time.monotonic() - began_s))

daemon.load = lambda path, stable: SimpleNamespace(me="n1", votes_only=())
daemon.DaemonParts, daemon.Hactld.run = lambda *parts: SimpleNamespace(node=None), run
daemon.main()
"""
    wake_ups_per_s = float(subprocess.check_output([sys.executable, "-c", program], timeout=120))
    assert wake_ups_per_s < 40  # Python's default gives 200.


def test_a_daemon_that_has_loaded_shortens_the_watchdog_that_covered_its_start(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(path := str(tmp_path / "notify"))
        argv = [sys.executable, "-m", "hactl.daemon", "--config", str(tmp_path / "missing.toml")]
        subprocess.run(argv, env={**os.environ, "NOTIFY_SOCKET": path}, timeout=120, check=False)
        assert systemd.recv(100, socket.MSG_DONTWAIT) == b"WATCHDOG_USEC=30000000"
    unit = (Path(__file__).parents[2] / "deploy" / "systemd" / "hactld.service").read_text()
    assert "\nWatchdogSec=300\n" in unit


def test_programs_that_a_daemon_starts_do_not_report_to_systemd(tmp_path):
    program = "import os; from nodewatch._host import notify_systemd as n; n('A=1'); os.system('env'); n('B=1')"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(path := str(tmp_path / "notify"))
        inherited = subprocess.check_output([sys.executable, "-c", program], env={**os.environ, "NOTIFY_SOCKET": path})
        assert [systemd.recv(100, socket.MSG_DONTWAIT) for _ in range(2)] == [b"A=1", b"B=1"]
    assert b"PATH=" in inherited and b"NOTIFY_SOCKET" not in inherited


def test_the_daemon_loads_only_the_parts_of_pyroute2_that_it_uses_until_another_is_needed() -> None:
    program = """
import contextlib, runpy, sys
sys.argv[1:] = ["--config", "/nonexistent"]
with contextlib.suppress(SystemExit):
    runpy.run_module("hactl.daemon", run_name="__main__")
print("pyroute2.netlink.rtnl" in sys.modules, "pyroute2.ndb" in sys.modules)
from pyroute2 import IPRoute
print("pyroute2.ndb" in sys.modules)
"""
    assert subprocess.check_output([sys.executable, "-c", program], timeout=120).split() == [b"True", b"False", b"True"]


@pytest.mark.skipif(os.geteuid() or not os.path.exists("/proc/self/autogroup"), reason="needs root and autogroups")
def test_the_nice_value_of_the_unit_also_counts_against_other_sessions():
    code = "from hactl.daemon.process import *; extend_priority_to_session()"
    code += "; print(open('/proc/self/autogroup').read())"
    argv = ["nice", f"--adjustment={-15 - os.nice(0)}", sys.executable, "-c", code]
    done = subprocess.run(argv, start_new_session=True, capture_output=True, text=True, check=True)
    if done.stderr:
        pytest.skip(f"this machine does not let root raise a priority: {done.stderr}")
    assert done.stdout.split()[1:] == ["nice", "-15"]


def test_hactld_does_not_work_with_the_node_watch_of_another_node(tmp_path):
    node = unstarted_hactld(tmp_path).node
    node.nodewatch = AsyncMock(view=replace(node.view, me="n2"))
    with pytest.raises(HaError, match="hactl-nodewatch runs as n2"):
        asyncio.run(node.connect(tmp_path))
