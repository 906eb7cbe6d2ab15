"""Driver `ssh`: hosts that exist already, reached over the network and switched by their management controllers.

docs/testing/rack.md is for whoever writes the topology of such a lab. Nothing here writes to a disk:
`hwlab.cluster.setup` starts from the disks that the topology names.
"""

from __future__ import annotations

import contextlib
import json
import secrets
import shlex
import shutil
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from hwlab.errors import CommandFailed, CommandTimeout, LabError, LabLost
from hwlab.machines import lab_record
from hwlab.machines.protocols import Host, Lab, LinkStatus, PowerState
from hwlab.machines.ssh import SshCommand, in_parallel
from hwlab.machines.topology import MGMT, HostRole, HostSpec
from hwlab.paths import PACKAGE_DIR, LogFunction, runtime_dir, state_dir

BOOT_TIMEOUT_S = 600.0
POWER_TIMEOUT_S = 120.0
POLL_S = 0.2

# A host that nothing can pause from outside is frozen by a program on it. That ends by itself after LONGEST_S:
# otherwise a host whose drill was killed would stay frozen.
FREEZE = PACKAGE_DIR / "machines" / "freeze.py"
FREEZE_PORT = 7749
LONGEST_S = 120.0
SILENT_S = 0.5
BACK_S = 60.0


# The WWID of each disk that has a label of hactl (fencing/label.py).
_LABELLED = """for wwid in /sys/block/*/device/wwid /sys/block/*/wwid; do
    disk=${wwid#/sys/block/}
    dd "if=/dev/${disk%%/*}" bs=4096 skip=256 count=1 2>/dev/null | grep -q --text ^HACTL && cat "$wwid"
done; true"""


class SshLab(Lab):
    """Machines that are there already: `up` powers them on, `down` only forgets them."""

    def up(self, log: LogFunction) -> None:
        """See `Lab.up`. LabError if the nodes have volumes on disks that the topology does not name: drills would make
        these fail, too."""
        with lab_record.locked_lab(self.name, log):
            state_dir(self.name).mkdir(parents=True, exist_ok=True)
            for host in self.hosts.values():
                if host.power.state() is PowerState.OFF:
                    log(f"lab {self.name}: power on {host.name}")
                    host.power.on()
            in_parallel(lambda host: host.command.wait_reachable(BOOT_TIMEOUT_S), self.hosts.values())
            in_parallel(self._refuse_other_volumes, self.with_role(HostRole.NODE))
            lab_record.write(self.name, lab_record.Record(topology=self.topology))
        log(f"lab {self.name}: {len(self.hosts)} hosts reachable")

    def _refuse_other_volumes(self, host: Host) -> None:
        named = {lun.wwid for lun in self.topology.luns.values()}
        others = ", ".join(sorted(set(host.sh(_LABELLED).split()) - named))
        if others:
            raise LabError(
                f"{host.name} sees a volume of hactl on {others}, which is not in topology {self.topology.name}: "
                "take it away from the host, or name it in [luns] if drills may destroy what it holds"
            )

    def down(self, log: LogFunction) -> None:
        with lab_record.locked_lab(self.name, log):
            in_parallel(lambda host: host.command.forget(), self.hosts.values())
            shutil.rmtree(state_dir(self.name), ignore_errors=True)
        log(f"lab {self.name}: forgotten; its machines keep running")

    def _host(self, spec: HostSpec) -> Host:
        command = SshCommand(
            spec.name,
            spec.ssh or f"root@{spec.addresses[MGMT]}",
            runtime_dir(self.name) / f"ssh-{spec.name}",
            options=shlex.split(self.topology.ssh_options),
        )
        interfaces = [spec.interfaces.get(network, network) for network in spec.addresses if network != MGMT]
        note = state_dir(self.name) / f"frozen-{spec.name}"
        freezer = Freezer(command, address=spec.addresses[MGMT], interfaces=interfaces, note=note)
        power = CommandPower(spec, self.topology.power, freezer)
        return Host(
            name=spec.name,
            role=spec.role,
            addresses=spec.addresses,
            command=command,
            power=power,
            console=lambda: power.run("console") if "console" in self.topology.power else "",
            links={
                network: InterfaceLink(command, spec.interfaces.get(network, network))
                for network in spec.addresses
                if network != MGMT
            },
            interfaces=spec.interfaces,
            peers=self.topology.peers(spec.name),
            partner=self.topology.partner(spec.name),
        )


class CommandPower:
    """`PowerSwitch` by command templates: `{host}` stands for the host's name, `{bmc}` for what the topology says of
    its management controller. A host without one stays on."""

    def __init__(self, spec: HostSpec, templates: Mapping[str, str], freezer: Freezer) -> None:
        self._spec = spec
        self._templates = templates
        self._freezer = freezer

    def on(self) -> None:
        self.run("on")

    def off(self) -> None:
        """Controllers answer before the power is gone."""
        self.run("off")
        deadline = time.monotonic() + POWER_TIMEOUT_S
        while self._switched() is PowerState.ON:
            if time.monotonic() > deadline:
                raise LabError(f"{self._spec.name} is still on, {POWER_TIMEOUT_S:g} s after it was switched off")
            time.sleep(POLL_S)
        self._freezer.forget()

    def pause(self) -> None:
        if "pause" in self._templates:
            self.run("pause")
        else:
            self._freezer.freeze()

    def resume(self) -> None:
        if "resume" in self._templates:
            self.run("resume")
        else:
            self._freezer.thaw()

    def state(self) -> PowerState:
        return PowerState.PAUSED if self._freezer.frozen() else self._switched()

    def _switched(self) -> PowerState:
        if "state" not in self._templates or ("{bmc}" in self._templates["state"] and not self._spec.bmc):
            return PowerState.UNKNOWN
        printed = self.run("state").lower().split()
        known = (PowerState.PAUSED, PowerState.OFF, PowerState.ON)
        return next((state for state in known if state in printed), PowerState.UNKNOWN)

    def run(self, action: str) -> str:
        """Output of the command for `action`; LabError if the topology has none or it fails."""
        if action not in self._templates:
            raise LabError(f"the topology's [power] has no `{action}`: add a command, or leave this drill out")
        command = self._templates[action]
        if "{bmc}" in command and not self._spec.bmc:
            raise LabError(f"the topology names no `bmc` of {self._spec.name}: it cannot be switched")
        argv = shlex.split(command.replace("{host}", self._spec.name).replace("{bmc}", self._spec.bmc))
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=POWER_TIMEOUT_S)
        if done.returncode != 0:
            raise LabError(f"`{shlex.join(argv)}` failed with status {done.returncode}: {done.stderr.strip()}")
        return done.stdout


class Freezer:
    """Of one host. `interfaces`: those that fall silent; `address`: where it hears the word that ends it.

    `note`: the file that remembers that word, for the process that thaws the host, and so that it is frozen.
    """

    def __init__(self, command: SshCommand, *, address: str, interfaces: Sequence[str], note: Path) -> None:
        self._command = command
        self._address = address
        self._interfaces = interfaces
        self._note = note

    def frozen(self) -> bool:
        return self._note.exists()

    def forget(self) -> None:
        """The host lost its power."""
        self._note.unlink(missing_ok=True)
        self._command.forget()

    def freeze(self) -> None:
        """Returns when the host does not answer any more. LabError if it cannot be frozen."""
        word = secrets.token_hex(8)
        settings = {"word": word, "address": self._address, "port": FREEZE_PORT, "seconds": LONGEST_S}
        settings["interfaces"] = list(self._interfaces)
        self._note.write_text(word)
        try:
            self._command.run(["python3", "-c", FREEZE.read_text(), json.dumps(settings)])
        except LabError:
            self._note.unlink()
            raise
        with contextlib.suppress(CommandTimeout):
            while True:
                self._command.run(["true"], timeout_s=SILENT_S)

    def thaw(self) -> None:
        """Returns when the host answers again, also if it had thawed by itself."""
        word, deadline = self._note.read_bytes() if self.frozen() else b"", time.monotonic() + BACK_S
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sending:
            while time.monotonic() < deadline:
                sending.sendto(word, (self._address, FREEZE_PORT))
                with contextlib.suppress(CommandFailed, CommandTimeout):
                    self._command.run(["true"], timeout_s=1)
                    self._note.unlink(missing_ok=True)
                    return
        raise LabLost(f"the host does not answer, {BACK_S:g} s after it was told to go on")


class InterfaceLink:
    """`Link` of a real host: its interface goes down, which needs a second way in (mgmt)."""

    def __init__(self, command: SshCommand, interface: str) -> None:
        self._command = command
        self._interface = interface

    def cut(self) -> None:
        self._command.run(["ip", "link", "set", self._interface, "down"])

    def heal(self) -> None:
        """See `Link.heal`. Addresses stay on an interface that is down; routes through it do not come back."""
        self._command.run(["ip", "link", "set", self._interface, "up"])

    def state(self) -> LinkStatus:
        shown = self._command.run(["ip", "-o", "link", "show", self._interface]).text
        flags = shown.partition("<")[2].partition(">")[0].split(",")
        return LinkStatus.UP if "UP" in flags else LinkStatus.CUT
