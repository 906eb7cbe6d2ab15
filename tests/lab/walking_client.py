"""Runs on a lab client. Tries paths as several clients, and prints what each attempt gave.

The input is a JSON list of [network namespace, NFS version, path to mount, directories below it]. Each directory is
listed, its `file` is read, and a file is created in it.
"""

import errno
import json
import os
import subprocess
import sys

POINT = "/run/walk"


def attempt(work):
    try:
        return work()
    except OSError as error:
        return errno.errorcode.get(error.errno, str(error.errno))


def read(path):
    with open(path) as file:
        return file.read().strip()


def create(path):
    os.close(os.open(path, os.O_CREAT | os.O_WRONLY))
    os.unlink(path)
    return "written"


def use(directory):
    return [
        attempt(lambda: sorted(os.listdir(directory))),
        attempt(lambda: read(f"{directory}/file")),
        attempt(lambda: create(f"{directory}/new")),
    ]


def visit(namespace, version, top, directories):
    options = f"vers={version},nosharecache,retry=0{',nolock' * (version == '3')}"
    mount = ["nsenter", f"--net=/run/netns/{namespace}", "mount", "-nt", "nfs", "-o", options]
    if subprocess.run([*mount, f"10.77.1.50:{top}", POINT], capture_output=True, check=False).returncode:
        return None
    try:
        return [use(f"{POINT}/{directory}") for directory in directories]
    finally:
        subprocess.run(["umount", "-ncil", POINT], check=True)


os.makedirs(POINT, exist_ok=True)
print(json.dumps([visit(*each) for each in json.load(sys.stdin)]))
