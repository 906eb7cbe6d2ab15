"""One node's part in a preflight: a process for each session, and abandoned sessions."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from hactl.cli.hosts.doctor import doctor
from hactl.errors import HaError, RequestRefused
from hactl.protocol.nodes import RunTrial
from hactl.storage_checks import relay
from hactl.storage_checks.relay import PreflightRelay
from hactl.storage_checks.results import PreflightResults

# answers with the request, refuses "bad", and dies at "die"; writes to a file when its input ends
HELPER = """
import json, sys
count = 0
for line in sys.stdin:
    body = json.loads(line)
    count += 1
    if body["act"] == "die":
        sys.exit(1)
    if body["act"] == "bad":
        answer = {"ident": body["ident"], "error": "because"}
    else:
        answer = {"ident": body["ident"], "ok": {"act": body["act"], "args": body["args"], "count": count}}
    print(json.dumps(answer), flush=True)
open(sys.argv[1], "a").write("ended\\n")
"""


class Rig:
    """One node's relay, with a process that answers at once."""

    def __init__(self, directory: Path) -> None:
        self.now_s = 0.0
        self.ended = directory / "ended"
        self.relay = PreflightRelay(
            me="n2",
            argv=(sys.executable, "-c", HELPER, str(self.ended)),
            results=PreflightResults(directory),
            now_s=lambda: self.now_s,
        )

    async def do(self, act: str, session: str = "s1", **args: str) -> dict[str, Any]:
        request = RunTrial(session=session, act=act, wwid="naa.1", args=args)
        return await self.relay.carry_out(request)


def play(directory: Path, scene: Callable[[Rig], Awaitable[None]]) -> None:
    async def go() -> None:
        rig = Rig(directory)
        try:
            await asyncio.wait_for(scene(rig), 60)  # type: ignore[arg-type]
        finally:
            await rig.relay.close()

    asyncio.run(go())


def test_an_action_is_done_by_the_process_of_its_session(tmp_path: Path) -> None:
    async def scene(rig: Rig) -> None:
        assert await rig.do("begin") == {}
        answer = await rig.do("state", path="/dev/sda")
        assert answer["act"] == "state" and answer["args"] == {"path": "/dev/sda"}
        with pytest.raises(RequestRefused, match="because"):
            await rig.do("bad")
        assert await rig.do("end") == {}
        assert rig.ended.read_text() == "ended\n"

    play(tmp_path, scene)


def test_a_second_preflight_is_refused_until_the_first_was_abandoned(tmp_path: Path) -> None:
    async def scene(rig: Rig) -> None:
        await rig.do("begin")
        with pytest.raises(RequestRefused, match="another preflight is running"):
            await rig.do("begin", session="s2")
        with pytest.raises(RequestRefused, match="this preflight is not running"):
            await rig.do("state", session="s2")
        rig.now_s += relay.IDLE_S
        assert await rig.do("begin", session="s2") == {}
        assert rig.ended.read_text() == "ended\n"
        with pytest.raises(RequestRefused, match="this preflight is not running"):
            await rig.do("state")

    play(tmp_path, scene)


def test_an_action_without_a_session_is_refused(tmp_path: Path) -> None:
    async def scene(rig: Rig) -> None:
        for act in ("state", "end", "write"):
            with pytest.raises(RequestRefused, match="this preflight is not running"):
                await rig.do(act)

    play(tmp_path, scene)


def test_a_process_that_dies_fails_its_action_and_makes_room_for_another(tmp_path: Path) -> None:
    async def scene(rig: Rig) -> None:
        await rig.do("begin")
        with pytest.raises(HaError, match="process exited"):
            await rig.do("die")
        with pytest.raises(RequestRefused, match="this preflight is not running"):
            await rig.do("state")
        assert await rig.do("begin", session="s2") == {}

    play(tmp_path, scene)


def test_a_result_is_kept_by_the_node_that_gets_it(tmp_path: Path) -> None:
    result = {"wwid": "naa.1", "verdict": "broken", "risk": "late-writes", "unix_s": "17", "by": "n1", "untested": ""}

    async def scene(rig: Rig) -> None:
        assert await rig.do("keep-result", **result) == {"risk": "late-writes"}
        with pytest.raises(RequestRefused, match="not the result"):
            await rig.do("keep-result", wwid="naa.1")

    play(tmp_path, scene)
    found = PreflightResults(tmp_path).of("naa.1")
    assert found is not None and found.risk == "late-writes"


@pytest.mark.parametrize(
    ("act", "args", "words"),
    [
        ("host-facts", {"local-disks": "yes"}, []),
        ("move-blockers", {}, []),
        ("deleted-files", {"volume": "v1"}, ["v1"]),
        ("test-links", {"tests": "[]"}, ["[]"]),
        ("journals", {"since": "7"}, ["7"]),
        ("measure-disk", {}, ["naa.1"]),
    ],
)
def test_an_action_without_a_session_runs_its_program_with_only_its_own_arguments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, act: str, args: dict[str, str], words: list[str]
) -> None:
    module, *rest = relay.PROGRAMS[act]
    assert find_spec(module)
    (tmp_path / "echo_words.py").write_text("import json, sys; print(json.dumps({'words': sys.argv[1:]}))")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setitem(relay.PROGRAMS, act, ("echo_words", *rest))
    assert asyncio.run(Rig(tmp_path).do(act, **args)) == {"words": words}


def test_the_local_doctor_judges_the_facts_of_the_programs_and_names_their_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    facts = {"version": "1", "kernel": "6", "clock": "hpet", "state_mb": 99}
    lists = {name: [] for name in ("missing_modules", "missing_programs", "networks")}
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    for act, answer in ((relay.HOST_FACTS, facts | lists), (relay.MOVE_BLOCKERS, {"v1": ["sh"]})):
        (tmp_path / f"{act}.py").write_text(f"print({json.dumps(answer)!r})")
        monkeypatch.setitem(relay.PROGRAMS, act, (act, [], "devices"))
    report = json.loads(CliRunner().invoke(doctor, ["--local", "--json"]).stdout)
    assert [finding["check"] for finding in report["findings"]] == ["clock", "volume-busy"]
    (tmp_path / f"{relay.HOST_FACTS}.py").write_text("raise SystemExit('no disks')")
    error = CliRunner().invoke(doctor, ["--local"]).exception
    assert isinstance(error, HaError) and str(error) == "its devices cannot be examined: no disks"
