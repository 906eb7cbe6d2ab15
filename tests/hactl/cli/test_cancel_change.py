"""`hactl volume cancel-change` believes only a server that says what it cancelled."""

from __future__ import annotations
