"""What must outlive hactld.

- The highest epoch that this node ever began to use, per volume, on stable storage. It is flushed BEFORE the disk gets
  the epoch: so an epoch is never used twice, even if label and reservation were lost together. A corrupt file is an
  error, not zero. Its space is reserved in advance, so that a node with a full disk can take a volume.
- The handles of this boot (below /run): the next hactld adopts them; a reboot forgets them.
- The names of the started volumes (`health/expected.py`). Only the status uses them, so a corrupt file is ignored.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from fencing.label import Label, from_json, to_json
from fencing.mirror import annex
from fs.shared._atomic_file import write_atomic
from fs.shared.decode import DecodeError, structure
from hactl.cluster.messages import ORDER_NONE, OrderNumber
from hactl.errors import HaError
from nodewatch.consensus import _reserved_file

_PROBE = "hactld writes this now and then, to see whether it can\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """A handle of this boot, the order that it followed, and the volume's label: so the next hactld knows what this
    node has, whether a disk answers or not."""

    key: int
    epoch: int
    order: OrderNumber
    label: Label
    wait_until_ms: int = 0
    """The address must not be opened before, on this host's monotonic clock: the old primary's lease may run until
    then."""
    withdrawn: bool = False
    """A newer order took the volume away."""


class Records:
    """`stable` survives a reboot, `boot` does not. Each volume has a file of its own."""

    def __init__(self, stable: Path, boot: Path) -> None:
        self.directory = stable
        """Must take writes before this node may take a volume."""
        self._floors = stable / "record"
        self._handles = boot / "volumes"
        self._withdrawals = boot / "withdrawn"
        self._annexes = boot / "annexes"
        """They have files of their own, because 0.5.0 refuses a handle with an unknown field."""

    def try_write(self) -> None:
        """Write a small file as `intend` does. Raises OSError; may wait for ever."""
        _reserved_file.write(self._floors / "writable", _PROBE)

    def try_allocate(self) -> None:
        """Write a new file, as all other state needs. Raises OSError; may wait for ever."""
        write_atomic(self.directory / "writable", _PROBE, stable=False)

    def reserve(self, volume: str) -> None:
        """Allocates the space that `intend` needs, unless it is there. Raises OSError."""
        _reserved_file.reserve(self._floors / f"{volume}.json", json.dumps({"epoch": 0}))

    def free_bytes(self) -> int:
        """What is left for hactld, which runs as root."""
        room = os.statvfs(self.directory)
        return room.f_bfree * room.f_frsize

    def floor(self, volume: str) -> int:
        """The highest epoch that this node ever began to use; 0 if none. Raises HaError if the file is corrupt."""
        path = self._floors / f"{volume}.json"
        try:
            epoch = json.loads(path.read_text())["epoch"]
            if type(epoch) is not int or epoch < 0:
                raise ValueError(f"epoch {epoch!r}")
            return epoch
        except FileNotFoundError:
            return 0
        except (ValueError, KeyError, TypeError) as wrong:
            raise HaError(
                f"{path} is corrupt ({wrong}). It holds the highest epoch used on this node. Repair it manually: "
                f'{{"epoch": N}}, N at least the epoch that `hactl keys {volume}` shows.'
            ) from wrong

    def intend(self, volume: str, epoch: int) -> None:
        """`epoch` is about to be used. On stable storage when this returns."""
        if epoch <= self.floor(volume):
            raise HaError(f"volume {volume}: epoch {epoch} was used already; nothing was sent to the disk")
        self._write_floor(volume, epoch)

    def _write_floor(self, volume: str, epoch: int) -> None:
        _reserved_file.write(self._floors / f"{volume}.json", json.dumps({"epoch": epoch}))

    def inherit(self, volume: str, former: str) -> None:
        """A volume has another name now: what was used under the former one counts."""
        if (epoch := self.floor(former)) > self.floor(volume):
            self._write_floor(volume, epoch)

    def expected(self) -> dict[str, str]:
        """The UUID of each started volume, by name."""
        try:
            return structure(dict[str, str], json.loads((self.directory / "started-volumes.json").read_text()))
        except (FileNotFoundError, ValueError, DecodeError):
            return {}

    def expect(self, uuids: Mapping[str, str]) -> None:
        write_atomic(self.directory / "started-volumes.json", json.dumps(uuids), stable=True)

    def note_boot(self, boot_id: str) -> bool:
        """Stores the kernel's id of this boot, and returns whether an earlier hactld ran in another boot."""
        path = self.directory / "boot-id"
        before = path.read_text(errors="replace") if path.exists() else None
        if before != boot_id:
            write_atomic(path, boot_id, stable=True)
        return before not in (None, boot_id)

    def hold(self, volume: str, held: Held) -> None:
        body = asdict(held) | {"label": to_json(held.label)}
        write_atomic(self._handles / f"{volume}.json", json.dumps(body), stable=False)
        if (label := held.label).annex != annex.EMPTY:
            text = json.dumps([label.epoch, label.seq, annex.to_json(label.annex)])
            write_atomic(self._annexes / f"{volume}.json", text, stable=False)

    def _with_annex(self, volume: str, label: Label) -> Label:
        """If hactld was killed between the two files, the label was never sent, and the annex before it is valid."""
        with contextlib.suppress(FileNotFoundError, ValueError, TypeError):
            epoch, seq, text = json.loads((self._annexes / f"{volume}.json").read_text())
            if epoch == label.epoch and label.seq - seq in (0, 1):
                return replace(label, annex=annex.from_json(text))
        return label

    def withdraw(self, volume: str, order: OrderNumber) -> None:
        """`order` took the volume away. In a file of its own: an acquisition that hangs may still call `hold`."""
        write_atomic(self._withdrawals / f"{volume}.json", json.dumps(asdict(order)), stable=False)

    def _withdrawn(self, volume: str) -> OrderNumber:
        try:
            return OrderNumber(**json.loads((self._withdrawals / f"{volume}.json").read_text()))
        except (FileNotFoundError, ValueError, TypeError):
            return ORDER_NONE

    def forget(self, volume: str) -> None:
        for folder in (self._handles, self._withdrawals, self._annexes):
            with contextlib.suppress(FileNotFoundError):
                (folder / f"{volume}.json").unlink()

    def held(self, only: str = "*") -> dict[str, Held]:
        """The handles of this boot. A corrupt one is left out, and its volume is not adopted."""
        found = {}
        for path in sorted(self._handles.glob(f"{only}.json")):
            with contextlib.suppress(FileNotFoundError, ValueError, KeyError, TypeError):
                body = json.loads(path.read_text())
                structure(tuple[int, ...], [body["key"], body["epoch"], body.get("wait_until_ms", 0)])
                order, label = structure(OrderNumber, body["order"]), from_json(body["label"])
                label = self._with_annex(path.stem, label) if label.states else label
                withdrawn = order <= self._withdrawn(path.stem)
                found[path.stem] = Held(**{**body, "order": order, "label": label, "withdrawn": withdrawn})
        return found
