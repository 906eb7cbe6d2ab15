"""When a node is ready for clients with Kerberos. What it does for them: tests/lab/test_kerberos.py."""

from __future__ import annotations

import errno
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from fs.errors import NotPossible
from fs.kernel import _tools
from fs.nfs import _kerberos
from fs.nfs._kerberos import Kerberos, require

CLIENTS = ("10.0.0.0/8,root_squash", "10.1.0.0/16,sec=krb5p,root_squash")
KEYS = b"\x05\x02\0\0\0\x3f\0\2\0\3LAB\0\3nfs\0\x09files.lab"


@pytest.fixture
def keytab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(_kerberos, "KEYTAB", made := tmp_path / "krb5.keytab")
    monkeypatch.setattr(_kerberos, "_SOCKET", tmp_path / "gssproxy.sock")
    monkeypatch.setattr(_kerberos, "_USE_GSSPROXY", tmp_path / "use-gss-proxy")
    monkeypatch.setattr(_tools, "installed", lambda tool: True)
    monkeypatch.setattr(_tools, "load_modules", lambda volume, names: None)
    made.write_bytes(KEYS)
    return made


def test_a_node_that_cannot_serve_clients_with_kerberos_says_why(keytab: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert require("v1", CLIENTS)
    keytab.write_bytes(KEYS.replace(b"nfs", b"ftp"))
    with pytest.raises(NotPossible, match="no key for a principal nfs/NAME"):
        require("v1", CLIENTS)
    keytab.unlink()
    with pytest.raises(NotPossible, match="no key for a principal nfs/NAME"):
        require("v1", CLIENTS)
    monkeypatch.setattr(_tools, "installed", lambda tool: False)
    with pytest.raises(NotPossible, match="gssproxy is not installed"):
        require("v1", CLIENTS)
    assert not require("v1", CLIENTS[:1])


def test_the_kernel_learns_of_gssproxy_each_time_and_its_module_is_loaded_once(
    keytab: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    given: list[tuple[str, ...]] = []
    monkeypatch.setattr(_tools, "load_modules", lambda volume, names: given.append(names))
    asked = keytab.with_name("use-gss-proxy")
    Kerberos("v1", CLIENTS[:1]).prepare()
    assert not asked.exists()
    keytab.with_name("gssproxy.sock").touch()
    Kerberos("v1", CLIENTS[:1]).prepare()
    assert asked.read_text() == "1" and given == []
    kerberos = Kerberos("v1", CLIENTS)
    for _ in range(2):
        kerberos.prepare()
        assert asked.read_text() == "1"
        asked.unlink()
    assert given == [("rpcsec_gss_krb5",)]


@pytest.mark.parametrize(("number", "to_do"), [(errno.EBUSY, "reboot"), (errno.ECONNREFUSED, "status gssproxy")])
def test_a_node_whose_kernel_does_not_reach_gssproxy_is_not_ready(
    keytab: Path, monkeypatch: pytest.MonkeyPatch, number: int, to_do: str
) -> None:
    def write_text(text: str) -> None:
        raise OSError(number, "no")

    monkeypatch.setattr(_kerberos, "_USE_GSSPROXY", SimpleNamespace(write_text=write_text))
    with pytest.raises(NotPossible, match=to_do):
        Kerberos("v1", CLIENTS).prepare()


def test_a_gssproxy_that_does_not_answer_is_trouble_once_the_kernel_relies_on_it(keytab: Path) -> None:
    kerberos = Kerberos("v1", CLIENTS[:1])
    kerberos.prepare()
    assert kerberos.trouble() == ""
    with socket.socket(socket.AF_UNIX) as gssproxy:
        gssproxy.bind(str(keytab.with_name("gssproxy.sock")))
        gssproxy.listen()
        kerberos.prepare()
        assert kerberos.trouble() == ""
    assert "systemctl status gssproxy" in kerberos.trouble()
