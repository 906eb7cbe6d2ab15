"""Writes one page into each 64 KiB of a file, at most COUNT pages: `scattering_client.py PATH COUNT`."""

import os
import sys

PAGE, BLOCK = 4096, 64 << 10
with open(sys.argv[1], "r+b", buffering=0) as file:
    page = os.urandom(PAGE)
    for offset in range(0, os.fstat(file.fileno()).st_size, BLOCK)[: int(sys.argv[2])]:
        os.pwrite(file.fileno(), page, offset)
    os.fsync(file.fileno())
