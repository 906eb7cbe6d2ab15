"""Keeps the passwords of backups and notifications out of messages, and off the network in clear text. Pure."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable

_URL_PASSWORD = re.compile(r"(://[^/:@\s]*:)(\S+)@")
WITHHELD = "(this message is not shown, because it contains a secret)"
_PLAIN_HTTP = re.compile(r"(?i)(?:[a-z0-9]+:)?http://(?:[^/]*@)?(?:\[([^]]*)\]|([^/:?#]*))")


def without_secrets(text: str, secrets: Iterable[str], public: str) -> str:
    """A mask in place of a secret would reveal it wherever the rest of the text is predictable, so the whole text goes.
    A secret that occurs in the `public` settings is ignored, because messages contain those for another reason."""
    text = _URL_PASSWORD.sub(r"\1***@", text)
    return WITHHELD if any(secret not in public and secret in text for secret in secrets) else text


def is_plain_http(url: str) -> bool:
    """Returns whether a request to this URL leaves the host unencrypted. It may have restic's prefix, such as rest:."""
    if (found := _PLAIN_HTTP.match(url)) is None:
        return False
    host = found[1] or found[2] or ""
    try:
        return not ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower() != "localhost"
