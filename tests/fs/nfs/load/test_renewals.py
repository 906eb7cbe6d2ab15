"""For which idle lock holders a planned move waits."""

import pytest

from fs.nfs.clients import Client
from fs.nfs.load.renewals import awaited
from fs.nfs.load.requests import ClientConnection


def holder(name=b"Linux NFSv4.2 a", version="4.2"):
    return Client(
        entry="1", name=name, address="10.0.0.1", status="confirmed", version=version, silent_s=2, opens=1, locks=1
    )


def connection(silent_s=2.0, withheld=False, host="10.0.0.1"):
    return ClientConnection(host=host, silent_s=silent_s, withheld=withheld)


def test_a_holder_is_awaited_until_its_own_reply_is_withheld():
    assert awaited([holder()], [connection(), connection(withheld=True, host="10.0.0.2")], 10) == [holder()]
    assert awaited([holder()], [connection(), connection(withheld=True)], 10) == []


def test_each_client_at_an_address_needs_a_withheld_reply():
    both = [holder(), holder(b"Linux NFSv4.1 a", "4.1")]
    assert awaited(both, [connection(), connection(withheld=True)], 10) == both
    assert awaited(both, [connection(withheld=True)] * 2, 10) == []


@pytest.mark.parametrize(
    ("client", "connections", "lease_s"),
    [
        (holder(), [], 10),
        (holder(), [connection(silent_s=9)], 10),
        (holder(), [connection()], 90),
        (holder(b"Linux NFSv4.0 a", "4.0"), [connection()], 10),
        (holder(b"another system"), [connection()], 10),
    ],
    ids=["disconnected", "switched off", "long lease", "NFSv4.0", "not Linux"],
)
def test_no_move_waits_in_vain(client, connections, lease_s):
    assert awaited([client], connections, lease_s) == []
