"""Requests to the local API that depend on disks or on other nodes."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

from fencing.errors import NotDelivered
from hactl.api import handlers
from hactl.api.handlers import CHANGING, Handlers
from hactl.cluster.messages import PreflightRequest
from hactl.errors import HaError, NoAnswer, RequestRefused


def keys_of_volume(read: Callable[[], object]) -> Any:
    """As hactld answers, with `read` in place of the command to the disk."""
    thread = ThreadPoolExecutor(1)

    async def on_disk(call: Callable[[], object]) -> object:
        return await asyncio.get_running_loop().run_in_executor(thread, call)

    each = SimpleNamespace(
        runtime=SimpleNamespace(executor=SimpleNamespace(on_disk=on_disk)),
        storage=SimpleNamespace(
            disk=SimpleNamespace(luns=lambda: [SimpleNamespace(port=SimpleNamespace(read=read))]),
            luns=SimpleNamespace(describe=lambda: "/dev/sdq"),
        ),
    )
    daemon: Any = SimpleNamespace(config=SimpleNamespace(numbers={"n1": 1}), volumes=SimpleNamespace(seen={"v1": each}))
    return asyncio.run(Handlers(daemon).keys({"volume": "v1"}))


def test_hactld_waits_only_so_long_for_the_keys_of_a_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    over = threading.Event()
    monkeypatch.setattr(handlers, "KEYS_S", 0.05)
    with pytest.raises(HaError, match=r"volume v1: /dev/sdq did not answer within 0\.05 s"):
        keys_of_volume(over.wait)
    over.set()


def test_a_disk_that_refuses_to_show_its_keys_is_named() -> None:
    def refuse() -> None:
        raise NotDelivered("path down", device="/dev/sdq", operation="read keys", next_action="check it")

    with pytest.raises(HaError, match=r"volume v1: .*path down"):
        keys_of_volume(refuse)


def trial(**args: str) -> Any:
    asked: list[tuple[str, PreflightRequest, float]] = []

    async def request(node: str, action: PreflightRequest, timeout_s: float) -> dict[str, Any]:
        asked.append((node, action, timeout_s))
        return {}

    daemon: Any = SimpleNamespace(
        config=SimpleNamespace(numbers={"n1": 1, "n2": 2}), messenger=SimpleNamespace(request=request)
    )
    assert asyncio.run(Handlers(daemon).trial(args)) == {}
    return asked[0]


PATH = '{"path": "/dev/sda"}'
ARGS = {"node": "n2", "session": "s", "act": "state", "wwid": "naa.1", "args": PATH, "timeout_s": "7"}


def test_an_action_of_a_preflight_is_passed_on_and_only_root_may_ask_for_it() -> None:
    node, action, timeout_s = trial(**ARGS)
    assert (node, action.act, action.wwid, timeout_s) == ("n2", "state", "naa.1", 7.0)
    assert action.args == {"path": "/dev/sda"} and action.ident != trial(**ARGS)[1].ident
    assert "trial" in CHANGING


@pytest.mark.parametrize("wrong", [{"node": "n9"}, {"args": "{"}, {"timeout_s": "soon"}, {"args": "[1]"}])
def test_an_action_that_is_not_understood_is_refused(wrong: dict[str, str]) -> None:
    with pytest.raises(HaError):
        trial(**{**ARGS, **wrong})


def test_commands_are_in_the_history_but_for_those_that_were_refused() -> None:
    noted: list[tuple[str, str, str]] = []

    def record(kind: str, entry: dict[str, str]) -> None:
        noted.append((entry["command"], entry["by"], entry["cause"]))

    def carry_out(verb: str, args: dict[str, str], failure: HaError | None = None) -> None:
        async def do(args: dict[str, str]) -> None:
            if failure is not None:
                raise failure

        node: Any = SimpleNamespace(config=SimpleNamespace(me="n1"), replica=SimpleNamespace(record=record))
        with suppress(HaError):
            asyncio.run(Handlers(node)._recorded(verb, do)({**args, "by": "alice"}))

    carry_out("move", {"volume": "v1", "node": "n2"})
    carry_out("move", {"volume": "v1", "node": "n2"}, RequestRefused("n2 is not ready"))
    carry_out("stop", {"volume": "v1"}, NoAnswer("whether it acted is unknown"))
    carry_out("set-volume", {"node": "n1", "change": '{"volume": "v1", "grace_s": 20, "clients": null}'})
    carry_out("rescan", {"volume": "v1", "after": "volume remove", "removed": "5b0c"})
    carry_out("rescan", {})
    assert noted == [
        ("move v1 n2", "alice on n1", ""),
        ("stop v1", "alice on n1", "whether it acted is unknown"),
        ("set-volume n1 v1 grace_s=20", "alice on n1", ""),
        ("volume remove v1", "alice on n1", ""),
    ]


def test_a_node_of_the_older_release_still_reports_its_networks() -> None:
    """It drops the probe. A node that is unreachable is not waited for."""

    async def request(node: str, message: object, timeout_s: float) -> dict[str, Any]:
        assert node == "old"
        if not isinstance(message, PreflightRequest):
            raise NoAnswer("dropped")
        return {"networks": ["192.0.2.11/24"]}

    nodes = [SimpleNamespace(name=name, addresses=("198.51.100.1",)) for name in ("old", "off")]
    daemon: Any = SimpleNamespace(
        config=SimpleNamespace(cluster=SimpleNamespace(nodes=nodes), votes_only=()),
        view=SimpleNamespace(nodes={"old": SimpleNamespace(state="alive"), "off": SimpleNamespace(state="overdue")}),
        messenger=SimpleNamespace(request=request),
    )
    found = asyncio.run(Handlers(daemon).probe_address({"address": "192.0.2.50/24"}))
    assert found["old"]["addresses"] == ["192.0.2.11/24"] and found["off"]["answered"] is False
