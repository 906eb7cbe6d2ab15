"""A refusal reaches the command with its code, whichever release sent it."""

import asyncio

import pytest

from hactl.api.server import Api
from hactl.errors import RefusalCode, RequestRefused
from hactl.protocol import client
from hactl.protocol.codec import decode_refusal
from hactl.protocol.status import GetStatus


@pytest.mark.parametrize("code", RefusalCode)
def test_the_code_crosses_the_socket_whatever_the_text_says(tmp_path, monkeypatch, code):
    async def refuse(request):
        raise RequestRefused("volume v1 is already on n2", code)

    async def ask():
        async with await Api({GetStatus: refuse}, {}).listen(tmp_path / "s"):
            await asyncio.to_thread(client.call, GetStatus())

    monkeypatch.setattr(client, "SOCKET", str(tmp_path / "s"))
    with pytest.raises(RequestRefused, match="already on n2") as refused:
        asyncio.run(ask())
    assert refused.value.refusal is code


def test_a_code_of_a_newer_release_is_an_ordinary_refusal():
    assert decode_refusal("volume v1 is already on n2", "invented-later").refusal is RefusalCode.OTHER
