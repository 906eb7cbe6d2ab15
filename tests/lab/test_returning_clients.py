"""What single operations of ordinary users get around a failover. The drill `programs` has the random races."""

import json
import select
import subprocess
import time

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until, wait_until_serving
from hwlab.image.package import MODULES_DIR
from hwlab.machines.ssh import end_process
from hwlab.machines.topology import LAN, HostRole
from tests.lab.labs import history, served_lab, server

pytestmark = pytest.mark.lab

TOPOLOGY = """
base = "local"
name = "returning"
volume.snapshots = true
volume.clients = ["10.77.1.0/24"]
hosts.n1.disks_mb = [256]
hosts.n2.disks_mb = [256]
hosts.c2 = { role = "client", addresses = { mgmt = "10.77.0.22", lan = "10.77.1.22" } }
"""
EXPORT = "/srv/v1/export"
PROGRAM = """
import errno, fcntl, os, sys
os.setgroups([]); os.setgid(2001); os.setuid(2001); os.chdir("/mnt/v1")
for line in sys.stdin:
    try:
        exec(line)
        print("done", flush=True)
    except OSError as error:
        print(errno.errorcode[error.errno], flush=True)
"""
CRASH_IN_A_LOAN = f"""
import os, sys
sys.path.insert(0, "{MODULES_DIR}")
from fs.kernel._mode_loans import lent
with lent(os.open("/srv/v1", os.O_RDONLY), os.open("{EXPORT}/interrupted", os.O_PATH), 0o200):
    os.sync()
    os._exit(0)
"""


class Program:
    """A user's program on a client, which does only what the test says."""

    def __init__(self, host):
        self.host = host
        self.process = host.command.start(["python3", "-c", PROGRAM], stdin=subprocess.PIPE)

    def begin(self, code):
        self.process.stdin.write(code.encode() + b"\n")
        self.process.stdin.flush()

    def result(self):
        assert select.select([self.process.stdout], [], [], 180)[0], "the program still waits"
        return self.process.stdout.readline().decode().strip()

    def attempt(self, code):
        self.begin(code)
        return self.result()

    def do(self, code):
        assert self.attempt(code) == "done"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    (path := tmp_path_factory.mktemp("returning") / "returning.toml").write_text(TOPOLOGY)
    with served_lab("returning", str(path)) as made:
        yield made


@pytest.fixture
def programs(lab):
    serve(lab, print)
    server(lab).sh(f"chmod 1777 {EXPORT}; rm -rf {EXPORT}/*")
    started = [Program(lab.hosts[name]) for name in ("c1", "c2")]
    for program in started:
        program.do("os.listdir()")
    yield started
    for program in started:
        inject("heal", program.host)
        end_process(program.process)


def backup(lab):
    return lab.hosts["n2" if server(lab).name == "n1" else "n1"]


def move(lab):
    lab.hosts["n3"].sh(f"hactl volume move v1 {backup(lab).name} 2>&1", timeout_s=120)


def crash(lab, old=None, new=None):
    """Returns when the backup node has the floating IP, which may be within the grace period."""
    old, new = old or server(lab), new or backup(lab)
    old.power.off()
    wait_until(lambda: "10.77.1.50" in new.sh("ip -n hactl-v1 address"), "the floating IP", 120)
    old.power.on()
    return new


def row_of(lab, host):
    rows = json.loads(server(lab).sh("hactl client list v1 --json"))
    return next(row for row in rows if row["address"] == host.addresses[LAN])


def exists(node, name):
    return node.command.run(["test", "-e", f"{EXPORT}/{name}"], check=False).status == 0


def test_a_read_only_file_is_written_through_a_move_and_a_crash(lab, programs):
    writer, other = programs
    writer.do("file = os.open('object', os.O_WRONLY | os.O_CREAT, 0o444); os.write(file, b'a'); os.fsync(file)")
    writer.do("hidden = os.open('hidden', os.O_RDWR | os.O_CREAT); os.fchmod(hidden, 0)")
    other.do("plain = os.open('plain', os.O_WRONLY | os.O_CREAT, 0o644)")
    wait_until(lambda: row_of(lab, other.host)["dormant"], "the other client to become dormant")
    assert not row_of(lab, writer.host)["dormant"]
    for fault in (move, crash):
        fault(lab)
        writer.do("os.write(file, b'b'); os.fsync(file); os.write(hidden, b'c'); os.fsync(hidden)")
        writer.do("assert (os.fstat(file).st_mode, os.fstat(hidden).st_mode) == (0o100444, 0o100000)")
        for program in programs:
            assert program.attempt("os.open('object', os.O_WRONLY)") == "EACCES"
    assert server(lab).sh(f"cd {EXPORT}; stat -c %a object hidden; cat object hidden").split() == ["444", "0", "abbcc"]
    assert "relay" not in server(lab).sh("cat /run/hactl/nfs/v1/hactl-recorder.log")


@pytest.mark.parametrize("cut_s", [0, pytest.param(12, marks=pytest.mark.long)])
def test_a_repeated_removal_spares_a_newer_file(lab, programs, cut_s):
    """The reply to the first execution is lost. The name is created again before the crash, and then in the grace
    period. A removal that never arrived is executed. After the longer cut, the client has given up its connection."""
    remover, creator = programs
    primary, successor = server(lab), backup(lab)
    wait_until(lambda: row_of(lab, remover.host)["silent_s"] >= 3, "the primary to record its clients")
    remover.do("names = 'early', 'late', 'moved', 'old'; [os.makedirs(f'r-{name}/lock') for name in names]")
    remover.do("import concurrent.futures as f, threading; pool = f.ThreadPoolExecutor(4)")
    remover.do("paths = [f'r-{name}/{entry}' for name in names for entry in ('lock', 'target') * 2]")
    # The removals must need no lookups. Linux ignores cached permissions that are older than a thread.
    remover.do("list(pool.map(lambda b: (b.wait(), *map(os.path.exists, paths)), [threading.Barrier(4)] * 4))")
    inject("cut-in", remover.host)
    remover.do("a, b = (pool.submit(os.rmdir, f'r-{name}/lock') for name in ('early', 'late'))")
    remover.do("c = pool.submit(os.rename, 'r-moved/lock', 'r-moved/target')")
    gone = ("r-early/lock", "r-late/lock", "r-moved/lock")
    wait_until(lambda: not any(exists(primary, name) for name in gone), "the first executions")
    inject("cut", remover.host)
    remover.do("d = pool.submit(os.rmdir, 'r-old/lock')")
    creator.do("os.mkdir('r-early/lock')")
    if cut_s:
        wait_until(lambda: row_of(lab, remover.host)["silent_s"] >= cut_s, "the client to give up its connection")
    crash(lab, primary, successor)
    creator.do("os.mkdir('r-late/lock'); os.mkdir('r-moved/lock')")
    inject("heal", remover.host)
    assert [remover.attempt(f"{name}.result()") for name in "abcd"] == ["ENOENT", "ENOENT", "ENOENT", "done"]
    assert all(exists(successor, name) for name in (*gone, "r-moved/target")) and not exists(successor, "r-old/lock")


@pytest.mark.long
def test_a_client_whose_address_is_not_recorded_yet_keeps_its_read_only_file(lab):
    """It mounts under a new name while hactld is stopped, as if the crash followed at once."""
    serve(lab, print)
    primary, successor, client, third = server(lab), backup(lab), lab.hosts["c2"], lab.hosts["n3"]
    primary.sh(f"chmod 1777 {EXPORT}")
    third.sh("hactl maintenance on")
    inject("hang-controller", primary)
    client.sh("umount /mnt/v1 && printf again >/sys/fs/nfs/net/nfs_client/identifier")
    client.sh("mount -t nfs4 -o vers=4.2,hard 10.77.1.50:/ /mnt/v1")
    writer = Program(client)
    writer.do("file = os.open('early', os.O_WRONLY | os.O_CREAT, 0o444); os.write(file, b'a'); os.fsync(file)")
    primary.power.off()
    wait_until(lambda: third.sh("hactl maintenance off >&2 && echo done", check=False), "a leader", 60)
    crash(lab, primary, successor)
    writer.do("os.write(file, b'b'); os.fsync(file)")
    end_process(writer.process)
    assert successor.sh(f"cat {EXPORT}/early") == "ab"


@pytest.mark.long
def test_a_repeated_exclusive_open_succeeds_only_for_the_client_that_has_created_the_file(lab, programs):
    creator, rival = programs
    primary, successor = server(lab), backup(lab)
    for program in programs:
        program.do("os.makedirs('spool', exist_ok=True); os.stat('spool'); os.path.exists('spool/new')")
    wait_until(lambda: row_of(lab, rival.host)["silent_s"] >= 3, "the primary to record its clients")
    for program in programs:
        inject("cut-in", program.host)
        program.begin("os.write(os.open('spool/new', os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o444), b'mine')")
        wait_until(lambda: exists(primary, "spool/new"), "the first execution")
    primary.sh("sync")
    crash(lab, primary, successor)
    for program in programs:
        inject("heal", program.host)
    assert (creator.result(), rival.result()) == ("done", "EEXIST")


def test_a_move_waits_for_a_client_whose_reply_is_lost(lab, programs):
    program, _ = programs
    primary, nodes = server(lab), lab.with_role(HostRole.NODE)
    program.do("os.mkdir('once'); os.stat('once')")
    inject("cut-in", program.host)
    program.begin("os.rmdir('once')")
    wait_until(lambda: not exists(primary, "once"), "the first execution")
    successor = backup(lab)
    with primary.command.start(["hactl", "volume", "move", "v1", successor.name]) as moving:
        wait_until(lambda: status(nodes)["volumes"][0]["move_awaits"] == ["10.77.1.21"], "the move to wait")
        inject("heal", program.host)
        assert (program.result(), moving.wait(120)) == ("done", 0)
    epoch = status(nodes)["volumes"][0]["epoch"]

    def recorded():  # The history has the move only once all clients are back.
        return [entry["steps"] for entry in history(successor) if "steps" in entry and entry["epoch"] == epoch]

    wait_until(recorded, "the record of the move")
    assert any("clients that were cut off: 1)" in step["detail"] for step in recorded()[-1])


@pytest.mark.long
def test_a_lent_permission_is_taken_back_after_a_crash(lab, programs):
    programs[0].do("os.close(os.open('interrupted', os.O_WRONLY | os.O_CREAT, 0o444))")
    primary = server(lab)
    primary.command.run(["python3", "-c", CRASH_IN_A_LOAN])
    assert primary.sh(f"stat -c %a {EXPORT}/interrupted").strip() == "644"
    assert crash(lab).sh(f"stat -c %a {EXPORT}/interrupted").strip() == "444"
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))
    server(lab).command.run(["python3", "-c", CRASH_IN_A_LOAN])
    name = server(lab).sh("hactl volume snapshot create v1").split()[1]
    programs[1].do(f"assert os.stat('.snapshots/{name}/interrupted').st_mode == 0o100444")


@pytest.mark.long
def test_clients_reclaim_although_the_relay_dies(lab, programs):
    holder, other = programs
    holder.do("file = os.open('held', os.O_RDWR | os.O_CREAT); fcntl.lockf(file, fcntl.LOCK_EX)")
    wait_until(lambda: row_of(lab, holder.host)["silent_s"] >= 3, "the primary to record the lock holder")
    inject("cut", holder.host)
    successor = crash(lab)
    listeners = "ip netns exec hactl-v1 ss -Hltn sport = 2049"
    assert len(successor.sh(listeners).splitlines()) == 2
    inject("kill-recorder", successor)
    wait_until(lambda: len(successor.sh(listeners).splitlines()) == 1, "the relay to be gone")
    inject("heal", holder.host)
    holder.do("os.write(file, b'x'); os.fsync(file)")
    assert other.attempt("fcntl.lockf(os.open('held', os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)") == "EAGAIN"


@pytest.mark.long
def test_a_silent_holder_keeps_its_lock_for_a_minute_and_a_dead_one_not_much_longer(lab, programs):
    holder, contender = programs
    primary = server(lab)
    holder.do("file = os.open('locked', os.O_RDWR | os.O_CREAT); fcntl.lockf(file, fcntl.LOCK_EX)")
    contender.do("file = os.open('locked', os.O_RDWR)")

    def is_taken():
        primary.sh("echo 2 >/proc/sys/vm/drop_caches")
        return contender.attempt("fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)") == "done"

    inject("cut", holder.host)
    cut_s = time.monotonic()
    wait_until(lambda: is_taken() or time.monotonic() > cut_s + 60, "a minute to pass", 90, every_s=2)
    assert not is_taken() and row_of(lab, holder.host)["silent_s"] >= 58
    inject("heal", holder.host)
    holder.do("os.write(file, b'x'); os.fsync(file)")
    inject("cut", holder.host)
    cut_s = time.monotonic()
    wait_until(is_taken, "the lock of the dead client", 90, every_s=0.5)
    print(f"the lock was free after {time.monotonic() - cut_s:.1f} s")
    inject("heal", holder.host)
    assert holder.attempt("os.write(file, b'y'); os.fsync(file)") == "EIO"
