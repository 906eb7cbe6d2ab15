"""A message stays within the limits of its receivers, and keeps the worst news when it is cut."""

import json

import pytest

from hactl.cluster.messages import ProblemReport
from hactl.notify.forms import TEXT_MAX, webhook_body
from hactl.notify.ledger import Ledger, SeenProblem
from hactl.notify.message import compose
from hactl.notify.policy import News, Overview
from hactl.protocol.codec import encode
from hactl.protocol.history import HistoryEntry


def seen(code, volume, text, severity="warning"):
    problem = ProblemReport(code=code, severity=severity, volume=volume, text=text, step=f"mend {volume}", runbook="x")
    return problem.key, SeenProblem(problem=problem)


def failover(number):
    way = {"volume": f"v{number}", "from_": "n1", "to": f"n{2 + number % 2}", "stall_ms": 1000 + 100 * number}
    return HistoryEntry(id=str(number), kind="takeover", unix_ms=number, cause="overdue", verdict="serving", **way)


def composed(begun, lasting=(), ended=(), failovers=()):
    begun, lasting, ended = dict(begun), dict(lasting), dict(ended)
    now = Overview(now_s=0, unix_s=1_800_000_000, quorum=True, sightings=begun | lasting)
    news = News(begun=begun, resolved=dict.fromkeys(ended, now.unix_s), failovers=tuple(failovers))
    return compose(news, now, Ledger(open=lasting | ended), cluster="demo", node="n2", text_max=TEXT_MAX["webhook"])


@pytest.mark.parametrize("count", [16, 300])
@pytest.mark.parametrize("text", ["it has failed", "x" * 5000, "\U0001f4a5\x1b" * 5000], ids=["short", "long", "wide"])
def test_any_message_fits_ntfy_and_discord(count, text):
    def many(code):
        return [seen(code, f"v{number}", text) for number in range(count)]

    worst = seen("volume-full", "last", "it is full", "critical")
    notice = composed([*many("a"), worst], many("b"), many("c"), map(failover, range(count)))
    body = webhook_body(encode(notice))
    posted = json.loads(body)
    assert len(body) < 32_768 and len(posted["text"].encode()) <= 4096 and len(posted["content"]) <= 2000
    assert notice.title.startswith(f"demo: volume last: it is full; {count} failovers from n1")
    assert "Wrong:\n  volume last: it is full\n" in notice.text and notice.problems[0].volume == "last"
    assert notice.truncated == (len(notice.problems) + len(notice.failovers) < 4 * count + 1)


def test_the_failovers_of_one_fault_share_their_lines():
    notice = composed([], failovers=map(failover, range(6)))
    assert notice.title == "demo: 6 failovers from n1" and len(notice.failovers) == 6
    assert "Clients of v0, v1, v2, v3, v4, v5 paused for up to 1.5 s." in notice.text
    assert "volumes v0, v2, v4 failed over from n1 to n2" in notice.text and notice.text.count("Next:") == 2
