"""Runs on the client. It mounts with mount(2) and changes its own identity, because new processes are slow there."""

import ctypes
import errno
import os
import re
import struct

CLONE_NEWNET, MNT_DETACH = 0x40000000, 2
READER = 1003
libc = ctypes.CDLL(None, use_errno=True)


def checked(result):
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def become(uid, gid, groups):
    os.seteuid(0)
    os.setgroups(groups)
    os.setegid(gid)
    os.seteuid(uid)


def described(path):
    found = os.lstat(path)
    return f"{found.st_mode:o} {found.st_uid}:{found.st_gid}"


def create(path, mode=0o664):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    os.close(fd)
    return described(path)


def acl(version):
    """Returns an extended attribute that lets the owner write, and READER read."""
    if version == "3":
        entries = ((1, 6, -1), (2, 4, READER), (4, 0, -1), (16, 4, -1), (32, 0, -1))
        return "system.posix_acl_access", struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *e) for e in entries)
    entries = ((7, b"OWNER@"), (1, b"%d" % READER))
    packed = (struct.pack(">4I", 0, 0, mask, len(who)) + who + bytes(-len(who) % 4) for mask, who in entries)
    return "system.nfs4_acl", struct.pack(">I", len(entries)) + b"".join(packed)


def steps(version, name, kind, path, other):
    """Yields what an operation observes."""
    new, second = f"{path}/{name}", f"{other}/second-{name}"
    if kind == "list":
        names = sorted(each for each in os.listdir(path) if not re.search(r"op\d+$", each))
        yield names
        yield [described(f"{path}/{each}") for each in names]
    elif kind in ("read", "write"):
        with open(path, "rb" if kind == "read" else "r+b", buffering=0) as file:
            yield file.read().decode() if kind == "read" else file.write(b"=")
    elif kind == "same-device":
        for each in (path, other):
            os.close(os.open(each, os.O_PATH | os.O_DIRECTORY))  # This enters a file system, and stat(2) does not.
        yield os.stat(path).st_dev == os.stat(other).st_dev
    elif kind == "mkdir":
        os.mkdir(new, 0o775)
        yield described(new)
    elif kind == "symlink":
        os.symlink("/etc", new)
        yield described(new), os.readlink(new)
        os.unlink(new)
    else:
        yield create(new, 0o600 if kind == "acl" else 0o664)
    if kind in ("rename", "link"):
        getattr(os, kind)(new, second)
        yield described(second)
    elif kind == "chown":
        for owner in ((-1, 2000), (1002, -1)):
            os.chown(new, *owner)
            yield described(new)
    elif kind == "acl":
        attribute, value = acl(version)
        os.setxattr(new, attribute, value)
        yield os.getxattr(new, attribute).hex(), described(new)
        become(READER, READER, [])
        with open(new, "rb"):
            yield "read by another user"


def outcome(observations):
    """Lists the observations, followed by "ok" or the name of the error that ended them."""
    seen = []
    try:
        for each in observations:
            seen.append(each)
    except OSError as error:
        return [*seen, errno.errorcode[error.errno]]
    return [*seen, "ok"]


def visit(server, users, addresses, host, version, path, source, options, is_file, operations):
    with open(f"/run/netns/{host}") as namespace:
        checked(libc.setns(namespace.fileno(), CLONE_NEWNET))
    point = f"/run/differential/{server}{'.file' * is_file}"
    own = "nolock,mountproto=udp" if version == "3" else f"clientaddr={addresses[host]}"
    data = f"vers={version},addr={server},proto=tcp,soft,actimeo=0,lookupcache=none,{own},{options}".rstrip(",")
    if libc.mount(f"{server}:{source}".encode(), point.encode(), b"nfs", 0, data.encode()):
        return {"mount": [errno.errorcode[ctypes.get_errno()]]}
    results = {"mount": ["ok"]}
    try:
        for name, kind, user, *paths in operations:
            become(*users[user])
            results[name] = outcome(steps(version, name, kind, *(os.path.normpath(f"{point}/{p}") for p in paths)))
    finally:
        become(*users["root"])
        checked(libc.umount2(point.encode(), MNT_DETACH))
    return results


def play(server, users, addresses, visits):
    os.umask(0)
    os.makedirs(f"/run/differential/{server}", exist_ok=True)
    open(f"/run/differential/{server}.file", "w").close()
    become(*users["root"])
    return [visit(server, users, addresses, *each) for each in visits]
