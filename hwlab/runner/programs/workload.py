"""Runs on the client host: the workers of two NFS clients, each a process of an ordinary user.

Orders arrive on stdin as JSON objects, and each is answered with `done`. The workers report with the fields of the
classes in `rules`. They check their results through the host's own mount, which is a third NFS client.
"""

import errno
import fcntl
import json
import multiprocessing
import os
import queue
import random
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from hwlab.runner.programs.jobs import COMMANDS, ENVIRONMENT, HOLDS, LOCAL, create_inputs, is_free, listing, store

FIRST_UID = 3001
GID = 3000
SQLITE_WAIT_S = 600
FORK = multiprocessing.get_context("fork")
PRINTING = FORK.Lock()
faults_passed = FORK.RawValue("i", 0)


def report(kind: str, **fields: object) -> None:
    with PRINTING:
        print(json.dumps({"t": kind, "at_ns": time.monotonic_ns(), **fields}), flush=True)


class Worker:
    """A process that calls its methods on request. In between, it repeats `step` unless it is paused."""

    program = ""
    rest_s = 0.05
    preloaded = True
    """The library recognizes false errors only for names that no other process changes at the same time."""

    def __init__(self, client: str, uid: int, root: Path, third: Path, seed: int) -> None:
        self.client, self.uid, self.root, self.third = client, uid, root, third
        self.rng, self.count, self.paused = random.Random(f"{seed}/{client}"), 0, True
        self._log = LOCAL / f"{client}-{type(self).__name__}.log"
        self._log.touch()
        os.chown(self._log, uid, GID)
        self.orders, self._inbox = FORK.Pipe()
        FORK.Process(target=self._run, daemon=True).start()

    def _run(self) -> None:
        os.setgroups([])
        os.setgid(GID)
        os.setuid(self.uid)
        if self.preloaded:
            os.environ["FALSE_ERRORS"] = str(self._log)
        with self._log.open() as log:
            while True:
                ordered = self._inbox.poll(None if self.paused else self.rng.uniform(0, 2 * self.rest_s))
                method, *arguments = self._inbox.recv() if ordered else ("step",)
                with self.reporting_errors():
                    getattr(self, method)(*arguments)
                for call, number, asked_ns, done_ns in map(str.split, log.readlines()):
                    self.false_error(call, int(number), int(asked_ns), int(done_ns))
                if ordered:
                    self._inbox.send(None)

    @contextmanager
    def reporting_errors(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self.tell("error", text=f"{getattr(error, 'sqlite_errorname', type(error).__name__)}: {error}")

    def tell(self, kind: str, **fields: object) -> None:
        report(kind, client=self.client, program=self.program, **fields)

    def false_error(self, call: str, number: int, asked_ns: int, done_ns: int) -> None:
        self.tell("false", call=call, error=errno.errorcode[number], asked_ns=asked_ns, done_ns=done_ns)

    def attempt(self, call: str, action: Callable[[], object], took_effect: Callable[[], bool] = lambda: True) -> bool:
        """Returns whether the action happened, even if it reported EEXIST or ENOENT."""
        asked_ns = time.monotonic_ns()
        try:
            action()
        except (FileExistsError, FileNotFoundError) as error:
            done_ns = time.monotonic_ns()
            if not took_effect():
                return False
            self.false_error(call, error.errno or 0, asked_ns, done_ns)
        return True

    def new_name(self) -> str:
        self.count += 1
        return f"{self.client}-{self.program}-{self.count}"

    def pause(self, paused: bool) -> None:
        self.paused = paused

    def step(self) -> None:
        self.paused = True

    def finish(self) -> None:
        """Completes the work after all workers have paused."""


class Builder(Worker):
    """Runs jobs. A tree is read and removed only after the next fault, which it must survive."""

    def __init__(self, *arguments: Any) -> None:
        self._unread: list[tuple[int, str, str]] = []
        super().__init__(*arguments)

    def new_tree(self, program: str) -> Path:
        self.program = program
        tree = self.root / self.client / self.new_name()
        tree.mkdir()
        return tree

    def built(self, tree: Path, status: int = 0, output: str = "") -> None:
        self.tell("exit", status=status, output=output)
        self._unread.append((faults_passed.value, self.program, tree.name))

    def read_tree(self) -> None:
        _, self.program, name = self._unread.pop(0)
        self.tell("tree", entries=listing(self.third / self.client / name))
        shutil.rmtree(self.root / self.client / name)

    def has_old_tree(self) -> bool:
        return bool(self._unread) and self._unread[0][0] < faults_passed.value

    def finish(self) -> None:
        while self._unread:
            self.read_tree()


class Commands(Builder):
    _due: "tuple[str, ...]" = ()

    def step(self) -> None:
        if self.has_old_tree():
            return self.read_tree()
        # pip spends most of its time on starting, so the others run more often.
        mix = [name for name in COMMANDS for _ in range(1 if name == "pip" else 3)]
        program, *due = self._due or self.rng.sample(mix, len(mix))
        self._due = tuple(due)
        return self.run(program)

    def run(self, program: str) -> None:
        tree, pipe = self.new_tree(program), subprocess.PIPE
        done = subprocess.run(["sh", "-ec", COMMANDS[program]], cwd=tree, stdout=pipe, stderr=subprocess.STDOUT)
        self.built(tree, done.returncode, done.stdout.decode(errors="replace"))


class Holder(Builder):
    def hold(self, programs: "list[str]") -> None:
        self._held = []
        for program in programs:
            tree = self.new_tree(program)
            job = HOLDS[program](tree, self.third / self.client / tree.name)
            next(job)
            self._held.append((program, tree, job))

    def release(self) -> None:
        while self.has_old_tree():
            self.read_tree()
        for program, tree, job in self._held:
            self.program = program
            with self.reporting_errors():
                next(job, None)
                self.built(tree)

    def lock(self) -> None:
        self.program = "absent"
        self._name = self.new_name()
        self._locked = os.open(self.root / self._name, os.O_WRONLY | os.O_CREAT)
        fcntl.flock(self._locked, fcntl.LOCK_EX)
        store(self._locked)

    def await_loss(self) -> None:
        """Another client takes the lock and releases it again, so that no conflict would stop a late reclaim."""
        while not is_free(self.third / self._name):
            time.sleep(0.5)

    def write_late(self) -> None:
        error = ""
        try:
            store(self._locked)
        except OSError as failure:
            error = errno.errorcode[failure.errno or 0]
        self.tell("late", error=error)
        with suppress(OSError):
            os.close(self._locked)


class Database(Worker):
    """Both clients write to one database, whose rollback journal is created and deleted in each transaction."""

    program, rest_s = "sqlite", 0.3
    _database: "sqlite3.Connection | None" = None

    def connect(self, root: Path) -> sqlite3.Connection:
        return sqlite3.connect(root / "shared.sqlite", timeout=SQLITE_WAIT_S, isolation_level=None)

    def create(self) -> None:
        (self.root / "shared.sqlite").touch()
        with closing(self.connect(self.root)) as database:
            database.execute("CREATE TABLE records (position INTEGER, name TEXT)")

    def step(self) -> None:
        database = self._database = self._database or self.connect(self.root)
        name = self.new_name()
        with database:
            database.execute("BEGIN IMMEDIATE")
            database.execute("INSERT INTO records SELECT count(*), ? FROM records", [name])
        self.tell("stored", name=name)

    def finish(self) -> None:
        with closing(self.connect(self.third)) as database:
            if (verdict := database.execute("PRAGMA integrity_check").fetchall()) != [("ok",)]:
                raise OSError(f"the database is damaged: {verdict}")
            rows = database.execute("SELECT position, name FROM records ORDER BY rowid").fetchall()
        if [position for position, _ in rows] != list(range(len(rows))):
            raise OSError("two transactions overlapped")
        self.tell("found", names=[name for _, name in rows if name.startswith(self.client)])


class Mail(Worker):
    """Delivers messages to a maildir, and competes with the other client for reading them."""

    program, rest_s, preloaded = "maildir", 0.15, False

    def step(self) -> None:
        name = self.new_name()
        draft = self.root / "tmp" / name
        with open(self._create(draft), "w") as file:
            file.write(name)
            file.flush()
            os.fsync(file)
        # The other reader may take the message at once. After a real error, it is reported as lost.
        self.attempt("rename", lambda: draft.rename(self.root / "new" / name))
        self.tell("stored", name=name)
        if self.count % 2:
            self.finish()

    def _create(self, draft: Path) -> int:
        """A crash can leave an empty file without the verifier, which nfsd would have put into its mtime."""
        asked_ns = time.monotonic_ns()
        try:
            return os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o444)
        except FileExistsError:
            done_ns, left = time.monotonic_ns(), draft.stat()
            if left.st_size or left.st_mtime_ns != left.st_ctime_ns:
                raise
        self.false_error("open", errno.EEXIST, asked_ns, done_ns)
        draft.unlink()
        return self._create(draft)

    def finish(self) -> None:
        for name in os.listdir(self.root / "new"):
            self._read(name, self.root / "cur" / f"{name}:{self.client}")

    def _read(self, name: str, mine: Path) -> None:
        if self.attempt("rename", lambda: (self.root / "new" / name).rename(mine), lambda: owner(mine) is not None):
            self.tell("found", names=[mine.read_text()])
            self.attempt("unlink", mine.unlink)


class Locker(Worker):
    """Competes for a name with the other client. The owner of the file shows who has created it."""

    program, rest_s, preloaded = "lock", 0.02, False

    def __init__(self, client: str, uid: int, root: Path, *arguments: Any) -> None:
        self._path, self._token = root / "locks/held", root / client / "token"
        super().__init__(client, uid, root, *arguments)

    def step(self) -> None:
        if not owner(self._path) and self._acquire():
            time.sleep(self.rng.uniform(0, 0.05))
            self.check()
            self.release()

    def _acquire(self) -> bool:
        if not self.count:
            self._token.touch()
        self.count += 1
        self._by_directory = self.rng.random() < 0.5
        create = self._path.mkdir if self._by_directory else lambda: self._path.hardlink_to(self._token)
        name = "mkdir" if self._by_directory else "link"
        self._held = self.attempt(name, create, lambda: owner(self._path) == self.uid)
        self._from_ns = time.monotonic_ns()
        return self._held

    def seize(self, after_s: float) -> None:
        """Waits for the lock, and keeps it until `release`. It does not look first, because a client can keep a removed
        name in its cache, also without any fault (docs/manual/applications.md)."""
        self.paused = True
        time.sleep(after_s)
        while not self._acquire():
            time.sleep(self.rest_s)

    def check(self) -> None:
        self._held = owner(self._path) == self.uid
        self.tell("tenure", from_ns=self._from_ns, until_ns=time.monotonic_ns())
        if not self._held:
            raise OSError("the lock that this client had created was removed or replaced")

    def release(self) -> None:
        if self._held:
            self.attempt(*(("rmdir", self._path.rmdir) if self._by_directory else ("unlink", self._path.unlink)))


def owner(path: Path) -> "int | None":
    """Opening the directory makes the client check its cached names."""
    os.close(os.open(path.parent, os.O_RDONLY))
    try:
        return path.lstat().st_uid
    except FileNotFoundError:
        return None


def call(workers: "list[Any]", *order: object) -> None:
    for worker in workers:
        worker.orders.send(order)
    for worker in workers:
        worker.orders.recv()


class Conductor:
    """Its public methods are the orders."""

    def __init__(self, mounts: "dict[str, str]", third_mount: str, top: str, seed: int) -> None:
        third, kinds = Path(third_mount, top), (Holder, Commands, Database, Mail, Locker)
        self._workers = {
            client: [kind(client, FIRST_UID + number, Path(mount, top), third, seed) for kind in kinds]
            for number, (client, mount) in enumerate(mounts.items())
        }
        self._all = [worker for workers in self._workers.values() for worker in workers]
        self._reconnection: threading.Timer | None = None
        self._racing: list[Worker] = []
        (LOCAL / "reference").mkdir()
        os.chown(LOCAL / "reference", FIRST_UID, GID)
        holder, commands = (kind("reference", FIRST_UID, LOCAL, LOCAL, seed) for kind in (Holder, Commands))
        call([holder], "hold", list(HOLDS))
        call([holder], "release")
        for program in COMMANDS:
            call([commands], "run", program)
        call([holder, commands], "finish")
        call([worker for worker in self._all if isinstance(worker, Database)][:1], "create")
        call(self._all, "pause", False)

    def holders(self, method: str, arguments: "dict[str, list[object]]") -> None:
        for client, each in arguments.items():
            self._workers[client][0].orders.send((method, *each))
        for client in arguments:
            self._workers[client][0].orders.recv()

    def pause(self, client: str, paused: bool) -> None:
        call(self._workers[client], "pause", paused)

    def cut(self, client: str, for_s: "float | None", directions: "tuple[str, ...]" = ("ingress", "egress")) -> None:
        """The server may execute a request whose reply never arrives."""
        lines = [f"qdisc add dev {client} clsact"]
        lines += [f"filter add dev {client} {direction} matchall action drop" for direction in directions]
        subprocess.run(["tc", "-n", client, "-batch", "-"], input="\n".join([*lines, ""]).encode(), check=True)
        if for_s is not None:
            self._reconnection = threading.Timer(for_s, self.reconnect, [client])
            self._reconnection.start()

    def lose_reply(self, client: str, for_s: float, rival_after_s: float) -> None:
        """The client removes its lock and gets no reply. Its rival then creates the lock again, and keeps it."""
        holder, [rival] = (
            self._workers[client][-1],
            [each[-1] for name, each in self._workers.items() if name != client],
        )
        call([holder], "seize", 0)
        call([rival], "pause", True)
        call([holder], "check")
        self.cut(client, for_s, ("ingress",))
        holder.orders.send(("release",))
        rival.orders.send(("seize", rival_after_s))
        self._racing = [holder, rival]

    def reconnect(self, client: str) -> None:
        subprocess.run(["tc", "-n", client, "qdisc", "delete", "dev", client, "clsact"], check=True)

    def mark(self) -> None:
        """The answer tells the time."""

    def passed(self) -> None:
        faults_passed.value += 1
        if self._reconnection:
            self._reconnection.join()
        for locker in self._racing:
            locker.orders.recv()
        call(self._racing[1:], "check")
        call(self._racing[1:], "release")
        call(self._racing, "pause", False)
        self._racing = []

    def finish(self) -> None:
        call(self._all, "pause", True)
        call(self._all, "finish")


def main(**settings: Any) -> None:
    if os.getpgrp() != os.getpid():
        os.setpgid(0, 0)
    orders: queue.SimpleQueue[Any] = queue.SimpleQueue()
    os.environ.update(ENVIRONMENT)
    os.umask(0o002)
    shutil.rmtree(LOCAL, ignore_errors=True)
    create_inputs()
    conductor = Conductor(**settings)

    def read_orders() -> None:
        """The end of stdin ends all processes, even while an order hangs."""
        for line in sys.stdin:
            orders.put(json.loads(line))
        os.killpg(0, signal.SIGKILL)

    threading.Thread(target=read_orders, daemon=True).start()
    while True:
        report("done")
        order = orders.get()
        getattr(conductor, order.pop("do"))(**order)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
