"""Chooses whether a volume runs the services of NFSv3."""

from __future__ import annotations

from pathlib import Path

from fs._background import BackgroundThread
from fs.model import VolumeSpec
from fs.nfs._nfsd import Server
from fs.nfs.exports._exportd import ExportResponder
from fs.nfs.v3._absent import REPORT, NoNfs3


def nfs3_of(
    spec: VolumeSpec, server: Server, exports: ExportResponder, background: BackgroundThread, mount: Path
) -> NoNfs3:
    """If NFSv3 was switched off just before hactld restarted, its services still run until nfsd stops."""
    if not (spec.nfs3 or (server.run / REPORT).exists()):
        return NoNfs3()
    from fs.nfs.v3._nfs3 import Nfs3

    return Nfs3(spec, server, exports, background, mount)
