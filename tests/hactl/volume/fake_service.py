"""A stand-in for `VolumeService` that is also each of its parts, so that a test defines only the steps."""

from types import SimpleNamespace


class FakeService(SimpleNamespace):
    namespace = address = file_system = units = space = legacy_records = property(lambda self: self)
    nfs = nfsd = tracker = governor = property(lambda self: self)
    __eq__, __hash__, __repr__ = object.__eq__, object.__hash__, object.__repr__

    def enter(self):
        pass

    def defend(self):
        pass

    def call_clients(self, awaited):
        pass

    def is_overfull(self):
        return False

    def awaits_restore(self):
        return False

    def last_backups(self):
        return {}

    def since_refusal_s(self):
        return float("inf")
