"""Prints the result of a command. It is apart from `render.py`, whose types of the status are slow to import."""

import json

import click

from hactl.cli.client import harmless
from hactl.protocol.codec import encode


def show(value: object, text: str, json_wanted: bool) -> None:
    click.echo(json.dumps(encode(value), indent=2) if json_wanted else harmless(text))
