"""Changes a directory tree at random, and describes one completely. It needs root, setfacl and extended attributes."""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
import subprocess
from collections import defaultdict
from pathlib import Path
from random import Random

NAMES = [
    *(b"plain", b"two words", b" edges ", b"line\nbreak", b"tab\t", b"-rf", b"--delete", b"$(reboot)", b"`id`"),
    *(b"back\\slash", b"*", b"[x]?", b"\xff\xfe", b"\x1b[2J", "é".encode(), "e\u0301".encode(), "名前".encode()),
    *(b".hactl-below-the-root", b"latest", b"PLAIN", b"#;", b"a'b\"c", b"x" * 200),
]  # fmt: skip
HOLE_BYTES = 8 << 20
TWIN = b".twin"


def entries(root: Path) -> list[bytes]:
    """hactl's own files in the root are not part of a backup."""
    found = [os.path.join(top, name) for top, folders, files in os.walk(bytes(root)) for name in folders + files]
    return sorted(path for path in found if not path.startswith(bytes(root) + b"/.hactl-"))


def describe(root: Path) -> dict[bytes, object]:
    """The ACLs are among the extended attributes."""
    found, names = {path: os.lstat(path) for path in entries(root)}, defaultdict(list)
    for path, status in found.items():
        names[status.st_ino].append(os.path.relpath(path, bytes(root)))
    described = {}
    for path, status in found.items():
        content = os.readlink(path) if stat.S_ISLNK(status.st_mode) else None
        if stat.S_ISREG(status.st_mode):
            with open(path, "rb") as file:
                content = hashlib.file_digest(file, "sha1").hexdigest()
        keys = os.listxattr(path, follow_symlinks=False)
        attributes = {key: os.getxattr(path, key, follow_symlinks=False) for key in keys}
        facts = oct(status.st_mode), status.st_uid, status.st_gid, status.st_mtime_ns
        described[os.path.relpath(path, bytes(root))] = (*facts, content, attributes, names[status.st_ino])
    return described


def allocated_bytes(root: Path) -> int:
    return sum({(status := os.lstat(path)).st_ino: status.st_blocks * 512 for path in entries(root)}.values())


def overwrite(path: Path | bytes, content: bytes) -> None:
    """The file keeps its modification time."""
    before = os.lstat(path)
    with open(path, "wb") as file:
        file.write(content)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


class RandomTree:
    """Each public method is one kind of change. Several keep the size and the time of a file."""

    def __init__(self, root: Path, random: Random) -> None:
        self._root, self._random = root / "export", random
        self._root.mkdir(parents=True)
        for _ in range(4):
            self.make_directory()
            self.create()

    def __call__(self, count: int) -> None:
        kinds = [name for name in vars(RandomTree) if not name.startswith("_")]
        for name in self._random.choices(kinds, k=count):
            getattr(self, name)() if self._all(stat.S_ISREG) else self.create()

    def _all(self, is_kind) -> list[bytes]:
        return [path for path in entries(self._root.parent) if is_kind(os.lstat(path).st_mode)]

    def _file(self) -> bytes:
        """Files with several names are chosen more often."""
        files = self._all(stat.S_ISREG)
        return self._random.choices(files, [min(3, os.lstat(path).st_nlink) ** 2 for path in files])[0]

    def _file_or_directory(self) -> bytes:
        return self._file() if self._random.random() < 0.7 else self._random.choice(self._all(stat.S_ISDIR))

    def _new(self) -> bytes:
        shallow = [path for path in self._all(stat.S_ISDIR) if len(path) < 600]
        path = os.path.join(self._random.choice(shallow), self._random.choice(NAMES))
        return self._new() if os.path.lexists(path) else path

    def create(self) -> None:
        with open(path := self._new(), "wb") as file:
            file.write(self._random.randbytes(self._random.choice((0, 100, 100, 5000, 300_000))))
        os.utime(path, (1_700_000_000, 1_700_000_000))

    def create_sparse(self) -> None:
        with open(self._new(), "wb") as file:
            file.seek(self._random.randrange(HOLE_BYTES))
            file.write(self._random.randbytes(9000))
            file.truncate(HOLE_BYTES + 9000)

    def make_directory(self) -> None:
        os.mkdir(self._new())

    def make_special(self) -> None:
        os.mkfifo(self._new()) if self._random.random() < 0.3 else os.symlink("../no such\nfile", self._new())

    def link(self) -> None:
        os.link(self._file(), self._new())

    def link_again(self) -> None:
        self.link()

    def overwrite_unseen(self, path: bytes | None = None) -> None:
        before = os.lstat(path := path or self._file())
        with open(path, "r+b") as file:
            file.seek(start := self._random.randrange(before.st_size + 1))
            count = min(before.st_size - start, 70_000)
            file.write(self._random.randbytes(count) if self._random.random() < 0.7 else bytes(count))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def separate(self) -> bytes:
        """One name gets a file of its own, which equals the former one in every respect."""
        subprocess.run([b"cp", b"-a", b"--", path := self._file(), copy := self._new()], check=True)
        os.rename(copy, path)
        return path

    def separate_and_overwrite(self) -> None:
        self.overwrite_unseen(self.separate())

    def resize(self) -> None:
        os.truncate(self._file(), self._random.randrange(200_000))

    def swap(self) -> None:
        one, other, spare = self._file(), self._file(), self._new()
        for old, new in ((one, spare), (other, one), (spare, other)) if one != other else ():
            os.rename(old, new)

    def make_twin(self) -> None:
        """A directory gets a twin, whose files have the same names, sizes and times. Some have other contents, and some
        are links of the original. No file changes when the two are swapped in a later round."""
        directory = os.path.dirname(self._file())
        if directory == bytes(self._root) or os.path.lexists(twin := directory + TWIN) or len(twin) > 600:
            return
        os.mkdir(twin)
        for path in self._all(stat.S_ISREG):
            if os.path.dirname(path) == directory:
                copy = os.path.join(twin, os.path.basename(path))
                if self._random.random() < 0.2:
                    os.link(path, copy)
                else:
                    subprocess.run([b"cp", b"-a", b"--", path, copy], check=True)
                    self.overwrite_unseen(copy)

    def swap_twins(self) -> None:
        directories = self._all(stat.S_ISDIR)
        if not (twins := [path + TWIN for path in directories if path + TWIN in directories]):
            self.make_twin()
            return
        twin = self._random.choice(twins)
        directory, spare = twin.removesuffix(TWIN), twin + b".spare"
        for old, new in ((twin, spare), (directory, twin), (spare, directory)):
            os.rename(old, new)

    def replace_unseen(self) -> None:
        """A new file takes the name, size and time of another. On ext4, it usually gets the same inode."""
        before = os.lstat(path := self._file())
        os.unlink(path)
        with open(path, "wb") as file:
            file.write(self._random.randbytes(min(before.st_size, 300_000)))
            file.truncate(before.st_size)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def rename(self) -> None:
        old, new = self._file_or_directory(), self._new()
        if not new.startswith(old + b"/"):
            os.rename(old, new)

    def remove_or_change_type(self) -> None:
        if (path := self._file_or_directory()) != bytes(self._root):
            was_directory = os.path.isdir(path)
            shutil.rmtree(path) if was_directory else os.unlink(path)
            if self._random.random() < 0.4:
                os.symlink(".", path) if was_directory else os.mkdir(path)

    def change_owner_and_mode(self) -> None:
        os.chown(path := self._file_or_directory(), self._random.randrange(3) * 1000, self._random.randrange(3) * 500)
        os.chmod(path, self._random.choice((0, 0o444, 0o644, 0o2750, 0o4711)))

    def change_acl(self) -> None:
        path, rule = self._file_or_directory(), f"u:{self._random.randrange(2000, 2004)}:{self._random.randrange(8)}"
        words = ["-b"] if self._random.random() < 0.3 else ["-m", rule + f",d:{rule}" * os.path.isdir(path)]
        subprocess.run(["setfacl", *words, "--", path], check=True)

    def change_attribute(self) -> None:
        path, key = self._file_or_directory(), self._random.choice(("user.a", "user.b c", "trusted.t"))
        if key in os.listxattr(path) and self._random.random() < 0.5:
            os.removexattr(path, key)
        else:
            os.setxattr(path, key, self._random.randbytes(self._random.choice((1, 8, 200))))
