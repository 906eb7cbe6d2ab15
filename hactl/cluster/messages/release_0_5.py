"""Translates messages to and from the wire format of 0.5.0, for a rolling upgrade. Pure.

No other module knows that format. This one goes when upgrades from 0.5.0 are no longer supported.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from typing import Any

from hactl.problems.kinds import kind_by_code
from hactl.protocol.codec import encode, from_text, to_text
from hactl.protocol.phases import VolumePhase

Json = dict[str, Any]
_REQUESTS: dict[str, tuple[str, Json]] = {
    "backup": ("BackupRequest", {"volume": "", "kind": "", "action": "show", "after": ""}),
    "check-closed-sessions": ("ClosedSessionsQuery", {"wwid": ""}),
    "check-luns": ("LunsQuery", {"volume": "", "joins": (), "witness": "", "leaves": ""}),
    "claim-disk": (
        "DiskClaim",
        {"volume": "", "device": "", "network": "", "avoid": (), "overwrite": False, "keep": False, "dry_run": False},
    ),
    "clients": ("ClientsRequest", {"volume": ""}),
    "deliver": ("DeliveryRequest", {"channel": "", "notice": ""}),
    "evict": ("ClientsRequest", {"volume": "", "client": "", "silent_s": 0.0}),
    "probe-from-node": ("AddressProbe", {"address": ""}),
    "record-stop": ("RecordStop", {"volume": "", "force": False}),
    "relay-command": ("CommandQuery", {"by": "", "words": "", "job": 0, "offset": 0}),
    "set-volume": ("VolumeChange", {"change": {}, "then_move": False}),
    "snapshot": ("SnapshotRequest", {"volume": "", "verb": "", "name": "", "keep": 0, "tag": "", "spare": False}),
    "trial": ("PreflightRequest", {"session": "", "act": "", "wwid": "", "args": {}}),
}
"""0.5.0 has a kind of message for each of these verbs, whose fields have the types of these defaults."""
_VERBS = {kind: verb for verb, (kind, _) in _REQUESTS.items()}


def for_0_5(kind: str, body: Json) -> tuple[str, Json]:
    """Returns a message that 0.5.0 and this release both understand."""
    if kind == "NodeRequest":
        return _request_for_0_5(body)
    if assign := body if kind == "Assign" else body.get("assign"):
        # It would drop the assignments without the first, and withdraw its stored orders without the second.
        assign.setdefault("kept_out", [])
        assign["stores_orders"] = True
    if report := body if kind == "Report" else body.get("report"):
        # It would send whole messages without the first, and never serve without hactld without the second.
        report |= {"deltas": True, "relieves": True}
        for volume in report["volumes"].values():
            volume |= _causes_for_0_5(volume)
    return kind, body


def from_0_5(kind: str, body: Json) -> tuple[str, Json]:
    """Returns a message of this release as it is. A malformed one raises AttributeError, KeyError, TypeError or
    ValueError."""
    if kind in _VERBS:
        return "NodeRequest", _request_from_0_5(_VERBS[kind], dict(body))
    if kind == "Report":
        return kind, _report_from_0_5(body)
    if kind == "Update" and body.get("report"):
        return kind, body | {"report": _report_from_0_5(body["report"])}
    return "NodeRequest" if kind == "LeaderRequest" else kind, body


def _causes_for_0_5(volume: Json) -> Json:
    """0.5.0 takes its problems from `causes`, and its sentences from `degraded`."""
    causes: dict[str, str] = {}
    for problem in volume["problems"]:
        causes[problem["code"]] = "; ".join(filter(None, (causes.get(problem["code"]), problem["text"])))
    sentences = [problem["text"] for problem in volume["problems"] if problem["fails_check"]]
    lacking = ((wwid, state) for wwid, state in volume["mirror"].items() if state not in ("complete", "witness"))
    sentences += (f"{wwid} of its mirror is {state}" for wwid, state in lacking)
    return {"causes": causes, "degraded": "; ".join(sentences)}


def _report_from_0_5(report: Json) -> Json:
    """The `why` of a served volume without a fault only repeats its `causes`."""
    older = {}
    for name, volume in report.get("volumes", {}).items():
        if "problems" not in volume:
            problems = [encode(kind_by_code(code)(text)) for code, text in (volume.get("causes") or {}).items()]
            repeats = volume.get("phase") in (VolumePhase.SERVING, VolumePhase.RECLAIMING) and not volume.get("fault")
            older[name] = volume | {"problems": problems} | ({"why": ""} if repeats else {})
    return report | {"volumes": report["volumes"] | older} if older else report


def _request_for_0_5(request: Json) -> tuple[str, Json]:
    verb, args = request["verb"], request["args"]
    if verb not in _REQUESTS:  # 0.5.0 refuses a verb that it does not know.
        return "LeaderRequest", request
    kind, defaults = _REQUESTS[verb]
    body = defaults | {
        name: from_text(Mapping if default == {} else type(default), args[name])
        for name, default in defaults.items()
        if name in args
    }
    match verb:
        case "backup":
            body["of"] = body.pop("kind")
        case "check-luns":
            body = {"volume": body.pop("volume"), "edit": body}
        case "evict":
            body["evict"] = body.pop("client")
        case "relay-command":
            body["words"] = shlex.split(body["words"])
        case "set-volume":
            body |= body.pop("change")
        case "trial" if body["act"] == "host-facts":  # It would leave out the facts about local disks.
            body["args"] = {"local-disks": "yes"}
    return kind, body | {"ident": request["ident"]}


def _request_from_0_5(verb: str, body: Json) -> Json:
    ident = body.pop("ident")
    match verb:
        case "backup":
            body["kind"] = body.pop("of")
        case "check-luns":
            body |= body.pop("edit")
        case "evict":
            body["client"] = body.pop("evict", "")
            verb = verb if body["client"] else "clients"
        case "relay-command":
            body["words"] = shlex.join(body["words"])
        case "set-volume":
            body = {"then_move": body.pop("then_move", False), "change": json.dumps(body)}
    args = {name: to_text(value) for name, value in body.items() if value not in ([], ())}
    return {"ident": ident, "verb": verb, "args": args}
