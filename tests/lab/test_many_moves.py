"""Many planned moves back and forth, to find rare failures. A packet capture explains each one."""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from hwlab.cluster.commands import CommandProcess
from hwlab.cluster.extra_clients import extra_clients
from hwlab.cluster.setup import wait_until
from hwlab.cluster.stage import LabStage
from hwlab.errors import LabError
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import end_process
from tests.lab.labs import WritingClient, locks, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

MOVES = int(os.environ.get("MOVES", "32"))
IDLE_EVERY = 8
"""A client takes many seconds to count as idle, so the lock holder is silent only before some of the moves."""
CAPTURE = Path("build/many-moves.pcap")
HOLDER = """
import fcntl, os, select, sys
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fcntl.lockf(file, fcntl.LOCK_EX)
mode = b"i"
while mode:
    if select.select([0], [], [], None if mode == b"i" else 0.3)[0]:
        mode = os.read(0, 1)
    else:
        os.fstatvfs(file)
os.write(file, b"x")
os.fsync(file)
"""
NETWORK = "date +%T.%N; ip neigh; ss -tanoi; ip -all netns exec sh -c 'ip neigh; ss -tanoi; nstat'"


@contextlib.contextmanager
def capturing(client: Host) -> Iterator[None]:
    CAPTURE.parent.mkdir(exist_ok=True)
    with CAPTURE.open("wb") as file:
        process = client.command.start(["tcpdump", "-pi", "lan", "-s", "96", "-w", "-", "not udp"], stdout=file)
        try:
            yield
        finally:
            end_process(process)


def test_both_clients_follow_every_move_and_keep_their_locks():
    chance = random.Random(1)
    with served_lab("many-moves") as lab, extra_clients(LabStage(lab), 1) as [extra], capturing(lab.hosts["c1"]):
        client, first = lab.hosts["c1"], server(lab)
        second, third = (lab.hosts[name] for name in ("n1", "n2", "n3") if name != first.name)
        commands = CommandProcess(third.name, partial(third.command.start, stdin=subprocess.PIPE))
        writer = WritingClient(client)
        holder = client.command.start(["python3", "-c", HOLDER, f"{extra.mount_point}/held"], stdin=subprocess.PIPE)
        wait_until(lambda: locks(first) == 2, "both locks")
        for number, target in zip(range(MOVES), itertools.cycle((second, first))):
            idle = number % IDLE_EVERY == number // IDLE_EVERY % 2
            os.write(holder.stdin.fileno(), b"i" if idle else b"b")
            time.sleep(chance.uniform(8, 22) if idle else chance.choice((0, 0, 0, 0.3, 1.5)))
            left = target.sh("ss -N hactl-v1 -Htano exclude listening not dst 127.0.0.1; ip -n hactl-v1 neigh")
            began_s = time.monotonic()
            while (done := commands.run(["volume", "move", "v1", target.name], 120)).status:
                assert time.monotonic() - began_s < 120, done
                time.sleep(0.2)
            print(time.strftime("%T"), number, f"{idle=}", done.text, left)
            try:
                wait_until(lambda node=target: locks(node) == 2, "both locks", 15)
            except LabError:
                print(*(host.sh(NETWORK, check=False) for host in (client, first, second)))
                raise
        commands.close()
        holder.communicate(timeout=60)
        assert writer.end()["acknowledged"] and holder.returncode == 0
