"""The first client that may write to an XFS volume needs `--accept-risk`, whichever command admits it."""

from dataclasses import replace

import pytest

from fencing.label import VolumeSettings
from hactl.errors import RequestRefused
from hactl.protocol.changes import ChangeSettings
from hactl.volume.settings import with_settings

UNEXPORTED = VolumeSettings(volume="v1", cluster_name="c", fstype="xfs", lease_s=10, grace_s=10)
WRITERS = ChangeSettings(volume="v1", clients=("192.0.2.0/24",))


@pytest.mark.parametrize("change", [WRITERS, ChangeSettings(volume="v1", exports=("/a 192.0.2.0/24(rw)",))])
def test_the_first_writer_is_refused_until_the_risk_is_accepted(change):
    with pytest.raises(RequestRefused, match="--accept-risk"):
        with_settings(UNEXPORTED, change)
    assert with_settings(UNEXPORTED, replace(change, accept_risk=True)) != UNEXPORTED
    assert with_settings(replace(UNEXPORTED, fstype="ext4"), change).fstype == "ext4"


def test_readers_and_volumes_that_have_writers_already_need_no_consent():
    assert with_settings(UNEXPORTED, ChangeSettings(volume="v1", exports=("/a 192.0.2.0/24(ro)",))).exports
    assert with_settings(replace(UNEXPORTED, clients=("192.0.2.7/32",)), WRITERS).clients == WRITERS.clients
