"""The plan and the verdict of the drill `programs`, and the library that recognizes false errors."""

import errno
import os
import subprocess
import sys
from collections import Counter

import pytest

from hwlab.checker.history import RunVerdict
from hwlab.machines.topology import load
from hwlab.runner.programs import drill, rules
from hwlab.runner.programs.plan import WEIGHTS, Condition, Fault, Settings, draw

TREE = {"file": "-r--r--r-- 1 links, 5 bytes, abc"}
FAULTS = [
    rules.Injection(title="planned move", is_crash=False, condition="busy", from_ns=100, until_ns=100),
    rules.Injection(title="crash", is_crash=True, condition="cut", from_ns=200, until_ns=210),
]


def event(kind, program="tar", client="a", **fields):
    return {"t": kind, "program": program, "client": client, "at_ns": 300, **fields}


def false_error(asked_ns=190, done_ns=250, call="rename", error="ENOENT"):
    return event("false", call=call, error=error, asked_ns=asked_ns, done_ns=done_ns)


GOOD = [
    *(event("exit", client=client, status=0, output="") for client in (rules.REFERENCE, "a")),
    *(event("tree", client=client, entries=TREE) for client in (rules.REFERENCE, "a")),
    *(event("stored", program, name="one") for program in rules.SHARED),
    *(event("found", program, names=["one"]) for program in rules.SHARED),
    event("tenure", "lock", from_ns=10, until_ns=20),
    event("tenure", "lock", "b", from_ns=21, until_ns=30),
    event("late", "absent", error="EIO"),
    {"t": "done"},
]


def history(events):
    return rules.History(seen=rules.observations(events), faults=FAULTS)


def reasons(events, strict=False):
    return [*rules.violations(history(events), strict=strict), *rules.final_reasons(history(events))]


def test_a_false_error_in_a_crash_is_counted_and_invalid_only_if_strict():
    events = [*GOOD, false_error(), false_error(call="mkdir", error="EEXIST")]
    assert reasons(events) == reasons(GOOD, strict=True) == []
    assert rules.summary(history(events)).endswith("2 false errors in 1 of 1 crashes (2.00 per crash), 2 in 1 cut")
    assert [reason.verdict for reason in reasons(events, strict=True)] == [RunVerdict.INVALID] * 2


@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        (false_error(90, 150), "repeated an operation"),
        (false_error(150, 199), "repeated an operation"),
        (false_error(211, 250), "repeated an operation"),
        (false_error(error="EEXIST"), "false EEXIST"),
        (false_error(call="rename", error="EEXIST"), "false EEXIST"),
        (event("error", text="No such file or directory"), "failed: No such file or directory; last fault: crash"),
        (event("exit", status=2, output=""), "exited with 2"),
        (event("exit", status=0, output="warning: Permission denied"), "Permission denied"),
        (event("tree", entries={}), "file is nothing"),
        (event("tree", entries=TREE | {"more": "x"}), "instead of nothing"),
        (event("tree", entries={"file": TREE["file"].replace("r-", "rw", 1)}), "file is -rw"),
        (event("tenure", "lock", "b", from_ns=15, until_ns=16), "while a had it"),
        (event("late", "absent", error=""), "no error instead of EIO"),
        (event("stored", "maildir", name="two"), "maildir lost"),
        (event("found", "sqlite", names=["one"]), "repeated records"),
    ],
)
def test_nothing_else_hides_behind_an_excused_error(wrong, words):
    [found] = [each for each in reasons([*GOOD, false_error(), wrong]) if each.verdict is RunVerdict.INVALID]
    assert words in found.what


@pytest.mark.parametrize("missing", ["exit", "tree", "tenure"])
def test_a_run_without_a_result_is_unknown(missing):
    events = [each for each in GOOD if each["t"] != missing or each["client"] == rules.REFERENCE]
    assert {reason.verdict for reason in reasons(events)} == {RunVerdict.UNKNOWN}


def test_a_seed_draws_the_same_rounds_with_every_condition():
    first, again, other = (draw(Settings(seed=seed, moves=6, crashes=6, long_cuts=1), "ab") for seed in (1, 1, 2))
    assert first == again != other
    drawn = Counter((each.fault, each.condition) for each in first)
    for fault in (Fault.MOVE, Fault.CRASH):
        assert [drawn[fault, each] for each in WEIGHTS] == [3, 1, 1, 1]
    assert (drawn[Fault.NONE, Condition.SILENT], len(first)) == (1, 14)
    assert {each.condition for each in draw(Settings(conditions=["cut"]), "ab")} == {Condition.CUT}


def test_the_drill_runs_on_the_topologies_of_the_soak():
    assert {drill.obstacle(load(name)) for name in ("programs", "localbus", "clientnet", "debian12")} == {None}
    assert all(drill.obstacle(load(name)) for name in ("small", "router", "ipv6", "nfs3"))


# Like a client whose first reply was lost, this sends each call twice, and returns the second result.
REPEATER = """
#include <errno.h>
#include <sys/syscall.h>
static long once(long number, long a, long b, long c, long d, long e) {
    register long r10 __asm__("r10") = d, r8 __asm__("r8") = e;
    __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
    return number;
}
long repeated(long number, long a, long b, long c, long d, long e) {
    FIRST;
    long result = once(number, a, b, c, d, e);
    return result < 0 ? (errno = -result, -1) : result;
}
"""
REPEAT = "once(number, a, b, c, d, e)"
LOSE_SOURCE = "if (number != SYS_openat) once(SYS_unlinkat, a, b, 0, 0, 0)"
REPEAT_OPEN = f"static int count; if (number == SYS_openat && d == 0604 && !count++) {REPEAT}"


@pytest.mark.parametrize(
    ("first", "call", "status", "logged"),
    [
        (REPEAT, "mkdir('new')", 0, ["mkdir"]),
        (REPEAT, "symlink('file', 'new')", 0, ["symlink"]),
        (REPEAT, "link('file', 'new')", 0, ["link"]),
        (REPEAT, "rename('file', 'other')", 0, ["rename"]),
        (REPEAT, "unlink('file')", 0, ["unlink"]),
        (REPEAT_OPEN, "open('new', os.O_CREAT | os.O_EXCL, 0o604)", 0, ["open"]),
        (REPEAT_OPEN, "open('file', os.O_CREAT | os.O_EXCL, 0o604)", errno.EEXIST, []),
        (REPEAT, "mkdir('file')", errno.EEXIST, []),
        (REPEAT, "link('file', 'other')", errno.EEXIST, []),
        (REPEAT, "unlink('new')", errno.ENOENT, []),
        (REPEAT, "rename('new', 'file')", errno.ENOENT, []),
        (REPEAT, "rmdir('file')", errno.ENOTDIR, []),
        (LOSE_SOURCE, "rename('file', 'other')", errno.ENOENT, []),
    ],
)
@pytest.mark.skipif(os.uname().machine != "x86_64", reason="The lab runs only on x86_64.")
def test_the_library_hides_and_logs_only_false_errors(tmp_path, first, call, status, logged):
    for name in ("file", "other", "log"):
        (tmp_path / name).touch()
    (tmp_path / "repeater.c").write_text(REPEATER.replace("FIRST", first))
    sources = [drill.HERE / "false_errors.c", "repeater.c"]
    subprocess.run(["gcc", "-shared", "-fPIC", "-Dsyscall=repeated", "-o", "l.so", *sources], cwd=tmp_path, check=True)
    script = f"import os\ntry: os.{call}\nexcept OSError as error: os._exit(error.errno)"
    environment = {"LD_PRELOAD": "./l.so", "FALSE_ERRORS": "log"}
    assert subprocess.run([sys.executable, "-BSc", script], cwd=tmp_path, env=environment).returncode == status
    assert [line.split()[0] for line in (tmp_path / "log").read_text().splitlines()] == logged
