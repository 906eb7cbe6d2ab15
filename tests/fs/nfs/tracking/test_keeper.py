"""Which clients become dormant and when they wake up. tests/sim/dormancy.py has the races."""

import pytest

from fs.nfs import clients
from fs.nfs.exports import channel
from fs.nfs.tracking import recorded
from fs.nfs.tracking.dormancy import AUDIT_S
from fs.nfs.tracking.entries import ClientInfo, Holding, parse_holding
from fs.nfs.tracking.finishers import GROUP_MAX, WAIT_S
from fs.nfs.tracking.keeper import GIVE_UP_S, IdleClients, Keeper, RecordUnwritable
from fs.nfs.tracking.recorded import Question, Recorded
from fs.nfs.tracking.registry import Registry
from fs.nfs.tracking.wake_costs import SPARED_MAX_S, SPARED_S
from tests.sim.dormancy import question

A, B, OTHER = b"Linux NFSv4.2 a", b"Linux NFSv4.2 b", b"another system"
ADDRESSES = {A: "10.0.0.1", B: "10.0.0.2", OTHER: "2001:db8::3"}


class Server:
    """An nfsd whose clients do only what a test says, and the recorder's disk."""

    write_s = 0.0
    reachable = True

    def __init__(self, holdings):
        self.holdings, self.time_s, self.allowed, self.fails = holdings, 100.0, True, False
        self.stamps = dict.fromkeys(holdings, self.time_s)
        self.status, self.received = dict.fromkeys(holdings, "confirmed"), {}
        self.disk, self.writes, self.open, self.warnings = Recorded(done=dict.fromkeys(holdings, b"")), 0, set(), []
        self.keeper = Keeper(Registry(self, self.warnings.append), self, self.warnings.append, lambda: self.reachable)
        for name in holdings:
            self.request(name)

    def request(self, name, address=None):
        """Returns whether the request got through."""
        domain = channel.domain(address or ADDRESSES[name]).encode()
        self.stamps[name] = self.received[address or ADDRESSES[name]] = self.time_s
        if domain not in self.open:
            self.keeper.tend([domain + b" 1 \\x00000000\n"])
        return domain in self.open

    def wait(self, seconds, busy=()):
        for _ in range(round(seconds * 10)):
            self.time_s += 0.1
            for name in busy:
                self.request(name)
            self.keeper.tend([])

    def read(self):
        return recorded.encode(self.disk)

    def write(self, content):
        if self.fails:
            raise OSError("no path")
        self.time_s += self.write_s
        self.disk, self.writes = recorded.decode(content), self.writes + 1

    def now_s(self):
        return self.time_s

    def lease_s(self):
        return 10

    def renew(self, clients):
        for client in clients:
            self.stamps[client.name], self.status[client.name] = self.time_s, "confirmed"

    def received_s(self):
        return self.received

    def dormancy_allowed(self):
        return self.allowed

    def clients(self):
        return [self.info(name.decode()) for name in self.holdings]

    def info(self, entry):
        name = entry.encode()
        silent_s = int(self.time_s) - int(self.stamps[name])
        return ClientInfo(entry, name, ADDRESSES[name], self.status[name], "4.2", silent_s)

    def holding(self, entry):
        return self.holdings[entry.encode()]

    def open_barrier(self, request):
        self.open.add(request.split()[0])

    def close_barrier(self, domain):
        self.open.discard(domain)
        return True

    def close_all_barriers(self):
        self.open.clear()

    def forget_clients(self):
        pass


def test_an_idle_client_leaves_the_record_and_is_back_before_its_next_request():
    server = Server({A: Holding.NOTHING, B: Holding.NOTHING})
    server.wait(2, busy=[B])
    assert (set(server.disk.may_reclaim), server.keeper.idle_clients.dormant, server.writes) == ({B}, {A}, 1)
    assert server.request(A) and set(server.disk.may_reclaim) == {A, B}


@pytest.mark.parametrize(("write_s", "waits"), [(0.001, 100), (0.1, 2)])
def test_an_occasional_client_seldom_waits_for_a_slow_disk(write_s, waits):
    server = Server({A: Holding.NOTHING, B: Holding.NOTHING})
    server.write_s, dormant = write_s, 0
    for _ in range(100):
        server.wait(SPARED_MAX_S / 60)
        dormant += A not in server.disk.may_reclaim
        assert server.request(A) and B not in server.disk.may_reclaim
    assert dormant == waits
    server.wait(SPARED_S + 1)
    assert not server.disk.may_reclaim


def test_busy_clients_cause_no_writes():
    server = Server({A: Holding.OPENS, B: Holding.NOTHING})
    server.wait(30, busy=[A, B])
    assert server.writes == 0
    server.holdings[A] = Holding.NOTHING
    server.wait(3)
    assert not server.disk.may_reclaim


def test_a_dormant_client_costs_one_audit_and_one_look_at_its_lease_in_ten_seconds():
    server = Server({A: Holding.NOTHING})
    server.wait(3)
    rounds, until_s = 0, server.time_s + 70
    while server.time_s < until_s:
        server.time_s += server.keeper.wait_s()
        server.keeper.tend([])
        rounds += 1
    assert rounds <= 70 / AUDIT_S + 70 / 8 + 2


@pytest.mark.parametrize(("name", "holding"), [(A, Holding.OPENS), (OTHER, Holding.NOTHING)])
@pytest.mark.parametrize("proof", ["renewal", "expiry"])
def test_a_client_that_could_have_a_lock_request_running_needs_a_proof(name, holding, proof):
    server = Server({name: holding})
    server.wait(6)
    assert name in server.disk.may_reclaim
    if proof == "renewal":
        server.stamps[name] = server.time_s
    else:
        server.status[name] = "courtesy"
    server.wait(1)
    assert name not in server.disk.may_reclaim


@pytest.mark.parametrize(
    ("name", "holding", "text"),
    [
        (A, Holding.LOCKS, "a (10.0.0.1) is idle and holds a lock"),
        (OTHER, Holding.OPENS, "another system (2001:db8::3) is idle and holds open files"),
    ],
)
def test_an_idle_client_with_locks_stays_and_is_named_unless_it_has_a_clerk(name, holding, text):
    server = Server({name: holding})
    for _ in range(3):
        server.wait(5)
        server.stamps[name] = server.time_s
    assert name in server.disk.may_reclaim
    idle = IdleClients.decode(server.keeper.idle_clients.encode())
    counted = [clients.Client(**vars(each), opens=1, locks=holding is Holding.LOCKS) for each in server.clients()]
    assert clients.delaying(idle, counted, (), server.time_s) == (text,)
    assert clients.delaying(idle, counted, {ADDRESSES[name]}, server.time_s) == ()


def test_a_request_from_an_unknown_address_wakes_everybody():
    server = Server({A: Holding.NOTHING, B: Holding.NOTHING})
    server.wait(2)
    assert server.request(A, "10.0.0.9") and set(server.disk.may_reclaim) == {A, B}
    server.wait(0.4)
    assert "10.0.0.9 sends requests" in clients.delaying(server.keeper.idle_clients, [], (), server.time_s)[0]


def test_a_dormant_client_with_a_lock_ends_dormancy():
    server = Server({A: Holding.NOTHING, B: Holding.NOTHING})
    server.wait(2)
    server.holdings[A] = Holding.LOCKS
    server.wait(2 * AUDIT_S + 1)
    assert set(server.disk.may_reclaim) == {A, B} and server.keeper.idle_clients.broken and len(server.warnings) == 1


def test_a_request_waits_while_the_record_cannot_be_written():
    server = Server({A: Holding.NOTHING})
    server.wait(2)
    server.fails = True
    assert not server.request(A)
    server.wait(3)
    assert not server.open
    server.fails = False
    server.wait(0.1)
    assert server.open and A in server.disk.may_reclaim


def test_the_recorder_gives_up_if_the_record_stays_unwritable():
    server = Server({A: Holding.NOTHING})
    server.wait(2)
    server.fails = True
    server.request(A)
    with pytest.raises(RecordUnwritable):
        server.wait(GIVE_UP_S + 1)


def test_everybody_is_back_on_the_record_while_dormancy_is_not_allowed():
    server = Server({A: Holding.NOTHING})
    server.wait(2)
    server.allowed = False
    server.wait(5)
    assert server.disk == Recorded(done={A: b""})
    server.allowed = True
    server.wait(2)
    assert not server.open and not server.disk.may_reclaim


def test_nobody_becomes_dormant_during_a_grace_period():
    server = Server({A: Holding.NOTHING})
    server.keeper.answer([question(Question.GRACE_START), question(Question.CREATE, A)])
    server.wait(5)
    assert server.disk == Recorded(done={A: b""}, before={A: b""})


def test_the_last_clients_finish_together_and_their_next_requests_wait_for_the_recorder():
    server = Server({A: Holding.OPENS, B: Holding.OPENS})
    server.keeper.answer([question(Question.GRACE_START)])
    assert server.keeper.answer([question(Question.CREATE, A)]) == []
    assert server.keeper.unwritten and server.open
    replies = server.keeper.answer([question(Question.CREATE, B)])
    assert replies == [recorded.reply(question(Question.CREATE, name)) for name in (A, B)]
    assert not server.open and server.request(A)


def test_a_missing_client_delays_the_others_only_once():
    server = Server(dict.fromkeys((A, B, OTHER), Holding.OPENS))
    server.keeper.answer([question(Question.GRACE_START)])
    assert server.keeper.answer([question(Question.CREATE, A)]) == []
    assert server.keeper.wait_s() == pytest.approx(WAIT_S)
    server.time_s += WAIT_S
    assert len(server.keeper.answer([])) == len(server.keeper.answer([question(Question.CREATE, B)])) == 1
    assert len(server.open) == 3


def test_no_client_is_held_while_many_need_threads_to_reclaim_and_a_new_client_never_is():
    server = Server({})
    names = [b"%d" % number for number in range(GROUP_MAX + 1)]
    server.disk = Recorded(done=dict.fromkeys(names, b""))
    server.keeper = Keeper(Registry(server, print), server, print)
    server.keeper.answer([question(Question.GRACE_START)])
    replies = [len(server.keeper.answer([question(Question.CREATE, name)])) for name in (*names[:2], A)]
    assert replies == [1, 0, 2]


def test_dormant_clients_of_the_previous_server_stay_dormant_if_nfsd_is_slow_to_start():
    server = Server({})
    server.disk = Recorded(done={A: b""}, dormant={B: b""})
    server.keeper = Keeper(Registry(server, print), server, print)
    server.wait(2)
    server.keeper.answer([question(Question.GRACE_START)])
    assert set(server.disk.may_reclaim) == {A}


def test_the_next_server_does_not_await_a_dormant_client():
    after, replies = recorded.answer(Recorded(done={A: b""}, dormant={B: b""}), question(Question.GRACE_START))
    assert (after, len(replies)) == (Recorded(done={}, before={A: b""}), 2)


OPEN = '- 0x01: { type: open, access: rw, deny: --, superblock: "08:02:12", filename: "export/a", owner: "x" }\n'


@pytest.mark.parametrize(
    ("states", "holding"),
    [
        ("", Holding.NOTHING),
        (OPEN * 2, Holding.OPENS),
        (OPEN.replace("deny: --", "deny: -w"), Holding.LOCKS),
        (OPEN + '- 0x02: { type: lock, superblock: "08:02:12", filename: "export/a" }\n', Holding.LOCKS),
        ('- 0x02: { type: deleg, access: r, filename: "a\n' + OPEN, Holding.LOCKS),
        ("a format of the future", Holding.LOCKS),
    ],
)
def test_only_plain_opens_count_as_harmless(states, holding):
    assert parse_holding(states) is holding
