"""Makes the legs of a new mirror equal in unused blocks, where the disks may have different old contents.

A block is overwritten only if it differed, was unused AFTER that, and has not changed on either leg since. It then
holds nothing that was written to the volume. Any other difference is left to the comparison, which reports it.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import Future

from hactl.volume.storage.mirror.keeper import MirrorKeeper


class Equalization:
    """Works on the doubtful blocks of one window. The first of the `legs` is the source."""

    def __init__(self, keeper: MirrorKeeper, legs: Sequence[str], offsets: Sequence[int]) -> None:
        self._device, self._disk, self._legs, self._doubtful = keeper.device, keeper.disk, legs, set(offsets)
        self._digests: Future[dict[int, int]] | None = None
        self._unused: Future[set[int]] | None = None

    def step(self) -> list[int] | None:
        """Returns None until it has ended, and then the blocks that are still doubtful. Failure raises OSError."""
        if self._digests is None:
            self._digests = self._device.reader.digest_differences([*map(self._disk, self._legs)], self._doubtful)
        if not self._digests.done():
            return None
        if digests := self._digests.result():
            self._unused = self._unused or self._device.bad_blocks.find_unused(digests.keys())
            if not (self._unused and self._unused.done()):
                return None
            if unused := self._unused.result():
                blocks = {offset: digests[offset] for offset in sorted(unused)}
                results = self._device.reader.equalize(self._legs, blocks)
                unused.difference_update(results)
                self._doubtful -= {offset for offset, is_equalized in results.items() if is_equalized}
                return None
        return sorted(self._doubtful)
