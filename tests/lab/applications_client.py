"""Runs on a client: `applications_client.py ACTION`, in a directory of the volume.

A load prints one JSON object for each operation, with `ok` or `error`, until it reads the line `quit`. It never repeats
a failed operation. A check prints the list of all operations that it finds, and fails if the data is damaged.
"""

import itertools
import json
import os
import re
import select
import sqlite3
import subprocess
import sys
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

HOST = os.uname().nodename
IMAGE = "guest.qcow2"
STAMP_EVERY_BYTES = 4096
QEMU = (
    *("qemu-system-x86_64", "-accel", "tcg,tb-size=16", "-m", "16", "-nodefaults", "-display", "none"),
    *("-monitor", "stdio", "-drive", f"file={IMAGE},format=qcow2,if=virtio,cache=directsync,werror=report"),
)
SQLITE_LOCK_WAIT_S = 120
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


def sqlite_database():
    database = sqlite3.connect("shared.sqlite", timeout=SQLITE_LOCK_WAIT_S, isolation_level=None)
    database.execute("PRAGMA synchronous = EXTRA")
    return database


def sqlite_load():
    """Two hosts share the database. Its default rollback journal is created and deleted in each transaction."""
    database = sqlite_database()
    database.execute("CREATE TABLE IF NOT EXISTS records (position INTEGER, name TEXT, filler BLOB)")
    for number in numbers(0.15):
        try:
            database.execute("BEGIN IMMEDIATE")
            database.execute(
                "INSERT INTO records SELECT count(*), ?, randomblob(500) FROM records", [f"{HOST}-{number}"]
            )
            database.execute("COMMIT")
            report(ok=f"{HOST}-{number}")
        except sqlite3.Error as error:
            report(error=f"{error.sqlite_errorname}: {error}")
            database.rollback()


def sqlite_check():
    database = sqlite_database()
    assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    rows = database.execute("SELECT position, name FROM records ORDER BY rowid").fetchall()
    assert [position for position, _ in rows] == list(range(len(rows))), "two transactions overlapped"
    return [name for _, name in rows]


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


def git(*words):
    return run("git", "-c", "user.name=drill", "-c", "user.email=drill@example.org", *words)


def git_load():
    """A commit counts once it is pushed. The working tree and the bare repository are both on the volume."""
    for repository, options in (("work", ()), ("bare.git", ("--bare",))):
        git("init", "--quiet", "--initial-branch=main", *options, repository)
        git("-C", repository, "config", "core.fsync", "all")
    for number in numbers(0.2):
        try:
            Path(f"work/file{number % 10}").write_text(f"{number}\n")
            git("-C", "work", "add", ".")
            git("-C", "work", "commit", "--quiet", f"--message={number}")
            git("-C", "work", "push", "--quiet", "../bare.git", "main")
            report(ok=git("-C", "work", "rev-parse", "HEAD"))
        except (ProgramFailed, OSError) as error:
            report(error=str(error))


def git_check():
    for repository in ("work", "bare.git"):
        git("-C", repository, "fsck", "--full", "--strict")
    return git("-C", "bare.git", "rev-list", "main").split()


def modes_load():
    """Creates a file with write permission and one without, and writes to both at the end."""
    files = {mode: os.open(f"mode-{mode}", os.O_RDWR | os.O_CREAT | os.O_EXCL, int(mode, 8)) for mode in ("644", "444")}
    for file in files.values():
        os.write(file, b"before\n")
        os.fsync(file)
    report(ok="opened")
    sys.stdin.readline()
    for mode, file in files.items():
        try:
            os.write(file, b"after\n")
            os.fsync(file)
            report(ok=mode)
        except OSError as error:
            report(error=f"{mode}: {error.strerror}")


if __name__ == "__main__":
    if (found := globals()[sys.argv[1]]()) is not None:
        report(found=found)
