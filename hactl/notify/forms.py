"""The forms in which the JSON of a message leaves this host, and the limits that its receivers set. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from hactl.notify.requests import MAIL, WEBHOOK

TEXT_MAX = {MAIL: 8000, WEBHOOK: 4000}
"""ntfy refuses a text of more than 4,096 bytes."""
LISTS_MAX = 20_000
"""This bounds the problems and the failovers together. ntfy refuses a JSON of more than 32 KiB."""
_DISCORD_MAX = 2000
_GOTIFY_PRIORITIES = {"critical": 8, "warning": 5}
_REFUSED = "The server has refused the whole message. `hactl status` shows the present state.\n"


def size_of(plain: object) -> int:
    """No text has more characters, or more bytes in UTF-8, than its JSON."""
    return len(json.dumps(plain))


def clipped(text: str, size: int) -> str:
    if size_of(text) <= size:
        return text
    text = text[:size]
    while (excess := size_of(f"{text}...") - size) > 0:
        text = text[: -max(1, excess // 12)]  # A character takes up to 12 bytes.
    return f"{text}..."


def forms_of(notice: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yields what to try while a server refuses the content. The last form has no text that a client could choose."""
    yield notice
    short = notice | {"text": _REFUSED, "problems": [], "failovers": [], "truncated": True}
    yield short
    yield short | {"title": f"{notice['cluster']}: {notice['kind']} ({notice['severity']})"}


def webhook_body(notice: dict[str, Any]) -> bytes:
    """Adds the fields that Gotify and Discord read. Discord interprets nothing in a block of code."""
    quoted = clipped(f"{notice['title']}\n\n{notice['text']}".replace("`", "'"), _DISCORD_MAX - 8)
    gotify = {"message": notice["text"], "priority": _GOTIFY_PRIORITIES.get(notice["severity"], 2)}
    discord = {"content": f"```\n{quoted}\n```", "allowed_mentions": {"parse": []}}
    return json.dumps(notice | gotify | discord).encode()
