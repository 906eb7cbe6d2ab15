"""Registers the history of the load, the quotas, and the requests about both."""

from __future__ import annotations

from pathlib import Path

from hactl.api.routing import Router
from hactl.feature import Feature
from hactl.usage.load import LoadHistory
from hactl.usage.quotas import Quotas


class UsageFeature(Feature):
    def __init__(self, router: Router, state_directory: Path) -> None:
        router.register(LoadHistory(router, state_directory / "load"), Quotas(router.node.volumes))
