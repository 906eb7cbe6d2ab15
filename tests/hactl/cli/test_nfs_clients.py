"""`hactl client`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from click.testing import CliRunner

from hactl.cli import render
from hactl.cli.main import main
from hactl.cluster.messages import ClientCounts
from hactl.protocol.codec import encode
from hactl.protocol.status import ClusterStatus
from tests.hactl.api.examples import typed_status
from tests.hactl.cli.examples import run
from tests.hactl.cluster.examples import SERVED, node, volume

ROW = {
    "volume": "v1",
    "id": "Linux NFSv4.2 c1",
    "name": "c1",
    "address": "10.77.1.21",
    "nfs": "4.2",
    "opens": 5,
    "locks": 2,
    "silent_s": 8,
    "state": "idle",
}
COUNTS = ClientCounts(known=3, back=1, awaited=("c2 (10.77.1.22)", "c3"), states=9, states_before=20, grace_left_s=7)


def states(phase: str, counts: ClientCounts | None) -> ClusterStatus:
    return typed_status(**{**SERVED, "n1": node(volume(phase, nfs=counts))})


def answers(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": encode(states("serving", replace(COUNTS, awaited=(), grace_left_s=0)))}
    daemon["clients"] = {"ok": True, "result": [ROW]}


def test_clients_of_all_volumes_are_listed(daemon: dict[str, Any]) -> None:
    answers(daemon)
    assert run("client", "list").output.splitlines()[1].split() == [
        "v1", "c1", "10.77.1.21", "4.2", "5", "2", "8", "s", "idle",
    ]  # fmt: skip


def test_evict_says_what_happens_if_the_client_lives_and_asks(daemon: dict[str, Any]) -> None:
    answers(daemon)
    asked = CliRunner().invoke(main, ["client", "evict", "v1", "10.77.1.21"], input="n\n")
    assert asked.exit_code == 1
    assert "last seen 8 s ago, open files: 5, locks: 2" in asked.output and "files may be damaged" in asked.output
    daemon["evict"] = {"ok": True, "result": []}
    assert run("client", "evict", "v1", "c1", "--yes").exit_code == 0


def test_a_name_that_no_client_or_several_have_changes_nothing(daemon: dict[str, Any]) -> None:
    answers(daemon)
    unknown = run("client", "evict", "v1", "c9", "--yes")
    assert unknown.exit_code == 2 and "there are: c1 (10.77.1.21)" in unknown.output
    other = {**ROW, "id": "Linux NFSv4.2 c1/other", "address": "10.77.1.9"}
    daemon["clients"] = {"ok": True, "result": [ROW, other]}
    both = run("client", "evict", "v1", "c1", "--yes")
    assert both.exit_code == 2 and "c1 (10.77.1.21), c1 (10.77.1.9)" in both.output


def test_status_shows_how_far_the_clients_are_after_a_takeover() -> None:
    text = render.status(states("reclaiming", COUNTS))
    assert "1 of 3 clients are back, with 9 of 20 opens and locks; the grace period ends within 7 s" in text
    assert "awaited: c2 (10.77.1.22), c3. If one is dead: `hactl client evict v1 CLIENT`" in text
    assert "clients are back" not in render.status(states("serving", COUNTS))


def test_status_says_that_locks_wait_for_nfs3_clients() -> None:
    text = render.status(states("serving", replace(COUNTS, lock_grace_left_s=8, unnotified=("10.77.1.23",))))
    assert "for about 8 s more, and new locks of all NFS versions wait; no answer from 10.77.1.23" in text
    assert "new locks" not in render.status(states("serving", COUNTS))


def test_the_list_and_the_status_name_cloned_clients(daemon):
    answers(daemon)
    daemon["clients"] = {"ok": True, "result": [{**ROW, "clones": ["10.77.1.21", "10.77.1.22"]}]}
    named = "several hosts use the NFS client identity of c1 (10.77.1.21, 10.77.1.22)"
    assert named in run("client", "list").output
    [problem] = states("serving", ClientCounts(cloned=("c1 (10.77.1.21, 10.77.1.22)",))).volumes[0].problems
    assert named in problem
