"""Every accident has a way out: `python -m tests.sim.recovery SEEDS`.

Hosts fail and are restored from backups, disks are destroyed, and commands change the mirror meanwhile. One leg always
stays readable. An administrator then runs only the commands in the shipped status. The volume must end up served and
mirrored, with no other disk shared, and with every acknowledged write unless a host was restored or a loss announced.
"""

import copy
import re
from contextlib import suppress
from functools import partial
from unittest.mock import patch

from fencing import _lost_luns
from fencing.errors import FencingError
from fencing.mirror import members
from fencing.testing.fake import fake_lun
from hactl.errors import HaError
from hactl.local_disks.commands.local import disk_of
from hactl.volume.offline.rules import refuse_servable
from hactl.volume.storage.mirror import leg_choice
from tests.hactl.cluster.test_copies import status

from . import disk_orders
from .mirror_model.cluster import simulated
from .parallel import print_counts

EVENTS, ROUNDS = 8, 400


class World(disk_orders.World):
    def __init__(self, seed):
        super().__init__(seed)
        self.backups, self.story = [], []

    def pass_time(self, seconds):
        for _ in range(round(seconds * 2)):
            self.work()

    def note(self, what, detail=""):
        self.counts[what] += 1
        self.story.append(f"{self.now_s:.0f} s: {what} {detail}")

    def _replace(self, node, old):
        """Only orders change the disks here."""

    def misfortune(self):
        self.backups.append((self.now_s, {wwid: self.snapshot(wwid) for wwid in self.shared() - self.absent}))
        faults = [self.strike, self.strike, self.sicken, self.command, self.command, self.destroy, self.restore]
        self.random.choice([*faults, self.random.choice((self.tamper, self.meet_a_copy))] if self.owner() else faults)()
        self.pass_time(self.random.choice((0.5, 1, 2, 3, 6, 12)))

    def snapshot(self, wwid):
        return copy.deepcopy(self.arrays[wwid])

    def command(self):
        label = self.primary()[1] or self.first
        wwid, kind = (
            self.random.choice(label.wwids),
            self.random.choice(("replace-lun",) * 3 + ("cancel", "remove-leg")),
        )
        with suppress(HaError):
            if len(label.wwids) == 1:
                self.order(self._other_server(wwid), "n3")
            elif kind == "cancel":
                self.cancel()
            else:
                self.order(*[self.hosts[wwid].nexus.decode()] * (kind == "replace-lun"), leaves=wwid)
            self.note("add-leg" if len(label.wwids) == 1 else kind, wwid[-2:])

    def _other_server(self, wwid):
        return "n2" if self.hosts[wwid] is self.named["n1"] else "n1"

    def _has_a_leg(self, arrays, absent):
        """A leg that the administrator has given up does not count."""
        found = {wwid: array.label for wwid, array in arrays.items() if wwid not in absent and array.label}
        given_up = {wwid for label in found.values() for wwid in (*label.leaving, *label.loose)}
        given_up |= {order.edit.leaves for order in disk_orders.pending_orders(self.directives).values()}
        return bool(set(leg_choice.readable_legs(found)) - given_up)

    def destroy(self):
        present = sorted(self.shared() - self.absent)
        lost = set(self.random.choices(present, k=2))
        if self._has_a_leg(self.arrays, self.absent | lost):
            self.absent |= lost
            self.note("destroy", sorted(wwid[-2:] for wwid in lost))

    def restore(self):
        """Each of some hosts returns to a moment of its own, and loses the disks that it got later."""
        arrays, absent, hosts = (
            {wwid: self.snapshot(wwid) for wwid in self.arrays},
            set(self.absent),
            self.random.sample(self.everybody, self.random.randint(1, 3)),
        )
        times = {}
        for host in hosts:
            at_s, backup = self.random.choice(self.backups)
            for wwid in sorted(wwid for wwid in self.shared() if self.hosts[wwid] is host):
                absent.add(wwid)
                if wwid in backup and backup[wwid].label:
                    absent.remove(wwid)
                    arrays[wwid], times[wwid] = copy.deepcopy(backup[wwid]), at_s
        if self._has_a_leg(arrays, absent):
            self.stop()
            self.arrays, self.absent = arrays, absent
            for host in hosts:
                host.floor = 0
                self.switch_off(host)
            for wwid, at_s in times.items():
                arrays[wwid].restored = at_s, arrays[wwid].label
            self._accept_loss()
            self.note("restore", [host.nexus.decode() for host in hosts])

    def _accept_loss(self):
        self.checker.forgive()
        self.checker.culprit = None

    def follow_the_status(self):
        self._end_faults()
        self.off_until_s, self.writing = dict.fromkeys(self.everybody, 0), False
        for _ in range(ROUNDS):
            self.avoid_lost_blocks()
            self.pass_time(4)
            volume, label = status(self.facts()), self.primary()[1]
            is_mirrored = label and members.is_whole(label) and self.is_settled()
            if is_mirrored and not (volume.problems or volume.change) and set(label.wwids) == self.shared():
                return label
            commands = re.findall(r"`hactl (?:volume|disk) (.*?)`", " ".join(volume.problems))
            if commands:
                self._obey(volume, *self.random.choice(commands).split())
        raise AssertionError(f"no way out: {volume.state}, {volume.change}, {volume.problems}")

    def _obey(self, volume, verb, *words):
        try:
            match verb, *words:
                case "recover", "v1":
                    self._recover_volume(volume)
                case "add-leg", "v1", "NODE:DEVICE", "--witness", "NODE":
                    self.order(self._other_server(min(volume.hosts)), "n3")
                case "replace-lun", "v1", old, _:
                    self.order(self.hosts[wwid := disk_of(old, volume)].nexus.decode(), leaves=wwid)
                case "retry-leg", "v1", leg, *options:
                    self.start(
                        self.owner(), self.owner().daemon, partial(self._retry, disk_of(leg, volume), bool(options))
                    )
                case "zero-unreadable", "v1":
                    self.checker.given_up.update(offsets := [block.offset for block in volume.unreadable])
                    self.owner().keeper.rescue.give_up(offsets)
                case "move", "v1":
                    self.stop()
                    self.take(self.named[volume.change.next[0]])
                case "cancel-change", "v1":
                    self.cancel()
                case _:
                    raise AssertionError(f"unknown command: {verb} {words}")
        except (HaError, FencingError) as error:
            self.note("refused", f"{verb}: {error}")
        else:
            self.note(f"suggested {verb}", " ".join(word[-9:] for word in words))

    def _retry(self, wwid, overwrite):
        with suppress(FencingError):
            if owner := self.owner():
                owner.keeper.retry(wwid, overwrite=overwrite)

    def _recover_volume(self, volume):
        refuse_servable(volume)
        found = self.seen(node := self.servers[0])
        assert leg_choice.readable_legs(found), "the recovery finds no leg"
        leg = leg_choice.newest_leg(found) or self.random.choice(leg_choice.readable_legs(found))
        self.stop()
        self._accept_loss()
        with patch.multiple(
            _lost_luns,
            open_lun=lambda wwid: fake_lun(self.arrays[wwid].unit, node.nexus),
            room_bytes=lambda wwid: 1,
            extend_data=lambda *_: None,
        ):
            intent = partial(setattr, node, "floor")
            _lost_luns.force_leg(leg, found, node.ports.identity, floor=node.floor, intent=intent, settle=lambda: None)
        self.order_the_rest({wwid for label in found.values() for wwid in label.wwids})


def run_seed(seed):
    with simulated(World(seed)) as world:
        return _run(world, seed)


def _run(world, seed):
    try:
        world.pass_time(5)
        for _ in range(EVENTS):
            world.misfortune()
        first, second = (world.arrays[wwid] for wwid in members.legs(world.follow_the_status()))
        assert all(first.chunks[at] == second.chunks[at] for at in world.in_use(first, second)), "the legs differ"
        assert first.has(world.checker.acknowledged), "an acknowledged write is lost"
    except AssertionError as error:
        disks = (f"{wwid[-2:]}: {_described(label)}" for wwid, label in world.labels(world.servers[0]).items())
        shared = f"shared: {sorted(wwid[-2:] for wwid in world.shared())}"
        raise AssertionError("\n".join([f"seed {seed}: {error}", *world.story[:12], *disks, shared])) from error
    return world.counts


def _described(label):
    states = (
        f"{wwid[-2:]} {member.state}{' joins' * (wwid in label.joining)}{' leaves' * (wwid in label.leaving)}"
        for wwid, member in members.of(label).items()
    )
    return f"epoch {label.epoch}, seq {label.seq}: {', '.join(states)}"


if __name__ == "__main__":
    print_counts("recoveries", run_seed)
