"""The sections of hactl.toml that are hactld's matter: `[fencing]` and `[exercise]`. Pure.

They are read here, for the file has one parser, and node watch must know whether its watchdog is a level of fencing.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

RESERVATION, POWER, WATCHDOG = LEVELS = ("reservation", "power", "watchdog")
_SECRETS = frozenset({"password", "passwd", "snmp_priv_passwd", "token", "secret"})
OURS = ("action", "o", "option")
OPTION = re.compile(r"[a-z][a-z0-9_-]{0,40}")
_NO_POWER = {
    "fence_scsi": "takes reservations, which hactl does itself",
    "fence_mpath": "takes reservations, which hactl does itself",
    "fence_sbd": "writes a message to a disk",
    "fence_kdump": "waits for a message of a crashed kernel",
    "fence_ack_manual": "only asks an operator to confirm",
    "fence_heuristics_ping": "only pings",
    "fence_dummy": "does nothing",
}
"""Agents of the package after whose "off" a node may still run, although they may have no fabric in their metadata."""


class Wrong(Exception):
    """What is wrong in which place; `parse_config` makes a ConfigError of it. `section` as in the file's headings."""

    def __init__(self, section: str, key: str | None, problem: str, action: str, *, index: int = 0) -> None:
        super().__init__(problem)
        self.section, self.index, self.key, self.problem, self.action = section, index, key, problem, action


@dataclass(frozen=True, slots=True, kw_only=True)
class Agent:
    """How one host's power is switched: a program of the fence-agents package, run as it is."""

    node: str
    """Of a client host: its address."""
    agent: str
    options: Mapping[str, str] = field(default_factory=dict)
    secret_file: str = ""
    """Its first line is the value of the option `secret_option`; "" = no secret."""
    secret_option: str = "password"
    timeout_s: int = 60
    """For each run of the agent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fencing:
    """`levels` in the order in which they are tried. `distrust`: volumes whose storage is said not to hold
    reservations. `clients`: agents of hosts that use volumes, whose power is only read."""

    levels: tuple[str, ...] = (RESERVATION,)
    agents: tuple[Agent, ...] = ()
    distrust: tuple[str, ...] = ()
    clients: tuple[Agent, ...] = ()

    def agent(self, node: str) -> Agent | None:
        return next((agent for agent in self.agents if agent.node == node), None)

    @property
    def essence(self) -> tuple[object, ...]:
        """What must be equal on all nodes; () for the default, so that a file without the section keeps its digest."""
        return () if self.levels == (RESERVATION,) and not self.distrust else (self.levels, self.distrust)


def check_fencing(fencing: Fencing, nodes: Collection[str], *, watchdog: bool) -> None:
    """`nodes`: those that may serve. `watchdog`: the file has one. Raises Wrong."""
    for index, agent in enumerate(fencing.agents):
        if agent.node not in nodes:
            action = f"it must be one of {', '.join(sorted(nodes))}"
            raise Wrong("fencing.agent", "node", f"{agent.node!r} is not valid", action, index=index)
        _check_agent(fencing.agents, index, "fencing.agent", key="node", host="node")
    for index in range(len(fencing.clients)):
        _check_agent(fencing.clients, index, "fencing.client", key="address", host="client")
    levels = fencing.levels
    if RESERVATION not in levels:
        problem = '"reservation" is missing, but this level is always required'
        raise Wrong(
            "fencing", "levels", problem, "add it; list volumes whose storage has unreliable reservations in `distrust`"
        )
    without = sorted(set(nodes) - {agent.node for agent in fencing.agents})
    if POWER in levels and without:
        action = 'add a [[fencing.agent]] for each, or remove "power" from levels'
        raise Wrong("fencing", "levels", f'"power" is a level, but {", ".join(without)} has no agent', action)
    if WATCHDOG in levels and not watchdog:
        action = 'add [watchdog] device, or remove "watchdog" from levels'
        raise Wrong("fencing", "levels", '"watchdog" is a level, but there is no [watchdog]', action)
    if fencing.distrust and len(levels) == 1:
        problem = "reservations are the only level, so no node could ever take over " + ", ".join(fencing.distrust)
        raise Wrong("fencing", "distrust", problem, 'add "power" or "watchdog" to levels')


def _check_agent(agents: Sequence[Agent], index: int, section: str, *, key: str, host: str) -> None:
    """`key` names the agent's host in that section, and `host` is what messages call it."""
    agent = agents[index]
    if agent.agent in _NO_POWER:
        problem = f"{agent.agent} {_NO_POWER[agent.agent]}: it does not power the node off"
        raise Wrong(section, "agent", problem, "use an agent that switches power", index=index)
    if agent.node in [each.node for each in agents[:index]]:
        raise Wrong(section, key, f"{agent.node} already has an agent", f"give each {host} one agent", index=index)


def agent_options(section: str, index: int, given: Mapping[str, object]) -> dict[str, str]:
    """As the agent reads them: `name=value` lines. Raises Wrong, which shows no value but the one that is wrong."""
    options = {}
    for name, value in given.items():
        text = str(int(value)) if isinstance(value, bool) else str(value)
        wrong = None
        if not OPTION.fullmatch(name):
            wrong = f"{name!r} is not the name of an option", "see the agent's manual page"
        elif name in OURS:
            wrong = f"{name} is set by hactl", "remove it"
        elif name in _SECRETS:
            wrong = f"{name} must not be stored in this file in plain text", "put it into a secret_file, mode 0600"
        elif not isinstance(value, str | int) or not text.isprintable():
            wrong = f"{name} = {value!r} is not valid", "it must be text on one line, or a number"
        if wrong is not None:
            raise Wrong(section, "options", *wrong, index=index)
        options[name] = text
    return options


DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_TIME = r"([01]?\d|2[0-3]):([0-5]\d)"
_WINDOW = re.compile(rf"([A-Za-z][A-Za-z, -]*) {_TIME} ?- ?{_TIME}", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """Days (0 = Monday) on which it begins, and minutes of the day; `end` before `begin` is on the next day."""

    days: frozenset[int]
    begin: int
    end: int
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Exercise:
    """`read_mb`: of each LUN, through each path, per window; 0 = none. `slow_ms`: a MiB that takes longer is a fault.
    `zone`: in whose time the window is."""

    window: Window
    zone: str = "UTC"
    swap: bool = False
    read_mb: int = 64
    slow_ms: int = 5000


def parse_window(text: str) -> Window:
    """Raises ValueError."""
    found = _WINDOW.fullmatch(text)
    if found is None:
        raise ValueError(text)
    days = [day for words in found[1].split(",") for day in _days(words.strip().title())]
    begin, end = int(found[2]) * 60 + int(found[3]), int(found[4]) * 60 + int(found[5])
    if len(set(days)) < len(days) or begin == end:
        raise ValueError(text)
    return Window(days=frozenset(days), begin=begin, end=end, text=text)


def _days(words: str) -> list[int]:
    """Reads "Daily", one day or a range such as "Fri-Mon". Raises ValueError."""
    first, dash, last = ("Mon-Sun" if words == "Daily" else words).partition("-")
    begin, end = DAYS.index(first), DAYS.index(last if dash else first)
    return [(begin + later) % 7 for later in range((end - begin) % 7 + 1)]
