"""One logical unit over several paths: one ReservationPort made of the ports of its paths. Pure.

The device knows I_T nexuses, not nodes: two paths are two registrants, here with one key. One of them is the holder of
the reservation; with "registrants only" all of them may write. The rules that follow from this:

1. A path that is not registered must carry no I/O. Its writes end with a reservation conflict, which dm-multipath does
   not count as a lost path but reports to the file system (blk_path_error() in Linux' blk_types.h). So the owner's
   REGISTER reaches every path of the group, or takes the path out of use (`PathPort.retire`). If it can do neither, the
   register fails.
2. A path that appears later is registered *before* it may carry I/O (`join`), and only while the key holds the
   reservation, read *after* this path's registration. A PREEMPT removes a key on all nexuses at once: so whoever takes
   the device after that read removes this registration with the others. If the key does not hold, the path carries
   nothing as long as this node uses the disk. That the key is *registered* proves nothing: a REGISTER may be late.
3. A registration belongs to the node that made its key, whatever its nexus. An initiator that comes back with another
   ISID leaves its old nexus registered with our key, or with an older one of ours. The present key does no harm there,
   and is removed when our key is preempted. An older one is preempted by the next acquisition.
4. A command that any registered path can carry goes to the one whose last failure is longest ago. If it did not reach
   the device, it goes to the next. An unknown outcome is raised, and the caller reads back; from then on that path is
   tried last.
5. Only the device knows whether one path is registered: on that path, REGISTER from the key to the same key succeeds
   only then.
6. The holder may be a nexus that is gone for good. RELEASE through the others does nothing then. PREEMPT of the own key
   moves the reservation to a nexus that works, which can release it.
7. A path gets one command at a time, and no other until it is answered. So only the last command that was sent there
   can still be on its way, and none on a path that came back, since that is a new device.
8. A path may lose its registration with a new login. It is retired as in rule 1, and returns under rule 2. It is not
   registered in place: if another node had just taken over, this node's queued writes would pass.
9. Some arrays keep one registration for all their ports. The first path then registers or unregisters all of them.

Late commands. A command whose answer was lost may be carried out at any later time, also after a takeover. This is what
each can do to the new owner with key O; K is an older key, V one older still:

| late command | succeeds only if | and then |
|---|---|---|
| REGISTER 0 -> K | the nexus has no key: that of every fenced node | **K may write** until O's next check |
| REGISTER V -> K | the nexus still has V: nobody took over, or V came late itself | as above |
| REGISTER K -> K | the nexus has K | nothing |
| REGISTER K -> 0 | the nexus has K | K is gone, as it should |
| PREEMPT of V by K | K is registered, and V too | V is gone, as it should |
| RESERVE by K | K is registered, nobody holds | nothing: O holds |
| RELEASE by K | K holds on that very nexus | nothing: O holds |
| CLEAR by K | K is registered | **O is gone**; only a preflight sends it, to a device without owner |

So only a REGISTER on a nexus without a key can do harm, and the others only after it. Two things prevent that:

a. *The node that sent it does not use that path.* Its acquisition found nothing of the disk in use, and mounts nothing
   before it is done. A path that its REGISTER did not visibly reach is retired (rule 1) or kept out (rule 2), and by
   rule 7 nothing older is on its way there. This relies on the initiator: a command that it gave up is aborted, or gone
   with its session. An NVMe host is registered for all its paths at once: its commands that change something are waited
   for.
b. *The owner looks once a second* and removes whoever is registered beside it (`handle.expel`, PREEMPT AND ABORT).
   Until then such a registrant could write: for a second at most while the volume is served, two between the
   acquisition and the opening of the address, and the time of the command itself.

A late PREEMPT of an abandoned attempt may take the device from an owner with an *older* key than its own. The device
then refuses that owner's writes, and the owner finds at its next check that it lost. Nobody writes until the next
acquisition.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Protocol, TypeVar

from fencing.acquisition.nexus import enter, has_key
from fencing.errors import NotDelivered, OutcomeUnknown, PortError, Refused, is_shortage
from fencing.model import Capabilities, Key, PrType, Registrant, ReservationState
from fencing.port import ReservationPort, evict

ROUNDS_MAX = 5
"""The group is listed again if a path appeared while the others were registered, at most so often."""
_REMEMBERED = 64

T = TypeVar("T")


class PathPort(ReservationPort, Protocol):
    """One path of a group: one I_T nexus. `device` is unique among the paths that there ever were."""

    def retire(self) -> None:
        """Take the path out of use: it carries nothing until it appears again, as a new path. PortError if that cannot
        be made sure."""
        ...


class PathGroup(Protocol):
    """The paths of one logical unit, as the node sees them now."""

    def expect(self, key: int) -> None:
        """From now on whoever admits a new path registers it with this key first. Noted when it returns."""
        ...

    def paths(self) -> Sequence[PathPort]:
        """All paths, also those that do not answer; the same object for as long as a path is there."""
        ...

    def close(self) -> None: ...


class MultipathPort:
    """A ReservationPort over all paths of a group. Used by one thread at a time."""

    def __init__(self, device: str, group: PathGroup, *, mapped: bool = True) -> None:
        self.mapped = mapped
        """Whether a dm-multipath device is above the paths."""
        self.device = device
        self._group = group
        self._key = 0
        self._joined: set[str] = set()
        self._unfit: list[PathPort] = []
        """Paths that the owner's register did not reach and that are still in use."""
        self._unsettled = False
        """No path said that the owner's register succeeded."""
        self._confirmed: list[PathPort] | None = None
        """Paths that were seen registered. Any other one may be new, and about to be registered (rule 2)."""
        self._last: list[str] = []
        """Devices of paths that failed, the latest failure last."""

    def read(self) -> ReservationState:
        """Not without rule 1: what was read would be taken for the state of a disk that may be written."""
        self._settle()
        self._take_out()
        state = self._through_any(self._in_order(), lambda path: path.read())
        if self._unsettled and self._key in state.keys:
            what = "the reservation key is registered, but no path reports it as its own"
            raise NotDelivered(what, device=self.device, operation="read", own_key=self._key)
        return state

    def capabilities(self) -> Capabilities:
        return self._through_any(self._in_order(), lambda path: path.capabilities())

    def register(self, old: int, new: int) -> None:
        """As on one path, on each; Refused if any path refused and none succeeded. An owner's key: see `enter`."""
        if old and not new:
            self._leave(old)
        elif not new:  # This asks whether the node is unregistered, which must hold for every path.
            for error in self._on_each(lambda path: path.register(0, 0))[1]:
                if isinstance(error, Refused) and error.conflict:
                    raise error
        else:
            joined, _ = self._on_each(lambda path: path.register(old, new))
            self._key, self._joined, self._unsettled = new, joined, False

    def confirm(self, key: int) -> bool:
        """Rule 8. Returns False if no path has the key any more. A silent path is asked the next time."""
        paths = self._group.paths()
        having: list[PathPort] = []
        lacking: list[PathPort] = []
        for path in paths:
            with suppress(PortError):
                (having if path.confirm(key) else lacking).append(path)
        before = paths if self._confirmed is None else self._confirmed
        lost = [path for path in lacking if path in before]
        if lost and len(lacking) == len(paths):
            return False
        self._unfit += lost
        self._confirmed = [path for path in paths if path in having or (path in before and path not in lost)]
        self._take_out()
        return True

    def reserve(self, key: int, type: PrType) -> None:
        self._through_any(self._registered(key), lambda path: path.reserve(key, type))

    def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
        self._through_any(self._registered(key), lambda path: path.preempt(key, victim, type, abort))

    def release(self, key: int, type: PrType) -> None:
        _, errors = self._on_each(lambda path: path.release(key, type))
        state = self.read()
        if key not in state.holders:
            return
        if errors and isinstance(self._worst(errors, "release"), Refused):
            raise self._worst(errors, "release")
        self.preempt(key, key, type, abort=False)  # rule 6
        self._on_each(lambda path: path.release(key, type))

    def clear(self, key: int) -> None:
        self._through_any(self._registered(key), lambda path: path.clear(key))

    def close(self) -> None:
        self._group.close()

    # -- all paths -----------------------------------------------------------------------------------------

    def enter(self, key: int) -> None:
        """Register an owner's key: afterwards no path is without it (rule 1). A path that appears meanwhile is in the
        next listing, or finds the key noted (`expect`)."""
        self._group.expect(key)
        self._key, self._joined, self._unfit, self._unsettled = key, set(), [], False
        failed: dict[str, tuple[PathPort, PortError]] = {}
        for _ in range(ROUNDS_MAX):
            new = [path for path in self._group.paths() if path.device not in self._joined | failed.keys()]
            if not new:
                break
            for path in new:
                error = _registered_now(path, key)
                if error is None:
                    self._joined.add(path.device)
                else:
                    failed[path.device] = path, error
        else:
            raise NotDelivered("its paths keep changing", device=self.device, operation="register", own_key=key)
        if not self._joined:
            self._unsettled = True
            raise self._worst([error for _, error in failed.values()], "register")
        self._unfit = [path for path, _ in failed.values()]
        self._take_out()

    def _settle(self) -> None:
        """After a register that seemed to reach no path: which have the key after all? The others are unfit."""
        if not self._unsettled:
            return
        paths = self._group.paths()
        self._joined = {path.device for path in paths if has_key(path, self._key)}
        if self._joined:
            self._unfit = [path for path in paths if path.device not in self._joined]
            self._unsettled = False

    def _take_out(self) -> None:
        """Retire what could not be registered."""
        there = {path.device for path in self._group.paths()} if self._unfit else set()
        while self._unfit:
            if self._unfit[-1].device in there:
                self._unfit[-1].retire()
            self._unfit.pop()

    def _registered(self, key: int) -> list[PathPort]:
        """Paths through which a registrant's command makes sense; asked of the device where it is not known."""
        if key != self._key or not self._joined:
            paths = self._group.paths()
            self._key, self._joined = key, {path.device for path in paths if has_key(path, key)}
        paths = self._in_order()
        if not paths:
            raise self._worst((), "command")
        return [path for path in paths if path.device in self._joined] or paths

    def _leave(self, key: int) -> None:
        """Unregister every nexus that has the key, also those that are gone: the last live one preempts them."""
        last, *others = self._registered(key)
        self._joined, unregistered = set(), False
        for path in others:
            try:
                path.register(key, 0)
                unregistered = True
            except PortError:
                self._failed(path)
        left = self._with_key(key)
        if len(left) > 1 and not any(registrant.holder for registrant in left):
            evict(last, key, key)
            left = self._with_key(key)  # LIO removes the sender's registration too.
            if not left:
                return
        if left or not unregistered:  # rule 9
            last.register(key, 0)

    def _with_key(self, key: int) -> list[Registrant]:
        return [registrant for registrant in self.read().registrants if registrant.key == key]

    def _on_each(self, act: Callable[[PathPort], None]) -> tuple[set[str], list[PortError]]:
        """Through every path. Returns where it succeeded, and the errors of the others. If all failed, the error that
        says most is raised."""
        succeeded: set[str] = set()
        errors: list[PortError] = []
        for path in self._in_order():
            try:
                act(path)
                succeeded.add(path.device)
            except PortError as error:
                errors.append(error)
                if not isinstance(error, Refused):
                    self._failed(path)
        if not succeeded:
            raise self._worst(errors, "command")
        return succeeded, errors

    # -- any path ------------------------------------------------------------------------------------------

    def _through_any(self, paths: Sequence[PathPort], act: Callable[[PathPort], T]) -> T:
        """Rule 4."""
        errors: list[PortError] = []
        for path in paths:
            try:
                return act(path)
            except NotDelivered as error:
                errors.append(error)
                self._failed(path)
            except OutcomeUnknown:
                self._failed(path)
                raise
        raise self._worst(errors, "command")

    def _in_order(self) -> list[PathPort]:
        """Those that never failed first, then by how long ago they did."""
        rank = {device: place for place, device in enumerate(self._last, start=1)}
        return sorted(self._group.paths(), key=lambda path: rank.get(path.device, 0))

    def _failed(self, path: PathPort) -> None:
        self._last = [*(device for device in self._last if device != path.device), path.device][-_REMEMBERED:]

    def _worst(self, errors: Sequence[PortError], operation: str) -> PortError:
        """What all paths together say: unknown if any outcome is, else no if any said so."""
        for kind in (OutcomeUnknown, Refused, PortError):
            for error in sorted(errors, key=is_shortage, reverse=True):  # it might have answered on that path
                if isinstance(error, kind):
                    return error
        return NotDelivered("there is no path to it", device=self.device, operation=operation)


def join(path: ReservationPort, key: int) -> bool:
    """Rule 2, for one path that carries no I/O yet. True: it is registered with the key, and the key holds. False: the
    key does not hold (an acquisition is under way, or it lost the device): only a node that has nothing of the disk in
    use may use the path. PortError: nothing is sure, so nobody may."""
    known = has_key(path, key)
    if not known:
        state = path.read()
        if key not in state.keys or _beaten(state, key):
            return False
        error = _registered_now(path, key)
        if error is not None:
            raise error
    state = path.read()
    if key in state.holders:
        return True
    elsewhere = sum(registrant.key == key for registrant in state.registrants) > 1
    if _beaten(state, key) or not (known or elsewhere):
        with suppress(Refused):  # preempted with all the others
            path.register(key, 0)
    return False


def _beaten(state: ReservationState, key: int) -> bool:
    """Another key holds that `key` can never replace (`ownership.py`, rule 1)."""
    return any(holder != key and Key.parse(holder).epoch >= Key.parse(key).epoch for holder in state.holders)


def _registered_now(path: ReservationPort, key: int) -> PortError | None:
    """Register over whatever this node had there from an earlier life; an unknown outcome is asked for (rule 5)."""
    try:
        enter(path, key)
    except OutcomeUnknown as error:
        return None if has_key(path, key) else error
    except PortError as error:
        return error
    return None
