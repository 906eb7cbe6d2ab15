"""Runs on both servers. It builds the tree of a seed, and reports what the clients have left in it."""

import ctypes
import errno
import os
import re
import shutil
import subprocess
import time

MS_BIND = 4096
ETAB = "/var/lib/nfs/etab"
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
    # Directories outside all exports normally get UUIDs of their own. They get that of the file system if a request
    # makes mountd read the new table while exportfs's test domain exists. So mountd must read it again afterwards.
    # A flush does not remove the domain in time: each one within the same second delays the kernel's clean-up further.
    write("/proc/net/rpc/auth.unix.ip/channel", "nfsd 0.0.0.0 3\n")
    while has_test_domain():
        time.sleep(0.01)
    os.replace(shutil.copy(ETAB, f"{ETAB}.copy"), ETAB)
    subprocess.run(["exportfs", "-f"], check=True)


def has_test_domain():
    """The kernel looks the domain up before it finds that the line is incomplete."""
    try:
        write("/proc/net/rpc/nfsd.export/channel", "-test-client-\n")
    except OSError as error:
        return {errno.EINVAL: True, errno.ENOENT: False}[error.errno]
    raise AssertionError("the kernel has accepted an export without a path")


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
