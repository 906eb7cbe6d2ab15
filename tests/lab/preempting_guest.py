"""Runs on a lab node, which logs in to its own LIO target three times. One session then preempts another that is busy.

`preempting_guest.py RACE ROUNDS` prints the number of each round that has ended. The race `unprotected` hangs the host.
"""

from __future__ import annotations

import itertools
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, "/usr/lib/hactl")

from fencing.acquisition.acquire import Contest
from fencing.acquisition.handle import Handle
from fencing.acquisition.timing import Stopwatch
from fencing.devices._disk import DiskLabels, open_lun
from fencing.devices._sgutils import SgPort
from fencing.errors import FencingError
from fencing.model import Key
from fencing.port import Lun

SET_UP = """
modprobe --all target_core_file iscsi_target_mod iscsi_tcp sd_mod
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
cd /sys/kernel/config/target
name=iqn.2026-01.org.example:race store=$PWD/core/fileio_9/race saved=$(cat dbroot)/pr
group=$PWD/iscsi/$name/tpgt_1
[ ! -d $group ] || exit 0
mkdir -p $saved $store $group/lun/lun_0 $group/np/127.0.0.1:3260
chattr +S $saved
truncate -s 8M /run/race.img
echo fd_dev_name=/run/race.img,fd_dev_size=8388608 >$store/control
echo 1 >$store/enable
echo abcdef >$store/wwn/vpd_unit_serial
ln -s $store $group/lun/lun_0/disk
echo 0 >$group/attrib/authentication
echo 1 >$group/enable
for session in a b c; do
    mkdir -p $group/acls/$name-$session/lun_0
    ln -s $group/lun/lun_0 $group/acls/$name-$session/lun_0/disk
    iscsiadm -m iface -I $session -o new
    iscsiadm -m iface -I $session -o update -n iface.initiatorname -v $name-$session
    iscsiadm -m node -T $name -p 127.0.0.1 -I $session -o new
    iscsiadm -m node -T $name -p 127.0.0.1 -I $session --login
    until [ -b /dev/sd$session ]; do sleep 0.1; done
done
"""
EPOCHS = itertools.count(int(time.monotonic() * 1000))


def set_up() -> list[Lun]:
    """Each session stands for a node, so they are not joined as the paths of one disk."""
    subprocess.run(["sh", "-ec", SET_UP], check=True, stdout=sys.stderr)
    lun, devices = open_lun("/dev/sda"), sorted(map(str, Path("/dev").glob("sd[abc]")))
    return [replace(lun, port=SgPort(path, only_path=True), quiet=DiskLabels(path, lun.wwid).quiet) for path in devices]


def new_key(lun: Lun) -> Key:
    return Key(cluster_tag=1, node=ord(lun.port.device[-1]), epoch=next(EPOCHS))


def fence(lun: Lun, key: Key, served: int | None = None) -> Key:
    Contest(lun, Handle(key=key, luns=(lun,), label=None), Stopwatch(time.monotonic), False, served=served).run()
    return key


def race(kind: str, victim: Lun, winner: Lun, third: Lun, delay_s: float) -> None:
    """The victim is a rival for the disk of the third node, or an owner that keeps confirming its registration."""
    first = third if kind == "rival" else victim
    owner = fence(first, new_key(first))
    rival, newest, over = new_key(victim), new_key(winner), threading.Event()

    def keep_busy() -> None:
        with suppress(FencingError):  # It was preempted.
            if kind == "rival":
                fence(victim, rival, owner.epoch)
            while kind == "unprotected" and not over.is_set():
                victim.port.register(owner.value, owner.value)
            while kind == "owner" and not over.is_set():
                with closing(SgPort(victim.port.device, only_path=True)) as after_restart:
                    after_restart.confirm(owner.value)

    with ThreadPoolExecutor(1) as thread:
        busy = thread.submit(keep_busy)
        time.sleep(delay_s)
        try:
            fence(winner, newest, owner.epoch)
        finally:
            over.set()
        busy.result()
    assert winner.port.read().holders == (newest.value,)


if __name__ == "__main__":
    orders = itertools.cycle(itertools.permutations(set_up()))
    for number in range(int(sys.argv[2])):
        race(sys.argv[1], *next(orders), delay_s=number % 10 * 0.002)
        print(number + 1, flush=True)
