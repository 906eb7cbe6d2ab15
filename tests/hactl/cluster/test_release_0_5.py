"""During a rolling upgrade, nodes with 0.5.0 and with this release show the same problems."""

import json
from dataclasses import replace

import pytest

from fencing.label import FORMAT
from hactl.cluster.members import MemberFacts
from hactl.cluster.messages import MessageError, Update, decode, encode
from hactl.protocol import codec
from tests.compatibility import previous_release
from tests.hactl.api.examples import reported, typed_status
from tests.hactl.cluster.examples import SERVED, gone, node, volume

SETTINGS = {"address": "192.0.2.50/24", "clients": ("192.0.2.0/24",), "lease_s": 12, "threads": 32}
PROBLEMS = (
    *reported("path-lost", "1 of 2 paths work"),
    *reported("volume-full", "it is full"),
    *reported("backup-failed", "a run has failed"),
)
SHOWN = [
    ["path-lost", "volume v1: n1: 1 of 2 paths work"],
    ["volume-full", "volume v1: it is full"],
    ["backup-failed", "volume v1: a run has failed"],
]

STATUS_OF_A_REPORT = """
import json, os, subprocess, sys
vars(os).setdefault("pidfd_open", None)  # 0.5.0 imports it, and some builds of Python lack it.
from hactl.api.status import volume_status
from hactl.cluster.members import ClusterFacts, MemberFacts
from hactl.cluster.messages import decode
from hactl.cluster.placement import PlacementPlan

report = decode(json.loads(sys.argv[1])).report
facts = ClusterFacts(me="n1", term=3, now_ms=0, now_unix_ms=0, nodes={"n1": MemberFacts(alive=True, report=report)})
status, found = volume_status("v1", facts, PlacementPlan())
needed = [report.deltas, report.relieves, report.label_format >= 12]
needed += [getattr(report, name) is not None for name in ("directives", "disk_troubles", "ordered_luns", "problems")]
shown = {each.kind.code: [each.text, each.step] for each in found if each.shown}
print(json.dumps([needed, shown, status.problems, [status.address, status.clients, status.lease_s, status.threads]]))
"""
REPORT_OF_A_FULL_VOLUME = """
import json, sys
from hactl.cluster.messages import OrderNumber, Report, VolumeReport, encode

causes = {"path-lost": "1 of 2 paths work", "volume-full": "it is full", "backup-failed": "a run has failed"}
served = VolumeReport(
    phase="serving", holding=True, ready=True, order=OrderNumber(term=3, number=1), epoch=4, owner="n1",
    wanted="started", why="it is full", degraded="1 of 2 paths work", causes=causes,
    **json.loads(sys.argv[1]),
)
whole = {"directives": {}, "disk_troubles": {}, "ordered_luns": (), "problems": {}, "deltas": True, "relieves": True}
print(json.dumps(encode(Report(boot="b", term=3, standby=False, volumes={"v1": served}, **whole))))
"""
READ_A_STATUS = """
import json, sys
from hactl.cli.show.problems import problems_of
from hactl.protocol.rolling import obstacle
from hactl.protocol.status import GetStatus

state = GetStatus().parse_reply(json.loads(sys.argv[1]))
print(json.dumps([[problem.code for problem in problems_of(state)], obstacle(state, "")]))
"""


@pytest.fixture(scope="module")
def run_0_5(tmp_path_factory):
    source = previous_release.unpack(tmp_path_factory.mktemp("release"))
    return lambda program, *arguments: json.loads(previous_release.run(source, program, *arguments))


def test_a_node_with_0_5_shows_the_problems_and_the_settings_of_a_newer_primary(run_0_5):
    report = node(volume("serving", problems=PROBLEMS, **SETTINGS)).report
    report = replace(report, label_format=FORMAT, problems={})
    update = encode(Update(of="Report", before="", after="1", report=report))
    needed, shown, sentences, settings = run_0_5(STATUS_OF_A_REPORT, json.dumps(update))
    assert needed == [True] * 7
    assert shown == {
        "no-backup-node": ["no other node could take it now", ""],
        "path-lost": ["1 of 2 paths work", ""],
        "volume-full": ["it is full", ""],
        "backup-failed": ["a run has failed", ""],
    }
    assert "n1: 1 of 2 paths work; it is full" in sentences
    assert settings == json.loads(json.dumps([*SETTINGS.values()]))


def test_this_release_shows_the_problems_and_the_settings_of_a_primary_with_0_5(run_0_5):
    report = decode(run_0_5(REPORT_OF_A_FULL_VOLUME, json.dumps(SETTINGS)))
    state = typed_status(**SERVED | {"n1": MemberFacts(alive=True, report=report)})
    assert [[problem.code, problem.sentence] for problem in state.problem_details] == SHOWN
    assert {name: getattr(state.volumes[0], name) for name in SETTINGS} == SETTINGS


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        (SERVED, [[], ""]),
        (SERVED | {"n1": node(volume("serving", problems=PROBLEMS[2:]))}, [["backup-failed"], ""]),
        (SERVED | {"n3": gone()}, [["node-unreachable"], "n3 is not ready: unreachable"]),
    ],
)
def test_the_commands_of_0_5_read_the_status(run_0_5, nodes, expected):
    assert run_0_5(READ_A_STATUS, json.dumps(codec.encode(typed_status(**nodes)))) == expected


def test_the_additions_for_0_5_change_nothing_for_this_release():
    report = node(volume("serving", problems=PROBLEMS, lost_paths_to=("naa.1",))).report
    assert decode(json.loads(json.dumps(encode(report)))) == report


@pytest.mark.parametrize("broken", [{"causes": ["path-lost"]}, {"causes": {"path-lost": 1}}])
def test_a_malformed_report_in_the_older_form_is_refused(broken):
    plain = json.loads(json.dumps(encode(node().report)))
    del plain["volumes"]["v1"]["problems"]
    plain["volumes"]["v1"] |= broken
    with pytest.raises(MessageError):
        decode(plain)
