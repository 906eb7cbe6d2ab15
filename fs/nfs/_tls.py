"""TLS for the clients of a volume: tlshd, of the package ktls-utils, makes the handshakes for the kernel.

They end with each server. Clients make new ones when they connect to the next, since every node has a certificate for
the volume's name.
"""

from __future__ import annotations

import configparser
from collections.abc import Iterable
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path

from pyroute2.netlink import CTRL_CMD_GETFAMILY, GENL_ID_CTRL, NETLINK_GENERIC, ctrlmsg

from fs.errors import NotPossible
from fs.kernel import _tools
from fs.kernel._netlink import NetlinkSocket, build
from fs.rules.access import Access

CONFIG = Path("/etc/tlshd.conf")
NEWER_CONFIG = Path("/etc/tlshd/config")
"""ktls-utils 1.3 and later read this file, unless the other one exists."""
_NOTICE = timedelta(days=14)
_FILES = ("x509.certificate", "x509.private_key")


def require(volume: str, clients: Iterable[str]) -> bool:
    """Whether any of these clients need TLS. NotPossible if they do, and this node lacks what that takes."""
    if not any(Access.parse(each).tls for each in clients):
        return False
    if not _kernel_has_handshakes():  # it would ignore the option, and let them in without
        raise NotPossible(
            volume, "its clients need TLS, and this kernel does not support NFS over TLS", "use Linux 6.4 or newer"
        )
    if not _tools.installed("tlshd"):
        raise NotPossible(volume, "its clients need TLS, and tlshd is not installed", "install ktls-utils")
    _certificate(volume)
    return True


def _certificate(volume: str) -> bytes:
    settings = configparser.ConfigParser(interpolation=None)
    config = NEWER_CONFIG if NEWER_CONFIG.exists() and not CONFIG.exists() else CONFIG
    try:
        settings.read_string(config.read_text())
        certificate, _ = (Path(settings["authenticate.server"][each]).read_bytes() for each in _FILES)
    except (OSError, KeyError, configparser.Error) as wrong:
        what = f"its clients need TLS, and {config} has no server certificate for this node: {wrong}"
        raise NotPossible(volume, what, "see docs/manual/kerberos-and-tls.md") from wrong
    return certificate


@lru_cache(1)
def _validity(pem: bytes) -> tuple[datetime, datetime]:
    """cryptography 42 has renamed both attributes."""
    from cryptography import x509  # Only a node with TLS pays for its memory.

    certificate = x509.load_pem_x509_certificate(pem)
    suffix = "_utc" if hasattr(certificate, "not_valid_after_utc") else ""
    start, end = (getattr(certificate, f"not_valid_{side}{suffix}").replace(tzinfo=UTC) for side in ("before", "after"))
    return start, end


def _kernel_has_handshakes() -> bool:
    message = build(ctrlmsg, ("CTRL_ATTR_FAMILY_NAME", "handshake"), cmd=CTRL_CMD_GETFAMILY, version=1)
    with closing(NetlinkSocket(NETLINK_GENERIC)) as netlink:
        return netlink.get(message, GENL_ID_CTRL) is not None


class Tls:
    """That of one volume."""

    def __init__(self, volume: str, clients: tuple[str, ...]) -> None:
        self._volume = volume
        self._clients = clients
        self._started = False

    def prepare(self) -> None:
        if require(self._volume, self._clients) and not self._started:
            _tools.load_modules(self._volume, ("tls",))
            _tools.run(self._volume, "systemctl", "start", f"hactl-tlshd@{self._volume}.service")
            self._started = True

    def trouble(self) -> str:
        """A short-lived certificate is reported only in the last fifth of its life, after its usual renewal."""
        if self._started:
            with suppress(NotPossible, ValueError):  # tlshd logs a certificate that it cannot use.
                start, end = _validity(_certificate(self._volume))
                if datetime.now(UTC) > end - min(_NOTICE, (end - start) / 5):
                    return f"its TLS certificate is valid only until {end:%Y-%m-%d %H:%M} UTC; renew it on every node"
        return ""
