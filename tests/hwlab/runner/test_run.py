"""Whole drills with the real scripts, in the small world of `tests/hwlab/world.py`."""

import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from hwlab.runner import observers
from hwlab.runner.drillfile import load_drill
from hwlab.runner.series import DrillExit, run_drill
from tests.hwlab.world import World

DRILL = """
name = "{name}"
title = "t"
about = "a"
[load]
warm_up_records = 5
record_pause_ms = 2
lock_pause_ms = 5
stamp_pause_ms = 5
[[step]]
stamp = "primary"
[[step]]
fault = "pause"
on = "primary"
start = true
[[step]]
expect = "new-holder"
deadline_s = {deadline}
[[step]]
expect = "writes"
count = 5
deadline_s = 10
[[step]]
fault = "resume"
on = "primary"
[[step]]
watch_s = 0.4
[[step]]
expect = "ready"
on = "primary"
deadline_s = 5
[end]
server = "another"
ready = ["primary"]
old_owner_must_try = true
"""


# The real one needs a network; this one reads in a file who has the address.
ARP_WATCH = """
import json, os, select, sys, time
path = json.loads(sys.argv[1])["log"]
os.makedirs(os.path.dirname(path), exist_ok=True)
log = open(path, "w", buffering=1)
print(json.dumps({"t": "started"}), flush=True)
n = 0
while not select.select([sys.stdin], [], [], 0.02)[0]:
    n += 1
    log.write(json.dumps({"asked_ns": time.monotonic_ns()}) + "\\n")
    for server in open(SERVER).read().split():
        log.write(json.dumps({"ask": n, "at_ns": time.monotonic_ns(), "mac": "02:00:00:00:00:0" + server}) + "\\n")
        print(json.dumps({"t": "answer", "mac": server}), flush=True)
print(json.dumps({"t": "final"}), flush=True)
"""

# A disk that refuses writes as long as a file is there.
REFUSING = """
write = os.pwritev
def write_if_allowed(*arguments):
    if os.path.exists(FENCED):
        raise OSError(52, "fenced")
    return write(*arguments)
os.pwritev = write_if_allowed
"""


@pytest.fixture
def play(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., tuple[DrillExit, World]]]:
    """Plays a drill in a new world; scripts are the real ones, cut off from kernel features."""
    scripts = tmp_path / "scripts"
    scripts.mkdir()
    fence_file = tmp_path / "fenced"
    for name in ("writer", "names", "target_watch"):
        text = (observers.SCRIPTS / f"{name}.py").read_text()
        (scripts / f"{name}.py").write_text(text.replace("run_first(10)", "False"))
    contender = (observers.SCRIPTS / "lock_contender.py").read_text()
    contender = re.sub(r"become_another_machine\(link.*\n", "pass\n", contender)
    contender = re.sub(r"from hwlab.scripts.netns_client.*\n", "", contender)
    contender = re.sub(r'subprocess.run\(\["u?mount".*\n', "pass\n", contender)
    contender = contender.replace('"/run/hactl-drill/contender"', repr(str(tmp_path / "mnt")))
    (scripts / "lock_contender.py").write_text(contender)
    (scripts / "arp_watch.py").write_text(ARP_WATCH.replace("SERVER", repr(str(tmp_path / "server"))))
    stamper = (observers.SCRIPTS / "stamper.py").read_text()
    stamper = stamper.replace("whole_disk(mount)", repr(str(tmp_path / "disk")))
    stamper = stamper.replace("StampBlock(disk, run, number)", "StampBlock(disk, run, number, flags=0)")
    refusing = REFUSING.replace("FENCED", repr(str(fence_file)))
    (scripts / "stamper.py").write_text(stamper.replace("def main(", f"{refusing}def main("))
    monkeypatch.setattr(observers, "SCRIPTS", scripts)
    monkeypatch.setattr(observers, "LOGS", str(tmp_path / "logs"))
    monkeypatch.setattr(observers, "STOP_S", 5.0)
    monkeypatch.setattr("hwlab.runner.run.HEALTHY_S", 0.3)
    monkeypatch.setattr("hwlab.runner.run.POLL_S", 0.1)
    monkeypatch.setattr("hwlab.runner.run.AFTERMATH_S", 0.0)

    monkeypatch.setattr("hwlab.runner.conditions.SILENT_MS", 300.0)

    def start(
        flaw: str = "", runs: int = 1, deadline_s: float = 10.0, text: str = DRILL, tries: int = 3
    ) -> tuple[DrillExit, World]:
        folder = tmp_path / "drills"
        folder.mkdir(exist_ok=True)
        (folder / "test.toml").write_text(text.format(name="test", deadline=deadline_s))
        drill = load_drill("test", folder)
        for _ in range(tries):  # unknown: the machine was too busy for the observers, which are real processes
            fence_file.unlink(missing_ok=True)
            world = World(tmp_path, flaw)
            with (tmp_path / "progress").open("w") as out:
                log = partial(print, file=out)
                code = run_drill(drill, runs=runs, stage=world, out_dir=tmp_path / "out", log=log)
            if code is not DrillExit.UNKNOWN:
                break
        return code, world

    yield start


def report(world: World) -> dict[str, object]:
    table: dict[str, object] = json.loads((world.folder / "out" / "latest" / "report.json").read_text())
    return table


def reasons(world: World) -> str:
    return json.dumps([run["reasons"] for run in report(world)["runs"]])  # type: ignore[attr-defined]


def test_a_takeover_that_keeps_all_promises_is_valid_twice_in_a_row(
    play: Callable[..., tuple[DrillExit, World]], capsys: pytest.CaptureFixture[str]
) -> None:
    code, world = play(runs=2)
    assert code is DrillExit.VALID, reasons(world)
    run = report(world)["runs"][1]  # type: ignore[index]
    assert run["lock"] == "kept" and run["lost"] == 0 and run["late_writes"] == 0
    assert run["refused_writes"] > 0 and run["acknowledged"] > 10 and run["holders_max"] == 1
    assert [phase["name"] for phase in run["phases"]][:4] == ["detect", "decide", "fence", "mount"]
    assert "test: valid (2 valid, 0 invalid, 0 unknown" in capsys.readouterr().out
    assert (world.folder / "out" / "latest" / "report.html").is_file()


def test_a_condition_that_does_not_last_fails_and_the_order_is_still_withdrawn(play, tmp_path, monkeypatch):
    status, modes = World._status, iter([{"by": "root"}] * 3)
    monkeypatch.setattr(World, "_status", lambda world: {**status(world), "maintenance": next(modes, None)})
    steps = f"""
[[step]]
expect = "maintenance"
deadline_s = 0
hold_s = 5
[[step]]
command = ["touch", "{tmp_path}/skipped"]
on = "primary"
[[step]]
command = ["touch", "{tmp_path}/withdrawn"]
on = "primary"
repair = true
[[step]]
stamp"""
    code, world = play(text=DRILL.replace("\n[[step]]\nstamp", steps), tries=1)
    assert code is DrillExit.INVALID and "maintenance mode is on, for 5 s" in reasons(world)
    assert next(modes, None) is None
    assert (tmp_path / "withdrawn").exists() and not (tmp_path / "skipped").exists()


TARGET_LOSS = DRILL.replace(
    '[[step]]\nfault = "resume"',
    '[[step]]\nfault = "kill"\non = "target"\n[[step]]\nfault = "power-on"\non = "target"\n[[step]]\nfault = "resume"',
)


def test_a_target_that_loses_its_power_is_watched_again(play: Callable[..., tuple[DrillExit, World]]) -> None:
    code, world = play(text=TARGET_LOSS)
    assert code is DrillExit.VALID, reasons(world)
    assert len(world.target_watches) == 2
    assert report(world)["runs"][0]["refused_writes"] > 0  # type: ignore[index]


def test_a_kernel_that_failed_is_told_with_its_own_words_and_makes_the_run_unknown(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    code, world = play("target crashes", tries=1)
    assert code is DrillExit.UNKNOWN
    assert "the kernel of san1 failed: BUG: kernel NULL pointer dereference" in reasons(world)
    assert "earlier run" not in reasons(world)


def test_a_target_that_does_not_come_back_leaves_nothing_to_judge_by(
    play: Callable[..., tuple[DrillExit, World]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observers, "BOOT_S", 0.3)
    code, world = play("target stays down", text=TARGET_LOSS, tries=1)
    assert code is DrillExit.UNKNOWN
    assert "san1 is not observed after its restart" in reasons(world)


def test_a_takeover_that_left_out_the_preempt_is_invalid(play: Callable[..., tuple[DrillExit, World]]) -> None:
    code, world = play("no preempt")
    assert code is DrillExit.INVALID
    assert "registrations of n1, n2 at the end" in reasons(world)
    [evidence] = (world.folder / "out").glob("test-*/run-1")
    assert json.loads((evidence / "history.json").read_text())["reservations"]
    assert {"n1-journal.txt", "san1-reservations.txt", "c1-console.txt"} <= {each.name for each in evidence.iterdir()}


def test_a_fence_that_stops_nobody_is_invalid_even_if_the_key_is_gone(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    code, world = play("leaky fence")
    assert code is DrillExit.INVALID
    assert report(world)["runs"][0]["late_writes"] > 0  # type: ignore[index]


def test_an_old_server_that_keeps_the_address_is_invalid_whatever_the_disk_says(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    code, world = play("gate left open")
    assert code is DrillExit.INVALID
    assert "two kernels had the served address" in reasons(world)


def test_a_cluster_that_does_nothing_is_invalid(play: Callable[..., tuple[DrillExit, World]]) -> None:
    code, world = play("no takeover", deadline_s=0.5)
    assert code is DrillExit.INVALID
    assert "not within 0 s: another epoch holds the disk" in reasons(world)
    assert world.healed > 1, "an invalid run is healed before the lab is left"


def test_recorded_times_that_cannot_be_true_make_the_run_unknown(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    code, world = play("wrong times", tries=1)
    assert code is DrillExit.UNKNOWN
    assert "off the recorded one" in reasons(world)


def test_a_client_that_is_gone_at_the_end_makes_the_run_unknown(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    code, world = play("client lost", tries=1)
    assert code is DrillExit.UNKNOWN
    assert "the log of the load is missing" in reasons(world)


def test_a_cluster_that_is_not_healthy_to_begin_with_is_a_precondition(
    play: Callable[..., tuple[DrillExit, World]], tmp_path: Path
) -> None:
    code, world = play("not ready")
    assert code is DrillExit.PRECONDITION
    assert not (world.folder / "out").exists()
    assert "not ready: n2" in (tmp_path / "progress").read_text()


NOTHING_MOVES = """
name = "{name}"
title = "t"
about = "a"
duration_s = 0.5
[load]
warm_up_records = 5
record_pause_ms = 2
[[prepare]]
fault = "clock-fast"
on = "backup"
[[step]]
STEP
[[step]]
expect = "writes"
count = 5
deadline_s = {deadline}
[end]
server = "primary"
recoveries_min = 0
moves_max = 0
"""
FLAP = """flap = "primary"
down_s = 0.1
up_s = 0.1
for_s = "duration"
start = true
"""
NOBODY = """fault = "cut-from-nodes"
on = "nodes"
start = true
[[step]]
expect = "no-answer"
deadline_s = {deadline}
[[step]]
fault = "heal"
on = "nodes"
"""


def test_a_flapping_link_is_cut_and_healed_in_turn_after_what_was_prepared(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    _, world = play(text=NOTHING_MOVES.replace("STEP", FLAP))
    first, *flaps = world.faults
    assert first == "clock-fast n2"
    assert len(flaps) >= 4 and flaps == ["cut n1", "heal n1"] * (len(flaps) // 2)
    assert "not within" not in reasons(world)


def test_that_nobody_serves_is_seen_by_the_arp_watch(play: Callable[..., tuple[DrillExit, World]]) -> None:
    _, world = play(text=NOTHING_MOVES.replace("STEP", NOBODY))
    assert sorted(world.faults[1:3]) == ["cut-from-nodes n1", "cut-from-nodes n2"]
    run = report(world)["runs"][0]  # type: ignore[index]
    assert [c["met"] for c in run["conditions"] if c["what"].startswith("nobody answers")] == [True]
    served = [(each["node"], each["answers"] > 0) for each in run["served"]]
    assert served == [("n1", True)], "silence is no change of hands"


def test_an_address_that_is_answered_all_the_time_fails_a_drill_that_wants_silence(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    text = NOTHING_MOVES.replace("STEP", NOBODY.replace("cut-from-nodes", "cut-in"))
    code, world = play(text=text, deadline_s=0.6)
    assert code is DrillExit.INVALID
    assert "not within 1 s: nobody answers for the served address" in reasons(world)


def test_a_recovery_that_is_recorded_late_is_waited_for(play: Callable[..., tuple[DrillExit, World]]) -> None:
    """Nodes record one when the clients' grace is over."""
    code, world = play("recorded late")
    assert code is DrillExit.VALID and world.asked == 3


def test_a_recovery_that_other_nodes_slept_through_is_asked_of_the_server(
    play: Callable[..., tuple[DrillExit, World]],
) -> None:
    """After a power loss of all nodes, say. n1 would be asked before n2, since something was done to both."""
    touched = DRILL.replace("[[step]]\nwatch_s", '[[step]]\nfault = "cut-in"\non = "backup"\n[[step]]\nwatch_s')
    code, world = play("recorded by its server", text=touched)
    assert code is DrillExit.VALID, reasons(world)


AGAIN = """repeat = 3
[[step.step]]
command = ["true"]
on = "backup"
start = true
[[step.step]]
expect = "writes"
count = 2
[[step]]
watch_s = 0.5
"""


def test_steps_that_are_repeated_are_each_done_and_seen_so_often(play: Callable[..., tuple[DrillExit, World]]) -> None:
    code, world = play(text=NOTHING_MOVES.replace("STEP", AGAIN))
    assert code is DrillExit.VALID, reasons(world)
    marks = report(world)["runs"][0]["marks"]  # type: ignore[index]
    assert [mark["kind"] for mark in marks][:6] == ["command", "condition"] * 3


def test_steps_after_a_repeated_one_that_failed_are_left_out(play: Callable[..., tuple[DrillExit, World]]) -> None:
    code, world = play(text=NOTHING_MOVES.replace("STEP", AGAIN.replace('true"]', 'false"]')))
    assert code is DrillExit.INVALID
    assert [mark["kind"] for mark in report(world)["runs"][0]["marks"]] == ["command", "condition"]  # type: ignore[index]
