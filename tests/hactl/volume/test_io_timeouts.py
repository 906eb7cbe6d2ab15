from __future__ import annotations

from types import SimpleNamespace

import pytest

from fencing.devices import _device_mapper
from hactl.volume.storage import io_timeouts
from hactl.volume.storage.io_timeouts import FOREVER_S, parse_queueing, patience_ms, queueing_s


@pytest.mark.parametrize(
    ("stack", "risk", "luns_s", "expected_s"),
    [
        ("", "", [120], 60),
        ("lvm", "abort", [120, 30], 27),
        ("", "", [5], 0),
        ("", "", [], 0),
        ("mirror", "", [120], 0),
        ("", "persistence, abort", [120], 0),
    ],
)
def test_the_address_stays_open_only_while_no_io_can_fail(stack, risk, luns_s, expected_s):
    assert patience_ms(SimpleNamespace(stack=stack, risk=risk), luns_s, 60) == expected_s * 1000


def test_retries_of_multipathd_count_in_its_polling_interval():
    maps = "dm-0 on\ndm-1 off\ndm-2 12 chk\ndm-3 57 sec\ndm-4 -\n"
    config = "defaults {\n\tmax_polling_interval 20\n\tpolling_interval 5\n}\n"
    assert parse_queueing(maps, config) == {"dm-0": FOREVER_S, "dm-2": 60, "dm-3": 57}
    assert parse_queueing(maps, "")["dm-2"] == 0


@pytest.mark.parametrize(
    ("transport", "timeouts", "expected_s"),
    [
        ("iscsi_session/session3", {"recovery_tmo": "120"}, 120),
        ("iscsi_session/session3", {"recovery_tmo": "-1"}, 150),
        ("iscsi_session/session3", {}, 0),
        ("fc_remote_ports/rport-1:0-2", {"fast_io_fail_tmo": "off", "dev_loss_tmo": "60"}, 60),
        ("fc_remote_ports/rport-1:0-2", {"fast_io_fail_tmo": "5", "dev_loss_tmo": "60"}, 5),
        ("sas_end_device/end_device-1:0", {}, 0),
    ],
)
def test_a_single_path_waits_as_long_as_its_transport(tmp_path, monkeypatch, transport, timeouts, expected_s):
    device = tmp_path / "devices" / transport.partition("/")[2] / "1:0:0:0"
    for folder in (device, tmp_path / transport, tmp_path / "block/sdq"):
        folder.mkdir(parents=True)
    (device / "timeout").write_text("30\n")
    (tmp_path / "block/sdq/device").symlink_to(device)
    for name, value in timeouts.items():
        (tmp_path / transport / name).write_text(f"{value}\n")
    monkeypatch.setattr(io_timeouts, "SYS_CLASS", tmp_path)
    for module in (io_timeouts, _device_mapper):
        monkeypatch.setattr(module, "SYS_BLOCK", tmp_path / "block")
    assert queueing_s(["/dev/sdq"]) == {"/dev/sdq": expected_s}
