"""When a node is ready for clients with TLS. What it does for them: tests/lab/test_tls.py."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from fs.errors import NotPossible
from fs.kernel import _tools
from fs.nfs import _tls
from fs.nfs._tls import Tls, require

CLIENTS = ("10.0.0.0/8,root_squash", "10.1.0.0/16,xprtsec=tls,root_squash")


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(_tls, "CONFIG", made := tmp_path / "tlshd.conf")
    monkeypatch.setattr(_tls, "_kernel_has_handshakes", lambda: True)
    monkeypatch.setattr(_tools, "installed", lambda tool: True)
    for name in ("pem", "key"):
        (tmp_path / name).touch()
    files = f"x509.certificate= {tmp_path}/pem\nx509.private_key= {tmp_path}/key\n"
    made.write_text(
        f"[debug]\ntls=0\n\n[authenticate.client]\n#x509.truststore= <pathname>\n[authenticate.server]\n{files}"
    )
    return made


def test_a_node_that_cannot_serve_clients_with_tls_says_why(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert require("v1", CLIENTS) and not require("v1", CLIENTS[:1])
    config.with_name("key").unlink()
    with pytest.raises(NotPossible, match=r"no server certificate for this node: .*/key"):
        require("v1", CLIENTS)
    for wrong in ("[authenticate.server]\n", "[debug]\n", "nonsense"):
        config.write_text(wrong)
        with pytest.raises(NotPossible, match="no server certificate for this node"):
            require("v1", CLIENTS)
    monkeypatch.setattr(_tools, "installed", lambda tool: False)
    with pytest.raises(NotPossible, match="tlshd is not installed"):
        require("v1", CLIENTS)
    monkeypatch.setattr(_tls, "_kernel_has_handshakes", lambda: False)
    with pytest.raises(NotPossible, match="does not support NFS over TLS"):
        require("v1", CLIENTS)


def test_the_service_for_handshakes_is_started_once_where_clients_need_it(
    config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    given: list[tuple[str, ...]] = []
    monkeypatch.setattr(_tools, "run", lambda volume, *command: given.append(command))
    monkeypatch.setattr(_tools, "load_modules", lambda volume, names: None)
    for tls in (Tls("v1", CLIENTS[:1]), Tls("v1", CLIENTS)):
        tls.prepare()
        tls.prepare()
    assert given == [("systemctl", "start", "hactl-tlshd@v1.service")]


def test_the_newer_path_of_the_configuration_counts_only_without_the_older_one(config, monkeypatch):
    monkeypatch.setattr(_tls, "NEWER_CONFIG", config.rename(config.with_name("config")))
    assert require("v1", CLIENTS)
    config.touch()
    with pytest.raises(NotPossible, match=r"tlshd\.conf has no server certificate"):
        require("v1", CLIENTS)


@pytest.mark.parametrize(("age", "left", "named"), [(300, 15, False), (300, 13, True), (4, 2, False), (9, -1, True)])
def test_a_certificate_is_named_before_it_expires(config, monkeypatch, age, left, named):
    key, name, now = Ed25519PrivateKey.generate(), x509.Name([]), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1)
    builder = builder.not_valid_before(now - timedelta(age)).not_valid_after(now + timedelta(left))
    config.with_name("pem").write_bytes(builder.sign(key, None).public_bytes(Encoding.PEM))
    for function in ("load_modules", "run"):
        monkeypatch.setattr(_tools, function, lambda *_: None)
    tls = Tls("v1", CLIENTS)
    tls.prepare()
    assert ("renew it" in tls.trouble()) is named
