"""Reads the reservation keys of any disk without hactld, and without changing the disk."""

from __future__ import annotations

import json
import os
import select
from contextlib import closing, suppress

from fencing.devices._disk import open_lun
from fencing.errors import FencingError, LabelError
from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.protocol.codec import decode, encode
from hactl.protocol.volumes import KeyRow
from hactl.storage_checks.keys import key_rows, other_clusters
from hactl.volume.settings import InvalidSetting

ANSWER_S = 10.0
"""How long a device may take to show its keys."""


def keys_of_device(device: str, config: Config) -> tuple[KeyRow, ...]:
    """A SCSI command that gets no answer cannot be cancelled, and its process cannot end. So a child process sends it,
    and nobody waits for the child. It closes the terminal's output, or a pipe behind that would stay open."""
    result, sender = os.pipe()
    if os.fork() == 0:
        try:
            nothing = os.open(os.devnull, os.O_RDWR)
            for output in (1, 2):
                os.dup2(nothing, output)
            with open(sender, "w") as file:
                json.dump(encode(_read(device, config)), file)
        finally:
            os._exit(0)
    os.close(sender)
    with open(result) as file:
        if not select.select([file], [], [], ANSWER_S)[0]:
            raise RequestRefused(f"{device} did not answer within {ANSWER_S:g} s; check its path and its target")
        text = file.read()
    if not text:
        raise RequestRefused(f"{device}: the process that read it ended without a result")
    rows, error, opened = json.loads(text)
    if error:
        raise RequestRefused(error) if opened else InvalidSetting(error)
    return decode(tuple[KeyRow, ...], rows)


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
