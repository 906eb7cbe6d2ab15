"""hactld runs `volume add` and `volume remove` for another node."""

import asyncio
import shlex
from pathlib import Path

import pytest

from hactl.api.drivers.commands import RelayedCommands
from hactl.errors import RequestRefused
from hactl.protocol.volumes import RelayCommand


def query(*words, job=0, offset=0):
    return RelayCommand(by="ada", words=shlex.join(words), job=job, offset=offset)


def test_a_repeated_command_follows_the_running_one_and_its_words_stay_words(tmp_path):
    script = f'printf "%s|" "$SUDO_USER" "$@" >&2; until [ -e {tmp_path}/end ]; do sleep 0.05; done; echo out; exit 5'
    commands = RelayedCommands(config=Path("/a.toml"), hactl=("sh", "-c", script, "hactl"))

    async def run():
        first, reply = await asyncio.gather(*(commands.carry_out(query("add", "$(v 1)")) for _ in range(2)))
        assert (reply.job, reply.status) == (first.job, None)
        (tmp_path / "end").touch()
        text = reply.stderr
        while reply.status is None:
            reply = await commands.carry_out(query(job=reply.job, offset=reply.offset))
            text += reply.stderr
        return text, reply.stdout, reply.status

    assert asyncio.run(run()) == ("ada|volume|add|--config=/a.toml|$(v 1)|", "out\n", 5)


@pytest.mark.parametrize(
    "refused", [query(), query("force", "v1"), query("add", "--config=/b"), query("add", "v\0"), query(job=7)]
)
def test_nothing_else_runs(refused):
    with pytest.raises(RequestRefused):
        asyncio.run(RelayedCommands(config=Path(), hactl=("true",)).carry_out(refused))
