"""With several exports, all entries of an address in the cache `nfsd.fh` form its barrier."""

import errno
import os
from pathlib import Path

import pytest

from fs.nfs.exports.channel import handle_key
from fs.nfs.tracking._kernel import NEXT_PATHS, KernelNfsd
from fs.nfs.tracking.entries import ClientInfo

CLIENT, HOME, PROJECTS = b"client@10.0.0.1", b"7 \\x01", b"1 \\x07000000"


class Cache:
    """The entries that let a request pass without the recorder."""

    def __init__(self) -> None:
        self.valid: dict[bytes, bytes] = {}
        self.renamed: set[bytes] = set()

    def write(self, fd: int, line: bytes) -> None:
        domain, kind, fsid, expiry, *path = line.split()
        if self.renamed & set(path):
            raise OSError(errno.ENOENT, "no such path")
        key = b" ".join((domain, kind, fsid))
        self.valid.pop(key, None)
        if path and expiry != b"1":
            self.valid[key] = path[0]


@pytest.fixture
def cache(channel_file: None, monkeypatch: pytest.MonkeyPatch) -> Cache:
    monkeypatch.setattr(os, "write", (made := Cache()).write)
    return made


@pytest.fixture
def nfsd(cache: Cache, tmp_path: Path) -> KernelNfsd:
    made = KernelNfsd(str(tmp_path), "/srv/v1/export", print)
    (tmp_path / NEXT_PATHS).write_bytes(b"%s /t/home\n%s /t/projects\n" % (HOME, PROJECTS))
    made.take_paths()
    for key in (HOME, PROJECTS):
        made.open_barrier(b"%s %s\n" % (CLIENT, key))
    assert sorted(cache.valid.values()) == [b"/t/home", b"/t/projects"]
    return made


def test_a_closed_barrier_has_no_valid_entry(nfsd: KernelNfsd, cache: Cache) -> None:
    assert nfsd.close_barrier(CLIENT) and not cache.valid


def test_a_barrier_stays_open_while_one_entry_cannot_be_expired(nfsd: KernelNfsd, cache: Cache) -> None:
    cache.renamed.add(b"/t/home")
    assert not nfsd.close_barrier(CLIENT) and not nfsd.close_barrier(CLIENT)
    cache.renamed.clear()
    assert nfsd.close_barrier(CLIENT) and not cache.valid


def test_the_entry_of_a_removed_export_still_belongs_to_the_barrier(nfsd: KernelNfsd, cache: Cache, tmp_path) -> None:
    (tmp_path / NEXT_PATHS).write_bytes(b"%s /new/home\n" % HOME)
    nfsd.take_paths()
    assert nfsd.close_barrier(CLIENT) and not cache.valid


def test_a_restarted_recorder_knows_the_paths(nfsd: KernelNfsd, cache: Cache, tmp_path: Path) -> None:
    cache.valid.clear()
    KernelNfsd(str(tmp_path), "/srv/v1/export", print).open_barrier(b"%s %s\n" % (CLIENT, HOME))
    assert list(cache.valid.values()) == [b"/t/home"]


@pytest.mark.parametrize(("name", "leads_to"), [(b"Linux NFSv4.2 c1", "entrance"), (None, "entrance"), (b"", "export")])
def test_in_a_later_generation_the_number_0_leads_only_other_clients_than_linux_to_the_root(
    cache: Cache, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: bytes | None, leads_to: str
) -> None:
    nfsd = KernelNfsd(str(tmp_path), "/export", print, root=9)
    former, present = handle_key(0).encode(), handle_key(9).encode()
    clients = [ClientInfo("1", b"ESXi", "10.0.0.2", "confirmed", "4.1", 0)]
    clients += [] if name is None else [ClientInfo("2", name, "10.0.0.1", "confirmed", "4.2", 0)]
    monkeypatch.setattr(nfsd, "clients", lambda: clients)
    for key in (former, present):
        nfsd.open_barrier(b"%s %s\n" % (CLIENT, key))
    assert [os.path.basename(path).decode() for path in cache.valid.values()] == [leads_to, "export"]
    assert (nfsd.export_path(former), nfsd.export_path(present)) == (None, "/export")
    assert nfsd.close_barrier(CLIENT) and b"/export" not in cache.valid.values()
