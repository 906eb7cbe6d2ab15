import errno
import os
import socket
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from fs.kernel.host_settings import LEASES
from fs.model import VolumeSpec
from fs.nfs import _nfsd


def test_a_server_gives_no_delegations_from_its_first_thread_on(
    spec: VolumeSpec, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host: Path
) -> None:
    leases = host / LEASES.path
    monkeypatch.setattr(_nfsd, "RUN", tmp_path)
    server = _nfsd.Nfsd(spec)
    server.control.mkdir(parents=True)
    for name in ("versions", "nfsv4leasetime", "nfsv4gracetime"):
        (server.control / name).write_text("")
    server.configure()
    assert leases.read_text() == "0\n"
    leases.chmod(0o444)
    server.configure()


@pytest.mark.parametrize(("before", "after"), [("0\n", f"{_nfsd.CONNECTIONS_MAX}\n"), (None, None)])
def test_hundreds_of_clients_may_connect_at_once_where_the_kernel_has_a_limit(
    spec: VolumeSpec, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str | None, after: str | None
) -> None:
    monkeypatch.setattr(_nfsd, "RUN", tmp_path)
    server = _nfsd.Nfsd(spec)
    server.control.mkdir(parents=True)
    limit = server.control / "max_connections"
    for name, text in {"versions": "", "nfsv4leasetime": "90", "nfsv4gracetime": "90", limit.name: before}.items():
        if text is not None:
            (server.control / name).write_text(text)
    server.configure()
    assert (limit.read_text() if limit.exists() else None) == after
    assert (server.control / "nfsv4leasetime").read_text() == f"{spec.lease_s}\n"


def test_closed_connections_of_a_prepared_server_expire_soon(
    spec: VolumeSpec, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nfsd, "_ORPHAN_RETRIES", tmp_path / "tcp_orphan_retries")
    monkeypatch.setattr(_nfsd.mountinfo, "at", lambda present, path: True)
    _nfsd.Nfsd(spec).prepare()
    assert (tmp_path / "tcp_orphan_retries").read_text() == "2\n"


def test_a_closed_connection_discards_the_replies_that_it_could_not_send(spec, monkeypatch):
    monkeypatch.setattr(_nfsd, "NFS_PORT", 0)
    listener = _nfsd.Nfsd(spec)._new_listener()
    with listener, socket.create_connection(("127.0.0.1", listener.getsockname()[1])) as client:
        with listener.accept()[0] as connection:
            connection.send(bytes(16 << 20), socket.MSG_DONTWAIT)
        with pytest.raises(ConnectionResetError):
            while client.recv(1 << 20):
                pass


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its root directory")
@pytest.mark.parametrize("versions", [("3", "4.2"), ("4.2",)])
def test_nfsd_gets_its_socket_from_a_thread_that_cannot_see_the_hosts_rpcbind(spec, tmp_path, monkeypatch, versions):
    monkeypatch.setattr(_nfsd, "RUN", tmp_path)
    server = _nfsd.Nfsd(replace(spec, versions=versions))
    server.control.mkdir(parents=True)
    monkeypatch.setattr(server, "_new_listener", lambda: SimpleNamespace(fileno=lambda: os.path.exists("/var/run")))
    server.listen()
    assert (server.control / "portlist").read_text() == "False\n"
    assert os.path.exists("/var/run")


def test_nlm_locks_are_released_only_by_an_address_that_the_kernel_accepts(
    spec: VolumeSpec, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nfsd, "RUN", tmp_path)
    server = _nfsd.Nfsd(spec)
    server.control.mkdir(parents=True)
    for address in ("192.0.2.50", "2001:db8::50"):
        server.release_nlm_locks(address)
    assert (server.control / "unlock_ip").read_text() == "192.0.2.50\n"


def test_a_refusal_to_end_the_grace_period_is_an_error_unless_it_has_ended(spec, tmp_path, monkeypatch):
    def refuse(self, name, text):
        raise OSError(errno.EBUSY, "busy")

    monkeypatch.setattr(_nfsd, "RUN", tmp_path)
    monkeypatch.setattr(_nfsd.Nfsd, "_write", refuse)
    server = _nfsd.Nfsd(spec)
    server.control.mkdir(parents=True)
    (server.control / "threads").write_text("8\n")
    (server.control / "v4_end_grace").write_text("Y\n")
    server.end_grace()
    (server.control / "v4_end_grace").write_text("N\n")
    with pytest.raises(OSError, match="busy"):
        server.end_grace()
