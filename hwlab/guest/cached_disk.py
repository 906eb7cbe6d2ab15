"""Connects /dev/nbd0 to the lab's volatile write cache, and runs as long as the host. Like virtio-blk, it has no FUA.

hwlab.cache=ADDRESS,PORT
"""

import fcntl
import os
import socket
import struct
from pathlib import Path

SET_SOCK, SET_BLKSIZE, DO_IT, SET_SIZE_BLOCKS, SET_FLAGS = 0xAB00, 0xAB01, 0xAB03, 0xAB07, 0xAB0A
HAS_FLAGS, SEND_FLUSH = 1, 4
GREETING_BYTES, EXPORT_BYTES, SECTOR_BYTES = 18, 10, 512
FIXED_WITHOUT_PADDING, EXPORT_NAME = 3, 1


def main() -> None:
    address, port = Path("/proc/cmdline").read_text().partition("hwlab.cache=")[2].split()[0].split(",")
    server = socket.create_connection((address, int(port)))
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    server.recv(GREETING_BYTES, socket.MSG_WAITALL)
    server.sendall(struct.pack(">I8sII", FIXED_WITHOUT_PADDING, b"IHAVEOPT", EXPORT_NAME, 0))
    size = int.from_bytes(server.recv(EXPORT_BYTES, socket.MSG_WAITALL)[:8])
    device = os.open("/dev/nbd0", os.O_RDWR)
    fcntl.ioctl(device, SET_BLKSIZE, SECTOR_BYTES)
    fcntl.ioctl(device, SET_SIZE_BLOCKS, size // SECTOR_BYTES)
    fcntl.ioctl(device, SET_FLAGS, HAS_FLAGS | SEND_FLUSH)
    fcntl.ioctl(device, SET_SOCK, server.fileno())
    fcntl.ioctl(device, DO_IT)


if __name__ == "__main__":
    main()
