"""Stands in for `fs/mount/mirror/_shield.py`."""

from .legs import failure


class Shield:
    def __init__(self, md):
        self.md = md
        self.is_inserted = self._has_failed = self._is_cut = False

    def insert(self):
        with self.md.busy:
            self.is_inserted = True

    def withdraw(self):
        if self.is_inserted:
            with self.md.busy:
                if self.md.is_broken:
                    self.hold()
                    raise failure("shield")
                self.is_inserted = False

    def hold(self):
        """md has refused a write or a flush."""
        self._has_failed = self.is_inserted
        while self.is_inserted and not self._is_cut:
            self.md.world.sleep(0.1)

    def has_failed(self):
        return self._has_failed

    def cut(self):
        self._is_cut = self.is_inserted
