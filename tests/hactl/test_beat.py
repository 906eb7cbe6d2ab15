import asyncio
from unittest.mock import Mock

import pytest

from hactl.daemon import service


@pytest.mark.parametrize(("beat_s", "notices"), [(0.5, 2), (8, 12)])
def test_late_beats_do_not_add_up_to_a_timeout_of_systemds_watchdog(monkeypatch, beat_s, notices):
    hactld, sent = Mock(**{"node.volumes.running.return_value": []}), []
    hactld.node.clock.monotonic_s.side_effect = [*(number * beat_s for number in range(12)), InterruptedError]
    monkeypatch.setattr(service, "notify_systemd", sent.append)
    monkeypatch.setattr(service, "BEAT_S", 0)
    with pytest.raises(InterruptedError):
        asyncio.run(service.Hactld._beat(hactld))
    assert len(sent) == notices
