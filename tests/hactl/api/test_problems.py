"""Each problem has a code, a subject, a time, a next step and a runbook."""

import re
import subprocess
import sys
from dataclasses import astuple, replace
from pathlib import Path

import pytest

from fs.model import Usage
from fs.mount.snapshots import PoolUsage
from hactl.cli import render
from hactl.cli.show.problems import summary_of
from hactl.cluster.messages import MirrorReport, PoolReport
from hactl.config.directives import Directive, drain_of
from hactl.config.local_disks import DISK_SUBJECT
from hactl.config.orders import orders_in_force
from hactl.problems.kinds import CATALOGUE
from hactl.problems.merging import Onsets
from hactl.protocol.codec import encode
from hactl.usage.problems import shortage
from hactl.volume.health.space import space_of
from tests.hactl.api.examples import reported, typed_status
from tests.hactl.cluster.examples import SERVED, gone, node, volume
from tests.hactl.cluster.test_copies import DIRECTIVES, A, B, W

TOP = Path(__file__).parents[3]
DAY_S, NOW_S = 86400, 100
NOT_PROBLEMS = {
    "HactlProbeFailing": "Only a probe on a client can see it, and no node does.",
    "HactlTakeover": "It is an event in the history, and has already ended.",
}
NUMBERS = {"n1": 1, "n2": 2, "n3": 3}


@pytest.mark.parametrize("code", sorted(CATALOGUE))
def test_every_kind_has_a_next_step_and_a_runbook(code):
    kind = CATALOGUE[code]
    step = kind.step.format(volume="v1", node="n1")
    assert len(re.sub(r"(if this lasts,|run|see|and|on n1|`hactl doctor`)", "", step).split()) >= 2
    page, _, anchor = kind.runbook.partition("#")
    headings = re.findall(r"^#+ (.*)", (TOP / "docs" / page).read_text(), re.MULTILINE)
    assert not anchor or anchor in [heading.lower().replace(" ", "-") for heading in headings]
    assert not (kind.advisory and kind.severity == "critical")


def test_every_alert_has_a_problem_or_a_reason():
    alerts = set(re.findall(r"alert: (\w+)", (TOP / "deploy/prometheus/hactl.rules.yml").read_text()))
    assert alerts - {kind.page for kind in CATALOGUE.values()} == NOT_PROBLEMS.keys()


def test_every_kind_is_used():
    source = "".join(path.read_text() for path in (TOP / "hactl").rglob("*.py"))
    names = re.findall(r"^(\w+) = ProblemKind\(", source, re.M)
    assert len(names) == len(CATALOGUE)
    assert [name for name in names if len(re.findall(rf"\b{name}\b", source)) < 2] == []


def test_the_status_command_loads_no_check():
    program = "import sys, hactl.cli.show.status; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], cwd=TOP, capture_output=True, text=True, check=True).stdout
    assert "hactl.problems" in loaded.split() and "hactl.problems.kinds" not in loaded.split()


def found(state):
    return [(each.code, each.sentence, each.step) for each in state.problem_details]


def mirrored(states, others=(), directives=(), **fields):
    """n1 serves a mirror on the local disks of n1 and n2, with its witness on n3."""
    mirror = dict(zip((A, B, W), states, strict=True))
    members = {wwid: state.partition(",")[0] for wwid, state in mirror.items()}
    served = volume("serving", device="d", mirror=mirror, members=members, **fields)
    nodes = {"n1": node(served), "n2": node(volume(device="d")), "n3": node()}
    nodes["n3"] = replace(nodes["n3"], report=replace(nodes["n3"].report, volumes={}))
    return typed_status(orders=orders_in_force(DIRECTIVES | dict(directives), NUMBERS, 0), **nodes | dict(others))


def test_a_server_without_power_is_one_problem_of_the_node_and_one_of_the_volume():
    state = mirrored(("complete", "stale, unreachable", "witness"), {"n2": gone()})
    assert found(state) == [
        ("node-unreachable", "node n2: unreachable", CATALOGUE["node-unreachable"].step),
        ("single-copy", "volume v1: its data is only on n1, and no other node could take it now", "bring n2 back"),
    ]
    assert not any(each.planned for each in state.problem_details)
    assert [each.cause for each in state.problem_details] == [None, "node-unreachable - n2"]


def test_a_dead_server_with_sixteen_mirrors_is_one_problem_whose_worst_consequence_comes_first():
    """n2 has a leg of every second volume, and the mirror witness of the others."""
    names, directives, served = [f"v{number}" for number in range(1, 17)], {}, {}
    for number, name in enumerate(names):
        hosts = (1, 2, 3) if number % 2 else (1, 3, 2)
        wwids = [f"{wwid[:-2]}{number:x}{host}" for wwid, host in zip((A, B, W), hosts, strict=True)]
        directives |= {
            DISK_SUBJECT + wwid: [*DIRECTIVES.values()][host - 1] for wwid, host in zip(wwids, hosts, strict=True)
        }
        states = ("stale, unreachable", "witness") if number % 2 else ("complete", "witness, unreachable")
        mirror = dict(zip(wwids, ("complete", *states), strict=True))
        members = {wwid: state.partition(",")[0] for wwid, state in mirror.items()}
        served[name] = volume("serving", uuid=name, device="d", mirror=mirror, members=members)
    backups = {name: volume(uuid=name, device="d") for name in names[::2]}
    n1, n3 = (replace(node(), report=replace(node().report, volumes=volumes)) for volumes in (served, backups))
    state = typed_status(orders=orders_in_force(directives, NUMBERS, 0), n1=n1, n2=gone(), n3=n3)
    assert len(state.problem_details) == 17
    assert summary_of(state).text == "1 problem needs attention. 16 of 16 volumes are served."
    assert render.status(state).partition("Wrong:\n")[2].splitlines() == [
        f"  node n2: unreachable; next: {CATALOGUE['node-unreachable'].step}",
        f"    volumes {', '.join(sorted(names[1::2]))}: its data is only on n1, and no other node could take it now",
        f"    volumes {', '.join(sorted(names[::2]))}: the mirror witness on n2 does not answer",
    ]


def test_a_fault_of_a_running_node_is_not_blamed_on_the_lost_host_of_the_mirror_witness():
    unready = node(volume(ready=False, why="no carrier", device="d"))
    state = mirrored(("complete", "complete", "witness, unreachable"), {"n2": unready, "n3": gone()})
    causes = {each.code: each.cause for each in state.problem_details}
    assert (causes["node-not-ready"], causes["no-backup-node"]) == (None, "node-not-ready v1 n2")


def without_volumes(**fields):
    return replace(node(**fields), report=replace(node().report, volumes={}))


@pytest.mark.parametrize(
    ("n1", "n2", "code", "step"),
    [
        (replace(node(daemon="absent"), report=None), gone(), "volume-unknown", "`systemctl restart hactld`"),
        (without_volumes(daemon="absent", revoked=True), gone(), "volume-unknown", "`systemctl restart hactld`"),
        (without_volumes(daemon="hung"), without_volumes(), "volume-unknown", "`systemctl restart hactld`"),
        (without_volumes(), replace(gone(), report=None), "volume-down", "bring n2 back"),
        (without_volumes(), without_volumes(), "volume-down", "`hactl volume remove v9`"),
    ],
)
def test_the_removal_of_a_missing_volume_is_proposed_only_when_all_nodes_have_looked_for_it(n1, n2, code, step):
    state = typed_status(missing={"v9": "uuid"}, leader="n3", n1=n1, n2=n2, n3=without_volumes())
    [problem] = (each for each in state.problem_details if each.volume == "v9")
    assert problem.code == code and step in problem.step
    assert ("remove" in str(encode(state))) == ("remove" in step)
    assert "volume add" not in render.status(state)


@pytest.mark.parametrize(
    "situation",
    [{"leader": None}, {"contested": {"v1": "2 volumes have this name"}}, {"n3": node(daemon="absent")}],
    ids=["no leader", "contested", "no hactld"],
)
def test_no_recovery_is_proposed_while_something_harmless_may_bring_the_volume_back(situation):
    nodes = dict.fromkeys(NUMBERS, node(volume(ready=False, why="no disk", device="d")))
    assert "recover" in str(found(typed_status(**nodes)))
    assert "recover" not in str(found(typed_status(**nodes | situation)))


def test_a_leg_that_is_away_is_brought_back_before_unreadable_blocks_are_given_up():
    legs = MirrorReport(unreadable={"4096": "/export/a"})
    for other, start in (("stale, unreachable", "bring leg n2 back"), ("copying", "restore or delete")):
        [step] = (step for code, _, step in found(mirrored(("complete", other, "witness"), legs=legs)) if "bl" in code)
        assert step.startswith(start)


@pytest.mark.parametrize(
    ("state", "advice"),
    [("blank", "wait for its copy"), ("copying", "wait for the copy"), ("blank, unreachable", "check that disk")],
)
def test_the_paths_to_a_new_leg_are_doubted_only_if_it_does_not_answer(state, advice):
    legs = {A: "complete", B: "complete", W: "witness", "new": state}
    [(code, _, step)] = found(typed_status(**SERVED | {"n1": node(volume("serving", mirror=legs))}))
    assert code == "mirror-degraded" and step.startswith(advice)


def test_the_absence_of_a_drained_node_is_planned_but_the_failure_of_another_is_not():
    drained = {drain_of(2): Directive(on=True)}
    state = mirrored(("complete", "stale, unreachable", "witness"), {"n2": gone()}, drained)
    assert [each.planned for each in state.problem_details] == [True, True]
    state = mirrored(("complete", "complete", "witness, unreachable"), {"n3": gone()}, drained)
    assert [(each.code, each.planned) for each in state.problem_details] == [
        ("node-unreachable", False),
        ("mirror-degraded", False),
    ]
    assert found(state)[1][1:] == ("volume v1: the mirror witness on n3 does not answer", "bring n3 back")


def test_the_code_of_a_newer_primary_becomes_a_generic_problem():
    state = mirrored(("complete", "complete", "witness"), problems=reported("unheard-of"))
    assert [each[:2] for each in found(state)] == [("reported", "volume v1: n1: it is so")]


def test_an_outage_absorbs_its_only_cause_and_gets_its_remedy():
    unready = node(volume(ready=False, why="v1: its label is unreadable", device="d"))
    assert found(typed_status(n1=unready, n2=unready, n3=gone()))[1] == (
        "volume-down",
        "volume v1: no node serves it; n1, n2: its label is unreadable",
        "start n3; only if that is impossible or does not help, run `hactl volume recover v1` on n1",
    )


def test_no_recovery_is_advised_while_a_report_is_missing():
    unready = node(volume(ready=False, why="no disk", device="d"))
    of_node, of_volume = found(typed_status(n1=unready, n2=replace(node(), report=None), n3=unready))
    assert of_node[0] == "node-joining" and of_volume[0] == "volume-unknown" and "recover" not in of_volume[2]


def test_a_fault_has_its_own_step():
    state = typed_status(**SERVED | {"n1": node(volume("serving", fault="frozen", why="it is frozen"))})
    [(code, _, step)] = found(state)
    assert code == "volume-unusable" and step.endswith("`fsfreeze --unfreeze /srv/v1` on n1")


def test_a_node_that_was_fenced_is_not_simply_to_be_switched_on():
    orders = replace(orders_in_force({}, NUMBERS, 0), fenced=frozenset({"n3"}))
    [(code, _, step)] = found(typed_status(orders=orders, **SERVED | {"n3": gone()}))
    assert code == "node-fenced" and "why it was fenced" in step


POOL = PoolReport(count=1, used_bytes=0, free_bytes=0, evicted_unix_s=None)


@pytest.mark.parametrize(
    ("fields", "codes"),
    [
        ({"backups": {"restic": NOW_S - 30 * DAY_S, "offsite": NOW_S - DAY_S}}, ["backup-old"]),
        ({"backups": {"restic": 0}}, []),
        ({"pool": replace(POOL, evicted_unix_s=NOW_S - 10)}, ["snapshots-evicted"]),
        ({"pool": replace(POOL, evicted_unix_s=NOW_S - DAY_S, warning="soon")}, ["snapshot-space-low"]),
        ({"pool": replace(POOL, history_warning="short")}, ["snapshots-evicted"]),
        ({"pool": replace(POOL, evicted_unix_s=NOW_S - 10, history_warning="short")}, ["snapshots-evicted"]),
        ({"snapshot_unix_s": NOW_S - 3 * DAY_S}, ["snapshot-old"]),
        ({"snapshot_unix_s": NOW_S - 3 * DAY_S, "snapshot_schedule": "hourly=2,weekly=1"}, ["snapshot-old"]),
        ({"snapshot_unix_s": NOW_S - 3 * DAY_S, "snapshot_schedule": "weekly=1"}, []),
        ({"snapshot_unix_s": NOW_S - 3 * DAY_S, "snapshot_schedule": ""}, []),
    ],
)
def test_old_backups_and_snapshots_are_warnings_that_the_sentences_omit(fields, codes):
    state = typed_status(**SERVED | {"n1": node(volume("serving", **fields))})
    assert [each.code for each in state.problem_details if not each.fails_check] == codes
    assert state.volumes[0].problems == ()


@pytest.mark.parametrize(
    ("free_bytes", "files_free", "codes"),
    [
        (1 << 30, 1000, []),
        (400 << 20, 1000, ["volume-almost-full"]),
        (1 << 30, 999, ["volume-almost-full"]),
        (1 << 20, 1000, ["volume-full"]),
        (1 << 30, 0, ["volume-full"]),
    ],
)
def test_a_volume_is_full_of_data_or_of_inodes(free_bytes, files_free, codes):
    usage = Usage(size_bytes=10 << 30, free_bytes=free_bytes, files_free=files_free, errors=0, mirror=(0, 0))
    assert [problem.code for problem in filter(None, [shortage(usage, None)])] == codes


def test_a_volume_that_snapshots_have_filled_has_one_problem_with_the_step_of_its_primary():
    pool = replace(POOL, evicted_unix_s=NOW_S - 10, is_exhausted=True, problem="no room", step="remove that snapshot")
    served = volume("serving", pool=pool, problems=(shortage(None, pool),))
    [(code, _, step)] = found(typed_status(**SERVED | {"n1": node(served)}))
    assert (code, step) == ("volume-full", "remove that snapshot")


def test_the_space_of_snapshots_is_neither_free_nor_that_of_files():
    usage = Usage(size_bytes=1000, used_bytes=300, free_bytes=680, files_free=1, errors=0, mirror=(0, 0))
    pool = PoolUsage(count=1, used_bytes=200, free_bytes=0, evicted_unix_s=None)
    assert astuple(space_of(usage, None)) == (1000, 300, 0, 680)
    assert astuple(space_of(usage, pool)) == (1000, 300, 200, 500)
    on_xfs = replace(usage, used_bytes=520, free_bytes=480)
    assert astuple(space_of(on_xfs, replace(pool, files_bytes=300))) == (1000, 300, 200, 480)
    assert space_of(replace(usage, used_bytes=(1 << 30) + 4096), None).files_bytes == 1 << 30


def test_a_problem_keeps_its_time_while_its_text_changes_but_not_after_it_has_ended():
    onsets, (problem,) = Onsets(), typed_status(**SERVED | {"n3": gone()}).problem_details
    lists = ([problem], [replace(problem, text="otherwise")], [], [problem])
    times = [[each.since_unix_s for each in onsets.dated(now, 10 + at)] for at, now in enumerate(lists)]
    assert times == [[10], [10], [], [13]]


def test_a_node_that_is_not_ready_for_another_reason_does_not_hide_the_step_of_a_single_copy():
    unready = node(volume(ready=False, why="no carrier", device="d"))
    state = mirrored(("complete", "stale", "witness"), {"n2": unready})
    assert {each.code: each.cause for each in state.problem_details} == {"node-not-ready": None, "single-copy": None}
    assert "hactl disk list" in render.status(state)


def test_the_same_words_of_two_kinds_remain_two_problems():
    problems = (*reported("snapshots-impaired"), *reported("service-impaired"))
    state = mirrored(("complete", "complete", "witness"), problems=problems)
    assert [each.code for each in state.problem_details] == ["snapshots-impaired", "service-impaired"]


@pytest.mark.parametrize("hindrance", [None, "in use", "missing volume", "scanning", "not lost"])
def test_a_lost_disk_is_to_be_removed_only_if_no_volume_can_need_it(hindrance):
    trouble = {"disk_troubles": {B: "its device is missing"}, "lost_disks": None if hindrance == "not lost" else (B,)}
    n1 = node(volume(members={A: "complete", B: "stale", W: "witness"})) if hindrance == "in use" else without_volumes()
    n2 = without_volumes()
    state = typed_status(
        orders=orders_in_force(DIRECTIVES, NUMBERS, 0),
        missing={"v2": "uuid-v2"} if hindrance == "missing volume" else None,
        n1=n1,
        n2=replace(n2, report=replace(n2.report, **trouble)),
        n3=replace(n2, report=replace(n2.report, scanning=hindrance == "scanning")),
    )
    [step] = (each.step for each in state.problem_details if each.code == "disk-unusable")
    assert (f"`hactl disk remove {B}`" in step) == (hindrance is None)
