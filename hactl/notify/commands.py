"""`hactl notify`: mail, the webhook and the heartbeat URL."""

from __future__ import annotations

import re
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.changes import changing, end_with_plan, plan_option, unchanged
from hactl.cli.client import CommandGroup, Exit, fail, harmless
from hactl.cli.options import json_option, secret_text
from hactl.notify.requests import CompareNotifications, GetNotifications, SendTestMessages, SetNotifications
from hactl.notify.settings import IMPLICIT, PORTS, STARTTLS, NotifySettings
from hactl.protocol.client import call

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.group(cls=CommandGroup)
def notify() -> None:
    """Send mail or call a webhook when something is wrong."""


def _url(context: click.Context, option: click.Parameter, value: str | None) -> str:
    is_file = value is not None and value.startswith("@")
    text = secret_text(_FILE(str(value)[1:], option, context)) if is_file else value
    if text == "":
        raise click.BadParameter("the URL is empty")
    return text or ""


def _described(destinations: dict[str, str]) -> str:
    return "\n".join(f"{channel}: {text}" for channel, text in destinations.items()) or "notifications are off"


def _changes(private: str, *, planning: bool) -> bool:
    if planning:
        return call(CompareNotifications(private=private)).differs
    return call(SetNotifications(private=private)).changed


@notify.command("set")
@click.option("--mail", metavar="ADDRESS", multiple=True, help="Recipient of mail; repeatable.")
@click.option("--from", "sender", metavar="ADDRESS", default="", help="Sender of mail. Default: hactl@FULL-HOST-NAME.")
@click.option("--smtp", metavar="HOST[:PORT]", default="", help="Mail server. Default: each node's sendmail.")
@click.option("--tls", type=click.Choice(list(PORTS)), help="Default: implicit on port 465, and otherwise starttls.")
@click.option("--user", default="", help="User name for the mail server.")
@click.option("--password-file", type=_FILE, help="File with that password.")
@click.option("--webhook", metavar="URL|@FILE", callback=_url, help="URL to which each message is posted as JSON.")
@click.option("--heartbeat", metavar="URL|@FILE", callback=_url, help="URL that is requested every minute.")
@plan_option
@changing
def notify_set(
    mail: tuple[str, ...], smtp: str, tls: str | None, password_file: Path | None, planning: bool, **rest: str
) -> None:
    """Set where the whole cluster sends its messages.

    The command replaces all earlier settings. The default port is 587 for starttls, 465 for implicit TLS, and 25 for
    none. Other users can see arguments, so put a URL that contains a token into a file, and write @FILE.

    Example: hactl notify set --mail admin@example.org --smtp mail.example.org --user hactl --password-file password
    """
    if tls and not smtp:
        fail("--tls needs --smtp", Exit.USAGE)
    recipients = (address.strip() for value in mail for address in re.split("[,;]", value))
    settings = NotifySettings(
        recipients=tuple(dict.fromkeys(recipients)),
        sender=rest["sender"],
        smtp=smtp,
        tls=tls or (IMPLICIT if smtp.endswith(f":{PORTS[IMPLICIT]}") else STARTTLS),
        user=rest["user"],
        password=secret_text(password_file) if password_file else "",
        webhook=rest["webhook"],
        heartbeat=rest["heartbeat"],
    )
    settings.check()
    if not _changes(settings.encode(), planning=planning):
        unchanged("the cluster already has these settings")
    if planning:
        end_with_plan(*(f"set {line}" for line in _described(settings.destinations()).splitlines()))
    click.echo(_described(settings.destinations()))
    click.echo("Next: send a message from every node with `hactl notify test`.")


@notify.command("show")
@json_option
def notify_show(json_wanted: bool) -> None:
    """Show where messages go, without passwords and tokens."""
    rows = call(GetNotifications())
    render.show(rows, _described({row.channel: row.destination for row in rows}), json_wanted)


@notify.command("test")
@plan_option
@json_option
def notify_test(planning: bool, json_wanted: bool) -> None:
    """Send a test message from every node.

    The command fails unless every node reaches every destination. Nodes that only vote send nothing. With
    --plan, the JSON is the result of a change.
    """
    if planning:
        steps = [f"  every node sends a test message to {row.destination}" for row in call(GetNotifications())]
        if not steps:
            fail("notifications are off; see `hactl notify set --help`", Exit.REFUSED)
        text = "\n".join(steps)
        render.show({"changed": False, "output": text.strip(), "would_change": True}, text, json_wanted)
        return
    rows = call(SendTestMessages())
    lines = (f"{row.node}: {row.channel} {f'failed: {harmless(row.error)}' if row.error else 'sent'}" for row in rows)
    render.show(rows, "\n".join(lines), json_wanted)
    if any(row.error for row in rows):
        fail("not every message was delivered; see docs/recipes/notifications.md", Exit.REFUSED)


@notify.command("off")
@plan_option
@changing
def notify_off(planning: bool) -> None:
    """Stop all notifications, and delete their settings."""
    if not _changes("", planning=planning):
        unchanged("notifications are already off")
    if planning:
        end_with_plan("stop all notifications, and delete their settings")
    click.echo("notifications are off")
