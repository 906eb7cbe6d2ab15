"""`python -m nodewatch`: the node watch process; `--view` asks the running one what it sees."""

from __future__ import annotations

import argparse
import logging
import socket
import sys

from nodewatch._host import start_logging
from nodewatch._service import Service
from nodewatch.config.cluster import StartError

_log = logging.getLogger("nodewatch")

EXIT_REFUSED = 2


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="nodewatch", description="Monitor the nodes of the cluster and maintain this node's lease."
    )
    parser.add_argument("--config", default="/etc/hactl/hactl.toml", metavar="FILE")
    parser.add_argument("--node", metavar="NAME", help="name of this [[node]] (default: the host name)")
    parser.add_argument(
        "--socket", default="/run/hactl/nodewatch.sock", metavar="PATH", help="socket to which hactld connects"
    )
    parser.add_argument("--state", default="/var/lib/hactl", metavar="DIR", help="directory in which votes are stored")
    parser.add_argument("--no-realtime", action="store_true", help="do not use real-time scheduling or lock memory")
    parser.add_argument("--view", action="store_true", help="print the running process's view as JSON and exit")
    chosen = parser.parse_args()
    start_logging("hactl-nodewatch", "nodewatch")
    if chosen.view:
        return _print_view(chosen.socket)
    try:
        Service(chosen.config, chosen.node, chosen.socket, chosen.state).run(realtime=not chosen.no_realtime)
    except StartError as error:
        _log.warning("%s", error)
        return EXIT_REFUSED
    return 0


def _print_view(path: str) -> int:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
        link.settimeout(3)
        try:
            link.connect(path)
            print(link.recv(262_144).decode())
        except OSError as error:
            _log.warning("no answer on %s: %s; is hactl-nodewatch running?", path, error)
            return EXIT_REFUSED
    return 0


if __name__ == "__main__":
    sys.exit(main())
