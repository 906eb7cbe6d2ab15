"""Runs on both servers. It builds the tree of a seed, and reports what the clients have left in it."""

import ctypes
import os
import re
import subprocess

MS_BIND = 4096
libc = ctypes.CDLL(None, use_errno=True)


def build(top, tree):
    for name, (kind, mode, uid, gid, target) in tree.items():
        path = f"{top}/{name}"
        if kind == "link":
            os.symlink(target, path)
            os.lchown(path, 0, 0)
            continue
        if kind == "file":
            write(path, f"={name}")
        else:
            (os.mkdir if kind == "directory" else os.mkfifo)(path)
        os.chown(path, uid, gid)
        os.chmod(path, mode)


def write(path, text):
    with open(path, "w") as file:
        file.write(text)


def exportfs(text, mounts):
    """Each of `mounts` is mounted on itself first."""
    for path in sorted(mounts):
        if libc.mount(path.encode(), path.encode(), None, MS_BIND, None):
            raise OSError(ctypes.get_errno(), "mount", path)
    write("/etc/exports", text)
    subprocess.run(["exportfs", "-r"], check=True)


def created(top, home):
    """Describes the entries that each operation has created."""
    found = {}
    for directory, directories, files in os.walk(f"{top}/{home}"):
        for name in (*directories, *files):
            if operation := re.search(r"op\d+$", name):
                path = f"{directory}/{name}"
                status = os.lstat(path)
                line = f"{path.removeprefix(top)} {status.st_mode:o} {status.st_uid}:{status.st_gid} {status.st_nlink}"
                found.setdefault(operation[0], []).append(line)
    return {operation: sorted(lines) for operation, lines in found.items()}
