"""What gets into the journal, by its own protocol."""

from __future__ import annotations

import logging
import socket
import struct

import pytest

from nodewatch._host import NOTICE, JournalHandler

log = logging.getLogger("nodewatch.test")


def fields(entry: bytes) -> dict[str, str]:
    found = {}
    while entry:
        name, _, rest = entry.partition(b"\n")
        (length,) = struct.unpack_from("<Q", rest)
        found[name.decode()] = rest[8 : 8 + length].decode()
        entry = rest[9 + length :]
    return found


@pytest.fixture
def journald(tmp_path, monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind(path := str(tmp_path / "s"))
        monkeypatch.setattr(log, "handlers", [JournalHandler("hactld", path)])
        monkeypatch.setattr(log, "propagate", False)
        yield server


def test_a_line_has_its_priority_and_fields(journald):
    log.warning("volume=%s 100%% key=%x epoch=%d cause=%s", "v1", 255, 8, "two\nlines", extra={"event": "suspended"})
    assert fields(journald.recv(65536)) == {
        "MESSAGE": "volume=v1 100% key=ff epoch=8 cause=two\nlines",
        "PRIORITY": "4",
        "SYSLOG_IDENTIFIER": "hactld",
        "VOLUME": "v1",
        "EPOCH": "8",
        "EVENT": "suspended",
    }
    log.log(NOTICE, "event=%s node=%s", "leader", "n1")
    assert fields(journald.recv(65536)).items() >= {"PRIORITY": "5", "EVENT": "leader", "NODE": "n1"}.items()


def test_text_from_outside_sets_no_field_and_no_priority(journald):
    log.info("%s is dead", "<2>volume=v2 a->serving")
    assert fields(journald.recv(65536)) == {
        "MESSAGE": "<2>volume=v2 a->serving is dead",
        "PRIORITY": "6",
        "SYSLOG_IDENTIFIER": "hactld",
    }


def test_a_hung_journal_or_a_wrong_format_does_not_stop_the_caller(journald):
    log.handlers[0].handle(logging.makeLogRecord({"msg": "%d", "args": ("no number",)}))
    for number in range(5000):
        log.info("line %s", number)
    assert fields(journald.recv(65536))["MESSAGE"] == "line 0"
    journald.close()
    log.info("nobody listens")
