"""Restores and clears the host's own LIO configuration for `rtslib-fb-targetctl.service`, and leaves hactl's alone.

targetcli saves hactl's targets along with the others. They are never restored, because the saved device name may belong
to another disk by now.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from hactl.config.installation import host_shuts_down
from hactl.local_disks.plan import STORE_PREFIX, TARGET_PREFIX

SAVED = Path("/etc/rtslib-fb-target/saveconfig.json")


def clear(root: Any) -> None:
    for target in list(root.targets):
        if not target.wwn.startswith(TARGET_PREFIX):
            target.delete()
    for fabric in root.fabric_modules:
        if fabric.has_feature("discovery_auth"):
            fabric.clear_discovery_auth_settings()
    for store in list(root.storage_objects):
        if not store.name.startswith(STORE_PREFIX):
            store.delete()


def without_hactl(saved: dict[str, Any]) -> dict[str, Any]:
    targets, stores = saved.get("targets", ()), saved.get("storage_objects", ())
    return saved | {
        "targets": [target for target in targets if not target.get("wwn", "").startswith(TARGET_PREFIX)],
        "storage_objects": [store for store in stores if not store.get("name", "").startswith(STORE_PREFIX)],
    }


def main(action: str) -> None:
    try:
        import rtslib_fb
    except ImportError:
        sys.exit("this installation of hactl has no rtslib, and therefore no targets to protect")
    root = rtslib_fb.RTSRoot()
    if action == "clear" and host_shuts_down():
        root.clear_existing(confirm=True)  # The open file of a mirror witness would keep its file system busy.
    elif action == "clear":
        clear(root)
    elif SAVED.exists():
        wanted = without_hactl(json.loads(SAVED.read_text()))
        clear(root)
        for error in root.restore(wanted):
            print(error, file=sys.stderr)


if __name__ == "__main__":
    main(sys.argv[1])
