from __future__ import annotations

import json

from fencing.preflight.promises import Finding, StoragePromise, Verdict
from hactl.storage_checks.preflight import DeviceReport, PathReport
from hactl.storage_checks.sendable import StorageModel, sendable

KEY, WWID, DISK = "0x3a79000200000000", "naa.60014055fa1c", "/dev/mapper/payroll"


def test_the_report_keeps_the_behaviour_and_names_no_host_address_disk_or_key():
    paths = [
        PathReport(node=node, path="/dev/sda", disk=DISK, via=via, state="running", mb_per_s=80.0)
        for node, via in (("db", "iSCSI iqn.2020.com.acme 10.1.2.3:3260"), ("db.acme.com", "traddr=10.1.2.3"))
    ]
    findings = [
        (StoragePromise.NAMES, Verdict.BROKEN, "db and db.acme.com have the same name: iqn.2020.com.acme"),
        (StoragePromise.ROOM, Verdict.NOT_TESTED, "third.acme.com was not asked"),
        (StoragePromise.FENCE, Verdict.BROKEN, f"db.acme.com preempts db: {WWID} ({DISK}) with key {KEY}: refused"),
    ]
    promises = [Finding(promise=promise, verdict=verdict, found=(found,)) for promise, verdict, found in findings]
    report = DeviceReport(
        device=DISK, wwid=WWID, verdict=Verdict.BROKEN, risk="", untested="", paths=paths, promises=promises, left=[KEY]
    )
    sent = sendable(report, StorageModel(vendor="IET", model="VIRTUAL-DISK", revision="0001", sector_bytes=512))
    assert sent["promises"][2]["found"] == ["node2 preempts node1: WWID (DISK) with key KEY1: refused"]
    assert [path["transport"] for path in sent["paths"]] == ["iSCSI", "other"]
    assert not [secret for secret in ("db", "acme", "10.1.", "naa.", "0x", "payroll") if secret in json.dumps(sent)]
