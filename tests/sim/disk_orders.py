"""Adds stored orders to the world of `local_disks.py`.

The shipped `next_step` decides, on reports that are made from the labels. This module stands in for what hactld does
with each step. It keeps nothing between two passes but the directives, as if the leader changed every time.
"""

from dataclasses import replace
from types import SimpleNamespace

from fencing.acquisition import set_change
from fencing.errors import FencingError
from fencing.label import MIRROR, age
from fencing.mirror import members
from fencing.mirror.members import BLANK, WITNESS, MirrorMember
from fencing.testing.fake import FakeLogicalUnit, seed_label
from hactl.cluster.members import MemberFacts
from hactl.cluster.messages import OrderReport, Report
from hactl.cluster.placement.disk_orders import storage_directives
from hactl.config.directives import Directive
from hactl.config.local_disks import DISK_SUBJECT, WWID_PREFIX, SharedDisk
from hactl.config.storage_orders import pending_orders, storage_of
from hactl.errors import RequestRefused
from hactl.protocol.changes import LunEdit, LunLayout
from hactl.protocol.luns import ChangeStorage
from hactl.volume.changes.next_step import BeginChange, CloseOrder, EndOrder, MoveForChange, next_step
from hactl.volume.storage.mirror import change_rules
from hactl.volume.storage.mirror.disk import MirroredDisk
from tests.hactl.cluster import examples

from . import local_disks
from .mirror_model.disks import Array

ORDER = storage_of("")
TAKE_AGAIN_S = 6


def wwid_number(number):
    return f"{WWID_PREFIX}{number:020d}"


class World(local_disks.World):
    WWIDS = tuple(map(wwid_number, range(3)))

    def __init__(self, seed):
        super().__init__(seed)
        self.named = {node.nexus.decode(): node for node in self.everybody}
        self.issued_s = {}
        self.directives = {
            DISK_SUBJECT + wwid: SharedDisk(host=host, address=f"192.0.2.{host}", leg=host < 3).stored()
            for host, wwid in enumerate(self.WWIDS, start=1)
        }
        self.plain = None
        """The primary of a volume on one disk, its kernel, and that disk. No client writes to such a volume."""
        self.updating, self.refusal, self.take_again_s = None, ((0, 0), ""), 0

    def shared(self):
        return {wwid for wwid in self.arrays if self.directives.get(DISK_SUBJECT + wwid, Directive()).on}

    def labels(self, node):
        return {wwid: label for wwid, array in self.arrays.items() if node.reaches(wwid) and (label := array.label)}

    def seen(self, node):
        """Returns the labels of the volume's disks, as `gather` finds them."""
        found = self.labels(node)
        return {wwid: own for wwid, own in found.items() if wwid in max(found.values(), key=age).wwids}

    def primary(self):
        """Returns it with its committed label."""
        if self.plain and self.plain[0].kernel is self.plain[1] and self.plain[0].reaches(self.plain[2]):
            return self.plain[0], self.arrays[self.plain[2]].label
        self.plain, owner = None, self.owner()
        # hactld gives a volume up unless a majority of the disks that it has fenced answers.
        fenced = self.labels(owner).keys() & owner.keeper.handle._fenced.keys() if owner else ()
        has_quorum = owner and not members.missing(owner.keeper.handle.label, fenced)
        return (owner, owner.keeper.handle.label) if has_quorum else (None, None)

    def take(self, server):
        self.take_again_s, self.plain = self.now_s + TAKE_AGAIN_S, None
        label = max(self.seen(server).values(), key=age, default=self.first)
        if label.stack == MIRROR:
            super().take(server)
        elif self.off_until_s[server] <= self.now_s:
            self.stop()
            seed_label(self.arrays[label.wwids[0]].unit, replace(label, epoch=label.epoch + 1, seq=label.seq + 1))
            self.plain = server, server.kernel, label.wwids[0]

    def update(self, change, refused=lambda text: None):
        """The primary changes its label."""

        def run():
            try:
                if self.plain:
                    seed_label(
                        self.arrays[leg := self.plain[2]].unit, replace(change(label), seq=label.seq + 1).on(leg)
                    )
                else:
                    node.keeper.update(change)
            except (FencingError, RequestRefused) as error:
                refused(str(error))

        node, label = self.primary()
        if node and not self.is_updating():
            self.updating = self.start(node, node.daemon, run)

    def is_updating(self):
        return self.updating is not None and not self.updating.dead

    def facts(self):
        nodes = {name: self._member(node) for name, node in self.named.items()}
        for subject, issued_s in self.issued_s.items():  # `Directives.count_time` does this in hactld.
            directive, age_ms = self.directives[subject], int((self.now_s - issued_s) * 1000)
            self.directives[subject] = replace(directive, spent_ms=min(age_ms, directive.lasts_ms))
        return examples.ordered(examples.facts(int(self.now_s * 1000), **nodes), self.directives)

    def _member(self, node):
        if max(self.off_until_s[node], node.frozen_s) > self.now_s:
            return examples.gone()
        report = Report(
            boot="b",
            term=3,
            standby=False,
            volumes={"v1": self._volume(node)} if node in self.servers and self.seen(node) else {},
            lost_disks=tuple(wwid for wwid in self.shared() & self.absent if self.hosts[wwid] is node),
            ordered_luns=tuple(filter(node.reaches, self.arrays)),
        )
        return MemberFacts(alive=True, report=report)

    def _volume(self, node):
        (primary, committed), (label, counted) = self.primary(), members.newest(self.seen(node))
        label = committed if node is primary else label
        states = {wwid: str(member.state) for wwid, member in members.of(label).items()}
        luns = int(label.stack != MIRROR)
        known = {"epoch": label.epoch, "seq": label.seq, "members": states, "device": "sd", "luns_next": luns}
        if node is not primary:
            return examples.volume(ready=not members.missing(label, counted), luns=luns, **known)
        needs_move, serial = bool(self.plain) != luns, self.directives.get(ORDER, Directive()).serial
        change = "its disks change" if label.luns_changing or needs_move or len(states) + luns == 1 else ""
        layout = LunLayout(wwids=label.wwids, leaving=label.leaving, change=change, needs_move=needs_move)
        refusal = self.refusal[1] if self.refusal[0] == serial else ""
        is_certain = not self.is_updating() and (self.plain or node.keeper.handle.proposed.wwids == label.wwids)
        return examples.volume(
            "serving",
            luns=int(bool(self.plain)),
            change=change,
            ordered=OrderReport(serial=serial, epoch=label.epoch, layout=layout, refusal=refusal)
            if is_certain
            else None,
            mirror={} if self.plain else MirroredDisk.states(SimpleNamespace(_keeper=node.keeper)),
            legs=None if self.plain else self._legs(node),
            **known,
        )

    def _legs(self, node):
        return MirroredDisk.mirror_report(SimpleNamespace(_keeper=node.keeper, _comparisons=node.comparisons))

    def issue(self, directives):
        for subject, directive in directives.items():
            self.directives[subject] = replace(directive, number=self.directives.get(subject, directive).number + 1)
            self.issued_s[subject] = self.now_s

    def order(self, *hosts, leaves=""):
        """As a command that is killed at once. The second host gets a mirror witness. Raises RequestRefused."""
        new = {wwid_number(len(self.arrays) + place): host for place, host in enumerate(hosts)}
        edit, label = LunEdit(joins=tuple(new)[:1], witness="".join([*new][1:]), leaves=leaves), self.primary()[1]
        if label is None:
            raise RequestRefused("it is not served")
        change_rules.require_possible(label, edit.new, leaves)
        request = ChangeStorage(volume="v1", joins=edit.joins, witness=edit.witness, leaves=leaves, before=label.wwids)
        addresses = dict.fromkeys(new, "192.0.2.9")
        self.issue(storage_directives(replace(request, hosts=new, addresses=addresses), self.facts()))
        for wwid, host in new.items():
            self.arrays[wwid], self.hosts[wwid] = Array(FakeLogicalUnit(name=wwid)), self.named[host]

    def order_the_rest(self, wwids=()):
        self.issue(storage_directives(ChangeStorage(volume="v1", before=tuple(wwids)), self.facts()))

    def cancel(self):
        def cancelled(label):
            after = change_rules.cancelled(label) if len(label.wwids) > 1 else label
            return set_change.announced(after, set(label.wwids) - set(after.wwids))

        self.order_the_rest()
        self.update(cancelled)

    def work(self):
        """One pass of hactld. Returns the step of the pending order."""
        self.run(0.5)
        node, label = self.primary()
        if node is None:
            if self.now_s >= self.take_again_s and not any(server.is_taking for server in self.servers):
                self.take(self.random.choice(self.servers))
            return None
        if label.loose and not self.is_updating():
            self._release(node, min(label.loose))
        facts, order = self.facts(), pending_orders(self.directives).get("")
        if order is None or not facts.volumes():
            return None
        backups = [name for name, report in facts.reports_of("v1").items() if report.ready and not report.holding]
        match step := next_step(order, "v1", facts, backups):
            case BeginChange():
                self._begin(order.edit, self.directives[ORDER].serial)
            case CloseOrder():
                self.issue({ORDER: order.closed(step.failure).stored("")})
            case MoveForChange():
                self.stop()
                self.take(self.named[step.target])
            case EndOrder():
                assert not set(step.withdraw) & set(label.wwids), "a disk of the volume is withdrawn"
                self.issue({DISK_SUBJECT + wwid: Directive() for wwid in step.withdraw})
                self.issue({ORDER: replace(order, after=step.after).stored("")})
                self.absent.update(step.withdraw)
        return step

    def _release(self, node, wwid):
        if node.reaches(wwid):
            self.arrays[wwid].unit.blocks.clear()
        self.update(lambda label: replace(label, loose=tuple(set(label.loose) - {wwid})))

    def _begin(self, edit, serial):
        def plan(label):
            change_rules.require_possible(label, edit.new, edit.leaves)
            witnesses = members.having(label, WITNESS)
            kinds = {wwid: WITNESS if wwid == edit.witness or edit.leaves in witnesses else BLANK for wwid in edit.new}
            leaving = {edit.leaves, *(() if edit.new else witnesses)} - {""}
            return members.planned(label, {wwid: MirrorMember(1, kind) for wwid, kind in kinds.items()}, leaving, 1)

        self.update(plan, lambda text: setattr(self, "refusal", (serial, text)))
