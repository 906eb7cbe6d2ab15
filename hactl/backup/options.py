"""The options that name a destination, for the commands that store one and for those that restore from one."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click

from hactl.backup.requests import OFFSITE, RESTIC
from hactl.backup.settings import BackupSettings, InvalidBackup, has_password, parse_variables
from hactl.cli.options import secret_text

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_WITHOUT_CIPHER = "b3BlbnNzaC1rZXktdjEAAAAABG5vbmU"
"""A private key of OpenSSH begins so in Base64 if it has no passphrase."""


def _lines(text: str) -> str:
    return "".join(f"{line.strip()}\n" for line in text.splitlines() if line.strip())


def _ssh_key(context: click.Context, option: click.Parameter, path: Path | None) -> str:
    if path is None:
        return ""
    found = re.fullmatch(r"(?s)-+BEGIN ([A-Z ]*)PRIVATE KEY-+\s+(.*)PRIVATE KEY-+", text := secret_text(path))
    if found is None:
        raise click.BadParameter(f"{path} is not a private SSH key")
    if "ENCRYPTED" in text or (found[1] == "OPENSSH " and not found[2].startswith(_WITHOUT_CIPHER)):
        remedy = "create a key with `ssh-keygen -t ed25519 -N ''`"
        raise click.BadParameter(f"{path} has a passphrase, which a scheduled backup cannot enter; {remedy}")
    return _lines(text)


def _known_hosts(context: click.Context, option: click.Parameter, path: Path | None) -> str:
    if path is None:
        return ""
    if not re.search(r"(?m)^[^#\s]\S*( \S+)? (ssh|ecdsa|sk)-\S+ AAAA", text := _lines(secret_text(path))):
        raise click.BadParameter(f"{path} has no line of known_hosts; `ssh-keyscan HOST` prints them")
    return text


def ssh_options(command: Callable[..., None]) -> Callable[..., None]:
    key = click.option("--ssh-key", type=_FILE, callback=_ssh_key, help="Private SSH key without a passphrase.")
    text = "File with the destination's host keys."
    return key(click.option("--known-hosts", type=_FILE, callback=_known_hosts, help=text)(command))


def restic_options(command: Callable[..., None]) -> Callable[..., None]:
    password = click.option("--password-file", type=_FILE, help="File with the password of the repository.")
    text = "File with NAME=value lines for restic, such as the keys of a cloud."
    return password(click.option("--env-file", type=_FILE, help=text)(command))


def site_options(command: Callable[..., None]) -> Callable[..., None]:
    place = click.option("--directory", default="", help="Ordinary directory for the copies, on a host without hactl.")
    text = "Volume of the second cluster. Default: the same name."
    return place(click.option("--target-volume", default="", help=text)(command))


def restic_settings(
    repository: str | None, password_file: Path | None, env_file: Path | None, **fields: Any
) -> BackupSettings:
    """Raises InvalidBackup."""
    if repository and has_password(repository):
        remedy = "put a URL with a password into --env-file as RESTIC_REPOSITORY"
        raise InvalidBackup(f"other users can see arguments; {remedy}")
    given = parse_variables(secret_text(env_file)) if env_file else {}
    variables = {name: value for name, value in given.items() if not name.startswith("TARGET_")}
    if password_file:
        variables.pop("RESTIC_PASSWORD_COMMAND", None)
        variables["RESTIC_PASSWORD_FILE"] = str(password_file)
    if repository:
        variables.pop("RESTIC_REPOSITORY_FILE", None)
        variables["RESTIC_REPOSITORY"] = repository
    for name in ("RESTIC_REPOSITORY", "RESTIC_PASSWORD"):
        if path := variables.pop(f"{name}_FILE", None):
            try:
                variables[name] = secret_text(Path(path))
            except OSError as error:
                raise InvalidBackup(f"{name}_FILE names a file that cannot be read: {error.strerror}") from None
    (settings := BackupSettings(variables=variables, **fields)).check_destination(RESTIC)
    return settings


def offsite_settings(hosts: Sequence[str], directory: str, target_volume: str, **fields: Any) -> BackupSettings:
    """Raises InvalidBackup."""
    variables = {"TARGET_HOSTS": " ".join(hosts), "TARGET_DIRECTORY": directory, "TARGET_VOLUME": target_volume}
    (settings := BackupSettings(variables=variables, **fields)).check_destination(OFFSITE)
    return settings
