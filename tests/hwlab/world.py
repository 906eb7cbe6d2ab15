"""A stage for drills. Its hosts are folders, its cluster a few lines of Python that take over, or fail to, as asked."""

import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from hwlab.errors import LabLost
from hwlab.machines.protocols import Share
from hwlab.machines.ssh import Completed
from hwlab.scripts.seen_disk import lio_wwid

NEXUS = {1: "iqn.2026-11.org.hactl:n1,i,0x1", 2: "iqn.2026-11.org.hactl:n2,i,0x2"}
TYPE = "SPC-3 Reservation Type: Write Exclusive Access, Registrants Only\n"
STALL_S = 0.7
PYTHON = (sys.executable, "-S")
"""The scripts need only the standard library."""


def key(node: int, epoch: int) -> str:
    return f"0x{0xABCDE << 44 | node << 32 | epoch:016x}"


class World:
    """One disk, two nodes, one client, all in a folder. `flaw` names what this cluster does wrong."""

    driver = "folders"
    transport = "none"
    target = "san1"
    client = "c1"

    def __init__(self, folder: Path, flaw: str = "") -> None:
        self.folder = folder
        self.flaw = flaw
        self.nodes = {1: "n1", 2: "n2"}
        self.server, self.epoch = 1, 4
        self.recoveries: list[dict[str, object]] = []
        self.healed = 0
        self.asked = 0
        self.faults: list[str] = []
        self.target_watches: list[subprocess.Popen[bytes]] = []
        self.disk = folder / "disk"
        self.disk.write_bytes(b"\0" * (4 << 20))
        self.fence_file = folder / "fenced"
        self.pr = folder / "core" / "iblock_0" / "lun0" / "pr"
        self.pr.mkdir(parents=True, exist_ok=True)
        (self.pr.parent / "udev_path").write_text(f"{self.disk}\n")
        (self.pr.parent / "wwn").mkdir(exist_ok=True)
        (self.pr.parent / "wwn" / "vpd_unit_serial").write_text("T10 VPD Unit Serial Number: 5fa1c0de\n")
        (folder / "mnt").mkdir(exist_ok=True)
        (folder / "server").write_text("1")
        self.share = Share(
            volume="v1",
            mount_point=str(folder / "mnt"),
            source="10.77.1.50:/",
            options="vers=4.2",
            node_mount="/srv/v1",
            client_link="lan",
            contender_address="10.77.1.22/24",
            reader_address="10.77.1.23/24",
            luns=(lio_wwid("5fa1c0de"),),
        )
        self._show([1])

    def _show(self, registered: list[int]) -> None:
        lines = "".join(f"iSCSI Node: {NEXUS[n]} Key: {key(n, self.epoch)} PRgen: 0x1\n" for n in registered)
        (self.pr / "res_pr_registered_i_pts").write_text("SPC-3 PR Registrations:\n" + lines)
        (self.pr / "res_holder").write_text(f"SPC-3 Reservation: iSCSI Initiator: {NEXUS[self.server]}\n")
        (self.pr / "res_pr_generation").write_text(f"0x{self.epoch:08x}\n")
        (self.pr / "res_pr_type").write_text(TYPE)

    # ---- what the engine uses ----

    def exec(self, host: str, argv: list[str], *, timeout_s: float = 30) -> Completed:
        if host == "c1" and self.flaw == "client lost" and argv[0] == "cat":
            raise LabLost("c1 does not answer")
        words = " ".join(argv)
        if words == "hactl status --json":
            return self._answer(self._status())
        if words.startswith("hactl status"):
            return Completed(status=5, stdout=words.encode(), stderr=b"")
        if words == "hactl timing --json":
            return self._answer([{"phase": "detect", "best_ms": 0, "worst_ms": 5000, "because": "a toy"}])
        if words == "hactl history --json":
            self.asked += 1
            if self.flaw == "recorded by its server" and host != f"n{self.server}":
                return self._answer([])
            return self._answer([] if self.flaw == "recorded late" and self.asked < 3 else self.recoveries)
        if "nfsd/clients" in words:
            shown = ["10.77.1.21:900", "10.77.1.22:901"]
            return self._printed("".join(f'clientid: 0x{n}\naddress: "{a}"\n' for n, a in enumerate(shown)))
        if words == "systemctl is-active --quiet hwlab-target.service":
            return Completed(status=0 if self.flaw != "target stays down" else 3, stdout=b"", stderr=b"")
        if words == "dmesg":
            return self._printed((self.folder / "kmsg").read_text())
        if "/dev/kmsg" in words:
            (self.folder / "kmsg").write_text(words)
            return self._printed("")
        done = subprocess.run(argv, capture_output=True, timeout=timeout_s)
        return Completed(status=done.returncode, stdout=done.stdout, stderr=done.stderr)

    def stream(self, host: str, argv: list[str]) -> "subprocess.Popen[bytes]":
        watches_target = '"numbers"' in argv[-1]
        if watches_target:
            argv = [*argv[:-1], json.dumps({**json.loads(argv[-1]), "core": str(self.folder / "core")})]
        pipe = subprocess.PIPE
        started = subprocess.Popen([*PYTHON, *argv[1:]], stdin=pipe, stdout=pipe, stderr=pipe)
        if watches_target:
            self.target_watches.append(started)
        if "-writer.log" in argv[-1]:
            self.writer = started
        return started

    def console(self, host: str) -> str:
        old = "[  149.1] BUG: of an earlier run\n"
        if host == self.target and self.flaw == "target crashes" and self.server != 1:
            return old + "[  949.139332] BUG: kernel NULL pointer dereference, address: 0000000000000000\r\n"
        return old

    def fault(self, kind: str, host: str) -> None:
        self.faults.append(f"{kind} {host}")
        if (kind, host) == ("kill", self.target):
            self.target_watches[-1].kill()
        if kind in ("cut-from-nodes", "heal"):
            (self.folder / "server").write_text("" if kind == "cut-from-nodes" else str(self.server))
        if kind == "pause" and self.flaw != "no takeover":
            # The client waits for the takeover: no other gap in its writes may be longer, however busy this machine is.
            self.writer.send_signal(signal.SIGSTOP)
            threading.Thread(target=self._take_over).start()

    def heal(self, say: Callable[[str], None]) -> None:
        self.healed += 1
        self.server, self.epoch = 1, self.epoch + 1
        self.fence_file.unlink(missing_ok=True)
        self._show([1])
        (self.folder / "server").write_text("1")

    # ---- the cluster ----

    def _take_over(self) -> None:
        self.server, self.epoch = 2, self.epoch + 1
        start_ms = time.time() * 1000
        if self.flaw not in ("no preempt", "leaky fence"):
            self.fence_file.touch()
        self._show([1, 2] if self.flaw == "no preempt" else [2])
        (self.folder / "server").write_text("1 2" if self.flaw == "gate left open" else "2")
        end_ms = time.time() * 1000
        off_ms = 5000 if self.flaw == "wrong times" else 0
        steps = [
            {"name": name, "node": "n2", "start_unix_ms": start_ms - off_ms, "end_unix_ms": end_ms - off_ms}
            for name in ("decide", "fence", "mount", "address")
        ]
        ended = {"cause": "n1 overdue", "verdict": "serving", "steps": steps}
        self.recoveries.append({"volume": "v1", "from": "n1", "to": "n2", "epoch": self.epoch, **ended})
        threading.Timer(STALL_S, self.writer.send_signal, [signal.SIGCONT]).start()

    def _status(self) -> dict[str, object]:
        other = 3 - self.server
        names = [{"name": name, "ready": self.flaw != "not ready"} for name in ("n1", "n2")]
        mine = {"name": "v1", "state": "serving", "server": f"n{self.server}", "next": f"n{other}"}
        return {"leader": "n1", "nodes": names, "volumes": [mine]}

    def _answer(self, table: object) -> Completed:
        return self._printed(json.dumps(table))

    def _printed(self, text: str) -> Completed:
        return Completed(status=0, stdout=text.encode(), stderr=b"")
