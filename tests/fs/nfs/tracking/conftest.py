import pytest

from fs.nfs.tracking import _kernel


@pytest.fixture
def channel_file(tmp_path, monkeypatch):
    """Stands in for the kernel's cache `nfsd.fh`, which has no requests then."""
    (tmp_path / "channel").touch()
    monkeypatch.setattr(_kernel, "_CACHE", str(tmp_path))
