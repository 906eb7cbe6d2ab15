"""How the failover core tells a feature what happens, without knowing it.

`daemon/parts.py` builds each feature from the `Router`, which leads to the `Node`. The feature then creates its jobs
and adds its chores, and its methods with `@handler` get their requests.
"""

from __future__ import annotations

from collections.abc import Iterable

from hactl.cluster.messages import Report
from nodewatch.ipc.view import View


class Feature:
    """All methods run on the event loop, and must neither block nor raise."""

    def on_view(self, view: View) -> None:
        """Node watch has sent a view."""

    def on_report(self, node: str, report: Report) -> None:
        """The report of another node has changed."""

    def on_directives(self) -> None:
        """A directive was learned or stored."""

    def before_report(self) -> None:
        """Something has changed, and the other nodes are about to learn of it."""

    def add_to_report(self, report: Report) -> Report:
        return report

    def subjects_of(self, volume_uuid: str) -> Iterable[str]:
        """Returns the subjects of its directives that end when this volume is removed."""
        return ()
