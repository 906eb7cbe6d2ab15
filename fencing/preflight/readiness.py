"""Tests again and again that this node's reservation commands reach a LUN, without filling the kernel log. Pure.

The SCSI layer logs every reservation conflict, and so does LIO. The commands that must be refused are therefore sent
only in the first test and after a failed one. Otherwise the test is a REGISTER from no key to no key. It changes
nothing, and succeeds only on a nexus that is not registered (SPC-4 5.13.7). Its success thus also shows that no other
node is registered through this nexus.

The last owner of a stopped volume is still registered. Every command that succeeds there would make the target rewrite
its saved reservations or hold the registration, so that node only reads until the registrations change.
"""

from __future__ import annotations

from dataclasses import dataclass

from fencing.acquisition.nexus import refuse_shared
from fencing.errors import PortError, Refused
from fencing.model import Key, Registrant
from fencing.port import Lun
from fencing.preflight.device_check import probe_pr_out


@dataclass(slots=True)
class ReadinessProbe:
    """`key` is this node's scratch key. One thread at a time may use it."""

    lun: Lun
    key: Key
    _passed: bool = False
    _registered_among: tuple[Registrant, ...] | None = None

    def blocker(self) -> str | None:
        """Returns why this node could not fence the LUN. Raises SharedNexus, or PortError if it cannot be read."""
        passed, self._passed = self._passed, False
        state = self.lun.port.read()
        # Linux does not log the conflicts of NVMe, which is where a node knows its nexus.
        if self.lun.nexus or not passed or not self._passes_quietly(state.registrants):
            probe = probe_pr_out(self.lun.port, self.key)
            refuse_shared(self.lun, state, self.key)
            if not probe.ok:
                return f"{self.lun.port.device}: {probe.name}: {probe.detail}"
        self._passed = True
        return None

    def _passes_quietly(self, registrants: tuple[Registrant, ...]) -> bool:
        if registrants == self._registered_among:
            return True
        try:
            self.lun.port.register(0, 0)
        except PortError as error:
            listed = any(Key.parse(each.key).node == self.key.node for each in registrants)
            if listed and isinstance(error, Refused) and error.conflict:
                self._registered_among = registrants
            return False
        return True
