"""The results of preflights, kept on every node: `hactl volume add` refuses a device that failed.

A promise that was found broken stays broken until a later preflight finds it kept. One that did not test it (the target
was not restarted, the device was in use) changes nothing.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from fencing.preflight.promises import StoragePromise, Verdict
from fs.shared._atomic_file import write_atomic
from fs.shared.decode import DecodeError, structure
from hactl.errors import HaError, RequestRefused

PROMISES_CHARS_MAX = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class PreflightResult:
    """`verdict` of the whole device (`promises.worst`); `risk`: the broken promises; `untested`: those that it did
    not test. Both are lists as in "fence, persistence"."""

    wwid: str
    verdict: Verdict
    risk: str
    unix_s: str
    by: str
    """The node on which the command was given."""
    untested: str = ""

    @classmethod
    def parse(cls, plain: Mapping[str, object]) -> PreflightResult:
        """Raises RequestRefused for anything else."""
        try:
            result = structure(cls, dict(plain))
        except DecodeError as wrong:
            raise RequestRefused(f"not the result of a preflight: {wrong}") from wrong
        too_long = max(len(result.risk), len(result.untested)) > PROMISES_CHARS_MAX
        if not result.wwid or too_long or not (result.unix_s.isascii() and result.unix_s.isdigit()):
            raise RequestRefused(f"not the result of a preflight: {result}")
        return result

    def after(self, earlier: PreflightResult) -> PreflightResult:
        """This one, with what the earlier one found broken and this one did not test."""
        still_broken = {*earlier.risk.split(", ")} & {*self.untested.split(", ")} - {""}
        if not still_broken:
            return self
        broken = still_broken | {*self.risk.split(", ")}
        risk = ", ".join(each.value for each in StoragePromise if each.value in broken)
        return replace(self, verdict=Verdict.BROKEN, risk=risk)


class PreflightResults:
    """One file for each device below the stable directory."""

    def __init__(self, stable: Path) -> None:
        self._directory = stable / "preflight"

    def keep(self, result: PreflightResult) -> PreflightResult:
        """Returns what is on stable storage then. An earlier result that cannot be read is replaced."""
        with contextlib.suppress(HaError):
            earlier = self.of(result.wwid)
            result = result.after(earlier) if earlier is not None else result
        write_atomic(self._path(result.wwid), json.dumps(asdict(result), indent=1) + "\n", stable=True)
        return result

    def of(self, wwid: str) -> PreflightResult | None:
        """None if the device was never tested. Raises HaError if the file is corrupt: that is no good result."""
        path = self._path(wwid)
        try:
            result = PreflightResult.parse(json.loads(path.read_text()))
            if result.wwid != wwid:
                raise HaError(f"it is about {result.wwid}")
        except FileNotFoundError:
            return None
        except (OSError, ValueError, TypeError, HaError) as wrong:
            raise HaError(f"{path} is corrupt ({wrong}): run `hactl preflight` on the device again") from wrong
        return result

    def _path(self, wwid: str) -> Path:
        # a WWID may have any characters
        return self._directory / f"{hashlib.sha256(wwid.encode()).hexdigest()[:32]}.json"
