"""The backup settings of a volume on the nodes of a whole cluster."""

import pytest

from hactl.backup.requests import GetBackupSettings, SetBackup
from hactl.backup.settings import BackupSettings
from hactl.backup.steps import Outcomes
from hactl.backup.trial import ProbeDestination, ProbeResult
from hactl.errors import HaError
from hactl.protocol.history import GetHistory
from hactl.protocol.placement import MoveVolume
from hactl.protocol.volumes import RescanDisks

from .scenario import scenario

SETTINGS = BackupSettings(variables={"RESTIC_REPOSITORY": "/backup", "RESTIC_PASSWORD": "s3cret"})
SET, GET = SetBackup(volume="v1", kind="restic", private=SETTINGS.encode()), GetBackupSettings(volume="v1")


@pytest.fixture
def cluster(monkeypatch):
    """No run is ever due, because the simulation has neither systemd nor files."""
    monkeypatch.setattr("hactl.backup.outcomes.OutcomeStore.change", lambda *_: Outcomes())
    monkeypatch.setattr("hactl.backup.steps.due_step", lambda *_: None)
    with scenario(nodes=3) as made:
        yield made


def test_settings_from_any_node_reach_all_and_return_to_one_that_has_lost_them(cluster):
    primary, (other, _) = cluster.serve()
    assert [cluster.call(other, SET).changed for _ in range(2)] == [True, False]
    stored = cluster.call(other, GET)
    assert BackupSettings.decode(stored["restic"]).variables == SETTINGS.variables
    assert [cluster.call(host, GET) for host in cluster.hosts.values()] == [stored] * 3
    del primary.files.present["/var/lib/hactl/secrets.json"]
    cluster.restart_hactld(primary)
    cluster.until(lambda: cluster.call(primary, GET) == stored)
    history = cluster.call(other, GetHistory(kind="all"))
    assert [entry.command for entry in history if "backup" in entry.command] == ["set-backup v1 kind=restic"]
    assert not cluster.has_logged("s3cret") and "s3cret" not in repr(history)
    assert cluster.call(primary, SetBackup(volume="v1", kind="restic")).changed
    assert cluster.call(other, GET) == {}


def test_the_primary_looks_for_due_runs_while_the_volume_has_settings(cluster, monkeypatch):
    looks = []
    monkeypatch.setattr("hactl.backup.steps.due_step", lambda *_: looks.append(cluster.world.current.host.name))
    primary, (other, _) = cluster.serve()
    cluster.call(other, SET)
    cluster.until(lambda: looks == [primary.name])
    cluster.call(other, MoveVolume(volume="v1", node=other.name))
    cluster.run(15_000)
    assert looks == [primary.name, other.name, other.name]
    cluster.call(other, SetBackup(volume="v1", kind="restic"))
    cluster.run(25_000)
    assert len(looks) == 3


def test_each_node_tries_a_destination_itself_and_keeps_nothing_of_it(cluster, monkeypatch):
    def run_probe(request):
        return ProbeResult(error=cluster.world.current.host.name, is_missing=request.private == SET.private)

    monkeypatch.setattr("hactl.backup.prober.run_probe", run_probe)
    primary, _ = cluster.serve()
    for name in (host.name for host in cluster.hosts.values()):
        probe = ProbeDestination(node=name, volume="v1", kind="restic", private=SET.private)
        assert cluster.call(primary, probe) == ProbeResult(error=name, is_missing=True)
    assert not cluster.has_logged("s3cret") and "backup" not in repr(cluster.call(primary, GetHistory(kind="all")))
    assert cluster.call(primary, GET) == {}


def test_the_secrets_of_a_removed_volume_are_forgotten(cluster):
    primary, (other, _) = cluster.serve()
    cluster.call(other, SET)
    assert [name for name, text in primary.files.present.items() if "s3cret" in text] == ["/var/lib/hactl/secrets.json"]
    cluster.call(other, RescanDisks(volume="v1", removed=cluster.label(cluster.unit).volume_uuid))
    assert "s3cret" not in str(primary.files.present)


@pytest.mark.parametrize(
    ("wrong", "error"),
    [
        (SetBackup(volume="v2", kind="restic", private=SET.private), "no node reports"),
        (SetBackup(volume="v1", kind="tape", private=SET.private), "unknown"),
        (SetBackup(volume="v1", kind="offsite", private=SET.private), "no host"),
        (SetBackup(volume="v1", kind="restic", private='{"variables": "s3cret"}'), "malformed; set them again$"),
    ],
)
def test_hactld_refuses_wrong_settings(cluster, wrong, error):
    primary, _ = cluster.serve()
    with pytest.raises(HaError, match=error):
        cluster.call(primary, wrong)
    assert cluster.call(primary, GET) == {}
