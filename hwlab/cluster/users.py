"""An ordinary user for the clients' load, with more groups than an NFS request can carry.

The user may write to the volume only through the last group, so a server has to look the groups up itself.
"""

from __future__ import annotations

from hwlab.machines.protocols import Host

UID = 2000
GROUPS = range(2001, 2021)

_CREATE = """set -e
user=$1 uid=$2; shift 2
! grep -q "^$user:" /etc/passwd || exit 0
{ echo "$user:x:$uid:"; for gid; do echo "group$gid:x:$gid:$user"; done; } >>/etc/group
echo "$user:x:$uid:$uid::/:/bin/sh" >>/etc/passwd
sync
"""


def create(host: Host, user: str) -> None:
    host.sh(_CREATE, user, str(UID), *map(str, GROUPS))


def admit(server: Host, directory: str) -> None:
    """Lets the user's last group write to a directory of root."""
    server.sh(f'chgrp {GROUPS[-1]} "$1" && chmod 775 "$1" && sync "$1"', directory)


def acting_as(user: str) -> list[str]:
    """The words before a command that runs as this user; "" is root."""
    return ["setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups"] if user else []
