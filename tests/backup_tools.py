"""The real programs of backups: restic of Debian 12 and 13, rsync, and an sshd on the loopback address.

The first use unpacks Debian's packages into the cache. Nothing is installed. `tests/conftest.py` offers the fixtures to
all tests.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shlex
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from hactl.backup.settings import BackupSettings
from hwlab.cluster.setup import wait_until
from hwlab.image.archive import Archive, cache_locked, host_suite, work_directory
from hwlab.paths import cache_dir

RESTIC_SUITES = {"0.14": "bookworm", "0.18": "trixie"}
_PACKAGES = ("rsync", "libpopt0", "acl", "openssh-server", "libwrap0", "libnsl2", "libnss-wrapper")


def _unpacked(name: str, suite: str, packages: Sequence[str]) -> Path:
    home = cache_dir() / "backup-tools"
    if not (home / name).exists():
        with cache_locked(home, print), work_directory(home) as work:
            if not (home / name).exists():
                tree = Archive(suite, Path(work)).unpacked(packages)
                _add_launchers(tree, home / name)
                tree.rename(home / name)
    return home / name


def _add_launchers(tree: Path, final: Path) -> None:
    """Backups do not pass on LD_LIBRARY_PATH, so a script sets it for each program."""
    libraries = ":".join(str(final / path.relative_to(tree)) for path in tree.glob("**/lib/*-linux-gnu"))
    (tree / "launchers").mkdir()
    for program in tree.glob("**/*bin/*"):
        launcher, target = tree / "launchers" / program.name, shlex.quote(str(final / program.relative_to(tree)))
        launcher.write_text(f'#!/bin/sh\nLD_LIBRARY_PATH={shlex.quote(libraries)} exec {target} "$@"\n')
        launcher.chmod(0o755)


def restic_directory(version: str) -> Path:
    return _unpacked(f"restic-{version}", RESTIC_SUITES[version], ["restic"]) / "usr/bin"


def tools_directory() -> Path:
    """It has rsync, setfacl, getfacl and sshd."""
    return _unpacked(host_suite(), host_suite(), _PACKAGES) / "launchers"


@dataclass(frozen=True)
class Sshd:
    host: str
    """USER@HOST:PORT"""
    key: str
    known_hosts: str
    home: Path
    """It comes first on the PATH of remote commands."""

    def settings(self, **variables: str) -> BackupSettings:
        return BackupSettings(variables=variables, ssh_key=self.key, known_hosts=self.known_hosts)

    def repository(self, path: Path) -> str:
        return f"sftp://{self.host}/{path}"


@contextmanager
def running_sshd(home: Path) -> Iterator[Sshd]:
    """It needs root. The key logs in as root, and as the unprivileged user `backup`."""
    tools = tools_directory()
    for key in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", home / key], check=True)
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    options = [
        f"ListenAddress 127.0.0.1:{port}",
        f"HostKey {home}/host",
        f"AuthorizedKeysCommand /bin/echo {(home / 'user.pub').read_text().strip()}",
        "AuthorizedKeysCommandUser root",
        "AuthorizedKeysFile none",
        "PidFile none",
        "UsePAM no",
        "PasswordAuthentication no",
        "MaxStartups 100",
        "KexAlgorithms curve25519-sha256",
        "Subsystem sftp internal-sftp",
        f"SetEnv PATH={home}:{tools}:{os.environ['PATH']}",
    ]
    if helpers := list(tools.parent.glob("usr/lib/openssh/sshd-*")):  # Debian 13 divides sshd into three programs.
        options += [f"Sshd{path.name.removeprefix('sshd-')}Path {path}" for path in helpers]
        options.append("PerSourcePenalties no")
    (home / "config").write_text("\n".join(options) + "\n")
    users = [f"root:x:0:0::{home}:/bin/bash", "backup:x:34:34::/:/bin/bash", "sshd:x:65533:65534::/run/sshd:/bin/false"]
    (home / "passwd").write_text("\n".join(users) + "\n")
    [wrapper] = tools.parent.glob("usr/lib/*/libnss_wrapper.so")
    own_users = {"LD_PRELOAD": str(wrapper), "NSS_WRAPPER_PASSWD": f"{home}/passwd", "NSS_WRAPPER_GROUP": "/etc/group"}
    Path("/run/sshd").mkdir(exist_ok=True)
    (log := home / "log").touch()
    with subprocess.Popen([tools / "sshd", "-D", "-E", log, "-f", home / "config"], env=own_users) as server:
        try:
            wait_until(lambda: server.poll() is not None or "listening" in log.read_text(), "sshd", 60, 0.02)
            assert server.poll() is None, log.read_text()
            known_hosts = f"[127.0.0.1]:{port} {(home / 'host.pub').read_text()}"
            yield Sshd(f"root@127.0.0.1:{port}", (home / "user").read_text(), known_hosts, home)
        finally:
            server.terminate()


def make_repository(path: Path, password: str) -> bytes:
    """Writes an empty repository, as restic's design document describes it, and returns its master key.

    `restic init` chooses a key derivation that takes half a second at every later call. This one takes no time."""
    for folder in ("data", "index", "keys", "locks", "snapshots"):
        (path / folder).mkdir(parents=True)
    master, salt, cost = os.urandom(64), os.urandom(64), {"n": 2, "r": 1, "p": 1}
    parts = {"encrypt": _base64(master[:32]), "mac": {"k": _base64(master[32:48]), "r": _base64(master[48:])}}
    data = sealed(hashlib.scrypt(password.encode(), salt=salt, dklen=64, **cost), parts)
    key = {"created": "2020-01-01T00:00:00Z", "kdf": "scrypt", "N": cost["n"], "r": cost["r"], "p": cost["p"]}
    text = json.dumps(key | {"salt": _base64(salt), "data": _base64(data)}).encode()
    (path / "keys" / hashlib.sha256(text).hexdigest()).write_bytes(text)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": "3da3358b4dc173"}
    (path / "config").write_bytes(sealed(master, config))
    return master


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def sealed(key: bytes, value: object) -> bytes:
    """AES-256 in counter mode, and Poly1305-AES."""
    nonce = os.urandom(16)
    encrypted = Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).encryptor().update(json.dumps(value).encode())
    mask = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    return nonce + encrypted + Poly1305.generate_tag(key[48:] + mask, encrypted)


@pytest.fixture
def tools(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tools_directory()), prepend=os.pathsep)


@pytest.fixture(params=RESTIC_SUITES)
def restic(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path_factory, tools: None) -> str:
    """Puts each version on the PATH in turn, and returns it."""
    monkeypatch.setenv("PATH", str(restic_directory(request.param)), prepend=os.pathsep)
    monkeypatch.setenv("RESTIC_CACHE_DIR", str(tmp_path_factory.mktemp("restic-cache")))
    return request.param


@pytest.fixture(scope="module")
def sshd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    if os.geteuid():
        pytest.skip("sshd needs root")
    with running_sshd(tmp_path_factory.mktemp("sshd")) as server:
        yield server
