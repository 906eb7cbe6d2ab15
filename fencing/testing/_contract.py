"""Run the contract of fencing/testing/contract.py on real devices: three nexuses to one LUN that nobody else uses.

    python3 -m fencing.testing._contract cases /dev/sda /dev/sdb /dev/sdc
    python3 -m fencing.testing._contract compare --seed 1 --count 500 /dev/sda /dev/sdb /dev/sdc

The three devices are one LUN over three sessions with different initiator names. Destroys registrations, and the data
in the LUN's spare area from byte 3 MiB on. Prints one JSON object for each case or difference.
"""

from __future__ import annotations

import argparse
import errno
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import asdict

from fencing.devices._device_mapper import attribute
from fencing.devices._disk import RawDisk, block_name, is_nvme, wwid
from fencing.devices._nvme import NvmePort
from fencing.devices._sgutils import SgPort
from fencing.errors import FencingError
from fencing.testing.contract import (
    CASES,
    Operation,
    Rig,
    explanation,
    outcome,
    play,
    random_operations,
)
from fencing.testing.fake import FakeLogicalUnit
from fencing.testing.fake_nvme import FakeNamespace
from fencing.testing.fake_tgt import FakeTgtUnit

SPARE_OFFSET = 3 << 20
BLOCK_BYTES = 4096
TGT_VENDOR = "IET"


def real_rig(devices: Sequence[str]) -> Rig:
    """Three devices that are one LUN. ValueError if they are not."""
    if len(devices) != 3 or len({wwid(device) for device in devices}) != 1:
        raise ValueError("three devices of one WWID are needed")
    return Rig(
        ports=[NvmePort(device) if is_nvme(device) else SgPort(device) for device in devices],
        may_write=lambda nexus: may_write(devices[nexus], nexus),
        nvme=is_nvme(devices[0]),
        tgt=attribute(block_name(devices[0]), "device/vendor") == TGT_VENDOR,
    )


def fake_rig(nvme: bool = False, tgt: bool = False) -> Rig:
    unit = FakeNamespace() if nvme else FakeTgtUnit() if tgt else FakeLogicalUnit()
    ports = [unit.connect(name) for name in (b"1", b"2", b"3")]
    return Rig(ports=ports, may_write=lambda nexus: unit.may_write(str(nexus + 1).encode()), nvme=nvme, tgt=tgt)


def may_write(device: str, nexus: int) -> bool:
    """One write past the cache, into a block of this nexus."""
    with closing(RawDisk(device, wwid(device))) as disk:
        try:
            disk.write_at(SPARE_OFFSET + nexus * BLOCK_BYTES, bytes(BLOCK_BYTES))
        except OSError as error:
            if error.errno == errno.EBADE:
                return False
            raise
    return True


def run_cases(rig: Rig) -> Iterator[dict[str, object]]:
    for name, transcript in CASES.items():
        try:
            rig.reset()
            play(rig, transcript)
            failure = ""
        except (AssertionError, FencingError, OSError) as error:
            failure = f"{type(error).__name__}: {error}"
        yield {"case": name, "ok": not failure, "failure": failure}


def compare(real: Rig, fake: Rig, operations: Iterator[Operation]) -> Iterator[dict[str, object]]:
    """Both get the same commands. Yields the differences; where states differ, both are reset."""
    for rig in (real, fake):
        rig.reset()
    for number, operation in enumerate(operations):
        before = fake.ports[0].read().describe()
        there, here = outcome(real, operation), outcome(fake, operation)
        if there != here:
            yield {
                "number": number,
                "explained": explanation(operation, there, here, fake.nvme or fake.tgt),
                "before": before,
                "operation": {name: str(value) for name, value in asdict(operation).items()},
                "real": str(there),
                "fake": str(here),
            }
        if there[1:] != here[1:]:
            for rig in (real, fake):
                rig.reset()


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="fencing.testing._contract")
    parser.add_argument("what", choices=("cases", "compare"))
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=300)
    parser.add_argument("devices", nargs=3)
    options = parser.parse_args(arguments)
    rig = real_rig(options.devices)
    if options.what == "cases":
        results = list(run_cases(rig))
        rig.reset()
        failed = [result for result in results if not result["ok"]]
    else:
        # tgt keeps using a freed registration when the first holder of an all-registrants reservation is preempted.
        drawn = random_operations(options.seed, options.count)
        operations = (each for each in drawn if not (rig.tgt and each.type.all_registrants))
        results = list(compare(rig, fake_rig(rig.nvme, rig.tgt), operations))
        failed = [result for result in results if not result["explained"]]
    for result in results:
        print(json.dumps(result), flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
