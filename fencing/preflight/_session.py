"""One node's part of a preflight, as a process of its own, because a device under test may hang it.

    python -m fencing.preflight._session --tag TAG --node NUMBER

Reads and writes lines of JSON: `{"ident", "act", "wwid", "args"}` -> `{"ident", "ok": {...}}` or `{"ident", "error"}`.
The act `facts` takes `wwids` (separated by blanks), all others are those of `node_acts.py`. When its input ends, or
nothing came in for a while, it undoes what it did.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import select
import sys
from dataclasses import asdict

from fencing.errors import FencingError
from fencing.model import PROBE_EPOCH, Key
from fencing.preflight._facts import node_facts
from fencing.preflight._scratch import ScratchDisk
from fencing.preflight.node_acts import ActRefused, DeviceTester

IDLE_S = 180.0
"""Longer than any act takes."""
LINE_BYTES_MAX = 65536


class PreflightSession:
    """The devices that were asked for since this process began."""

    def __init__(self, key: Key) -> None:
        self._key = key
        self._devices: dict[str, tuple[DeviceTester, ScratchDisk]] = {}

    def answer(self, line: bytes) -> dict[str, object]:
        ident = ""
        try:
            body = json.loads(line)
            ident = str(body["ident"])
            args = {str(name): str(value) for name, value in dict(body["args"]).items()}
            return {"ident": ident, "ok": self._do(str(body["act"]), str(body["wwid"]), args)}
        except (ActRefused, FencingError, OSError) as error:
            return {"ident": ident, "error": str(error)}
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            return {"ident": ident, "error": f"invalid request: {error!r}"}

    def _do(self, act: str, wwid: str, args: dict[str, str]) -> object:
        if act == "facts":
            return asdict(node_facts(args.get("wwids", "").split()))
        if wwid not in self._devices:
            disk = ScratchDisk(wwid, self._key.cluster_tag)
            self._devices[wwid] = DeviceTester(disk, self._key), disk
        return self._devices[wwid][0].do(act, args)

    def leave(self) -> None:
        for tester, disk in self._devices.values():
            with contextlib.suppress(FencingError, OSError):
                tester.leave()
            disk.close()
        self._devices.clear()


def main() -> int:
    parser = argparse.ArgumentParser(prog="fencing.preflight._session")
    parser.add_argument("--tag", type=int, required=True)
    parser.add_argument("--node", type=int, required=True)
    options = parser.parse_args()
    session = PreflightSession(Key(cluster_tag=options.tag, node=options.node, epoch=PROBE_EPOCH))
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, 0)  # hactld runs with a better one
    try:
        waiting = b""
        while select.select([0], [], [], IDLE_S)[0]:
            got = os.read(0, LINE_BYTES_MAX)
            if not got or len(waiting) > LINE_BYTES_MAX:
                break
            *lines, waiting = (waiting + got).split(b"\n")
            for line in lines:
                print(json.dumps(session.answer(line)), flush=True)
    except BrokenPipeError:
        pass
    finally:
        session.leave()
    return 0


if __name__ == "__main__":
    sys.exit(main())
