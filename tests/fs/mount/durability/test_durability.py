"""Which volumes are mounted `sync`, and which are flushed after an operation."""

import threading

import pytest

from fs.mount.durability import _flusher
from fs.mount.durability.policy import DEALLOCATE, SETATTR, Protection, count_operations, protection
from fs.rules.access import Access

SAFE, FAST, READER = "10.0.0.0/24", "10.0.1.0/24,async_holes", "10.0.2.0/24,ro"
SYNC = Protection(mount_sync=True, flush_after=(DEALLOCATE,))


@pytest.mark.parametrize(
    ("fstype", "kernel", "clients", "expected"),
    [
        ("ext4", "7.2.7", [SAFE], SYNC),
        ("ext4", "6.18.5+deb13-amd64", [SAFE], SYNC),
        ("ext4", "unknown", [SAFE], SYNC),
        ("ext4", "7.2.7", [SAFE, FAST], SYNC),
        ("ext4", "7.2.7", [FAST, READER], Protection(flush_after=(DEALLOCATE,))),
        ("ext4", "6.1.0-40-amd64", [SAFE], Protection()),
        ("ext4", "6.12.57+deb13-amd64", [SAFE], Protection()),
        ("ext4", "7.2.7", [], Protection()),
        ("xfs", "7.2.7", [READER], Protection()),
        ("xfs", "6.1.0-40-amd64", [SAFE], Protection(flush_after=(SETATTR, DEALLOCATE))),
    ],
)
def test_only_a_volume_at_risk_pays(fstype: str, kernel: str, clients: list[str], expected: Protection) -> None:
    assert protection(fstype, kernel, [Access.parse(each) for each in clients]) == expected


def test_missing_counters_are_an_error() -> None:
    with pytest.raises(ValueError, match="no counters"):
        count_operations("rc 0 0 0\nproc4ops 3 0 0 0\n", [DEALLOCATE])


def test_a_failed_flush_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_flusher, "_statistics", lambda _: "proc4ops 63" + " 0" * 62 + " 1\n")
    errors, flushed = [OSError("no descriptor is free")], threading.Event()

    def flush() -> None:
        if errors:
            raise errors.pop()
        flushed.set()

    _flusher.start("v1", [DEALLOCATE], flush)
    try:
        assert flushed.wait(30)
    finally:
        _flusher.stop("v1")


def test_a_truncation_by_nfs3_is_flushed_again_because_it_is_counted_before_it_runs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_flusher, "_statistics", lambda _: "proc3 22 0 0 1 0\nproc4ops 63" + " 0" * 63 + "\n")
    flushes = threading.Semaphore(0)
    _flusher.start("v1", [SETATTR], flushes.release)
    try:
        assert flushes.acquire(timeout=30) and flushes.acquire(timeout=30)
    finally:
        _flusher.stop("v1")
