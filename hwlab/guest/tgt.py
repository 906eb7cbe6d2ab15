"""Builds the lab's target with tgt, which shares no code with LIO.

tgtadm shows no reservations, so the target logs in to itself, and the drills' observer asks through that session.
"""

import subprocess
import time
from pathlib import Path

BACKING = Path("/run/hwlab/tgt")
"""Has a link to the device of each logical unit, named by its WWID."""
START_S = 60.0


def tgtadm(mode: str, operation: str, *options: str) -> None:
    subprocess.run(["tgtadm", "--lld", "iscsi", "--mode", mode, "--op", operation, *options], check=True)


def build(iqn: str, luns: "list[tuple[str, str, str]]", sector_bytes: str) -> None:
    subprocess.Popen(["tgtd", "--foreground", "--nr_iothreads", "4"])
    end = time.monotonic() + START_S
    while subprocess.run(["tgtadm", "--mode", "system", "--op", "show"], check=False).returncode:
        if time.monotonic() > end:
            raise SystemExit("tgtd did not start")
        time.sleep(0.1)
    tgtadm("target", "new", "--tid", "1", "--targetname", iqn)
    BACKING.mkdir(parents=True, exist_ok=True)
    for number, (_, serial, device) in enumerate(luns, start=1):  # LUN 0 is tgt's controller.
        lun = "--tid", "1", "--lun", str(number)
        tgtadm("logicalunit", "new", *lun, "-b", device, "--bsoflags", "direct", "--blocksize", sector_bytes)
        # tgt reads these digits as the NAA identifier.
        digits = f"6001405{serial.lower()[:25].ljust(25, '0')}"
        tgtadm("logicalunit", "update", *lun, "--params", f"scsi_id={digits}")
        (BACKING / f"naa.{digits}").symlink_to(device)
    tgtadm("target", "bind", "--tid", "1", "--initiator-address", "ALL")
    subprocess.run(["modprobe", "-a", "sd_mod", "iscsi_tcp"], check=True)
    subprocess.Popen(["iscsid", "--foreground"])
    Path("/run/iscsi/nodes").mkdir(parents=True, exist_ok=True)
    node = ["iscsiadm", "--mode", "node", "--targetname", iqn, "--portal", "127.0.0.1:3260"]
    subprocess.run([*node, "--op", "new"], check=True)
    subprocess.run([*node, "--login"], check=True)
