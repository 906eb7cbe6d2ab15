"""Kerberos for the clients of a volume: gssproxy checks their tickets for the kernel.

The kernel's security contexts end with each server. Clients make new ones with the tickets that they have, since the
keys of the volume's name are on every node.
"""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import Iterable
from pathlib import Path

from fs.errors import NotPossible
from fs.kernel import _tools
from fs.rules.access import Access

KEYTAB = Path("/etc/krb5.keytab")
"""What Debian's gssproxy reads: /etc/gssproxy/24-nfs-server.conf."""
_KEY_OF_NFS = b"\0\3nfs\0"
"""How a principal `nfs/...` begins in a keytab: the length of a name, the name, the next one's length."""
_SOCKET = Path("/run/gssproxy.sock")
_ANSWER_S = 1.0
_USE_GSSPROXY = Path("/proc/thread-self/net/rpc/use-gss-proxy")


def require(volume: str, clients: Iterable[str]) -> bool:
    """Whether any of these clients need Kerberos. NotPossible if they do, and this node lacks what that takes."""
    if not any(Access.parse(each).kerberos for each in clients):
        return False
    if not _tools.installed("gssproxy"):
        raise NotPossible(volume, "its clients need Kerberos, and gssproxy is not installed", "install it")
    with contextlib.suppress(FileNotFoundError):
        if _KEY_OF_NFS in KEYTAB.read_bytes():
            return True
    what = f"its clients need Kerberos, and {KEYTAB} has no key for a principal nfs/NAME"
    raise NotPossible(volume, what, "add the key as described in docs/manual/kerberos-and-tls.md")


class Kerberos:
    """That of one volume."""

    def __init__(self, volume: str, clients: tuple[str, ...]) -> None:
        self._volume = volume
        self._clients = clients
        self._connected = self._has_module = False

    def prepare(self) -> None:
        """Worker thread only. The kernel connects to gssproxy, if there is one, even if no client needs it yet: once a
        client tried Kerberos without, it never will in this namespace."""
        needed = require(self._volume, self._clients)
        if not needed and not _SOCKET.exists():
            return
        try:
            _USE_GSSPROXY.write_text("1")
        except OSError as wrong:
            if not needed:
                return
            if wrong.errno == errno.EBUSY:
                what = (
                    "a client tried Kerberos before gssproxy started on this node, so the kernel no longer uses "
                    "gssproxy"
                )
                raise NotPossible(self._volume, what, "reboot this node") from wrong
            what = f"its clients need Kerberos, and gssproxy does not answer: {wrong.strerror}"
            raise NotPossible(self._volume, what, "see `systemctl status gssproxy`") from wrong
        self._connected = True
        if needed and not self._has_module:
            _tools.load_modules(self._volume, ("rpcsec_gss_krb5",))
            self._has_module = True

    def trouble(self) -> str:
        """While the volume is served: why the kernel would wait for gssproxy, or ""."""
        if not self._connected:
            return ""
        try:
            with socket.socket(socket.AF_UNIX) as gssproxy:
                gssproxy.settimeout(_ANSWER_S)
                gssproxy.connect(str(_SOCKET))
        except OSError as wrong:
            what = f"gssproxy does not answer ({wrong.strerror or wrong}), and clients that try Kerberos wait"
            return f"{what}; see `systemctl status gssproxy`"
        return ""
