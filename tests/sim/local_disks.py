"""Mirrors on the nodes' own disks: `python -m tests.sim.local_disks SEEDS`.

This is the world of `mirror.py`, in which every LUN belongs to a host and fails with it. Two hosts serve, and the third
has the mirror witness. A server may also drop the other's leg by mistake.
"""

from functools import partial

from . import mirror
from .parallel import print_counts

KINDS = ("kill", "kill", "freeze", "link", "disk", "wrong drop", "blackout", "restart", "take", "move", "replace")


class World(mirror.World):
    FAULTS = 15

    def __init__(self, seed):
        super().__init__(seed)
        self.servers, self.everybody = self.nodes[:2], self.nodes
        self.nodes = self.servers
        self.off_until_s = dict.fromkeys(self.everybody, 0.0)

    def lose(self, host, until_s, *, only_for=None):
        for wwid in (wwid for wwid, owner in self.hosts.items() if owner is host):
            self.down[only_for, wwid] = max(until_s, self.down.get((only_for, wwid), 0))

    def switch_off(self, host):
        host.crash()
        self.off_until_s[host] = self.now_s + self.random.expovariate(1 / 4)
        self.lose(host, self.off_until_s[host])

    def take(self, server):
        if self.off_until_s[server] <= self.now_s:
            server.take()

    def strike(self):
        random, owners = self.random, [node for node in self.servers if node.owns]
        primary, host = random.choice(owners or self.servers), random.choice(self.everybody)
        [backup] = (node for node in self.servers if node is not primary)
        until_s, kind = self.now_s + random.expovariate(1 / 4), random.choice(KINDS) if owners else "take"
        self.counts[kind] += 1
        match kind:
            case "kill":
                self.switch_off(host)
            case "freeze":
                host.frozen_s = until_s
                self.lose(host, until_s)
            case "link":
                self.lose(primary, until_s, only_for=backup)
                self.lose(backup, until_s, only_for=primary)
            case "disk":
                self.lose(host, until_s)
            case "wrong drop":
                self.lose(backup, self.now_s + 0.5, only_for=primary)
            case "blackout":
                for each in self.everybody:
                    self.switch_off(each)
            case "restart":
                primary.restart()
            case "take":
                self.take(backup)
            case "move":
                primary.hand_over(backup)
            case "replace" if len(self.arrays) < 5:
                old = random.choice(list(self.arrays))
                primary.order(partial(self._replace, primary, old))
        if (kind in ("kill", "freeze") and host is primary) or (kind == "link" and random.random() < 0.5):
            self.counts["failovers begun"] += 1
            self.take(backup)


def run_seed(seed):
    return mirror.run_seed(seed, World)


if __name__ == "__main__":
    print_counts("mirrors on local disks", run_seed)
