"""Typed changes travel in the flat format of release 8e4190b."""

from __future__ import annotations

import json
from typing import get_type_hints

import pytest

from fencing.settings import ServingSettings, SettingChanges
from fs.shared.decode import structure
from hactl.protocol.changes import (
    CancelChange,
    ChangeLuns,
    ChangeRequest,
    ChangeSettings,
    CompareLegs,
    Grow,
    TuneMirror,
    VolumeChange,
    to_json,
)

ON_THE_SOCKET = [
    (ChangeSettings(volume="v1", nodes=("n1",), grace_s=9), '"grace_s": 9, "nodes": ["n1"], "force": false'),
    (Grow(volume="v1", snapshot_percent=0), '"grow": true, "snapshot_percent": 0'),
    (ChangeLuns(volume="v1", joins=("b",), leaves="a"), '"joins": ["b"], "witness": "", "leaves": "a"'),
    (ChangeLuns(volume="v1", joins=("b",), witness="w"), '"joins": ["b"], "witness": "w", "leaves": ""'),
    (ChangeLuns(volume="v1", leaves="a"), '"joins": [], "witness": "", "leaves": "a"'),
    (TuneMirror(volume="v1", sites={"a": "east"}), '"sites": {"a": "east"}, "copy_mb_s": 0'),
    (CancelChange(volume="v1"), '"cancel": true'),
    (CompareLegs(volume="v1", compare="start"), '"compare": "start"'),
]


@pytest.mark.parametrize(("change", "text"), ON_THE_SOCKET)
def test_a_change_is_written_in_the_flat_format_and_read_back(change: ChangeRequest, text: str) -> None:
    assert to_json(change) == f'{{"volume": "v1", {text}}}'
    assert structure(VolumeChange, json.loads(to_json(change))).request() == change


def test_every_setting_but_the_accepted_risk_can_be_changed():
    settings = {name: kind | None for name, kind in get_type_hints(ServingSettings).items() if name != "risk"}
    assert get_type_hints(SettingChanges) == settings
