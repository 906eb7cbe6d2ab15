"""Runs on a client: `applications_client.py ACTION`, in a directory of the volume.

A load prints one JSON object for each operation, with `ok` or `error`, until it reads the line `quit`. It never repeats
a failed operation. A check prints the list of all operations that it finds, and fails if the data is damaged.
"""

import itertools
import json
import os
import re
import select
import subprocess
import sys
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

IMAGE = "guest.qcow2"
STAMP_EVERY_BYTES = 4096
QEMU = (
    *("qemu-system-x86_64", "-accel", "tcg,tb-size=16", "-m", "16", "-nodefaults", "-display", "none"),
    *("-monitor", "stdio", "-drive", f"file={IMAGE},format=qcow2,if=virtio,cache=directsync,werror=report"),
)
printing = threading.Lock()


class ProgramFailed(Exception):
    pass


def report(**event):
    with printing:
        print(json.dumps(event), flush=True)


def run(*argv):
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode:
        raise ProgramFailed(f"{' '.join(argv)}: {done.stderr}{done.stdout}".strip())
    if re.search(r"error|warning|fatal", done.stderr, re.IGNORECASE):
        report(error=done.stderr.strip())
    return done.stdout.strip()


def numbers(pause_s):
    for number in itertools.count(1):
        if select.select([sys.stdin], [], [], pause_s)[0]:
            return
        yield number


def report_lines(stream, pattern):
    def read():
        for line in stream:
            if re.search(pattern, line):
                report(error=line.strip())

    thread = threading.Thread(target=read)
    thread.start()
    return thread


def qemu_load():
    """Standard input is QEMU's monitor, so `stop` and `cont` pause and resume the guest."""
    run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", "/run/stamping_guest.img", IMAGE)
    run("qemu-img", "resize", IMAGE, "256M")
    reading, writing = os.pipe()
    argv = [*QEMU, "-debugcon", f"file:/dev/fd/{writing}"]
    guest = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, pass_fds=[writing])
    os.close(writing)
    messages = report_lines(guest.stderr, ".")
    for number, result in enumerate(iter(lambda: os.read(reading, 1), b""), start=1):
        report(**{"ok": number} if result == b"A" else {"error": f"write {number} of the guest failed"})
    messages.join()
    sys.exit(guest.wait())


def qemu_check():
    run("qemu-img", "check", IMAGE)
    with tempfile.NamedTemporaryFile() as raw:
        run("qemu-img", "convert", "-O", "raw", IMAGE, raw.name)
        sectors = range(1, os.path.getsize(raw.name) // STAMP_EVERY_BYTES)
        return [n for n in sectors if os.pread(raw.fileno(), 4, n * STAMP_EVERY_BYTES) == n.to_bytes(4, "little")]


def intruder_load():
    """Opens the image for writing, in turn with a second guest that does not run and with qemu-io."""
    for number in numbers(0.2):
        argv = [*QEMU, "-S"] if number % 2 else ["qemu-io", "-f", "qcow2", IMAGE]
        done = subprocess.run(argv, input="quit\n", capture_output=True, text=True)
        if done.returncode == 0:
            report(ok="opened")
        elif re.search(r'Failed to get (shared )?"write" lock', done.stderr):
            report(ok="refused")
        else:
            report(error=done.stderr.strip())


def postgres_program(name):
    return str(max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}")))


@contextmanager
def postgres_server():
    """Yields a cursor and the directory of the socket. The server's warnings and errors are reported."""
    import psycopg2

    with tempfile.TemporaryDirectory() as sockets:
        argv = [postgres_program("postgres"), "-D", "postgres", "-k", sockets, "-h", ""]
        argv += ["--shared_buffers=16MB", "--jit=off"]
        server = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        trouble = r"WARNING|ERROR|FATAL|PANIC|could not"
        for line in server.stderr:
            if "ready to accept connections" in line:
                break
            if re.search(trouble, line):
                report(error=line.strip())
        messages = report_lines(server.stderr, trouble)
        try:
            connection = psycopg2.connect(host=sockets, dbname="postgres")
            connection.autocommit = True
            yield connection.cursor(), sockets
            connection.close()
        finally:
            server.terminate()
            messages.join()
        assert server.wait() == 0


def postgres_load():
    import psycopg2

    run(postgres_program("initdb"), "--data-checksums", "--auth=peer", "--no-locale", "postgres")
    with postgres_server() as (cursor, _):
        cursor.execute("CREATE TABLE records (number integer PRIMARY KEY, filler text)")
        for number in numbers(0.1):
            try:
                cursor.execute("INSERT INTO records VALUES (%s, %s)", [number, os.urandom(500).hex()])
                report(ok=number)
                if number % 25 == 0:
                    cursor.execute("CHECKPOINT")
            except psycopg2.Error as error:
                report(error=str(error))


def postgres_check():
    run(postgres_program("pg_checksums"), "--check", "postgres")
    with postgres_server() as (cursor, sockets):
        run(postgres_program("pg_amcheck"), "--install-missing", "--heapallindexed", "--host", sockets, "postgres")
        cursor.execute("SELECT number FROM records")
        return [number for (number,) in cursor]


if __name__ == "__main__":
    if (found := globals()[sys.argv[1]]()) is not None:
        report(found=found)
