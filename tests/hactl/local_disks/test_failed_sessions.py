"""The hook that runs before apt upgrades open-iscsi."""

from types import SimpleNamespace

from hactl.local_disks import _failed_sessions, _initiator


def test_only_unused_sessions_that_stay_failed_are_given_up(monkeypatch):
    waited, ended = [], []

    def sessions():
        working = {"dead": False, "mounted": False, "reconnects": len(waited) > 3, "fails late": len(waited) < 14}
        return {name: SimpleNamespace(working=works, device=name) for name, works in working.items()}

    monkeypatch.setattr(_failed_sessions.time, "sleep", waited.append)
    monkeypatch.setattr(_failed_sessions, "in_use", lambda device: device == "mounted")
    monkeypatch.setattr(_initiator, "sessions", sessions)
    monkeypatch.setattr(_initiator, "log_out", lambda wwid, session: ended.append(wwid))
    _failed_sessions.main()
    assert ended == ["dead"]
