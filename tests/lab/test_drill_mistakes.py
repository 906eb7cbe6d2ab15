"""A drill finds the mistakes of a cluster, on real kernels, a real disk and a real NFS client.

In place of hactl a toy takes over with a few shell commands, correctly or with a mistake of our choice. A verdict is
worth something only if the drill finds each of them.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from hwlab.checker.history import RunVerdict
from hwlab.checker.judgement import Judgement
from hwlab.cluster.stage import LabStage
from hwlab.machines.protocols import Lab
from hwlab.machines.ssh import Completed
from hwlab.paths import LogFunction
from hwlab.runner.drillfile import ExpectStep, load_drill
from hwlab.runner.series import play_once
from tests.lab.labs import TRIES, fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

TOPOLOGY = """
name = "toy"
base = "default"
without = ["n3"]
luns.v1.size_mb = 256
"""

FORMAT = r"""
set -e
until [ -b /dev/sda ]; do sleep 0.2; done
printf 'label: gpt\nstart=1MiB,size=3MiB\nstart=4MiB\n' | sfdisk -q /dev/sda
blockdev --rereadpt /dev/sda || true
udevadm settle
until [ -b /dev/sda2 ]; do sleep 0.2; done
mkfs.ext4 -q -F /dev/sda2
"""

# Arguments: own key, victim's key or -, mistake. Prints the steps with their times.
TAKE = r"""
set -e
key=$1 victim=$2 mistake=$3
# Not /dev/sda: whenever that is closed after writing, udev reads the partitions anew, and mount does not find them.
dev=/dev/$(ls /sys/block/sda/device/scsi_generic)
now() { date +%s%3N; }
step() { echo "STEP $1 $start $(now)"; start=$(now); }
pr() { sg_persist --no-inquiry --out "$@" $dev >/dev/null; }
start=$(now)
pr --register-ignore --param-sark=$key || pr --register-ignore --param-sark=$key
[ $victim = - ] || [ $mistake = no-preempt ] ||
  pr --preempt-abort --param-rk=$key --param-sark=$victim --prout-type=5
[ $mistake = no-preempt ] || pr --reserve --param-rk=$key --prout-type=5
[ $mistake != no-reserve ] || pr --release --param-rk=$key --prout-type=5
step fence
mkdir -p /srv/v1 && mount -t ext4 /dev/sda2 /srv/v1
step mount
# no delegations: through one another client gets the lock (docs/internals/nfs.md)
echo 0 > /proc/sys/fs/leases-enable
mkdir -p /srv/v1/export /srv/v1/.ha /run/rpc_pipefs /run/hactl/nfs/v1/nfsd
mount -t rpc_pipefs rpc_pipefs /run/rpc_pipefs
mount -t nfsd nfsd /run/hactl/nfs/v1/nfsd
mount -t nfsd nfsd /proc/fs/nfsd
nfsdcld -s /srv/v1/.ha -p /run/rpc_pipefs
until ls -l /proc/$(pidof nfsdcld)/fd 2>/dev/null | grep -q inotify; do sleep 0.05; done
exportfs -o rw,sync,no_root_squash,no_subtree_check,fsid=0 10.77.1.0/24:/srv/v1/export
rpc.mountd -N 2 -N 3
cd /proc/fs/nfsd
echo "-3 +4 +4.1 +4.2" > versions
echo 10 > nfsv4leasetime
echo 10 > nfsv4gracetime
unshare -u sh -c 'hostname toy-v1; rpc.nfsd -N 3 8'
step export
ip addr add 10.77.1.50/24 dev lan
python3 - <<'P'
import socket, struct
mac = bytes.fromhex(open("/sys/class/net/lan/address").read().strip().replace(":", ""))
ip = socket.inet_aton("10.77.1.50")
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
packets.bind(("lan", 0x0806))
for op in (1, 2):
    head = b"\xff" * 6 + mac + b"\x08\x06" + struct.pack("!HHBBH", 1, 0x800, 6, 4, op)
    packets.send(head + mac + ip + b"\xff" * 6 + ip)
P
step address
"""


def key(node: int, epoch: int) -> str:
    return f"0x{0xABCDE << 44 | node << 32 | epoch:016x}"


class Toy(LabStage):
    """Real hosts; the cluster is this class. `mistake`: what its next takeover does wrong."""

    mistake = "none"

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self._server, self._epoch = 1, 1
        self._recoveries: list[dict[str, Any]] = []
        self._taking: threading.Thread | None = None

    def heal(self, log: LogFunction) -> None:
        """Start again with an empty file system: after some mistakes the old one is not to be trusted."""
        hosts = self._lab.hosts
        for name in ("n1", "n2", "c1"):
            hosts[name].power.off()
        self._lab.up(log)
        clear = f"sg_persist --no-inquiry --out --register-ignore --param-sark={key(1, 1)} /dev/sda; "
        clear += f"sg_persist --no-inquiry --out --clear --param-rk={key(1, 1)} /dev/sda"
        hosts["n1"].sh(f"until [ -b /dev/sda ]; do sleep 0.2; done; {clear}; {clear}")
        hosts["n1"].sh(FORMAT)
        hosts["n2"].sh("until blockdev --rereadpt /dev/sda; do sleep 0.2; done; udevadm settle; [ -b /dev/sda2 ]")
        self._server, self._epoch, self._recoveries = 1, 1, []
        self._take(1, "-", "none")
        hosts["c1"].sh("mkdir -p /mnt/v1 && mount -t nfs4 -o vers=4.2 10.77.1.50:/ /mnt/v1")

    def _take(self, node: int, victim: str, mistake: str) -> None:
        printed = self._lab.hosts[f"n{node}"].sh(TAKE, key(node, self._epoch), victim, mistake)
        steps = [line.split()[1:] for line in printed.splitlines() if line.startswith("STEP")]
        self._recoveries.append(
            {
                "volume": "v1",
                "from": "n1",
                "to": f"n{node}",
                "epoch": self._epoch,
                "cause": "a toy",
                "verdict": "serving",
                "steps": [
                    {"name": name, "node": f"n{node}", "start_unix_ms": int(start), "end_unix_ms": int(end)}
                    for name, start, end in steps
                ],
            }
        )

    def _take_over(self) -> None:
        victim, self._epoch, self._server = key(1, self._epoch), self._epoch + 1, 2
        self._take(2, victim, self.mistake)

    def fault(self, kind: str, host: str) -> None:
        old_server = self._lab.hosts[host]
        if kind == "heal" and host == f"n{3 - self._server}":
            # From here on the toy is right again: what went on serving meanwhile stops.
            old_server.sh("ip addr del 10.77.1.50/24 dev lan; true")
        if kind == "resume":
            # The toy's address does not expire by itself: it is taken from the old server before it can use it.
            super().fault("cut", host)
            super().fault("resume", host)
            old_server.sh("ip addr del 10.77.1.50/24 dev lan; pkill rpc.mountd; true")
            super().fault("heal", host)
            return
        super().fault(kind, host)
        if kind in ("pause", "cut-from-nodes"):
            self._taking = threading.Thread(target=self._take_over)
            self._taking.start()

    def exec(self, host: str, argv: list[str], *, timeout_s: float = 30.0) -> Completed:
        words = " ".join(argv)
        if words == "hactl status --json":
            other = 3 - self._server
            volume = {"name": "v1", "state": "serving", "server": f"n{self._server}", "next": f"n{other}"}
            nodes = [{"name": name, "ready": True} for name in ("n1", "n2")]
            return _printed({"leader": "n2", "nodes": nodes, "volumes": [volume]})
        if words == "hactl timing --json":
            return _printed([])
        if words == "hactl history --json":
            return _printed(self._recoveries)
        return super().exec(host, argv, timeout_s=timeout_s)


def _printed(table: object) -> Completed:
    return Completed(status=0, stdout=json.dumps(table).encode(), stderr=b"")


@pytest.fixture(scope="module")
def toy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Toy]:
    path = tmp_path_factory.mktemp("lab") / "toy.toml"
    path.write_text(TOPOLOGY)
    with fresh_lab("toydrill", str(path)) as lab:
        yield Toy(lab)


def play(toy: Toy, mistake: str, name: str = "pause-primary", deadline_s: float = 45.0) -> tuple[Judgement, str]:
    """The judgement, and its reasons as text. `deadline_s`: of all that the drill expects."""
    drill, toy.mistake = load_drill(name), mistake
    steps = [replace(step, deadline_s=deadline_s) if isinstance(step, ExpectStep) else step for step in drill.step]
    for _ in range(TRIES):
        played = play_once(replace(drill, step=tuple(steps)), 1, toy, print)
        if played.judgement.verdict is not RunVerdict.UNKNOWN:
            break
    assert played.history is not None, played.judgement.reasons
    reasons = "\n".join(reason.what for reason in played.judgement.reasons)
    print(reasons)
    return played.judgement, reasons


def test_a_takeover_without_preempt_is_found_invalid(toy: Toy) -> None:
    # The disk never gets another holder.
    judgement, reasons = play(toy, "no-preempt", deadline_s=8.0)
    assert judgement.verdict is RunVerdict.INVALID
    assert "the lab" not in reasons


def test_late_writes_to_a_released_disk_are_found(toy: Toy) -> None:
    judgement, reasons = play(toy, "no-reserve")
    assert judgement.verdict is RunVerdict.INVALID
    assert judgement.late_writes > 0, reasons


def test_an_old_server_that_continues_to_serve_is_found(toy: Toy) -> None:
    """The toy's address never ends by itself: cut off from the other node, the old server answers from its cache."""
    judgement, reasons = play(toy, "continues", "stale-read")
    assert judgement.verdict is RunVerdict.INVALID
    assert judgement.stale_reads > 0, reasons
    assert "two kernels had the served address" in reasons


def test_a_correct_takeover_is_valid(toy: Toy) -> None:
    judgement, reasons = play(toy, "none")
    assert judgement.verdict is RunVerdict.VALID, reasons
    assert str(judgement.lock) == "kept" and judgement.lost == 0 and judgement.late_writes == 0
    assert judgement.refused_writes > 0 and judgement.holders_max == 1
