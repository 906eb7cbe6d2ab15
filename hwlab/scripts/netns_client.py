"""Makes the calling process another machine on the client's network. Inlined into scripts that run on the client.

Standard library only: `hwlab.runner.feed.program` puts this text in the place of the line that imports it.
"""

import ctypes
import errno
import os
import subprocess

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWNET = 0x00020000, 0x04000000, 0x40000000
MS_REC_PRIVATE = 0x4000 | 0x40000
STATD = """
rpcbind -f & until rpcinfo -T tcp 127.0.0.1 rpcbind 2 >/dev/null 2>&1; do sleep 0.1; done
rpc.statd --foreground --no-notify & until rpcinfo -T udp 127.0.0.1 status 1 >/dev/null 2>&1; do sleep 0.1; done
echo ready; wait
"""
"""Runs what an NFSv3 client needs for locks. The image masks their units."""
_OWN_STATE = """
mount --bind /run /mnt && mount -t tmpfs none /run && mkdir /run/hactl-drill /run/rpcbind
mount --bind /mnt/hactl-drill /run/hactl-drill && umount /mnt
mount -t tmpfs none /var/lib/nfs && mkdir /var/lib/nfs/sm /var/lib/nfs/sm.bak
"""


def become_another_machine(link: str, own: str, address: str, name: str, gateway: str = "") -> None:
    """New network, mount and UTS namespaces with an interface `own` on `link`, and another NFS client identity."""
    # Forked before the namespace changes, so it can still see the link of the host.
    script = f"read go && ip link add link {link} name {own} netns {os.getpid()} type macvlan mode bridge"
    helper = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE)
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNET | CLONE_NEWNS | CLONE_NEWUTS) != 0:
        raise OSError(ctypes.get_errno(), "unshare: " + os.strerror(ctypes.get_errno()))
    libc.mount(b"none", b"/", None, MS_REC_PRIVATE, None)
    helper.communicate(b"go\n", timeout=20)
    if helper.returncode != 0:
        raise OSError(errno.ENODEV, f"no macvlan on {link}")
    # Duplicate address detection would make an IPv6 address unusable for a second or two.
    commands = f"addr add {address} dev {own}{' nodad' if ':' in address else ''}\nlink set {own} up\nlink set lo up\n"
    commands += f"route add default via {gateway}\n" if gateway else ""
    subprocess.run(["ip", "-batch", "-"], input=commands.encode(), check=True, timeout=20)
    libc.sethostname(name.encode(), len(name))
    # sysfs shows the network namespace of whoever mounts it: the identifier below belongs to this one.
    if libc.mount(own.encode(), b"/sys", b"sysfs", 0, None) != 0:
        raise OSError(ctypes.get_errno(), "mount: " + os.strerror(ctypes.get_errno()))
    with open("/sys/fs/nfs/net/nfs_client/identifier", "w") as identifier:
        identifier.write(name)


def start_statd() -> None:
    """Gives the new machine its own rpcbind and rpc.statd, which end with the calling process."""
    subprocess.run(["sh", "-ec", _OWN_STATE], check=True, timeout=20)
    argv = ["setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--kill-child", "sh", "-c", STATD]
    daemons = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    if daemons.stdout is None or daemons.stdout.readline() != b"ready\n":
        raise OSError(errno.ESRCH, "rpcbind and rpc.statd did not start")
