from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from hactl.cli.hosts import doctor
from hactl.doctor import _host


def test_only_links_that_are_silent_for_long_or_were_never_heard_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    links = [SimpleNamespace(address=str(ms), heard_ms_ago=ms) for ms in (0, 2999, 3000, None)]
    nodes = [SimpleNamespace(name=name, seen_from="n1", links=links) for name in ("n1", "n2")]
    monkeypatch.setattr(_host, "call", lambda *_: nodes)
    assert _host._unheard() == [("n2", "3000"), ("n2", "None")]


def test_a_new_host_needs_no_state_directory_yet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_host, "STATE", tmp_path / "hactl")
    left_mb, problem = _host._state_directory()
    assert left_mb > 0 and not problem
    assert list(tmp_path.iterdir()) == []


def test_a_state_directory_that_takes_no_file_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "hactl").touch()
    monkeypatch.setattr(_host, "STATE", tmp_path / "hactl")
    assert _host._state_directory() == (0, "Not a directory")


def test_one_host_is_counted_in_the_singular() -> None:
    assert doctor._text([], [], [], [], 1).strip() == "1 host checked: nothing is wrong."


@pytest.mark.parametrize(("ping_s", "stall_s"), [(2, 2 + 2 + 5), (0, 60 + 5)])
def test_an_iscsi_path_without_pings_stalls_for_the_command_timeout(tmp_path, monkeypatch, ping_s, stall_s):
    values = {
        "iscsi_connection/connection3:0/ping_tmo": ping_s,
        "iscsi_connection/connection3:0/recv_tmo": ping_s,
        "iscsi_session/session3/recovery_tmo": 5,
        "devices/session3/lun/timeout": 60,
        "block/sda/size": 0,
    }
    for name, value in values.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{value}\n")
    (tmp_path / "block/sda/device").symlink_to(tmp_path / "devices/session3/lun")
    monkeypatch.setattr(_host, "SYS_BLOCK", tmp_path / "block")
    monkeypatch.setattr(_host, "is_multipath", lambda _: True)
    monkeypatch.setattr(_host, "paths_of", lambda _: ["sda"])
    assert list(_host._iscsi_stalls_s(SimpleNamespace(device="/dev/dm-0", label=None))) == [stall_s]


@pytest.mark.parametrize("value", ["0", "1"])
def test_the_facts_name_missing_modules_and_settings(tmp_path, monkeypatch, value):
    (tmp_path / "nsm").write_text(f"{value}\n")
    monkeypatch.setattr(_host, "NSM_USE_HOSTNAMES", tmp_path / "nsm")
    monkeypatch.setattr(_host, "STATE", tmp_path)
    monkeypatch.setattr(_host, "_has_module", lambda name: name in ("nfsd", "ipvlan"))
    for part in ("_read_disks", "_unheard", "_queueing"):
        monkeypatch.setattr(_host, part, tuple)
    facts = _host.collect()
    assert facts.missing_modules == ("sch_ingress", "cls_bpf", "tcp_diag", "quota_v2")
    assert facts.nsm_use_hostnames is (value == "1")
    assert "the kernel module iscsi_target_mod" in facts.target_lacks
    assert "the kernel module iscsi_tcp" in facts.initiator_lacks
