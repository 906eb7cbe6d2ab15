"""The faults and orders of a seed, drawn before the run begins. Each can be left out.

A fault strikes a role ("server", "leader") or a node by its number. Many wait for a takeover or a planned move, and
strike in the middle of it.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass

STORM_MS = 4500.0
CALM_MS = 3500.0
"""Before the first storm, so that a node serves."""
OUTAGE_MS = (10_500, 14_000)
"""The range of a long outage, which exceeds the NFS lease."""


@dataclass(frozen=True, slots=True)
class Fault:
    """From `at` on for `lasts` milliseconds; `math.inf` is without end. `draw` seeds its choices when it strikes.

    `moment`: "" is at once, "takeover" when a node is about to acquire a disk, "leave" when one begins to release a
    volume. `who` may then be "mover": that node."""

    at: float
    kind: str
    who: str
    lasts: float
    draw: int
    moment: str = ""

    def __str__(self) -> str:
        lasts = "without end" if math.isinf(self.lasts) else f"for {self.lasts:.0f} ms"
        when = f" in the next {self.moment}" if self.moment else ""
        return f"{self.at:.0f} {self.kind} {self.who} {lasts}{when}"


FAULTS = {
    "freeze": 4,
    "crash": 4,
    "pause-nodewatch": 3,
    "kill-nodewatch": 4,
    "stop-nodewatch": 1,
    "pause-hactld": 2,
    "starve-hactld": 1,
    "starve-hactlds": 1,
    "kill-hactld": 4,
    "lose-hactld": 2,
    "mute": 2,
    "deaf": 2,
    "isolate": 3,
    "cut-pair": 3,
    "cut-link": 2,
    "split": 2,
    "loss": 3,
    "slow": 3,
    "cut-disk": 4,
    "flaky-disk": 3,
    "flaky-disks": 2,
    "blind-takeover": 4,
    "interrupted-takeover": 4,
    "power-off-target": 2,
    "pause-array": 3,
    "log-in-anew": 1,
    "slow-files": 2,
    "slow-host": 2,
    "slow-failover": 2,
    "silent-storage": 4,
    "refuse-state": 3,
    "reinstall": 2,
    "pause-vm": 3,
    "foreign-disk": 3,
    "same-name": 2,
    "late-commands": 3,
    "client-network-down": 3,
    "client-switch-down": 2,
    "wrong-vlan": 3,
    "stop-nfsd": 2,
    "delete-link": 2,
    "remove-address": 2,
    "kill-recorder": 2,
    "freeze-file-system": 2,
    "overload": 2,
    "hang-thread": 2,
    "damage": 2,
    "unmount": 1,
    "break-python": 2,
    "full-pool": 2,
    "cut-lun": 4,
    "restart-hactlds": 1,
    "failing-agents": 1,
    "lose-lock-owner": 1,
}
ORDERS = {
    "move": 4,
    "maintenance": 3,
    "timed-maintenance": 2,
    "drain": 3,
    "shut-down": 1,
    "fence": 3,
    "fence-power": 2,
    "confirm-off": 2,
    "stop": 3,
    "start": 1,
    "reconfigure": 1,
}
LONG_OUTAGES = ("lose-hactld", "pause-hactld", "freeze", "lose-nodewatch", "isolate", "client-network-down")
"""In maintenance mode, these leave the volume on its primary."""
COMMON_OUTAGES = ("lose-hactlds", "cut-heartbeats", "pause-storage", "client-switch-down")
"""These do so in any mode."""
KINDS = {**FAULTS, **ORDERS, **{kind: 0 for kind in (*LONG_OUTAGES, *COMMON_OUTAGES) if kind not in FAULTS}}
PLOTS = ("two-lost", "outage", "one-volume")
"""The openings that a schedule may have before its storms."""
LASTING = frozenset({"silent-storage", "refuse-state", "foreign-disk", "cut-lun", "wrong-vlan"})
"""Faults that may be without end. An order without end stays until all faults are repaired."""

ROLES = ("server", "server", "server", "leader", "any", "any")
MOVERS = ("mover", "mover", "leader", "any")
TRIGGERS = {"takeover": ("crash", "freeze", "move"), "leave": ("move", "move", "drain")}
"""Faults that bring about the moment for which others wait."""
RESTARTS = ("kill-hactld", "kill-hactld", "kill-nodewatch", "crash", "restart-hactlds")
"""One of these often strikes the leader soon after an order."""


class Draw:
    def __init__(self, seed: int, nodes: int, often: str, administrator: bool) -> None:
        self.dice = random.Random(f"faults {seed}")
        self.faults: list[Fault] = []
        self._nodes = nodes
        self._administrator = administrator
        self._weights = {**FAULTS, **(ORDERS if administrator else {})}
        if often:
            self._weights[often] = sum(weight for kind, weight in self._weights.items() if kind != often)

    def add(self, at: float, kind: str, roles: tuple[str, ...] = ROLES, moment: str = "", lasts: float = 0) -> None:
        dice = self.dice
        role = dice.choice(roles)
        who = f"n{dice.randint(1, self._nodes)}" if role == "any" else role
        if not lasts:
            lasts = dice.choice((100, 400, 1000, 2000, 4000, 6000)) * dice.uniform(0.5, 1.5)
            if dice.random() < (0.25 if kind in LASTING else 0.4 if kind in ORDERS else 0):
                lasts = math.inf
        self.faults.append(Fault(at, kind, who, lasts, dice.getrandbits(32), moment))

    def storm(self, begin: float) -> None:
        dice = self.dice
        moment = dice.choice(("", "takeover", "takeover", "leave"))
        if moment:
            triggers = [kind for kind in TRIGGERS[moment] if kind in self._weights]
            if triggers:
                self.add(begin + dice.uniform(0, 1000), dice.choice(triggers), ("server",))
        for _ in range(dice.choice((1, 2, 2, 3)) if moment else dice.choice((1, 2, 2, 3, 4))):
            kind = dice.choices(list(self._weights), list(self._weights.values()))[0]
            roles, waits_for = (MOVERS, moment) if moment and dice.random() < 0.7 else (ROLES, "")
            self.add(begin + dice.uniform(0, 2000), kind, roles, waits_for)
        if self._administrator and dice.random() < 0.5:
            at = begin + dice.uniform(-1000, 3000)
            self.add(at, dice.choices(list(ORDERS), list(ORDERS.values()))[0])
            if dice.random() < 0.7:
                delay_ms = dice.uniform(0, dice.choice((30, 2000, 2000)))
                self.add(at + delay_ms, dice.choice(RESTARTS), ("leader",))

    def opening(self, volumes: int, plot: str) -> int:
        """Draws what only a calm cluster can show, and returns the number of storms that it replaces."""
        dice, at = self.dice, CALM_MS + self.dice.uniform(1000, 1500)
        plot = plot or dice.choices(("", *PLOTS), (5, 1.5, 1.5, 3 if volumes > 1 else 0))[0]
        maintenance = plot == "two-lost" or (plot != "" and dice.random() < 0.6)
        if maintenance:
            self.add(CALM_MS - 1000, "maintenance", lasts=math.inf)
        if plot == "two-lost":
            self.add(at, dice.choice(("isolate", "crash", "freeze")), ("any",), lasts=dice.uniform(3000, 6000))
            kind = dice.choice(("pause-hactld", "pause-hactld", "crash", "isolate"))
            self.add(at + dice.uniform(0, 1500), kind, ("server",), lasts=dice.uniform(2500, 5000))
            return 1
        if plot == "outage":
            kind = dice.choice(LONG_OUTAGES if maintenance else COMMON_OUTAGES)
            lasts = dice.uniform(*OUTAGE_MS) / (2 if kind.startswith("client-") else 1)
            self.add(at, kind, ("server",), lasts=lasts)
            return 3
        if plot == "one-volume":
            kind = dice.choice(("cut-lun", "cut-lun", "cut-lun", "damage", "freeze-file-system", "stop-nfsd"))
            self.add(at, kind, ("server",), lasts=dice.uniform(6000, 9000) / (1 if kind == "cut-lun" else 2))
            return 2
        return 0


def draw_faults(
    seed: int, nodes: int, storms: int, often: str = "", *, volumes: int = 1, administrator: bool = False
) -> tuple[list[Fault], float]:
    """Returns the schedule of a seed, and when it ends. Every second fault of a storm is of the kind `often`,
    which may instead name an opening."""
    plot, kind = (often, "") if often in PLOTS else ("", often)
    draw = Draw(seed, nodes, kind, administrator)
    first = draw.opening(volumes, plot) if administrator and not kind else 0
    for number in range(first, storms):
        draw.storm(CALM_MS + number * STORM_MS)
    return sorted(draw.faults, key=lambda fault: fault.at), CALM_MS + max(first, storms) * STORM_MS + 2000
