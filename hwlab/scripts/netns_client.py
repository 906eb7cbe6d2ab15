"""Makes the calling process another machine on the client's network. Inlined into scripts that run on the client.

Standard library only: `hwlab.runner.feed.program` puts this text in the place of the line that imports it.
"""

import ctypes
import errno
import os
import subprocess

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWNET = 0x00020000, 0x04000000, 0x40000000
MS_REC_PRIVATE = 0x4000 | 0x40000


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
