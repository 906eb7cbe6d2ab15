"""One device as a preflight reaches it: from every node and through every path. Pure.

What the stages of `plan.py` are made of: acts of single nodes (`node_acts.py`), and what all nodes must see after them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from fencing.errors import CONFLICT
from fencing.model import OUR_TYPE, PROBE_EPOCH, Key, show_key
from fencing.preflight.facts import STANDBY, NodeFacts
from fencing.preflight.node_acts import ActReply
from fencing.preflight.promises import Evidence, StoragePromise
from fencing.preflight.scratch_area import BLOCKS, ROUND_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAct:
    """One act for one node; `args` names the path."""

    node: str
    wwid: str
    act: str
    args: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class ActResult:
    """`error` is the device's, or why the node refused the act. `silent`: the node itself did not answer."""

    result: ActReply = field(default_factory=lambda: ActReply())
    error: str = ""
    silent: bool = False


class PreflightNodes(Protocol):
    """The way to the nodes, and to the administrator."""

    def run(self, acts: Sequence[NodeAct], /) -> list[ActResult]:
        """Acts of different nodes run at the same time."""
        ...

    def say(self, text: str, /) -> None: ...

    def sleep(self, seconds: float, /) -> None: ...

    def now_s(self) -> float: ...


@dataclass(frozen=True, slots=True)
class PathOfNode:
    node: str
    path: str

    def __str__(self) -> str:
        return f"{self.node} {self.path}"


class Unprepared(Exception):
    """What a stage needs before it can prove anything did not succeed."""


class SharedDevice:
    """`speeds` (bytes per second by path) and `left` (what could not be undone) are for the report."""

    def __init__(
        self,
        wwid: str,
        facts: Mapping[str, NodeFacts],
        *,
        tag: int,
        numbers: Mapping[str, int],
        cluster: PreflightNodes,
    ) -> None:
        """`tag` is the cluster's, `numbers` those of the nodes."""
        self.wwid = wwid
        self.cluster = cluster
        self.numbers = numbers
        self.evidence = Evidence()
        self.speeds: dict[str, float] = {}
        self.left: list[str] = []
        seen = {node: each.devices[wwid].paths for node, each in facts.items() if wwid in each.devices}
        self.standby = {
            PathOfNode(node, path.name)
            for node, paths in seen.items()
            for path in paths
            if path.state == STANDBY and any(other.state != STANDBY for other in paths)
        }
        """These paths get only reservation commands, and come last."""
        self.paths_of = {
            node: sorted((PathOfNode(node, path.name) for path in paths), key=self.standby.__contains__)
            for node, paths in seen.items()
        }
        self.nodes = list(self.paths_of)
        self.paths = [path for each in self.paths_of.values() for path in each]
        self.aborts = True
        """False once the device has refused PREEMPT AND ABORT."""
        self._tag = tag
        self._round = 0

    # -- acts ---------------------------------------------------------------------------------------------------

    def do_all(self, paths: Sequence[PathOfNode], act: str, **args: str) -> list[ActResult]:
        return self.cluster.run(
            [NodeAct(node=each.node, wwid=self.wwid, act=act, args={"path": each.path, **args}) for each in paths]
        )

    def do(self, path: PathOfNode, act: str, **args: str) -> ActResult:
        """Unprepared if the node does not answer."""
        [done] = self.do_all([path], act, **args)
        return answered(done)

    def read(self, paths: Sequence[PathOfNode]) -> list[ActResult]:
        """The registrations, through each path."""
        return [answered(done) for done in self.do_all(paths, "state")]

    def clear(self) -> None:
        """Nobody is registered afterwards. Scratch keys of an interrupted preflight are removed; a node refuses to
        touch any others."""
        first = self.paths[0]
        [state] = self.read([first])
        if not state.error and not state.result["state"]["registrants"]:
            return
        self.do(first, "register")
        self.do(first, "clear")
        for path in self.paths:
            [state] = self.read([path])
            if not state.error and self.key(path.node) in state.result["state"]["registrants"]:
                self.do(path, "unregister")
        [state] = self.read([first])
        if state.error or state.result["state"]["registrants"]:
            left = state.error or state.result["state"]["text"]
            raise Unprepared(f"the device could not be cleared of earlier registrations: {left}")

    def own(self, node: str) -> None:
        """That node alone is registered, on all its paths, and holds the reservation."""
        self.clear()
        self.register(node)
        done = self.do(self.paths_of[node][0], "reserve")
        if done.error or done.result["state"]["holders"] != [self.key(node)]:
            raise Unprepared(f"{node} could not reserve the device: {done.error or done.result['state']['text']}")

    def register(self, node: str) -> None:
        for path in self.paths_of[node]:
            done = self.do(path, "register")
            if done.error or self.key(node) not in done.result["state"]["registrants"]:
                raise Unprepared(f"{path} could not register: {done.error or done.result['state']['text']}")

    def write(self, path: PathOfNode) -> str:
        """Write one block that belongs to this path; returns the error, "" if the write was acknowledged."""
        block = self.paths.index(path) % BLOCKS
        done = self.do(path, "write", block=str(block), round=str(self.next_round()))
        return done.error or str(done.result["error"])

    def next_round(self) -> int:
        self._round = self._round % (ROUND_MAX - 1) + 1
        return self._round

    def key(self, node: str) -> str:
        return self.key_of(self.numbers[node])

    def key_of(self, number: int) -> str:
        return show_key(Key(cluster_tag=self._tag, node=number, epoch=PROBE_EPOCH).value)

    # -- what must be seen after them ---------------------------------------------------------------------------

    def expect_keys(
        self,
        promise: StoragePromise,
        after: str,
        keys: Sequence[str],
        holder: str = "",
        states: Sequence[ActResult] | None = None,
    ) -> bool:
        """Every path reads these keys and this holder, with our type. `states`: what they read, if that is known.

        Registrations are not counted, because some arrays keep one for all their ports."""
        expected = set(keys), [holder] if holder else [], OUR_TYPE.value if holder else 0
        good = True
        for path, answer in zip(self.paths, states or self.read(self.paths), strict=True):
            if answer.error:
                good = self.evidence.note(promise, False, f"{path}, {after}: {answer.error}")
                continue
            state = answer.result["state"]
            if (set(state["registrants"]), list(state["holders"]), state["type"]) != expected:
                wanted = f"{', '.join(sorted(keys)) or 'nobody'} registered" + (f", {holder} holding" if holder else "")
                good = self.evidence.note(promise, False, f"{path} reads, {after}: {state['text']}; expected: {wanted}")
        return good

    def expect_write(self, promise: StoragePromise, path: PathOfNode, *, owner: str) -> None:
        """A write through this path succeeds if it is the owner's; else it is refused and changes nothing. Every path
        can read."""
        if path in self.standby:
            return
        error = self.write(path)
        number = self._round
        area = self.do(path, "stamps")
        if area.error:
            self.evidence.bad(promise, f"{path} cannot read while {owner} owns the device: {area.error}")
            return
        landed = any([node, n] == [self.numbers[path.node], number] for node, n, _ in area.result["stamps"])
        if path.node == owner:
            good = not error and landed
            what = "the owner writes" if good else f"the owner cannot write: {error or 'the write changed nothing'}"
        elif error == CONFLICT and not landed:
            good, what = True, f"refused while {owner} owns the device"
        elif error and not landed:
            good, what = False, f"a write ended with {error!r} instead of a reservation conflict"
        else:
            how = f"ended with {error!r} but still reached the disk" if error else "was accepted"
            good, what = False, f"a write {how} while {owner} owns the device"
        self.evidence.note(promise, good, f"{path}: {what}")


def answered(done: ActResult) -> ActResult:
    """Unprepared if the node was silent."""
    if done.silent:
        raise Unprepared(done.error)
    return done
