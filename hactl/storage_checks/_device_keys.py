"""Reads the reservation keys of any disk without hactld, and without changing the disk."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE

from fencing.devices._disk import open_lun
from fencing.errors import FencingError, LabelError
from hactl.config.settings import Config, load
from hactl.errors import RequestRefused
from hactl.protocol.codec import decode, encode
from hactl.protocol.volumes import KeyRow
from hactl.storage_checks.keys import key_rows, other_clusters
from hactl.volume.settings import InvalidSetting

ANSWER_S = 10.0
"""How long a device may take to show its keys."""


def keys_of_device(device: str, config: Path) -> tuple[KeyRow, ...]:
    load(config)  # An error in the file is reported here, because the child's messages are discarded.
    rows, error, opened = json.loads(_ask_child(device, config))
    if error:
        raise RequestRefused(error) if opened else InvalidSetting(error)
    return decode(tuple[KeyRow, ...], rows)


def _ask_child(device: str, config: Path) -> str:
    """A SCSI command that gets no answer cannot be cancelled, and its process cannot end. So a child process sends it,
    and is not waited for in that case. It lacks the terminal's output, or a pipe behind that would stay open."""
    argv = [sys.executable, "-P", "-m", __name__, device, str(config)]
    child = subprocess.Popen(argv, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, text=True)
    try:
        text, _ = child.communicate(timeout=ANSWER_S)
    except subprocess.TimeoutExpired:
        child.kill()
        raise RequestRefused(f"{device} did not answer within {ANSWER_S:g} s; check its path and its target") from None
    if not text:
        raise RequestRefused(f"{device}: the process that read it ended without a result")
    return text


def _answer(device: str, config: Path) -> str:
    return json.dumps(encode(_read(device, load(config))))


def _read(device: str, config: Config) -> tuple[list[KeyRow], str | None, bool]:
    """Returns the rows, the text of an error, and whether the device could be opened."""
    try:
        lun = open_lun(device)
    except OSError as error:
        return [], f"{device}: {error.strerror or error}", False
    found = None
    with closing(lun):
        try:
            state = lun.port.read()
            with suppress(LabelError):  # The keys can be shown without a label.
                found = lun.labels.read()
        except FencingError as error:
            return [], str(error), True
    label = found.label if found is not None else None
    others = other_clusters(label, config.identity.tag)
    epoch = label.epoch if label is not None and not others else None
    volume = label.volume if label is not None else "(no volume)"
    return key_rows(volume, device, lun.wwid, state, config, epoch, others), None, True


if __name__ == "__main__":
    print(_answer(sys.argv[1], Path(sys.argv[2])))
