"""`hactl top`, `hactl volume usage` and `hactl volume quota`."""

import json
import pwd
import time
from datetime import datetime

import pytest

from hactl.cli.show.history import Since
from hactl.protocol.codec import encode
from hactl.usage import commands
from hactl.usage.requests import UsageRow, VolumeLoad, VolumeUsage
from hactl.usage.tally import Tally, figures, shares
from tests.hactl.cli.examples import STATE, run
from tests.hactl.cli.test_changes import ok

CLIENTS = {"10.0.0.1": (0, 20 << 20, 20), "10.0.0.2": (0, 0, 900)}
TALLY = Tally(unix_s=0, seconds=2, total=(0, 20 << 20, 920), clients=CLIENTS, names={"10.0.0.2": "a\x1b[2J\nb"})
LOAD = VolumeLoad(volume="v1", start_unix_s=0, end_unix_s=2, total=figures(TALLY, 0), clients=shares(TALLY, CLIENTS))
REFUSED = {"ok": False, "kind": "RequestRefused", "error": "volume v1 is not served now; nothing was changed"}


@pytest.fixture(autouse=True)
def served(daemon):
    daemon["status"] = ok(STATE)


def lines(*words):
    result = run(*words)
    assert result.exit_code == 0, result.output
    return [" ".join(line.split()) for line in result.output.splitlines()]


def test_top_shows_rates_and_the_names_of_clients_as_text(daemon):
    daemon["load"] = ok(encode(LOAD))
    shown = lines("top")
    assert "v1 0 B 10.0 MiB 460 - -" in shown
    assert shown[-1] == r"v1 a\x1b[2J\nb 10.0.0.2 0 B 0 B 450"
    assert json.loads(run("top", "--json").output) == [encode(LOAD)]


def test_a_volume_that_cannot_be_measured_is_unknown_and_not_idle(daemon):
    daemon["load"] = REFUSED
    assert lines("top")[1:] == ["", "volume v1 is unknown: volume v1 is not served now"]
    assert json.loads(run("top", "--json").output)[0]["total"] is None


@pytest.mark.parametrize(
    "words", ["v9", "--at 8d", "--at 2999-01-01", "--at soon", "--at 2h --since 1h", "--interval 0", "--limit 0"]
)
def test_top_refuses_bad_input(words):
    assert run("top", *words.split()).exit_code == 2


def test_a_time_of_day_is_the_last_one():
    for hour in range(24):
        found_s = Since().convert(f"{hour}:30", None, None) / 1000
        assert time.time() - 25 * 3600 < found_s <= time.time() and datetime.fromtimestamp(found_s).minute == 30


def test_usage_lists_exports_and_users_with_their_limits(daemon, monkeypatch):
    def row(kind, name, mib, uid=None, limit_bytes=None, complete=True):
        limits = {"limit_bytes": limit_bytes, "limit_files": None, "complete": complete}
        return UsageRow(kind=kind, name=name, uid=uid, used_bytes=mib << 20, files=7, **limits)

    monkeypatch.setattr(pwd, "getpwuid", {1500: pwd.struct_passwd(("alice", *[0] * 6))}.__getitem__)
    rows = (
        *(row("export", "/new", 1, None, 1 << 30, False), row("export", "/big", 9, complete=False)),
        *(row("user", "1501", 1, 1501), row("user", "1500", 3, 1500, 4 << 20)),
    )
    usage = VolumeUsage(volume="v1", size_bytes=1 << 30, free_bytes=1 << 29, files_free=5, limits_users=True, rows=rows)
    daemon["usage"] = ok(encode(usage))
    assert [*filter(None, lines("volume", "usage", "v1"))] == [
        "volume v1: 512 MiB of 1.0 GiB and 5 inodes are free",
        "EXPORT USED QUOTA FULL FILES",
        "/big >9.0 MiB - - >7",
        "/new >1.0 MiB 1.0 GiB >0 % >7",
        "USER UID USED QUOTA FULL FILES FILE QUOTA",
        "alice 1500 3.0 MiB 4.0 MiB 75 % 7 -",
        "1501 1501 1.0 MiB - - 7 -",
        "the quota of /new takes effect when all its files are counted",
        "the time did not suffice to count all files; raise --count-for",
    ]


@pytest.mark.parametrize(
    ("words", "sent"),
    [("alice 2G", (1500, 2 << 30, None)), ("7 none --files 9", (7, 0, 9)), ("7 --files 0", (7, None, 0))],
)
def test_a_quota_is_set_by_name_or_number(monkeypatch, words, sent):
    requests = []
    monkeypatch.setattr(pwd, "getpwnam", {"alice": pwd.struct_passwd(("alice", "", 1500, *[0] * 4))}.__getitem__)
    monkeypatch.setattr(commands, "call", lambda each: requests.append(each) or each.parse_reply({"changed": False}))
    assert lines("volume", "quota", "v1", *words.split())[0].endswith("nothing was changed")
    (request,) = (type(each).from_args(each.to_args()) for each in requests)
    assert (request.uid, request.size_bytes, request.files) == sent


@pytest.mark.parametrize(
    "words", ["7", "7 5", "7 1G --files -1", "root 1G", "0 1G", "4294967295 1G", "no-one 1G", "² 1G"]
)
def test_a_bad_quota_is_refused_before_it_is_sent(words):
    assert run("volume", "quota", "v1", *words.split()).exit_code == 2


def test_the_plan_of_new_quotas_promises_no_move_that_would_be_refused(daemon):
    words = "volume", "set", "v1", "--mount-options", "usrquota,prjquota", "--plan"
    daemon["plan-quotas"] = REFUSED | {"error": "ext4 can get quotas only while it is not mounted"}
    result = run(*words)
    assert result.exit_code == 1 and "not mounted" in result.output and "fences" not in result.output
    daemon["plan-quotas"] = ok({"note": "XFS reads every inode"})
    assert "XFS reads every inode" in lines(*words)
