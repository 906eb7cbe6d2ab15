"""An overloaded hactld catches up with node watch."""

import json
import socket

from nodewatch.ipc._client import NodeWatchClient


def test_a_backlog_is_read_in_one_pass_of_the_event_loop():
    client, received = NodeWatchClient(), []
    client._socket, nodewatch = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    client.on_message = lambda sender, body: received.append(body)
    with nodewatch, client._socket:
        for number in range(10):
            nodewatch.send(json.dumps({"t": "recv", "from": "n2", "body": number}).encode())
        client._readable()
    assert received == list(range(10))
