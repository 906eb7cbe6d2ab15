"""A new nfsd's gate must open soon, so the slow work is done before nfsd starts."""

from unittest.mock import Mock

from fs._service import VolumeService


def test_nothing_is_prepared_between_the_start_of_nfsd_and_its_gate(spec, monkeypatch):
    service, parts = VolumeService(spec), Mock(**{"nfs.nfsd_runs.return_value": False})
    monkeypatch.setattr("fs._service.time", Mock(monotonic=lambda: 100.0))
    for name in ("nfs", "address", "prepare"):
        monkeypatch.setattr(service, name, getattr(parts, name))
    service.start_nfsd()
    assert service.gate() is parts.address.gate.return_value
    assert [name for name, *_ in parts.method_calls] == ["nfs.nfsd_runs", "prepare", "address.gate", "nfs.start"]
    service.gate()
    assert parts.prepare.call_count == 2
