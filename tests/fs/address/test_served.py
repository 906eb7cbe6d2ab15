"""Announcing a floating IP."""

from __future__ import annotations

import errno
import ipaddress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs.address._floating_ip import FloatingAddress


def announce(error: OSError) -> Mock:
    """Announces an IPv4 and an IPv6 address through a socket that fails with `error`."""
    addresses = [ipaddress.ip_interface(text) for text in ("192.0.2.50/24", "2001:db8::50/64")]
    link = SimpleNamespace(name="v1", mac=bytes(6), interfaces=addresses)
    address = object.__new__(FloatingAddress)
    address.namespace = SimpleNamespace(links=[link])
    address._packets = Mock(sendto=Mock(side_effect=error))
    address.announce()
    return address._packets.sendto


def test_an_announcement_that_this_host_drops_does_not_stop_the_others() -> None:
    assert announce(OSError(errno.ENOBUFS, "dropped")).call_count == 3


def test_an_announcement_on_a_link_that_is_down_fails() -> None:
    with pytest.raises(OSError, match="down"):
        announce(OSError(errno.ENETDOWN, "down"))
