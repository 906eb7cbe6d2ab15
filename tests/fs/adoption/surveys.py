"""Surveys of an old server, in the form in which the script prints them on Debian 12."""

import uuid

UUID = bytes(range(16))
ROOT = "20 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,errors=remount-ro"
SECTIONS = {
    "date": "2026-01-05 09:00:00 UTC",
    "name": "old",
    "rootdir": "/",
    "versions": "-2 +3 +4 +4.1 +4.2",
    "portlist": "tcp 2049\ntcp 2049",
    "threads": "24",
    "nfsv4leasetime": "45",
    "nfsv4gracetime": "90",
    "nfs.conf": "[general]\n pipefs-directory = /run/rpc_pipefs\n\n[mountd]\n manage-gids = y",
    "mountd": "/usr/sbin/rpc.mountd ",
    "paths": "",
    "uuids": f"8:1 11111111-2222-3333-4444-555555555555\n8:16 {uuid.UUID(bytes=UUID)}",
    "rdma": "",
    "connections": "10.77.1.50:2049",
    "groups": "",
}


def etab(path, client="10.77.1.0/24", rights="rw", more=""):
    flags = f"sync,wdelay,hide,{'' if 'crossmnt' in more else 'nocrossmnt,'}secure,root_squash,no_all_squash"
    rest = f"anonuid=65534,anongid=65534,sec=sys,{rights},secure,root_squash,no_all_squash"
    return (
        f"{path}\t{client}({rights},{flags},no_subtree_check,secure_locks,acl,no_pnfs,{more + ',' * bool(more)}{rest})"
    )


def mount(ident, path, root="/", parent=20, options="rw,relatime", own="rw"):
    return f"{ident} {parent} 8:16 {root} {path} {options} shared:2 - ext4 /dev/sdb {own}"


def tmpfs(ident, path, parent=20):
    return f"{ident} {parent} 0:{ident} / {path} rw - tmpfs tmpfs rw"


DATA = mount(30, "/srv/data")


def survey(*exports, mounts=(DATA,), conf=SECTIONS["nfs.conf"], **changed):
    listed = {"exports": "\n".join(exports or [etab("/srv/data/home")]), "mountinfo": "\n".join((ROOT, *mounts))}
    sections = listed | SECTIONS | {"nfs.conf": conf} | changed | {"end": ""}
    return "".join(f"\n==> {name} <==\n{text}\n" for name, text in sections.items())
