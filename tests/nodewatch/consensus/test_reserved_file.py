"""Files in reserved space survive a full disk, torn writes and concurrent writers."""

import errno
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from nodewatch.consensus import _reserved_file
from nodewatch.consensus._reserved_file import BLOCK_BYTES, reserve, write
from nodewatch.consensus._stable import StableFile
from nodewatch.consensus.stable import Stable


@pytest.fixture(params=["tmpfs", "ext4"])
def small_disk(request, tmp_path):
    directory, image = tmp_path / "disk", tmp_path / "image"
    directory.mkdir()
    commands = {
        "tmpfs": f"mount -t tmpfs -o size=256k tmpfs {directory}",
        # With barriers, each fsync of `fill` would wait for the real disk.
        "ext4": f"mkfs.ext4 -q -b 4096 {image} 16M && mount -o loop,nobarrier {image} {directory}",
    }
    mounted = subprocess.run(["sh", "-c", commands[request.param]], capture_output=True, text=True, check=False)
    if mounted.returncode:
        pytest.skip(f"cannot mount a small {request.param}: {mounted.stderr.strip()}")
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)


def fill(directory):
    with pytest.raises(OSError, match="No space left"), open(directory / "filler", "ab", buffering=0) as filler:
        while filler.write(bytes(BLOCK_BYTES)):
            os.fsync(filler.fileno())
    with pytest.raises(OSError, match="No space left"):
        (directory / "one-more").write_text("x")


def test_node_watch_starts_and_votes_on_a_full_disk(small_disk):
    file = StableFile(str(small_disk))
    file.begin_generation(file.load(), 1000)
    fill(small_disk)
    assert file.begin_generation(file.load(), 0).generation == 1001
    for term in range(1, 6):
        promises = tuple((node, 1 << 50, 1 << 50) for node in range(1, 64)) if term % 2 else ()
        file.save(Stable(term=term, voted_for=2, promises=promises))
        assert (file.load().term, file.load().promises) == (term, promises)


def test_a_file_of_an_older_release_becomes_the_spare_on_a_full_disk(small_disk):
    path = small_disk / "state"
    path.write_text("1")
    reserve(path, "0")
    fill(small_disk)
    assert json.loads(path.read_text()) == 1
    for number in (2, 3, 4):
        write(path, str(number))
        assert json.loads(path.read_text()) == number


def test_without_a_spare_a_full_disk_refuses_the_write_until_it_has_room(small_disk):
    path = small_disk / "state"
    path.write_text("1")
    fill(small_disk)
    for attempt in (lambda: reserve(path, "0"), lambda: write(path, "2"), lambda: reserve(path, "0")):
        with pytest.raises(OSError, match="No space left"):
            attempt()
    assert path.read_text() == "1"
    (small_disk / "filler").unlink()
    write(path, "2")
    assert json.loads(path.read_text()) == 2


@pytest.mark.parametrize("torn_at", [0, 3, 512, BLOCK_BYTES - 1])
def test_a_torn_write_leaves_the_previous_text(tmp_path, monkeypatch, torn_at):
    path, pwrite = tmp_path / "state", os.pwrite
    write(path, "1111111")
    write(path, "2222222")

    def tear(descriptor, content, offset):
        pwrite(descriptor, content[:torn_at].ljust(2 * BLOCK_BYTES, b"\xff"), offset)
        raise OSError(errno.EIO, "the power failed")

    with monkeypatch.context() as patched:
        patched.setattr(os, "pwrite", tear)
        with pytest.raises(OSError, match="power"):
            write(path, "3333333")
    assert json.loads(path.read_text()) == 2222222
    write(path, "4")
    assert json.loads(path.read_text()) == 4


def test_the_names_are_durable_before_the_spare_is_overwritten_and_the_text_before_it_is_named(tmp_path, monkeypatch):
    path, calls = tmp_path / "state", []
    write(path, "1")

    def record(owner, name, label):
        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: (calls.append(label(*arguments)), real(*arguments))[1])

    record(os, "fsync", lambda descriptor: "flush names" if os.path.isdir(descriptor) else "flush text")
    record(os, "pwrite", lambda *_: "overwrite")
    record(_reserved_file, "exchange", lambda *_: "exchange")
    write(path, "2")
    assert calls == ["flush names", "overwrite", "flush text", "exchange", "flush names"]


def test_a_file_that_was_moved_away_does_not_come_back_from_its_spare(tmp_path):
    file = StableFile(str(tmp_path))
    for term in (1, 2):
        file.save(Stable(term=term, joined=True))
    (tmp_path / "nodewatch.json").rename(tmp_path / "damaged")
    assert file.load() == Stable()
    file.begin_generation(file.load(), 1000)
    assert file.load() == Stable(generation=1000)


def test_a_file_system_without_an_exchange_gets_a_rename(tmp_path, monkeypatch):
    def refuse(first, second):
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(_reserved_file, "exchange", refuse)
    for number in (1, 2, 3):
        write(tmp_path / "state", str(number))
        assert json.loads((tmp_path / "state").read_text()) == number


def test_a_concurrent_reservation_never_replaces_what_was_written(tmp_path):
    with ThreadPoolExecutor(3) as threads:
        for attempt in range(30):
            path = tmp_path / f"state{attempt}"
            calls = [threads.submit(call, path, text) for call, text in ((reserve, "0"), (write, "7"), (reserve, "0"))]
            assert [call.result() for call in calls] == [None] * 3
            assert json.loads(path.read_text()) == 7
