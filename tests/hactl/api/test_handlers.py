"""Requests to the local API that depend on disks or on other nodes."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest

from fencing.errors import NotDelivered
from hactl.api import handlers
from hactl.api.exporter import NodeCollector
from hactl.api.server import Api
from hactl.cluster.history.replica import HistoryReplica
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import NodeRequest
from hactl.cluster.requests import Messenger
from hactl.daemon.parts import DaemonParts
from hactl.errors import HaError, NoAnswer, RequestRefused
from hactl.protocol.client import call, exchange, stream
from hactl.protocol.codec import DaemonRequest, RootRequest, encode
from hactl.protocol.history import GetEvents, GetHistory
from hactl.protocol.metrics import GetMetrics
from hactl.protocol.node_details import GetNodes
from hactl.protocol.nodes import AddNode, ForceWitness, RunTrial
from hactl.protocol.placement import MoveVolume, StopVolume
from hactl.protocol.status import GetStatus, WatchStatus
from hactl.protocol.volumes import EvictClient, GetClients, GetKeys, ProbeAddress, RescanDisks, SetVolume, WriteStop
from hactl.snapshots.requests import ManageSnapshots
from hactl.volume.local import LocalVolume
from tests.hactl.api.examples import VIEW, unstarted_hactld


@pytest.fixture
def hactld(tmp_path: Path) -> DaemonParts:
    return unstarted_hactld(tmp_path)


def answer(hactld: DaemonParts, request: DaemonRequest[Any], other_node: Any = None) -> Any:
    """As hactld answers after the request's way through the socket. `other_node` replaces `Messenger.request`."""
    kind = type(request)
    with patch.object(Messenger, "request", staticmethod(other_node)):
        return asyncio.run(hactld.router.answer(kind.from_args(request.to_args())))


def keys_of_volume(hactld: DaemonParts, read: Callable[[], object], handle: object = None) -> Any:
    """As hactld answers, with `read` in place of the command to the disk."""
    thread = ThreadPoolExecutor(1)

    async def on_disk(call: Callable[[], object]) -> object:
        return await asyncio.get_running_loop().run_in_executor(thread, call)

    lun = SimpleNamespace(wwid="naa.1", port=SimpleNamespace(read=read, device="/dev/sdq"))
    each: Any = object.__new__(LocalVolume)
    each.label = SimpleNamespace(epoch=2)
    each.runtime = SimpleNamespace(executor=SimpleNamespace(on_disk=on_disk))
    disk = SimpleNamespace(registrations=lambda: [(lun, lun.port.read())], handle=handle)
    each.storage = SimpleNamespace(disk=disk, luns=SimpleNamespace(describe=lambda: "/dev/sdq"))
    hactld.node.volumes.seen["v1"] = each
    return answer(hactld, GetKeys(volume="v1"))


def test_the_key_of_a_new_primary_is_current_before_it_reads_the_label_again(hactld: DaemonParts) -> None:
    registrant = SimpleNamespace(key=hactld.node.config.identity.key(3).value, holder=True)
    state = SimpleNamespace(generation=1, registrants=[registrant])
    (row,) = keys_of_volume(hactld, lambda: state, SimpleNamespace(epoch=3))
    assert row.meaning.endswith("epoch 3: the current key")
    (row,) = keys_of_volume(hactld, lambda: state)
    assert "epoch 3: newer than the label" in row.meaning


def test_hactld_waits_only_so_long_for_the_keys_of_a_volume(
    hactld: DaemonParts, monkeypatch: pytest.MonkeyPatch
) -> None:
    over = threading.Event()
    monkeypatch.setattr(handlers, "KEYS_S", 0.05)
    with pytest.raises(HaError, match=r"volume v1: /dev/sdq did not answer within 0\.05 s"):
        keys_of_volume(hactld, over.wait)
    over.set()


def test_a_disk_that_refuses_to_show_its_keys_is_named(hactld: DaemonParts) -> None:
    def refuse() -> None:
        raise NotDelivered("path down", device="/dev/sdq", operation="read keys", next_action="check it")

    with pytest.raises(HaError, match=r"volume v1: .*path down"):
        keys_of_volume(hactld, refuse)


def passed_on(hactld: DaemonParts, request: DaemonRequest[Any], result: Any = None) -> tuple[Any, ...]:
    """Returns the reply, and the node, the message and the time limit with which hactld passed the request on."""
    other_node = AsyncMock(return_value=result or {})
    return answer(hactld, request, other_node), *other_node.call_args.args


PATH = '{"path": "/dev/sda"}'
ARGS = {"node": "n2", "session": "s", "act": "state", "wwid": "naa.1", "args": PATH, "timeout_s": "7"}


def test_an_action_of_a_preflight_is_passed_on(hactld: DaemonParts) -> None:
    reply, node, action, timeout_s = passed_on(hactld, RunTrial.from_args(ARGS))
    assert (reply, node, action.verb, action.args, timeout_s) == ({}, "n2", "trial", ARGS, 7.0)
    assert action.ident != passed_on(hactld, RunTrial.from_args(ARGS))[2].ident


@pytest.mark.parametrize("wrong", [{"node": "n9"}, {"args": "{"}, {"timeout_s": "soon"}, {"args": "[1]"}])
def test_an_action_that_is_not_understood_is_refused(hactld: DaemonParts, wrong: dict[str, str]) -> None:
    with pytest.raises(HaError):
        passed_on(hactld, RunTrial.from_args({**ARGS, **wrong}))


def test_a_request_about_snapshots_goes_to_the_primary_and_its_result_comes_back_unchanged(hactld: DaemonParts) -> None:
    request = ManageSnapshots(node="n2", volume="v1", verb="remove", name="s1", keep=0)
    reply, node, message, _ = passed_on(hactld, request, {"left": 2})
    assert (encode(reply), node) == ({"left": 2}, "n2")
    assert ManageSnapshots.from_args(message.args) == request


@pytest.mark.parametrize("force", [False, True])
def test_a_stop_is_recorded_by_the_named_node(hactld: DaemonParts, force: bool) -> None:
    _, node, message, _ = passed_on(hactld, WriteStop(volume="v1", node="n2", force=force))
    assert (node, WriteStop.from_args(message.args).force) == ("n2", force)


def test_an_eviction_goes_to_the_primary(hactld: DaemonParts) -> None:
    request = EvictClient(volume="v1", client="c1", silent_s=2.5)
    row = {"id": "c2", "name": "c2", "state": "idle"} | dict.fromkeys(("address", "nfs", "opens", "locks", "silent_s"))
    with pytest.raises(RequestRefused, match="volume v1 is not served now"):
        answer(hactld, GetClients(volume="v1"))
    with patch.object(ClusterFacts, "holder", lambda facts, name: "n2"), patch.object(HistoryReplica, "record"):
        reply, primary, message, _ = passed_on(hactld, request, {"clients": [row]})
    assert (encode(reply), primary, EvictClient.from_args(message.args)) == ([{"volume": "v1", **row}], "n2", request)


@pytest.mark.parametrize("verb", ["explode", "drain"])
def test_another_node_cannot_send_an_unknown_request_or_a_local_one(hactld: DaemonParts, verb: str) -> None:
    with pytest.raises(RequestRefused, match=f"n1 has no command '{verb}'"):
        asyncio.run(hactld.router.carry_out(NodeRequest(ident="1", verb=verb, args={})))


@pytest.mark.parametrize("verb", ["explain", "key-rotate"])
def test_a_follower_refuses_the_requests_for_the_leader(hactld: DaemonParts, verb: str) -> None:
    hactld.node.nodewatch.view = replace(VIEW, leader="n2")
    with pytest.raises(RequestRefused, match="n1 is no longer the leader"):
        asyncio.run(hactld.router.carry_out(NodeRequest(ident="2", verb=verb, args={})))


def test_exactly_the_verbs_that_change_something_need_root(hactld: DaemonParts) -> None:
    kinds = (*hactld.router.kinds.values(), *hactld.handlers.streams())
    assert {kind.VERB for kind in kinds if not issubclass(kind, RootRequest)} == {
        *("status", "nodes", "metrics", "history", "explain", "keys", "stop-state", "probe-address", "clients"),
        *("watch", "events", "disks", "change", "reboot", "notifications", "other-releases", "probe-from-node"),
        *("load", "past-load", "read-load", "usage", "plan-quotas"),
    }


def test_commands_are_in_the_history_but_for_those_that_were_refused(hactld: DaemonParts) -> None:
    def carry_out(request: RootRequest[Any], failure: HaError | None = None) -> None:
        other_node = AsyncMock(return_value={"version": "2", "what": ""}, side_effect=failure)
        with suppress(HaError):
            answer(hactld, replace(request, by="alice"), other_node)

    with patch.object(HistoryReplica, "record") as record, patch.object(Messenger, "send"):
        carry_out(MoveVolume(volume="v1", node="n2"))
        carry_out(MoveVolume(volume="v1", node="n2"), RequestRefused("n2 is not ready"))
        carry_out(StopVolume(volume="v1"), NoAnswer("the outcome is unknown"))
        carry_out(SetVolume(node="n1", change='{"volume": "v1", "grace_s": 20, "clients": null}'))
        carry_out(RescanDisks(volume="v1", after="volume remove", removed="5b0c"))
        carry_out(RescanDisks())
        carry_out(SetVolume(node="n1", change='{"volume": "v1", "compare": "show"}'))
        carry_out(AddNode(node="n4", number=4, addresses=("192.0.2.14",), votes_only=False, force=True))
    entries = [made.args[1] for made in record.call_args_list]
    assert [(entry["command"], entry["by"], entry["cause"]) for entry in entries] == [
        ("move v1 n2", "alice on n1", ""),
        ("stop v1", "alice on n1", "the outcome is unknown"),
        ("set-volume n1 v1 grace_s=20", "alice on n1", ""),
        ("volume remove v1", "alice on n1", ""),
        ("node-add n4 number=4 addresses=192.0.2.14 votes_only=no force=yes", "alice on n1", ""),
    ]


def test_a_probe_does_not_wait_for_an_unreachable_node(hactld: DaemonParts) -> None:
    async def other_node(node: str, message: object, timeout_s: float) -> dict[str, Any]:
        assert node == "n1"
        return {"addresses": ["192.0.2.11/24"]}

    found = answer(hactld, ProbeAddress(address="192.0.2.50/24"), other_node)
    assert found["n1"].addresses == ("192.0.2.11/24",) and found["n2"].answered is False
    assert found["n2"].heartbeat_addresses == hactld.node.config.cluster.nodes[1].addresses


def test_commands_and_the_exporter_are_answered_through_the_socket(
    hactld: DaemonParts, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("hactl.protocol.client.SOCKET", str(tmp_path / "s"))
    monkeypatch.setattr("hactl.api.server.peer_uid", lambda client: 0)
    monkeypatch.setattr(type(hactld.node.nodewatch), "pid", lambda client: 1)

    def commands() -> None:
        assert call(GetStatus()).me == next(stream(WatchStatus(), 30)).me == "n1"
        assert [node.revoke.revoked for node in call(GetNodes())] == [False, True]
        assert "hactl_quorum" in [metric.name for metric in NodeCollector(call(GetMetrics()).listen).collect()]
        assert list(exchange("drain", {}, 30)) == [{}] and hactld.node.standby
        assert [entry.command for entry in call(GetHistory(kind="all"))] == ["drain"]
        assert [event.type for event in stream(GetEvents(), 30)] == ["command"]
        with pytest.raises(RequestRefused, match="no quorum witness"):
            call(ForceWitness())

    async def serve() -> None:
        verbs = dict.fromkeys(hactld.router.kinds.values(), hactld.router.answer)
        async with await Api(verbs, hactld.handlers.streams()).listen(tmp_path / "s"):
            await asyncio.to_thread(commands)

    with patch.object(type(hactld.node.nodewatch), "send"):
        asyncio.run(serve())
