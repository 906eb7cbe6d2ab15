"""Decides whether a node's link reaches the client network, from the answers that it and the other nodes get. Pure.

In each round, a backup node asks for the floating IP, and every node asks one *reference*: a router or a client on that
network, which is not a node. Silence alone proves nothing, because the other host may be switched off. So a node counts
as cut off only while another one is provably better off.

Rules
  N1  Two nodes are in one network if each serves or hears the floating IP, or if one reference answers both from the
      same MAC address. The latter holds where a switch isolates the nodes' ports from each other.
  N2  A node is cut off if a node in another network hears a reference that it asks in vain, while it hears none itself.
      A backup node is also cut off if another backup node hears the floating IP and it does not, unless only it hears a
      reference.
  N3  Only the current reports of working nodes count, and the verdict ends with them. A node that is dead, frozen or
      unreachable therefore blocks no failover.
  N4  The difference must last for several rounds, which is longer than a report can lag behind. A primary waits longer,
      so that backup nodes with the same fault are not ready when it asks for a handover.
  N5  If a backup node and the primary are in different networks and N2 blames neither, that is only reported. So is a
      primary that neither its references nor a backup node can hear.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import cycle, islice

from fs.model import LinkAnswers
from hactl.cluster.messages import ClientLinkReport

ROUND_MS = 1000
ROUND_MS_PER_LINK = 125
"""Rounds are longer in a large cluster, because switches limit the rate of ARP, often to 15 packets a second."""
BACKUP_ROUNDS, PRIMARY_ROUNDS = 4, 6
UNREPORTED_ROUNDS = 2
"""A message that arrives out of order makes a node's reports count as outdated for a second."""
FRAMES_MAX = 4
"""A node with a suspicion sends so many questions in a round, so that packet loss does not confirm it."""
CLIENTS_NAMED = 2
_ADVICE = "check the VLAN and the cable, or run `hactl doctor`"

Others = Mapping[str, ClientLinkReport]


def round_ms(links: int) -> int:
    """`links` is the number of nodes multiplied by the number of volumes."""
    return max(ROUND_MS, links * ROUND_MS_PER_LINK)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientLink:
    """What the rounds of one volume on one node have shown. `serving` is always the node's present role."""

    answers: LinkAnswers | None = None
    reference: str = ""
    """The reference that answered last, in whichever round."""
    silent_rounds: int = 0
    """The number of consecutive rounds without an answer from a reference."""
    worse_rounds: int = 0
    """The same for N2."""
    unreported_rounds: int = 0
    """The same for rounds without a report of any other node. A few of them do not interrupt N4."""
    lonely_rounds: int = 0
    """The same for N5."""
    clients: tuple[str, ...] = ()
    """The possible references that this node knows itself, while none answers."""
    reached_ms: int = 0
    """When the link was last known to work."""

    def after(
        self, answers: LinkAnswers, others: Others, clients: Callable[[], Iterable[str]], *, serving: bool, now_ms: int
    ) -> ClientLink:
        """Returns the state after a round. `clients` is called only if no reference has answered."""
        link = replace(self, answers=answers)
        others, excluded = link._comparable(others), link._no_references(others)
        heard = sorted(address for address, mac in answers.macs.items() if mac and address not in excluded)
        link = replace(
            link,
            reference=self.reference if self.reference in heard or not heard else heard[0],
            silent_rounds=0 if heard else self.silent_rounds + 1,
            clients=() if heard else tuple(client for client in clients() if client not in excluded),
        )
        in_company = any(link._shares_network(other, serving) for other in others.values())
        works = heard or (in_company and not any(other.reference for other in others.values()))
        unreported_rounds = 0 if others else self.unreported_rounds + 1
        kept_rounds = self.worse_rounds if 0 < unreported_rounds <= UNREPORTED_ROUNDS else 0
        return replace(
            link,
            unreported_rounds=unreported_rounds,
            worse_rounds=self.worse_rounds + 1 if link._proof(others, serving) else kept_rounds,
            lonely_rounds=self.lonely_rounds + 1 if link._suspicion(others, serving) else 0,
            reached_ms=now_ms if works or self.answers is None else self.reached_ms,
        )

    def questions(self, floating: str, others: Others, *, serving: bool) -> list[str]:
        """Returns the addresses to ask in the next round, one entry for each frame."""
        others, excluded = self._comparable(others), self._no_references(others)
        primary_first = sorted(others.values(), key=lambda other: not other.serves)
        theirs = [] if self._mac and self._is_near(serving) else [other.reference for other in primary_first]
        known = (self.reference, *self.clients, *(client for other in primary_first for client in other.clients))
        pool = _distinct(known, excluded)
        own = [pool[max(self.silent_rounds - 1, 0) % len(pool)]] if pool else []
        targets = _distinct([*([] if serving else [floating]), *own, *_distinct(theirs, excluded)[:2]], set())
        return list(islice(cycle(targets), FRAMES_MAX)) if self.worse_rounds or self.lonely_rounds else targets

    def fault(self, others: Others, *, serving: bool) -> str | None:
        """Returns why this node counts as cut off."""
        confirmed = self.worse_rounds >= (PRIMARY_ROUNDS if serving else BACKUP_ROUNDS)
        return self._proof(self._comparable(others), serving) if confirmed else None

    def report(self, others: Others, *, serving: bool) -> ClientLinkReport | None:
        if self.answers is None:
            return None
        doubtful = self.lonely_rounds >= BACKUP_ROUNDS and not self.fault(others, serving=serving)
        return ClientLinkReport(
            floating=self.answers.floating,
            host=self.answers.host,
            serves=serving,
            hears_primary=not serving and self._is_near(serving),
            reference=self.reference if self._mac else "",
            reference_mac=self._mac,
            clients=self.clients[:CLIENTS_NAMED] if serving else (),
            doubt=(self._suspicion(self._comparable(others), serving) if doubtful else None) or "",
        )

    @property
    def _macs(self) -> Mapping[str, str]:
        return self.answers.macs if self.answers else {}

    @property
    def _mac(self) -> str:
        """The MAC address from which the reference answered in the last round, or ""."""
        return "" if self.silent_rounds else self._macs.get(self.reference, "")

    def _comparable(self, others: Others) -> Others:
        """While the floating IP is being changed, nodes may test different networks."""
        floating = self.answers.floating if self.answers else None
        return {name: other for name, other in sorted(others.items()) if other.floating == floating}

    def _no_references(self, others: Others) -> set[str]:
        """A node may mount a volume, but it says nothing about the network of the other clients."""
        own = (self.answers.floating, self.answers.host) if self.answers else ()
        return {*own, *(other.host for other in others.values())}

    def _is_near(self, serving: bool) -> bool:
        return serving or bool(self.answers and self._macs.get(self.answers.floating))

    def _shares_network(self, other: ClientLinkReport, serving: bool) -> bool:
        """N1."""
        both_near = self._is_near(serving) and (other.serves or other.hears_primary)
        return both_near or bool(other.reference and self._macs.get(other.reference) == other.reference_mac)

    def _proof(self, others: Others, serving: bool) -> str | None:
        """N2."""
        for name, other in others.items():
            if self.answers is None or self._shares_network(other, serving):
                continue
            if not self._mac and self._macs.get(other.reference) == "":
                missed = other.reference
            elif other.hears_primary and self.answers.floating in self._macs and (other.reference or not self._mac):
                missed = f"the floating IP {other.floating}"
            else:
                continue
            return f"its link on {self.answers.interface} does not reach {missed}, but {name} does; {_ADVICE}"
        return None

    def _suspicion(self, others: Others, serving: bool) -> str | None:
        """N5."""
        if self.answers is None:
            return None
        link = f"its link on {self.answers.interface}"
        apart = [name for name, other in others.items() if not self._shares_network(other, serving)]
        if serving and self.clients and len(apart) == len(others):
            return f"no router, client or node answers {link}, so clients may not reach the volume; {_ADVICE}"
        if not serving and (primary := next((name for name in apart if others[name].serves), None)):
            return f"{link} does not reach the floating IP on {primary}, so one of the two may be cut off; {_ADVICE}"
        return None


def _distinct(addresses: Iterable[str], excluded: set[str]) -> list[str]:
    return [address for address in dict.fromkeys(addresses) if address and address not in excluded]
