"""A command succeeds only when enough nodes have stored its order."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hactl.api import directives
from hactl.config.directives import MAINTENANCE, Directive
from hactl.errors import NoAnswer
from hactl.protocol.nodes import DirectiveIssued
from tests.hactl.cluster.examples import facts, gone, node

KNOWN = {MAINTENANCE: Directive(term=3, number=2)}


def reporting(**fields):
    return replace(node(), report=replace(node().report, **fields))


STORED = reporting(directives=KNOWN, directives_stored=True)
READ_ONLY = reporting(directives=KNOWN, unfit="not writable")


@pytest.mark.parametrize(
    ("n2", "n3", "late"),
    [
        (STORED, reporting(directives_stored=True), "n3"),
        (STORED, reporting(directives=KNOWN), "n3"),
        (STORED, READ_ONLY, ""),
        (STORED, gone(), ""),
        (gone(), gone(), ""),
        (READ_ONLY, READ_ONLY, "n2, n3"),
        (replace(node(), daemon="gone"), gone(), "n2"),
    ],
)
def test_the_command_waits_for_every_node_that_can_store_and_for_half_of_all(monkeypatch, n2, n3, late):
    monkeypatch.setattr(directives, "STORED_S", directives.LOOK_S)
    asking = SimpleNamespace(facts=lambda: facts(n1=STORED, n2=n2, n3=n3))
    issued = DirectiveIssued(changed=True, subject=MAINTENANCE, term=3, number=2)
    try:
        asyncio.run(directives.await_stored(asking, issued))
        waited_for = ""
    except NoAnswer as error:
        waited_for = str(error).partition(" has not stored")[0]
    assert waited_for == late
