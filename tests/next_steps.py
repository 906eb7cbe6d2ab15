"""The commands in the next step of a problem, and the mark of the tests that run them.

`tests/test_next_steps.py` demands such a test for each command that changes something.
"""

import re

import pytest

READING = (
    "hactl config check",
    "hactl disk list",
    "hactl doctor",
    "hactl explain",
    "hactl node list",
    "hactl node show",
    "hactl status",
    "hactl volume backup show",
    "hactl volume compare",
    "hactl volume show",
    "hactl volume snapshot list",
    "hactl volume usage",
    "hactl witness show",
    "journalctl",
    "multipath -ll",
    "systemctl status",
)
"""These commands only find something out, so no problem ends because of them."""


def commands_in(step: str) -> list[str]:
    return re.findall(r"`(.+?)`", step)


def is_reading(command: str) -> bool:
    return any(f"{command} ".startswith(f"{words} ") for words in READING)


def remedies_in(step: str) -> list[str]:
    return [command for command in commands_in(step) if not is_reading(command)]


def ends(*names: str) -> pytest.MarkDecorator:
    """Marks a test that causes a problem, runs its step as printed, and sees the problem end.

    The names are the codes of those problems, and the commands that only their checks propose, such as "volume move".
    """
    return pytest.mark.next_step(*names)
